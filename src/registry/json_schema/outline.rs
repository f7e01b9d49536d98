//! Reduces a JSON Schema to an outline: only its types and required members. The outline is used if the validator can't
//! compile the full schema.
//!
//! Registries accept schemas that the validator refuses: with Java's regular expressions, with keywords of another
//! draft, or with a `$ref` to a remote host. Removing only the offending keyword could make the schema refuse valid
//! records: below `not` or `oneOf`, a looser subschema can make the whole schema stricter. The outline therefore keeps
//! only keywords that have no such effect.

use super::validation::REFERENCES;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

const TYPES: [&str; 7] = ["null", "boolean", "integer", "number", "string", "array", "object"];

/// Simplifies `schema` to a JSON Schema of draft 7 that accepts every value that `schema` accepts, and possibly more.
pub(super) fn outline(schema: &Value) -> Value {
    let is_type = |name: &Value| TYPES.iter().any(|known| name == known);
    let mut kept = Map::new();
    for (keyword, value) in schema.as_object().into_iter().flatten() {
        let value = match (keyword.as_str(), value) {
            ("definitions" | "$defs", Value::Object(schemas)) => outlines(schemas),
            ("$ref", Value::String(target)) if target.starts_with('#') || target.starts_with(REFERENCES) => {
                value.clone()
            }
            // Drop the other keywords of a schema with a `$ref`. Older drafts of JSON Schema ignore them, so keeping
            // them could refuse valid records.
            _ if schema.get("$ref").is_some() => continue,
            // Keep `$id`, because it is the base URI against which the `$ref`s inside this schema are resolved.
            ("$id" | "id", Value::String(address)) if !address.trim_end_matches('#').contains(['#', ' ']) => {
                value.clone()
            }
            ("type", Value::Array(names)) if !names.is_empty() && names.iter().all(is_type) => distinct(names),
            ("type", name) if is_type(name) => name.clone(),
            ("required", Value::Array(names)) => distinct(names),
            ("properties", Value::Object(schemas)) => outlines(schemas),
            ("items", _) if schema.get("prefixItems").is_none() => outline(value),
            ("additionalProperties", _) if schema.get("patternProperties").is_none() => outline(value),
            ("allOf" | "anyOf" | "oneOf", Value::Array(schemas)) if !schemas.is_empty() => {
                schemas.iter().map(outline).collect()
            }
            _ => continue,
        };
        let keyword = match keyword.as_str() {
            "oneOf" => "anyOf",
            "id" => "$id",
            other => other,
        };
        kept.insert(keyword.to_owned(), value);
    }
    kept.into()
}

fn outlines(schemas: &Map<String, Value>) -> Value {
    schemas.iter().map(|(name, schema)| (name, outline(schema))).collect()
}

fn distinct(names: &[Value]) -> Value {
    let names: BTreeSet<&str> = names.iter().filter_map(Value::as_str).collect();
    names.into_iter().collect()
}
