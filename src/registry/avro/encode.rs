//! Encodes JSON values in Avro's binary format. A value is refused if its Avro type cannot hold it exactly. The
//! exception is floating-point numbers, which are rounded.

use super::Fault;
use super::schema::{AvroSchema, Field, SchemaNode, SchemaNodeId};
use crate::frame::put_varint;
use crate::{decimal, json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

impl AvroSchema {
    /// Appends the binary encoding of `value` to `out`.
    pub(crate) fn encode(&self, value: &str, out: &mut Vec<u8>) -> Result<(), String> {
        let mut writer = Writer {
            nodes: &self.nodes,
            out,
            notation: Notation::Typed,
            budget: json::Budget::new(value.len()),
        };
        // If the whole schema is just `bytes`, Confluent's serializers write the value without its length.
        let written = match &self.nodes[self.root] {
            node @ (SchemaNode::Bytes | SchemaNode::Decimal { size: None, .. } | SchemaNode::BigDecimal) => {
                (writer.content(node, value)).map(|bytes| writer.out.extend(bytes))
            }
            _ => writer.value(self.root, value),
        };
        written.map_err(|fault| fault.to_string())
    }
}

/// The convention by which JSON represents an Avro value.
#[derive(Clone, Copy, PartialEq)]
enum Notation {
    /// The JSON that this crate's decoder produces, and that the connector delivers (`docs/connect/types.md`).
    Typed,
    /// The JSON of a field's `default` in an Avro schema: bytes are a string with one code point for each byte, a
    /// union's value is not wrapped in its branch name, and logical types are ignored.
    Default,
}

struct Writer<'a> {
    nodes: &'a [SchemaNode],
    out: &'a mut Vec<u8>,
    notation: Notation,
    /// Limits the size and depth of the output. A missing field is filled with its default value, and in a recursive
    /// schema that could go on forever.
    budget: json::Budget,
}

