//! Canonical JSON of Protobuf messages: <https://protobuf.dev/programming-guides/json/>.
//!
//! The serializer of `prost-reflect` is not used. It follows nested `Any` messages until the stack overflows, and it
//! fails for an `Any` whose type the schema does not import.

use crate::decimal;
use crate::json::{self, Budget};
use prost_reflect::{
    DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage, Value as Field,
};
use serde_json::{Map, Value};

/// Converts `message` to JSON. `len` is the message's encoded size in bytes, from which the limit on the output is
/// derived.
pub(super) fn canonical(message: &DynamicMessage, len: usize) -> Result<Value, String> {
    let mut writer = Writer {
        budget: Budget::new(len),
    };
    writer.message(message)
}

struct Writer {
    budget: Budget,
}

impl Writer {
    fn message(&mut self, message: &DynamicMessage) -> Result<Value, String> {
        self.budget.take(0)?;
        self.budget.enter()?;
        let descriptor = message.descriptor();
        let special = match descriptor.full_name().strip_prefix("google.protobuf.") {
            Some(name) => self.special(name, message)?,
            None if is_decimal(&descriptor) => self.decimal(message)?,
            None => None,
        };
        // Well-known types such as `Timestamp` have a special JSON form. If that form cannot express the value, write
        // it field by field, like an ordinary message.
        let value = match special {
            Some(value) => value,
            None => self.fields(message)?.into(),
        };
        self.budget.leave();
        Ok(value)
    }

    fn fields(&mut self, message: &DynamicMessage) -> Result<Map<String, Value>, String> {
        let mut object = Map::new();
        for field in message.descriptor().fields() {
            if message.has_field(&field) || is_negative_zero(message, &field) {
                let name = field.json_name();
                self.budget.take(name.len())?;
                object.insert(name.to_owned(), self.value(&message.get_field(&field), &field.kind())?);
            }
        }
        for (extension, value) in message.extensions() {
            let name = extension.json_name();
            self.budget.take(name.len())?;
            object.insert(name.to_owned(), self.value(value, &extension.kind())?);
        }
        Ok(object)
    }

    fn value(&mut self, value: &Field, kind: &Kind) -> Result<Value, String> {
        self.budget.take(match value {
            Field::String(text) => text.len(),
            Field::Bytes(bytes) => bytes.len() / 3 * 4,
            _ => 0,
        })?;
        Ok(match value {
            Field::Bool(value) => (*value).into(),
            Field::I32(value) => (*value).into(),
            Field::U32(value) => (*value).into(),
            Field::I64(value) => value.to_string().into(),
            Field::U64(value) => value.to_string().into(),
            Field::F32(value) => json::float(*value),
            Field::F64(value) => json::double(*value),
            Field::String(value) => value.as_str().into(),
            Field::Bytes(value) => json::bytes(value),
            Field::EnumNumber(number) => match kind {
                Kind::Enum(descriptor) if descriptor.full_name() == "google.protobuf.NullValue" => Value::Null,
                Kind::Enum(descriptor) => match enum_name(descriptor, *number) {
                    Some(name) => name.into(),
                    None => (*number).into(),
                },
                _ => (*number).into(),
            },
            Field::Message(message) => self.message(message)?,
            Field::List(items) => {
                self.budget.enter()?;
                let items: Vec<_> = items
                    .iter()
                    .map(|item| self.value(item, kind))
                    .collect::<Result<_, _>>()?;
                self.budget.leave();
                items.into()
            }
            Field::Map(entries) => {
                let kind = match kind {
                    Kind::Message(entry) => entry.map_entry_value_field().kind(),
                    other => other.clone(),
                };
                self.budget.enter()?;
                let mut object = Map::new();
                for (key, value) in entries {
                    let key = match key {
                        MapKey::Bool(key) => key.to_string(),
                        MapKey::I32(key) => key.to_string(),
                        MapKey::I64(key) => key.to_string(),
                        MapKey::U32(key) => key.to_string(),
                        MapKey::U64(key) => key.to_string(),
                        MapKey::String(key) => key.clone(),
                    };
                    self.budget.take(key.len())?;
                    object.insert(key, self.value(value, &kind)?);
                }
                self.budget.leave();
                object.into()
            }
        })
    }

    /// The special JSON form of a well-known type. `None` if the type `name` has no special form, or if that form
    /// cannot express the value.
    fn special(&mut self, name: &str, message: &DynamicMessage) -> Result<Option<Value>, String> {
        Ok(match name {
            "Any" => self.any(message)?,
            "Timestamp" => timestamp(message),
            "Duration" => duration(message),
            "FieldMask" => field_mask(message),
            "DoubleValue" | "FloatValue" | "Int64Value" | "UInt64Value" | "Int32Value" | "UInt32Value"
            | "BoolValue" | "StringValue" | "BytesValue" | "Struct" | "ListValue" => {
                match message.descriptor().get_field(1) {
                    Some(field) => Some(self.value(&message.get_field(&field), &field.kind())?),
                    None => None,
                }
            }
            "Value" => match message.fields().next() {
                // `Value` stores every JSON number as a double. Write whole numbers without a decimal point.
                Some((_, Field::F64(number))) if number.fract() == 0.0 && number.abs() < 9e15 => {
                    Some((*number as i64).into())
                }
                Some((field, value)) => Some(self.value(value, &field.kind())?),
                None => Some(Value::Null),
            },
            _ => None,
        })
    }

