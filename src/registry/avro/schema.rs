//! Compiles the text of an Avro schema into a list of nodes.

use crate::connect_json;
use crate::json::without_bom;
use crate::temporal::Temporal;
use serde_json::{Map, Value};
use std::collections::HashMap;

/// The index of a node in its schema's list of nodes.
pub(super) type SchemaNodeId = usize;

/// An Avro type, with the details that are needed to read its binary form.
#[derive(Debug)]
pub(super) enum SchemaNode {
    Null,
    Boolean,
    Int(Option<Temporal>),
    Long(Option<Temporal>),
    Float,
    Double,
    Bytes,
    String,
    /// A `fixed` of this many bytes.
    Fixed(usize),
    Enum(Vec<String>),
    Array(SchemaNodeId),
    Map(SchemaNodeId),
    /// The union's branches. In JSON, a value is wrapped in an object whose key is the branch's name. The name is
    /// `None` if the value is not wrapped: for the null branch, and for a branch that is the only non-null one.
    Union(Vec<(Option<String>, SchemaNodeId)>),
    Record(Vec<Field>),
    Decimal {
        /// The number of digits after the decimal point.
        scale: i64,
        /// The most digits that a value may have in total.
        precision: Option<usize>,
        /// The length of the `fixed` that holds the decimal. `None` if the decimal is stored as `bytes`.
        size: Option<usize>,
    },
    /// Debezium's record of a scale and an unscaled value.
    VariableDecimal,
    BigDecimal,
    /// A UUID in a `fixed` of 16 bytes. A UUID in a string is treated like any other string.
    Uuid,
    Duration,
}

/// A field of a record.
#[derive(Debug)]
pub(super) struct Field {
    pub name: String,
    pub node: SchemaNodeId,
    pub default: Option<String>,
}

/// A compiled schema.
#[derive(Debug)]
pub(crate) struct AvroSchema {
    pub(super) nodes: Vec<SchemaNode>,
    pub(super) root: SchemaNodeId,
    /// The full name of the root type, if that is a record, an enum or a `fixed`.
    pub(crate) name: Option<String>,
}

impl AvroSchema {
    /// Compiles the schema in `text`. `references` are the schemas that define the types it uses. Each reference must
    /// come after the references that it uses itself.
    pub(crate) fn parse<'a>(text: &str, references: impl Iterator<Item = &'a str>) -> Result<Self, String> {
        let mut parser = Parser::default();
        for reference in references {
            parser.parse(&json(reference)?, "")?;
        }
        let schema = json(text)?;
        let root = parser.parse(&schema, "")?;
        let name = parser.names.iter().find(|(_, id)| **id == root);
        Ok(Self {
            root,
            name: name.map(|(name, _)| name.clone()),
            nodes: parser.nodes,
        })
    }
}

fn json(text: &str) -> Result<Value, String> {
    // Also accept the bare name of a primitive type, although it is not valid JSON. A registry may return `string`
    // instead of `"string"`.
    match json_tree::parse(without_bom(text.as_bytes())) {
        Err(_) if primitive(text.trim()).is_some() => Ok(text.trim().into()),
        parsed => parsed.map_err(|e| format!("not valid JSON: {e}")),
    }
}

fn primitive(name: &str) -> Option<SchemaNode> {
    Some(match name {
        "null" => SchemaNode::Null,
        "boolean" => SchemaNode::Boolean,
        "int" => SchemaNode::Int(None),
        "long" => SchemaNode::Long(None),
        "float" => SchemaNode::Float,
        "double" => SchemaNode::Double,
        "bytes" => SchemaNode::Bytes,
        "string" => SchemaNode::String,
        _ => return None,
    })
}

#[derive(Default)]
struct Parser {
    nodes: Vec<SchemaNode>,
    /// The type name of each entry of `nodes`. For a named type, it is the full name. Otherwise it is the name of the
    /// Avro type, ignoring any logical type.
    type_names: Vec<String>,
    /// Named types by their full names.
    names: HashMap<String, SchemaNodeId>,
}

