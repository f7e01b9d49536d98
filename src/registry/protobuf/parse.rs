//! Parses the text of a `.proto` file into a descriptor with only the parts that decoding needs.
//!
//! Registries accept many files that `protoc` refuses. This parser therefore skips services, ranges of field numbers,
//! default values and all options that affect neither the encoding nor the JSON. It does not validate names or labels.

use super::tokens::{find_outside_options, integer, string, tokens};
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    OneofDescriptorProto, UninterpretedOption,
};

/// The maximum nesting of blocks. It bounds the parser's recursion.
const MAX_DEPTH: usize = 100;

type Tokens<'a> = &'a [&'a str];

struct Statement<'a> {
    /// The tokens before the statement's `;` or `{`.
    head: Tokens<'a>,
    /// The statements inside the braces, if the statement has a block.
    body: Vec<Self>,
}

impl Statement<'_> {
    fn invalid(&self) -> String {
        format!("`{:.100}` is not a valid statement", self.head.join(" "))
    }
}

/// Parses a file. Names of types stay as they are written, and features of editions stay uninterpreted options.
pub(super) fn file(text: &str) -> Result<FileDescriptorProto, String> {
    let tokens: Vec<&str> = tokens(text).collect();
    let mut file = FileDescriptorProto::default();
    let mut declared = DescriptorProto::default();
    for statement in &block(&mut tokens.as_slice(), 0)? {
        match statement.head {
            ["syntax", "=", name @ ..] => file.syntax = string(name),
            ["edition", "=", ..] => file.syntax = Some("editions".into()),
            ["package", name @ ..] => file.package = Some(name.concat()),
            ["import", "option", ..] | ["service", ..] => {}
            ["import", "public" | "weak", name @ ..] | ["import", name @ ..] => {
                if statement.head.contains(&"public") {
                    file.public_dependency.push(file.dependency.len() as i32);
                }
                file.dependency.extend(string(name));
            }
            ["option", "features", rest @ ..] => {
                let options = file.options.get_or_insert_default();
                options.uninterpreted_option.push(feature(rest));
            }
            _ => add_member(&mut declared, statement)?,
        }
    }
    file.message_type = declared.nested_type;
    file.enum_type = declared.enum_type;
    file.extension = declared.extension;
    Ok(file)
}

/// Parses and consumes statements up to the end of the current block, or to the end of the file if `depth` is 0.
fn block<'a>(rest: &mut Tokens<'a>, depth: usize) -> Result<Vec<Statement<'a>>, String> {
    if depth > MAX_DEPTH {
        return Err(format!("blocks are nested deeper than {MAX_DEPTH} levels"));
    }
    let mut statements = Vec::new();
    while depth > 0 || !rest.is_empty() {
        let end = find_outside_options(rest, &[";", "{", "}"]).ok_or("the text ends within a statement")?;
        let head = &rest[..end];
        let sign = rest[end];
        *rest = &rest[end + 1..];
        let body = match sign {
            "}" if depth > 0 && head.is_empty() => break,
            "}" => return Err(format!("unexpected }} after `{:.100}`", head.join(" "))),
            "{" => block(rest, depth + 1)?,
            _ if head.is_empty() => continue,
            _ => Vec::new(),
        };
        statements.push(Statement { head, body });
    }
    Ok(statements)
}

