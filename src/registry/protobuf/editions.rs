//! Translates `.proto` files with `edition = "2023"` or later to proto2, because `prost-reflect` knows only proto2 and
//! proto3.
//!
//! Only two features change which bytes are valid, and are translated: a delimited message becomes a proto2 group, and
//! a required field gets the label `required`. Other features need no translation: decoders accept both packed and
//! expanded lists, and encoders omit the zero value of a field with implicit presence.
//! <https://protobuf.dev/editions/features/>

use super::is_map_entry;
use prost::Message;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto, UninterpretedOption};

/// Rewrites `file`, which uses Protobuf editions, as an equivalent proto2 file. `encoded` is the file's serialized
/// descriptor, or empty if it was parsed from text. The edition features are read from `encoded`, because `prost-types`
/// drops them when it decodes `file`.
pub(super) fn lower(file: &mut FileDescriptorProto, encoded: &[u8]) -> Result<(), prost::DecodeError> {
    let encoded = EncodedFile::decode(encoded)?;
    let own = encoded.options.and_then(|options| options.features).unwrap_or_default();
    let defaults = own.with(file.options.as_ref().map(|o| &o.uninterpreted_option));
    file.syntax = None;
    lower_fields(&mut file.extension, &encoded.extensions, defaults, &[]);
    lower_messages(&mut file.message_type, &encoded.messages, defaults);
    Ok(())
}

fn lower_messages(messages: &mut [DescriptorProto], encoded: &[EncodedMessage], defaults: Features) {
    let none = EncodedMessage::default();
    for (index, message) in messages
        .iter_mut()
        .enumerate()
        .filter(|(_, message)| !is_map_entry(message))
    {
        let encoded = encoded.get(index).unwrap_or(&none);
        let maps = message.nested_type.iter().filter(|nested| is_map_entry(nested));
        let maps: Vec<&str> = maps.map(DescriptorProto::name).collect();
        lower_fields(&mut message.field, &encoded.fields, defaults, &maps);
        lower_fields(&mut message.extension, &encoded.extensions, defaults, &[]);
        lower_messages(&mut message.nested_type, &encoded.messages, defaults);
    }
}

/// Rewrites `fields` as proto2 fields, according to their edition features. `maps` names the generated entry types of
/// map fields. A map field never becomes a proto2 group, even if the features ask for delimited encoding.
fn lower_fields(fields: &mut [FieldDescriptorProto], encoded: &[EncodedField], defaults: Features, maps: &[&str]) {
    for (index, field) in fields.iter_mut().enumerate() {
        let own = encoded.get(index).and_then(|field| field.options?.features);
        let own = (own.unwrap_or_default()).with(field.options.as_ref().map(|o| &o.uninterpreted_option));
        if own.field_presence == Some(LEGACY_REQUIRED) {
            field.set_label(Label::Required);
        }
        let is_map = field
            .type_name()
            .rsplit('.')
            .next()
            .is_some_and(|name| maps.contains(&name));
        let is_delimited = own.message_encoding.or(defaults.message_encoding) == Some(DELIMITED);
        // A message field with delimited encoding becomes a proto2 `group`. Type names are not resolved yet, so this
        // also marks enum fields as groups. That is harmless: the descriptor pool corrects their type later.
        if is_delimited && field.type_name.is_some() && !is_map {
            field.set_type(Type::Group);
        }
    }
}

const LEGACY_REQUIRED: i32 = 3;
const LENGTH_PREFIXED: i32 = 1;
const DELIMITED: i32 = 2;

/// The relevant fields of `FeatureSet` in `descriptor.proto`. The `Encoded*` types below mirror the messages that
/// contain it.
#[derive(Clone, Copy, Message)]
struct Features {
    #[prost(int32, optional, tag = "1")]
    field_presence: Option<i32>,
    #[prost(int32, optional, tag = "5")]
    message_encoding: Option<i32>,
}

impl Features {
    /// Returns `self`, overridden by the Protobuf edition features that `options` set. The options are unparsed
    /// `.proto` text. A search for value names such as `DELIMITED` is enough, because no two features share a value
    /// name.
    fn with(self, options: Option<&Vec<UninterpretedOption>>) -> Self {
        let values: String = options
            .into_iter()
            .flatten()
            .map(UninterpretedOption::aggregate_value)
            .collect();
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
