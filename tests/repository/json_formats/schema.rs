//! Describes the encoded types of Rust sources, with one entry for each type, variant and field.
//!
//! It reads the sources, because the types can't be traced through serde: some are private, and the catalog's tagged
//! and untagged enums reveal their variants only to a real input.

use quote::ToTokens;
use std::collections::BTreeMap;
use syn::{Attribute, Fields, Item};

/// A type with one of these derives is decoded from JSON or from a number.
pub const DERIVES: [&str; 3] = ["Deserialize", "FromRepr", "Enumeration"];

/// Paths such as `Topic.name` or `Scope::Store`, each with its type and its serde attributes. The types are sorted by
/// name. Their variants and fields are in the order of the source.
pub type Schema = Vec<(String, String)>;

/// The schema of the top-level items in these sources.
pub fn describe(sources: &[String]) -> Schema {
    let mut types = BTreeMap::new();
    let mut aliases = Schema::new();
    for source in sources {
        for item in syn::parse_file(source).expect("valid Rust").items {
            if let Item::Type(alias) = &item {
                aliases.push((alias.ident.to_string(), format!("alias {}", text(&alias.ty))));
            }
            let entries = describe_item(&item);
            if let Some((name, _)) = entries.first().cloned() {
                assert!(!types.contains_key(&name), "two encoded types are named {name}");
                types.insert(name, entries);
            }
        }
    }
    let mut schema: Schema = types.into_values().flatten().collect();
    // The catalog's result is encoded by itself, and not as a field.
    aliases.retain(|(name, _)| name == "CatalogResult" || schema.iter().any(|(_, form)| has_word(form, name)));
    aliases.sort();
    schema.extend(aliases);
    schema
}

/// Whether `text` has this identifier.
pub fn has_word(text: &str, word: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
        .any(|found| found == word)
}

fn describe_item(item: &Item) -> Schema {
    match item {
        Item::Struct(item) if is_encoded(&item.attrs) => {
            // Such a struct is encoded as another type, so its own fields may change.
            let is_converted = has_word(&attributes(&item.attrs, "serde"), "into");
            let fields = if is_converted { &Fields::Unit } else { &item.fields };
            describe_fields(&item.ident.to_string(), "struct", &item.attrs, fields)
        }
        Item::Enum(item) if is_encoded(&item.attrs) => {
            let mut entries = describe_fields(&item.ident.to_string(), "enum", &item.attrs, &Fields::Unit);
            for variant in &item.variants {
                let kind = match &variant.discriminant {
                    Some((_, number)) => format!("variant {}", text(number)),
                    None => "variant".to_owned(),
                };
                // The baseline has variants as Rust writes them, whatever `rename_all` does.
                let capitalised = |word: &str| word[..1].to_uppercase() + &word[1..];
                let former = renamed(&variant.attrs).map(|name| name.split('_').map(capitalised).collect());
                let name: String = former.unwrap_or_else(|| variant.ident.to_string());
                let path = format!("{}::{name}", item.ident);
                entries.extend(describe_fields(&path, &kind, &variant.attrs, &variant.fields));
            }
            entries
        }
        _ => Schema::new(),
    }
}

/// The entry of a type or variant, and those of its named fields. A tuple can't grow, so it is a single entry.
fn describe_fields(path: &str, kind: &str, own: &[Attribute], fields: &Fields) -> Schema {
    let form = |field: &syn::Field| format!("{}{}", text(&field.ty), settings(&field.attrs));
    let shape = match fields {
        Fields::Named(_) => " {..}".to_owned(),
        Fields::Unnamed(_) => format!(" ({})", Vec::from_iter(fields.iter().map(form)).join(", ")),
        Fields::Unit => String::new(),
    };
    let mut entries = vec![(path.to_owned(), format!("{kind}{shape}{}", settings(own)))];
    for field in fields {
        if let Some(name) = &field.ident
            && !has_word(&attributes(&field.attrs, "serde"), "skip")
        {
            let name = renamed(&field.attrs).unwrap_or_else(|| name.to_string());
            entries.push((format!("{path}.{name}"), form(field)));
        }
    }
    entries
}

/// The name in `#[serde(rename = "..")]`. A field or variant that keeps its stored name this way has not changed.
fn renamed(all: &[Attribute]) -> Option<String> {
    let serde = attributes(all, "serde");
    let (_, rest) = serde.split_once("rename=\"")?;
    Some(rest.split_once('"')?.0.to_owned())
}

/// The serde attributes without `rename`.
fn settings(all: &[Attribute]) -> String {
    let serde = attributes(all, "serde");
    let rename = format!("rename=\"{}\"", renamed(all).unwrap_or_default());
    let serde = serde.replace(&format!(" serde({rename})"), "");
    serde.replace(&format!("{rename},"), "")
}

fn is_encoded(all: &[Attribute]) -> bool {
    let derives = attributes(all, "derive");
    DERIVES.iter().any(|name| has_word(&derives, name))
}

/// The attributes of this name, each after a blank.
fn attributes(all: &[Attribute], name: &str) -> String {
    let named = all.iter().filter(|attribute| attribute.path().is_ident(name));
    named.map(|attribute| " ".to_owned() + &text(&attribute.meta)).collect()
}

fn text(tokens: &impl ToTokens) -> String {
    tokens.to_token_stream().to_string().replace(' ', "")
}