fn message(name: &str, body: &[Statement<'_>]) -> Result<DescriptorProto, String> {
    let mut message = DescriptorProto {
        name: Some(name.into()),
        ..Default::default()
    };
    for statement in body {
        add_member(&mut message, statement)?;
    }
    // Move the entry types that are generated for map fields to the end. A record names its message type by index, and
    // these indexes count only the types that the `.proto` text declares.
    message
        .nested_type
        .sort_by_key(|nested| nested.name().ends_with(MAP_ENTRY));
    Ok(message)
}

/// The name suffix of the generated entry type of a `map<..>` field. It cannot clash, because no declared name contains
/// `#`.
const MAP_ENTRY: &str = "#entry";

fn add_member(parent: &mut DescriptorProto, statement: &Statement<'_>) -> Result<(), String> {
    let body = &statement.body;
    match statement.head {
        ["message", name] | ["export" | "local", "message", name] => parent.nested_type.push(message(name, body)?),
        ["enum", name] | ["export" | "local", "enum", name] => parent.enum_type.push(enumeration(name, body)?),
        ["oneof", name] => {
            let mut members = message(name, body)?;
            for field in &mut members.field {
                field.oneof_index = Some(parent.oneof_decl.len() as i32);
            }
            parent.field.extend(members.field);
            parent.nested_type.extend(members.nested_type);
            parent.oneof_decl.push(OneofDescriptorProto {
                name: members.name,
                options: None,
            });
        }
        ["extend", name @ ..] if !name.contains(&"=") => {
            let mut members = message(&name.concat(), body)?;
            for field in &mut members.field {
                field.extendee.clone_from(&members.name);
            }
            parent.extension.extend(members.field);
            parent.nested_type.extend(members.nested_type);
        }
        ["option", "map_entry", "=", "true"] => parent.options.get_or_insert_default().map_entry = Some(true),
        // Skip `option`, `reserved` and `extensions` statements, which decoding does not need. If a dot follows the
        // first word, the statement declares a field instead, as in `option.Color color = 1`.
        ["option" | "reserved" | "extensions", next, ..] if *next != "." => {}
        _ => add_field(parent, statement)?,
    }
    Ok(())
}

fn enumeration(name: &str, body: &[Statement<'_>]) -> Result<EnumDescriptorProto, String> {
    let mut declared = EnumDescriptorProto {
        name: Some(name.into()),
        ..Default::default()
    };
    for statement in body {
        match (assignment(statement.head), statement.head) {
            (Some(([name], number, _)), _) => declared.value.push(EnumValueDescriptorProto {
                name: Some((*name).into()),
                number: Some(number),
                options: None,
            }),
            (_, ["option" | "reserved", ..]) => {}
            _ => return Err(statement.invalid()),
        }
    }
    Ok(declared)
}

/// Splits tokens of the form `declaration = number [options]` into the declaration, the number and the options.
fn assignment(head: Tokens<'_>) -> Option<(Tokens<'_>, i32, Tokens<'_>)> {
    let equals = head.iter().position(|token| *token == "=")?;
    let mut parts = head[equals + 1..].splitn(2, |token| *token == "[");
    let number = integer(parts.next()?)?;
    let options = match parts.next() {
        Some(options) => options.strip_suffix(&["]"])?,
        None => &[],
    };
    Some((&head[..equals], number, options))
}

fn add_field(parent: &mut DescriptorProto, statement: &Statement<'_>) -> Result<(), String> {
    let Some(([kind @ .., name], number, options)) = assignment(statement.head) else {
        return Err(statement.invalid());
    };
    let (mut label, kind) = match kind {
        ["optional", kind @ ..] => (Some(Label::Optional), kind),
        ["required", kind @ ..] => (Some(Label::Required), kind),
        ["repeated", kind @ ..] => (Some(Label::Repeated), kind),
        _ => (None, kind),
    };
    let mut field = match kind {
        [] => return Err(statement.invalid()),
        ["map", "<", key, ",", value @ .., ">"] => {
            let entry_name = format!("{name}{MAP_ENTRY}");
            let mut entry = message(&entry_name, &[])?;
            entry.field = vec![new_field(key, "key", 1), new_field(&value.concat(), "value", 2)];
            entry.options.get_or_insert_default().map_entry = Some(true);
            parent.nested_type.push(entry);
            label = Some(Label::Repeated);
            new_field(&entry_name, name, number)
        }
        // A field of protobuf's `group` syntax has a capitalized name or a body. If it has neither, this is an ordinary
        // field whose message type is named `group`.
        ["group"] if name.starts_with(char::is_uppercase) || !statement.body.is_empty() => {
            parent.nested_type.push(message(name, &statement.body)?);
            let mut field = new_field(name, &name.to_ascii_lowercase(), number);
            field.set_type(Type::Group);
            field
        }
        _ => new_field(&kind.concat(), name, number),
    };
    field.label = label.map(Into::into);
    field.proto3_optional = Some(matches!(label, Some(Label::Optional | Label::Required)));
    set_options(&mut field, options);
    parent.field.push(field);
    Ok(())
}

fn new_field(kind: &str, name: &str, number: i32) -> FieldDescriptorProto {
    let scalar = match Type::from_str_name(&format!("TYPE_{}", kind.to_ascii_uppercase())) {
        Some(Type::Group | Type::Message | Type::Enum) => None,
        _ if kind.contains(char::is_uppercase) => None,
        scalar => scalar,
    };
    FieldDescriptorProto {
        name: Some(name.into()),
        number: Some(number),
        r#type: scalar.map(Into::into),
        type_name: scalar.is_none().then(|| kind.into()),
        ..Default::default()
    }
}

fn set_options(field: &mut FieldDescriptorProto, mut rest: Tokens<'_>) {
    while !rest.is_empty() {
        let end = find_outside_options(rest, &[","]).unwrap_or(rest.len());
        let options = field.options.get_or_insert_default();
        match &rest[..end] {
            ["json_name", "=", name @ ..] => field.json_name = string(name),
            ["packed", "=", value] => options.packed = value.parse().ok(),
            ["features", value @ ..] => options.uninterpreted_option.push(feature(value)),
            _ => {}
        }
        rest = rest.get(end + 1..).unwrap_or_default();
    }
}

/// Stores a `features` option as uninterpreted text. `tokens` are the tokens after the word `features`.
fn feature(tokens: Tokens<'_>) -> UninterpretedOption {
    UninterpretedOption {
        aggregate_value: Some(tokens.join(" ")),
        ..Default::default()
    }
}