impl Writer<'_> {
    fn value(&mut self, node: SchemaNodeId, value: &str) -> Result<(), Fault> {
        self.budget.take(0)?;
        self.budget.enter()?;
        let written = self.write(&self.nodes[node], value);
        self.budget.leave();
        written
    }

    fn write(&mut self, node: &SchemaNode, text: &str) -> Result<(), Fault> {
        match node {
            SchemaNode::Null if text == "null" => {}
            SchemaNode::Null => return Err("expected null".into()),
            SchemaNode::Boolean => self
                .out
                .push(text.parse::<bool>().map_err(|_| "expected true or false")?.into()),
            SchemaNode::Int(temporal) | SchemaNode::Long(temporal) => {
                let number = match temporal {
                    Some(temporal) if text.starts_with('"') => (temporal.parse(&json::string(text)?))
                        .ok_or("expected RFC 3339 text with no more parts and digits than the type has")?,
                    _ => text.parse().map_err(|_| "expected an integer of at most 64 bits")?,
                };
                if matches!(node, SchemaNode::Int(_)) && i32::try_from(number).is_err() {
                    return Err("the number takes more than 32 bits".into());
                }
                self.long(number);
            }
            SchemaNode::Float => self.out.extend(float::<f32>(text)?.to_le_bytes()),
            SchemaNode::Double => self.out.extend(float::<f64>(text)?.to_le_bytes()),
            SchemaNode::String => self.bytes(json::string(text)?.as_bytes()),
            SchemaNode::Bytes | SchemaNode::Decimal { size: None, .. } | SchemaNode::BigDecimal => {
                let bytes = self.content(node, text)?;
                self.bytes(&bytes);
            }
            SchemaNode::Fixed(size) | SchemaNode::Decimal { size: Some(size), .. } => self.fixed(node, text, *size)?,
            SchemaNode::Uuid => self.fixed(node, text, 16)?,
            SchemaNode::Duration => self.fixed(node, text, 12)?,
            SchemaNode::VariableDecimal => {
                let (unscaled, scale) = decimal::parse(&digits(text))?;
                self.long(scale);
                self.bytes(&unscaled.to_signed_bytes_be());
            }
            SchemaNode::Enum(symbols) => {
                let symbol = json::string(text)?;
                let index = symbols.iter().position(|known| *known == symbol);
                self.long(index.ok_or("the text is not a symbol of the enum")? as i64);
            }
            SchemaNode::Array(node) => self.block(json::items(text)?.into_iter(), |w, item| w.value(*node, item))?,
            SchemaNode::Map(node) => self.block(json::members(text)?.into_iter(), |writer, (key, member)| {
                writer.bytes(key.as_bytes());
                writer.value(*node, member).map_err(|fault| fault.within(&key))
            })?,
            SchemaNode::Union(branches) => self.union(branches, text)?,
            SchemaNode::Record(fields) => self.record(fields, text)?,
        }
        Ok(())
    }

    fn record(&mut self, fields: &[Field], value: &str) -> Result<(), Fault> {
        let mut members = json::members(value)?;
        for field in fields {
            let written = match (members.remove(&field.name), &field.default) {
                (Some(member), _) => self.value(field.node, member),
                (None, Some(default)) => {
                    self.budget.take(default.len())?;
                    let notation = std::mem::replace(&mut self.notation, Notation::Default);
                    let written = self.value(field.node, default);
                    self.notation = notation;
                    written
                }
                (None, None) => Err("it is missing, and has no default".into()),
            };
            written.map_err(|fault| fault.within(&field.name))?;
        }
        match members.keys().next() {
            Some(name) => Err(Fault::from("the schema has no such field").within(name)),
            None => Ok(()),
        }
    }

    /// Writes the value as the first branch of the union that accepts it.
    fn union(&mut self, branches: &[(Option<String>, SchemaNodeId)], value: &str) -> Result<(), Fault> {
        let wrapper = json::members(value).ok().filter(|members| members.len() == 1);
        let start = self.out.len();
        let mut fault = None;
        for (index, (name, node)) in branches.iter().enumerate() {
            let content = match name {
                Some(name) if self.notation == Notation::Typed => wrapper.as_ref().and_then(|w| w.get(name).copied()),
                _ if matches!(self.nodes[*node], SchemaNode::Null) && value != "null" => None,
                _ => Some(value),
            };
            let Some(content) = content else { continue };
            self.long(index as i64);
            match self.value(*node, content) {
                Ok(()) => return Ok(()),
                Err(e) => fault = Some(e),
            }
            self.out.truncate(start);
        }
        let names: Vec<_> = branches.iter().filter_map(|(name, _)| name.as_deref()).collect();
        Err(fault.unwrap_or_else(|| format!("expected an object with one of the members {names:?}").into()))
    }

    /// Writes the items of an array or a map as a single block.
    fn block<T>(
        &mut self,
        mut items: impl ExactSizeIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        if items.len() > 0 {
            self.long(items.len() as i64);
        }
        items.try_for_each(|item| write(self, item))?;
        self.long(0);
        Ok(())
    }

    fn fixed(&mut self, node: &SchemaNode, value: &str, size: usize) -> Result<(), Fault> {
        let bytes = self.content(node, value)?;
        if matches!(node, SchemaNode::Decimal { .. }) && bytes.len() < size {
            self.budget.take(size)?;
            let sign = bytes
                .first()
                .map_or(0, |first| (first.cast_signed() >> 7).cast_unsigned());
            self.out.extend(std::iter::repeat_n(sign, size - bytes.len()));
        } else if bytes.len() != size {
            return Err(format!("it takes {} bytes, and the type has {size}", bytes.len()).into());
        }
        self.out.extend(bytes);
        Ok(())
    }

    /// Converts `value` to the raw bytes of an Avro type that is stored as `bytes` or `fixed`, such as a decimal or a
    /// UUID.
    fn content(&self, node: &SchemaNode, value: &str) -> Result<Vec<u8>, Fault> {
        if self.notation == Notation::Default {
            let bytes: Result<_, _> = json::string(value)?.chars().map(u8::try_from).collect();
            return bytes.map_err(|_| "the default is not a valid bytes value".into());
        }
        Ok(match node {
            SchemaNode::Decimal { scale, precision, .. } => decimal::unscaled(&digits(value), *scale, *precision)?,
            SchemaNode::BigDecimal => {
                let (unscaled, scale) = decimal::parse(&digits(value))?;
                let unscaled = unscaled.to_signed_bytes_be();
                let mut bytes = Vec::new();
                put_varint(unscaled.len() as i64, &mut bytes);
                bytes.extend(unscaled);
                put_varint(scale, &mut bytes);
                bytes
            }
            SchemaNode::Uuid => (json::string(value)?
                .parse::<uuid::Uuid>()
                .map_err(|_| "expected a UUID")?)
            .into(),
            SchemaNode::Duration => duration(&json::string(value)?).ok_or("expected a duration like P1M2DT3.004S")?,
            _ => STANDARD.decode(json::string(value)?).map_err(|_| "expected base64")?,
        })
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.long(bytes.len() as i64);
        self.out.extend_from_slice(bytes);
    }

    fn long(&mut self, number: i64) {
        put_varint(number, self.out);
    }
}

/// The text of a decimal that is given as a JSON string or as a JSON number.
fn digits(value: &str) -> String {
    json::string(value).unwrap_or_else(|_| value.to_owned())
}

fn float<F: std::str::FromStr + Into<f64> + Copy>(json: &str) -> Result<F, Fault> {
    let number = match json {
        "\"NaN\"" | "\"Infinity\"" | "\"-Infinity\"" => json.trim_matches('"').parse().ok(),
        _ => json.parse().ok().filter(|number: &F| (*number).into().is_finite()),
    };
    number.ok_or_else(|| "expected a number within the range of the type".into())
}

/// Encodes text such as `P1M2DT3.004S` as an Avro duration: months, days and milliseconds.
fn duration(text: &str) -> Option<Vec<u8>> {
    let (months, rest) = text.strip_prefix('P')?.strip_suffix('S')?.split_once('M')?;
    let (days, seconds) = rest.split_once("DT")?;
    let (seconds, fraction) = seconds.split_once('.').unwrap_or((seconds, ""));
    let milliseconds = (fraction.len() <= 3).then(|| format!("{seconds}{fraction:0<3}"))?;
    let parts = [months, days, &milliseconds].map(|part| part.parse().ok().map(u32::to_le_bytes));
    Some([parts[0]?, parts[1]?, parts[2]?].concat())
}
