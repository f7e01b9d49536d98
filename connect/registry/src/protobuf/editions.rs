//! Files with `edition = "2023"` and later, lowered to proto2. The compiler knows only proto2 and proto3.
//!
//! Two features change which bytes are valid: delimited messages become groups, and required fields get their label.
//! The others need no counterpart. Readers take packed and expanded lists alike, and writers leave out the zero of a
//! field with implicit presence. <https://protobuf.dev/editions/features/>

use prost::Message;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto, UninterpretedOption};

/// Words that begin a statement other than a field without a label.
const NO_FIELD: &str = "message enum extend oneof option extensions repeated optional required ; }";

/// The text in the syntax of proto2, or `None` if it names no edition. Its features stay, as options.
pub(super) fn proto2_text(text: &str) -> Option<String> {
    let tokens: Vec<&str> = tokens(text).collect();
    let mut rest = tokens.strip_prefix(&["edition", "="])?.get(1..)?;
    let mut out = String::from("syntax = \"proto2\"");
    // The first word of each statement whose block is open.
    let mut blocks = Vec::new();
    while !rest.is_empty() {
        let (mut statement, behind) = rest.split_at(statement_length(rest));
        rest = behind;
        match statement {
            // Names are reserved without quotes. Neither they nor visibility matter to data.
            ["reserved", .., ";"] if !statement.contains(&"=") => continue,
            ["import", "option", ..] => continue,
            ["export" | "local", "message" | "enum", ..] => statement = &statement[1..],
            _ => {}
        }
        let is_field = !NO_FIELD.split(' ').any(|word| word == statement[0]) && !statement.starts_with(&["map", "<"]);
        if is_field && matches!(blocks.last(), Some(&"message" | &"extend")) {
            out.push_str(" optional");
        }
        match statement.last() {
            Some(&"{") => blocks.push(statement[0]),
            Some(&"}") => drop(blocks.pop()),
            _ => {}
        }
        out.extend([" ", &statement.join(" "), "\n"]);
    }
    Some(out)
}

/// Tokens up to the end of a statement, or to the beginning or end of a block. Values of options may hold braces.
fn statement_length(tokens: &[&str]) -> usize {
    let (mut depth, mut previous) = (0usize, "");
    let end = tokens.iter().position(|token| {
        let follows_equals = std::mem::replace(&mut previous, token) == "=";
        match *token {
            "{" if depth > 0 || follows_equals => depth += 1,
            "}" if depth > 0 => depth -= 1,
            "{" | "}" | ";" => return depth == 0,
            _ => {}
        }
        false
    });
    end.map_or(tokens.len(), |end| end + 1)
}

/// Names, numbers, quoted text and single signs, without comments.
fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || "_.+-".contains(c);
    let all = std::iter::from_fn(move || {
        rest = rest.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        let length = match rest.chars().next()? {
            '/' if rest.starts_with("//") => rest.find('\n'),
            '/' if rest.starts_with("/*") => rest[2..].find("*/").map(|end| end + 4),
            quote @ ('"' | '\'') => {
                let mut escaped = false;
                let closes = |c| {
                    let was_escaped = escaped;
                    escaped = c == '\\' && !was_escaped;
                    c == quote && !was_escaped
                };
                rest[1..].find(closes).map(|end| end + 2)
            }
            first if is_word(first) => rest.find(|c| !is_word(c)),
            sign => Some(sign.len_utf8()),
        };
        let (token, behind) = rest.split_at(length.unwrap_or(rest.len()));
        rest = behind;
        Some(token)
    });
    all.filter(|token| !token.starts_with("//") && !token.starts_with("/*"))
}

/// Applies the features of a file, and removes them. `encoded` is the serialized descriptor, if the file came as one:
/// `prost-types` drops its features.
pub(super) fn lower(file: &mut FileDescriptorProto, encoded: &[u8]) -> Result<(), prost::DecodeError> {
    let encoded = EncodedFile::decode(encoded)?;
    let own = encoded.options.and_then(|options| options.features).unwrap_or_default();
    let defaults = own.with(file.options.as_mut().map(|o| &mut o.uninterpreted_option));
    file.syntax = None;
    lower_fields(&mut file.extension, &encoded.extensions, defaults, &[]);
    lower_messages(&mut file.message_type, &encoded.messages, defaults);
    for declared in &mut file.enum_type {
        take_features(declared.options.as_mut().map(|o| &mut o.uninterpreted_option));
    }
    Ok(())
}

