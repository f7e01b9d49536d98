//! Decodes Avro's binary data into typed JSON.

use super::Fault;
use super::schema::{AvroSchema, Field, SchemaNode, SchemaNodeId};
use crate::decimal;
use crate::frame::varint;
use crate::json::{self, Budget};
use crate::temporal::Temporal;
use serde_json::{Map, Value};

impl AvroSchema {
    /// Decodes one Avro value, which must take up all of `bytes`.
    pub(crate) fn decode(&self, bytes: &[u8]) -> Result<Value, String> {
        let mut reader = Reader {
            nodes: &self.nodes,
            rest: bytes,
            budget: Budget::new(bytes.len()),
        };
        let value = reader.datum(self.root).map_err(|fault| fault.to_string())?;
        match reader.rest.len() {
            0 => Ok(value),
            left => Err(format!("{left} bytes are left after the value")),
        }
    }
}

struct Reader<'a> {
    nodes: &'a [SchemaNode],
    rest: &'a [u8],
    budget: Budget,
}

impl<'a> Reader<'a> {
    /// Decodes the top-level value. If the whole schema is just `bytes`, Confluent's serializers write the value
    /// without its length.
    fn datum(&mut self, root: SchemaNodeId) -> Result<Value, Fault> {
        let whole = self.rest;
        let value = match &self.nodes[root] {
            SchemaNode::Bytes => self.encoded(whole)?,
            SchemaNode::Decimal { scale, size: None, .. } => self.decimal(whole, *scale)?,
            SchemaNode::BigDecimal => self.big_decimal(whole)?,
            _ => return self.value(root),
        };
        self.rest = &[];
        Ok(value)
    }

    fn value(&mut self, node: SchemaNodeId) -> Result<Value, Fault> {
        self.budget.take(0)?;
        Ok(match &self.nodes[node] {
            SchemaNode::Null => Value::Null,
            SchemaNode::Boolean => match self.take(1)? {
                [0] => false.into(),
                [1] => true.into(),
                other => return Err(format!("{:#04x} is not a boolean", other[0]).into()),
            },
            SchemaNode::Int(temporal) => integer(self.int()?.into(), *temporal),
            SchemaNode::Long(temporal) => integer(self.long()?, *temporal),
            SchemaNode::Float => json::float(f32::from_le_bytes(self.array()?)),
            SchemaNode::Double => json::double(f64::from_le_bytes(self.array()?)),
            SchemaNode::Bytes => {
                let bytes = self.bytes()?;
                self.encoded(bytes)?
            }
            SchemaNode::Fixed(size) => {
                let bytes = self.take(*size)?;
                self.encoded(bytes)?
            }
            SchemaNode::String => self.string()?.into(),
            SchemaNode::Enum(symbols) => {
                let index = self.int()?;
                let symbol = usize::try_from(index).ok().and_then(|i| symbols.get(i));
                let symbol = symbol.ok_or_else(|| format!("{index} is not a symbol of the enum"))?;
                self.budget.take(symbol.len())?;
                symbol.as_str().into()
            }
            SchemaNode::Array(items) => self.nested(|reader| reader.array_of(*items))?,
            SchemaNode::Map(values) => self.nested(|reader| reader.map_of(*values))?,
            SchemaNode::Record(fields) => self.nested(|reader| reader.record(fields))?,
            SchemaNode::Union(branches) => {
                let index = self.long()?;
                let branch = usize::try_from(index).ok().and_then(|i| branches.get(i));
                match branch.ok_or_else(|| format!("{index} is not a branch of the union"))? {
                    (None, node) => self.value(*node)?,
                    (Some(name), node) => {
                        self.budget.take(name.len())?;
                        let value = self.nested(|reader| reader.value(*node))?;
                        Map::from_iter([(name.clone(), value)]).into()
                    }
                }
            }
            SchemaNode::VariableDecimal => {
                let scale = self.int()?;
                let unscaled = self.bytes()?;
                self.decimal(unscaled, scale.into())?
            }
            SchemaNode::Decimal { scale, size, .. } => {
                let unscaled = match size {
                    Some(size) => self.take(*size)?,
                    None => self.bytes()?,
                };
                self.decimal(unscaled, *scale)?
            }
            SchemaNode::BigDecimal => {
                let bytes = self.bytes()?;
                self.big_decimal(bytes)?
            }
            SchemaNode::Uuid => uuid::Uuid::from_bytes(self.array()?).to_string().into(),
            SchemaNode::Duration => {
                let bytes: [u8; 12] = self.array()?;
                let part = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
                let months = part(0);
                let days = part(4);
                let milliseconds = part(8);
                let fraction = json::fraction(milliseconds % 1_000 * 1_000_000);
                format!("P{months}M{days}DT{}{fraction}S", milliseconds / 1_000).into()
            }
        })
    }