impl Parser {
    fn add(&mut self, type_name: &str, node: SchemaNode) -> SchemaNodeId {
        self.type_names.push(type_name.to_owned());
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    /// Compiles a schema, and returns its node. `namespace` is the namespace of the enclosing named type.
    fn parse(&mut self, schema: &Value, namespace: &str) -> Result<SchemaNodeId, String> {
        match schema {
            Value::String(name) => match primitive(name) {
                Some(node) => Ok(self.add(name, node)),
                None => self.named(name, namespace),
            },
            Value::Array(branches) => {
                let nodes = branches.iter().map(|branch| self.parse(branch, namespace));
                let nodes: Vec<_> = nodes.collect::<Result<_, _>>()?;
                let has_value = |node: &SchemaNodeId| self.type_names[*node] != "null";
                let is_choice = nodes.iter().copied().filter(has_value).count() > 1;
                let named = |node| {
                    (
                        (is_choice && has_value(&node)).then(|| self.type_names[node].clone()),
                        node,
                    )
                };
                let union = SchemaNode::Union(nodes.into_iter().map(named).collect());
                Ok(self.add("union", union))
            }
            Value::Object(object) => self.object(object, namespace),
            other => Err(format!("{other} is not an Avro schema")),
        }
    }

    fn named(&self, name: &str, namespace: &str) -> Result<SchemaNodeId, String> {
        // As in Java's client, the name is looked up first in the enclosing namespace, and then without a namespace.
        let near = self.names.get(&full_name(name, namespace));
        near.or_else(|| self.names.get(name))
            .copied()
            .ok_or_else(|| format!("type {name} is not defined by the schema or its references"))
    }

    fn object(&mut self, object: &Map<String, Value>, namespace: &str) -> Result<SchemaNodeId, String> {
        let kind = match object.get("type") {
            Some(Value::String(kind)) => kind.as_str(),
            Some(inner) => return self.parse(inner, namespace),
            None => return Err("an Avro type without \"type\"".into()),
        };
        let logical = object.get("logicalType").and_then(Value::as_str);
        let node = match kind {
            "record" | "error" => return self.record(object, namespace),
            "enum" => {
                let symbols = list(object, "symbols")?.iter().map(|s| s.as_str().map(str::to_owned));
                let symbols = symbols
                    .collect::<Option<_>>()
                    .ok_or("an enum symbol that is not a string")?;
                return self.define(object, namespace, SchemaNode::Enum(symbols));
            }
            "fixed" => {
                let size = object
                    .get("size")
                    .and_then(Value::as_u64)
                    .and_then(|s| usize::try_from(s).ok());
                let size = size.ok_or("a fixed type without a size")?;
                let node = match logical {
                    Some("decimal") => decimal(object, Some(size)),
                    Some("uuid") if size == 16 => Some(SchemaNode::Uuid),
                    Some("duration") if size == 12 => Some(SchemaNode::Duration),
                    _ => None,
                };
                return self.define(object, namespace, node.unwrap_or(SchemaNode::Fixed(size)));
            }
            "array" => SchemaNode::Array(self.parse(field(object, "items")?, namespace)?),
            "map" => SchemaNode::Map(self.parse(field(object, "values")?, namespace)?),
            name => match primitive(name) {
                Some(node) => logical_type(name, object).unwrap_or(node),
                None => return self.named(name, namespace),
            },
        };
        Ok(self.add(kind, node))
    }

    fn record(&mut self, object: &Map<String, Value>, namespace: &str) -> Result<SchemaNodeId, String> {
        // The record's name must be defined before its fields are parsed, because a field may refer to the record
        // itself.
        let id = self.define(object, namespace, SchemaNode::Null)?;
        let name = self.type_names[id].clone();
        let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        let mut fields = Vec::new();
        for member in list(object, "fields")? {
            let member = member.as_object().ok_or("a record field that is not an object")?;
            fields.push(Field {
                name: text(member, "name")?.to_owned(),
                node: self.parse(field(member, "type")?, namespace)?,
                default: member.get("default").map(Value::to_string),
            });
        }
        let types = fields.iter().map(|field| (&*field.name, &*self.type_names[field.node]));
        let is_decimal = name == connect_json::VARIABLE_DECIMAL && types.eq([("scale", "int"), ("value", "bytes")]);
        self.nodes[id] = if is_decimal {
            SchemaNode::VariableDecimal
        } else {
            SchemaNode::Record(fields)
        };
        Ok(id)
    }

    fn define(&mut self, object: &Map<String, Value>, around: &str, node: SchemaNode) -> Result<SchemaNodeId, String> {
        let namespace = object.get("namespace").and_then(Value::as_str).unwrap_or(around);
        let name = full_name(text(object, "name")?, namespace);
        let id = self.add(&name, node);
        self.names.insert(name, id);
        Ok(id)
    }
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}

/// The node for a primitive type that the schema `object` annotates with an Avro logical type or a Kafka Connect type,
/// such as a date or a decimal. If the annotation is unknown or does not apply to this primitive type, values are read
/// as the plain primitive type.
fn logical_type(primitive: &str, object: &Map<String, Value>) -> Option<SchemaNode> {
    let attribute = |name| object.get(name).and_then(Value::as_str).unwrap_or_default();
    let logical = attribute("logicalType");
    let connect = attribute("connect.name");
    let temporal = Temporal::of_avro(primitive, logical).or_else(|| Temporal::of_connect(connect));
    match (primitive, logical, connect) {
        ("int", ..) => Some(SchemaNode::Int(temporal)),
        ("long", ..) => Some(SchemaNode::Long(temporal)),
        ("bytes", "big-decimal", _) => Some(SchemaNode::BigDecimal),
        ("bytes", _, connect_json::DECIMAL) => decimal(object, None).or_else(|| {
            Some(SchemaNode::Decimal {
                scale: connect_json::scale(object.get("connect.parameters")?)?,
                precision: None,
                size: None,
            })
        }),
        ("bytes", "decimal", _) => decimal(object, None),
        _ => None,
    }
}

fn decimal(object: &Map<String, Value>, size: Option<usize>) -> Option<SchemaNode> {
    let precision = object.get("precision")?.as_i64()?;
    let scale = object.get("scale").map_or(Some(0), Value::as_i64)?;
    (0..=precision).contains(&scale).then(|| SchemaNode::Decimal {
        scale,
        precision: usize::try_from(precision).ok(),
        size,
    })
}

fn field<'a>(object: &'a Map<String, Value>, name: &str) -> Result<&'a Value, String> {
    object.get(name).ok_or_else(|| format!("an Avro type without {name:?}"))
}

fn text<'a>(object: &'a Map<String, Value>, name: &str) -> Result<&'a str, String> {
    field(object, name)?
        .as_str()
        .ok_or_else(|| format!("{name:?} is not a string"))
}

fn list<'a>(object: &'a Map<String, Value>, name: &str) -> Result<&'a [Value], String> {
    match field(object, name)? {
        Value::Array(list) => Ok(list),
        _ => Err(format!("{name:?} is not a list")),
    }
}