    fn decimal(&mut self, message: &DynamicMessage) -> Result<Option<Value>, String> {
        let field = |name| message.get_field_by_name(name);
        let text = || decimal::text(field("value")?.as_bytes()?, field("scale")?.as_i32()?.into()).ok();
        let Some(text) = text() else { return Ok(None) };
        self.budget.take(text.len())?;
        Ok(Some(text.into()))
    }

    fn any(&mut self, message: &DynamicMessage) -> Result<Option<Value>, String> {
        let (Some(url), Some(content)) = (message.get_field_by_number(1), message.get_field_by_number(2)) else {
            return Ok(None);
        };
        let (Some(url), Some(content)) = (url.as_str(), content.as_bytes()) else {
            return Ok(None);
        };
        let name = url.rsplit('/').next().unwrap_or(url);
        if name.is_empty() {
            return Ok(None);
        }
        self.budget.take(url.len())?;
        let mut object = Map::new();
        match message.descriptor().parent_pool().get_message_by_name(name) {
            Some(descriptor) => {
                let content = DynamicMessage::decode(descriptor, content.clone())
                    .map_err(|e| format!("google.protobuf.Any: not a valid {name}: {e}"))?;
                match self.message(&content)? {
                    Value::Object(fields) if !has_special_form(name) => object = fields,
                    value => _ = object.insert("value".into(), value),
                }
            }
            None => {
                self.budget.take(content.len() / 3 * 4)?;
                object.insert("value".into(), json::bytes(content));
            }
        }
        object.insert("@type".into(), url.into());
        Ok(Some(object.into()))
    }
}

/// The first declared name of an enum value. If the value has aliases, `prost-reflect` would return an arbitrary one.
fn enum_name(descriptor: &EnumDescriptor, number: i32) -> Option<&str> {
    let values = &descriptor.enum_descriptor_proto().value;
    Some(values.iter().find(|value| value.number() == number)?.name())
}

/// Whether `message` is the type in which Kafka Connect's converters write decimals: an unscaled `value` and its
/// `scale`.
pub(super) fn is_decimal(message: &MessageDescriptor) -> bool {
    message.full_name() == "confluent.type.Decimal"
        || (message.full_name().rsplit('.').next() == Some("VariableScaleDecimal") && message.fields().len() == 2)
}

/// Whether a field without presence holds -0.0. `prost-reflect` treats that as the default value, and reports the field
/// as absent.
fn is_negative_zero(message: &DynamicMessage, field: &FieldDescriptor) -> bool {
    let is_number = matches!(field.kind(), Kind::Float | Kind::Double) && !field.supports_presence();
    is_number
        && match *message.get_field(field) {
            Field::F32(number) => number.is_sign_negative(),
            Field::F64(number) => number.is_sign_negative(),
            _ => false,
        }
}

fn has_special_form(name: &str) -> bool {
    matches!(
        name.strip_prefix("google.protobuf."),
        Some("Any" | "Timestamp" | "Duration" | "FieldMask" | "Struct" | "Value" | "ListValue")
    ) || name.starts_with("google.protobuf.") && name.ends_with("Value")
}

/// The fields `seconds` and `nanos` of a Timestamp or Duration.
fn seconds(message: &DynamicMessage) -> Option<(i64, i32)> {
    Some((
        message.get_field_by_number(1)?.as_i64()?,
        message.get_field_by_number(2)?.as_i32()?,
    ))
}

fn timestamp(message: &DynamicMessage) -> Option<Value> {
    let (seconds, nanos) = seconds(message)?;
    let nanos = u32::try_from(nanos).ok().filter(|n| *n < 1_000_000_000)?;
    Some((json::date_time(seconds, nanos)? + "Z").into())
}

fn duration(message: &DynamicMessage) -> Option<Value> {
    let (seconds, nanos) = seconds(message)?;
    let agree = seconds == 0 || nanos == 0 || (seconds < 0) == (nanos < 0);
    if !agree || nanos.unsigned_abs() >= 1_000_000_000 {
        return None;
    }
    let sign = if seconds < 0 || nanos < 0 { "-" } else { "" };
    let fraction = json::fraction(nanos.unsigned_abs());
    Some(format!("{sign}{}{fraction}s", seconds.unsigned_abs()).into())
}

/// The JSON form of a `FieldMask`: its paths in camel case, joined by commas. `None` if the conversion would not be
/// reversible.
fn field_mask(message: &DynamicMessage) -> Option<Value> {
    let paths = message.get_field_by_number(1)?;
    let mut text = String::new();
    for path in paths.as_list()? {
        if !text.is_empty() {
            text.push(',');
        }
        let mut characters = path.as_str()?.chars();
        while let Some(character) = characters.next() {
            match character {
                '_' => text.push(characters.next().filter(char::is_ascii_lowercase)?.to_ascii_uppercase()),
                'A'..='Z' | ',' => return None,
                other => text.push(other),
            }
        }
    }
    Some(text.into())
}