    fn nested(&mut self, read: impl FnOnce(&mut Self) -> Result<Value, Fault>) -> Result<Value, Fault> {
        self.budget.enter()?;
        let value = read(self)?;
        self.budget.leave();
        Ok(value)
    }

    fn record(&mut self, fields: &[Field]) -> Result<Value, Fault> {
        let mut object = Map::new();
        for Field { name, node, .. } in fields {
            self.budget.take(name.len())?;
            let value = self.value(*node).map_err(|fault| fault.within(name))?;
            object.insert(name.clone(), value);
        }
        Ok(object.into())
    }

    fn array_of(&mut self, items: SchemaNodeId) -> Result<Value, Fault> {
        // The array is not preallocated, because the item count is untrusted. An item may take no input bytes at all,
        // so only the decoder's memory budget limits the number of items.
        let mut array = Vec::new();
        while let Some(count) = self.block()? {
            for _ in 0..count {
                array.push(self.value(items)?);
            }
        }
        Ok(array.into())
    }

    fn map_of(&mut self, values: SchemaNodeId) -> Result<Value, Fault> {
        let mut object = Map::new();
        while let Some(count) = self.block()? {
            for _ in 0..count {
                let key = self.string()?;
                let value = self.value(values).map_err(|fault| fault.within(key))?;
                object.insert(key.to_owned(), value);
            }
        }
        Ok(object.into())
    }

    /// Reads the number of items in the next block of an array or map. Returns `None` after the last block.
    fn block(&mut self) -> Result<Option<u64>, Fault> {
        let count = self.long()?;
        if count < 0 {
            // In Avro, a negative item count is followed by the block's length in bytes. Discard that length, which is
            // only useful for skipping the block.
            self.long()?;
        }
        Ok((count != 0).then_some(count.unsigned_abs()))
    }

    fn decimal(&mut self, unscaled: &[u8], scale: i64) -> Result<Value, Fault> {
        let text = decimal::text(unscaled, scale)?;
        self.budget.take(text.len())?;
        Ok(text.into())
    }

    /// Decodes Avro's `big-decimal` type. Its content is the unscaled value as an Avro `bytes`, followed by the scale
    /// as a `long`.
    fn big_decimal(&mut self, bytes: &[u8]) -> Result<Value, Fault> {
        let mut inner = Reader {
            nodes: self.nodes,
            rest: bytes,
            budget: Budget::new(bytes.len()),
        };
        let unscaled = inner.bytes()?;
        let scale = inner.long()?;
        self.decimal(unscaled, scale)
    }

    fn encoded(&mut self, bytes: &[u8]) -> Result<Value, Fault> {
        self.budget.take(bytes.len() / 3 * 4)?;
        Ok(json::bytes(bytes))
    }

    fn string(&mut self) -> Result<&'a str, Fault> {
        let bytes = self.bytes()?;
        self.budget.take(bytes.len())?;
        std::str::from_utf8(bytes).map_err(|e| format!("not valid UTF-8: {e}").into())
    }

    /// Reads an Avro `bytes` value: a length, and then that many bytes.
    fn bytes(&mut self) -> Result<&'a [u8], Fault> {
        let len = self.long()?;
        self.take(usize::try_from(len).map_err(|_| format!("{len} is not a valid length"))?)
    }

    fn int(&mut self) -> Result<i32, Fault> {
        let long = self.long()?;
        i32::try_from(long).map_err(|_| format!("{long} is not a valid int").into())
    }

    fn long(&mut self) -> Result<i64, Fault> {
        let (value, rest) = varint(self.rest).ok_or("a number is cut off or malformed")?;
        self.rest = rest;
        Ok(value)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        let (array, rest) = (self.rest.split_first_chunk()).ok_or_else(|| cut_off(N, self.rest.len()))?;
        self.rest = rest;
        Ok(*array)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Fault> {
        let (taken, rest) = (self.rest.split_at_checked(len)).ok_or_else(|| cut_off(len, self.rest.len()))?;
        self.rest = rest;
        Ok(taken)
    }
}

fn cut_off(len: usize, left: usize) -> String {
    format!("expected {len} bytes, but only {left} are left")
}

fn integer(number: i64, temporal: Option<Temporal>) -> Value {
    temporal.map_or_else(|| number.into(), |temporal| temporal.json(number))
}
