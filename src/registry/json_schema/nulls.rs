//! Java's serializers write `null` for an unset field, even if the schema forbids `null`. Validation treats such a
//! field as absent.

use jsonschema::error::ValidationErrorKind::{AnyOf, OneOfNotValid};
use jsonschema::{ValidationError, Validator};
use serde_json::Value;

/// Removes from `value` the object fields that are `null` although the schema forbids `null` there. If the value is
/// valid without any of its `null` fields, removes them all.
pub(super) fn without_unset(validator: &Validator, mut value: Value) -> Value {
    // First try removing all null fields. That makes most records valid, and is much cheaper than listing the
    // validation errors.
    let mut without_any = value.clone();
    remove_all(&mut without_any);
    if without_any == value || validator.is_valid(&without_any) {
        return without_any;
    }
    // Removing all nulls left the value invalid, perhaps because the schema requires a field and allows `null` in it.
    // So remove only the nulls that the schema refuses.
    let errors = validator.iter_errors(&value);
    let pointers: Vec<String> = errors.filter_map(|error| refused_nulls(&error)).flatten().collect();
    for (parent, name) in pointers.iter().filter_map(|pointer| pointer.rsplit_once('/')) {
        if let Some(Value::Object(members)) = value.pointer_mut(parent) {
            members.remove(&name.replace("~1", "/").replace("~0", "~"));
        }
    }
    value
}

fn remove_all(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_all),
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            members.values_mut().for_each(remove_all);
        }
        _ => {}
    }
}

/// JSON pointers to the nulls that cause `error`. `None` if the error also has a cause other than nulls.
fn refused_nulls(error: &ValidationError<'_>) -> Option<Vec<String>> {
    match error.kind() {
        _ if error.instance().is_null() => Some(vec![error.instance_path().as_str().to_owned()]),
        AnyOf { context } | OneOfNotValid { context } => {
            let branches = context.iter().filter_map(|errors| {
                let pointers: Option<Vec<_>> = errors.iter().map(refused_nulls).collect();
                Some(pointers?.concat())
            });
            branches.min_by_key(Vec::len)
        }
        _ => None,
    }
}
