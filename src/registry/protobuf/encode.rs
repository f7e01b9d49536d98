//! Encodes JSON values as Protobuf messages of a given type.

use super::json::is_decimal;
use super::link::declared_name;
use crate::{decimal, json};
use prost::Message;
use prost_reflect::{Cardinality, DynamicMessage, MessageDescriptor};
use serde_json::{Value, json};

/// Appends the Protobuf encoding of `value` to `out`.
pub(super) fn encode(descriptor: &MessageDescriptor, value: &str, out: &mut Vec<u8>) -> Result<(), String> {
    let mut value = json_tree::parse(value).map_err(|e| format!("not valid JSON: {e}"))?;
    make_canonical(descriptor, &mut value)?;
    let message = DynamicMessage::deserialize(descriptor.clone(), value).map_err(|e| e.to_string())?;
    message.encode(out).map_err(|e| e.to_string())
}

/// Prepares JSON for `prost-reflect`: converts decimal strings into decimal messages, and renames fields to their JSON
/// names. Also checks required fields, which `prost-reflect` does not.
fn make_canonical(descriptor: &MessageDescriptor, value: &mut Value) -> Result<(), String> {
    if let Some(text) = value.as_str().filter(|_| is_decimal(descriptor)) {
        let (unscaled, scale) = decimal::parse(text)?;
        *value = json!({"value": json::bytes(&unscaled.to_signed_bytes_be()), "scale": scale});
    }
    if descriptor.full_name().starts_with("google.protobuf.") {
        return Ok(());
    }
    let Some(members) = value.as_object_mut() else {
        return Ok(());
    };
    for field in descriptor.fields() {
        // If the input names this field as the `.proto` file does (`user_id`), rename it to its JSON name (`userId`).
        // Do not rename it if the input's name is the JSON name of another field.
        let declared = declared_name(field.name());
        if descriptor.get_field_by_json_name(declared).is_none()
            && !members.contains_key(field.json_name())
            && let Some(member) = members.remove(declared)
        {
            members.insert(field.json_name().to_owned(), member);
        }
        let member = members.get_mut(field.json_name()).filter(|member| !member.is_null());
        match (member, field.kind().as_message()) {
            (None, _) if field.cardinality() == Cardinality::Required => {
                return Err(format!("the required field {} is missing", field.full_name()));
            }
            (Some(Value::Object(entries)), Some(entry)) if field.is_map() => {
                if let Some(inner) = entry.map_entry_value_field().kind().as_message() {
                    entries.values_mut().try_for_each(|one| make_canonical(inner, one))?;
                }
            }
            (Some(Value::Array(items)), Some(inner)) => {
                items.iter_mut().try_for_each(|one| make_canonical(inner, one))?
            }
            (Some(member), Some(inner)) => make_canonical(inner, member)?,
            _ => {}
        }
    }
    Ok(())
}