fn lower_messages(messages: &mut [DescriptorProto], encoded: &[EncodedMessage], defaults: Features) {
    let is_map = |message: &DescriptorProto| message.options.as_ref().is_some_and(|options| options.map_entry());
    let none = EncodedMessage::default();
    for (index, message) in messages.iter_mut().enumerate().filter(|(_, message)| !is_map(message)) {
        let encoded = encoded.get(index).unwrap_or(&none);
        let maps = message.nested_type.iter().filter(|nested| is_map(nested));
        let maps: Vec<&str> = maps.map(DescriptorProto::name).collect();
        lower_fields(&mut message.field, &encoded.fields, defaults, &maps);
        lower_fields(&mut message.extension, &encoded.extensions, defaults, &[]);
        lower_messages(&mut message.nested_type, &encoded.messages, defaults);
        take_features(message.options.as_mut().map(|o| &mut o.uninterpreted_option));
        for nested in &mut message.enum_type {
            take_features(nested.options.as_mut().map(|o| &mut o.uninterpreted_option));
        }
    }
}

/// `maps` names the entries of map fields, which are never delimited.
fn lower_fields(fields: &mut [FieldDescriptorProto], encoded: &[EncodedField], defaults: Features, maps: &[&str]) {
    for (index, field) in fields.iter_mut().enumerate() {
        let own = encoded.get(index).and_then(|field| field.options?.features);
        let own = (own.unwrap_or_default()).with(field.options.as_mut().map(|o| &mut o.uninterpreted_option));
        if own.field_presence == Some(LEGACY_REQUIRED) {
            field.set_label(Label::Required);
        }
        let is_map = field
            .type_name()
            .rsplit('.')
            .next()
            .is_some_and(|name| maps.contains(&name));
        let is_delimited = own.message_encoding.or(defaults.message_encoding) == Some(DELIMITED);
        // The compiler corrects the type if the name turns out to be an enum's.
        if is_delimited && field.type_name.is_some() && !is_map {
            field.set_type(Type::Group);
        }
    }
}

/// Removes the features among options in text form, and returns their values.
fn take_features(options: Option<&mut Vec<UninterpretedOption>>) -> String {
    let is_feature = |option: &mut UninterpretedOption| option.name.first().is_some_and(|n| n.name_part == "features");
    let features = options
        .into_iter()
        .flat_map(|options| options.extract_if(.., is_feature));
    let values = features.filter_map(|option| option.identifier_value.or(option.aggregate_value));
    values.collect::<Vec<_>>().join(" ")
}

const LEGACY_REQUIRED: i32 = 3;
const LENGTH_PREFIXED: i32 = 1;
const DELIMITED: i32 = 2;

/// This type and the following ones are the parts of `descriptor.proto` that lead to features.
#[derive(Clone, Copy, Message)]
struct Features {
    #[prost(int32, optional, tag = "1")]
    field_presence: Option<i32>,
    #[prost(int32, optional, tag = "5")]
    message_encoding: Option<i32>,
}

impl Features {
    /// Adds the features among options in text form. No two features have a value of the same name.
    fn with(self, options: Option<&mut Vec<UninterpretedOption>>) -> Self {
        let values = take_features(options);
        let given = |name, number| values.contains(name).then_some(number);
        let encoding = given("DELIMITED", DELIMITED).or_else(|| given("LENGTH_PREFIXED", LENGTH_PREFIXED));
        Self {
            field_presence: given("LEGACY_REQUIRED", LEGACY_REQUIRED).or(self.field_presence),
            message_encoding: encoding.or(self.message_encoding),
        }
    }
}

#[derive(Message)]
struct EncodedFile {
    #[prost(message, repeated, tag = "4")]
    messages: Vec<EncodedMessage>,
    #[prost(message, repeated, tag = "7")]
    extensions: Vec<EncodedField>,
    #[prost(message, optional, tag = "8")]
    options: Option<EncodedFileOptions>,
}

#[derive(Message)]
struct EncodedFileOptions {
    #[prost(message, optional, tag = "50")]
    features: Option<Features>,
}

#[derive(Message)]
struct EncodedMessage {
    #[prost(message, repeated, tag = "2")]
    fields: Vec<EncodedField>,
    #[prost(message, repeated, tag = "3")]
    messages: Vec<EncodedMessage>,
    #[prost(message, repeated, tag = "6")]
    extensions: Vec<EncodedField>,
}

#[derive(Message)]
struct EncodedField {
    #[prost(message, optional, tag = "8")]
    options: Option<EncodedFieldOptions>,
}

#[derive(Clone, Copy, Message)]
struct EncodedFieldOptions {
    #[prost(message, optional, tag = "21")]
    features: Option<Features>,
}
