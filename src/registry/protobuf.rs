//! Compiles Protobuf schemas to descriptors, and uses these to decode messages into canonical JSON.
//!
//! A schema's text passes through these modules. `known` adds the built-in `.proto` files that any schema may import.
//!
//! ```text
//!   text -> tokens -> parse -> editions -> symbols -> link -> descriptors
//! ```

mod editions;
mod encode;
mod json;
mod known;
mod link;
mod parse;
mod symbols;
mod tokens;

use super::frame::{message_indexes, put_varint, type_name};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use serde_json::Value;

/// The file name given to the schema itself, to distinguish it from the files that it imports.
const ROOT_FILE: &str = "the schema";

/// A compiled schema. `I` is data that the caller attaches to each message type.
#[derive(Debug)]
pub(crate) struct ProtobufSchema<I> {
    messages: Vec<Declared<I>>,
}

/// A declared message type, with its nested message types.
#[derive(Debug)]
struct Declared<I> {
    descriptor: MessageDescriptor,
    info: I,
    children: Vec<Self>,
}

impl<I> ProtobufSchema<I> {
    /// Compiles `text`: a `.proto` file, or a serialized descriptor in base64, as Confluent's clients register it.
    /// `references` are the files it imports, by name. `info` is called with the full name of each message type.
    pub(crate) fn parse<'a>(
        text: &'a str,
        references: impl Iterator<Item = (&'a str, &'a str)>,
        info: &impl Fn(&str) -> I,
    ) -> Result<Self, String> {
        let references: Vec<_> = references
            .map(|(name, text)| file(name, text))
            .collect::<Result<_, _>>()?;
        let root = file(ROOT_FILE, text)?;
        let pool = link::pool(&root, &references)?;
        Ok(Self {
            messages: Declared::all(&pool, root.package(), &root.message_type, info)
                .ok_or("a message has no valid name")?,
        })
    }

    /// Decodes a Protobuf message. Its type is given by Confluent's message indexes, which locate the type in the
    /// `.proto` file. If the schema id came in a record header, the indexes are read from `header_rest`, the header's
    /// bytes after that id. Otherwise they are read from the start of `bytes`, which may instead have the type's name.
    pub(crate) fn decode(&self, header_rest: Option<&[u8]>, bytes: &[u8]) -> Result<(Value, &I), String> {
        let indexed = |indexes| {
            let (path, rest) = message_indexes(indexes)?;
            let message = self.find(&path);
            Ok((
                message.ok_or_else(|| format!("the schema has no message at index {path:?}"))?,
                rest,
            ))
        };
        // Read as indexes, the letters of a name would select a type that is nested too deeply to exist.
        let named = type_name(bytes).and_then(|(name, rest)| Some((self.named(name)?, rest)));
        let (message, payload) = match (header_rest, named) {
            (Some(rest), _) => (indexed(rest)?.0, bytes),
            (None, Some(named)) => named,
            (None, None) => indexed(bytes).map_err(|what: String| {
                format!("{what}. If KafkaJS wrote the record without indexes, use Confluent's serializer there")
            })?,
        };
        let decoded = DynamicMessage::decode(message.descriptor.clone(), payload)
            .map_err(|e| format!("not a valid {}: {e}", message.descriptor.full_name()))?;
        Ok((json::canonical(&decoded, payload.len())?, &message.info))
    }

    /// Appends `value` to `out` in Confluent's format: the indexes that locate the message type in the `.proto` file,
    /// and then the Protobuf encoding. `name` selects the message type, and defaults to the first one in the file.
    pub(crate) fn encode(&self, value: &str, name: Option<&str>, out: &mut Vec<u8>) -> Result<(), String> {
        let path = name.map_or_else(|| Some(vec![0]), |name| path_of(&self.messages, name));
        let found = path.and_then(|path| Some((self.find(&path)?, path)));
        let (message, path) = found.ok_or_else(|| format!("it has no message {}", name.unwrap_or("at all")))?;
        // Confluent's wire format abbreviates the message indexes `[0]`, the file's first message, as an empty list.
        let path = if path == [0] { &[] } else { &path[..] };
        put_varint(path.len() as i64, out);
        path.iter().for_each(|index| put_varint(*index as i64, out));
        encode::encode(&message.descriptor, value, out)
    }

    /// The top-level type with this name, which has no package.
    fn named(&self, name: &str) -> Option<&Declared<I>> {
        (self.messages.iter()).find(|message| message.descriptor.full_name().rsplit('.').next() == Some(name))
    }

    fn find(&self, path: &[usize]) -> Option<&Declared<I>> {
        let (first, rest) = path.split_first()?;
        rest.iter()
            .try_fold(self.messages.get(*first)?, |message, i| message.children.get(*i))
            .filter(|message| !message.descriptor.is_map_entry())
    }
}

/// The message indexes of the type with the full name `name`: one index for each nesting level, outermost first.
fn path_of<I>(messages: &[Declared<I>], name: &str) -> Option<Vec<usize>> {
    messages.iter().enumerate().find_map(|(index, message)| {
        let is_it = message.descriptor.full_name() == name;
        let within = if is_it {
            Vec::new()
        } else {
            path_of(&message.children, name)?
        };
        Some([vec![index], within].concat())
    })
}

impl<I> Declared<I> {
    fn all(
        pool: &DescriptorPool,
        scope: &str,
        messages: &[DescriptorProto],
        info: &impl Fn(&str) -> I,
    ) -> Option<Vec<Self>> {
        let declared = messages.iter().map(|message| {
            let name = symbols::full_name(scope, message.name());
            Some(Self {
                descriptor: pool.get_message_by_name(&name)?,
                info: info(&name),
                children: Self::all(pool, &name, &message.nested_type, info)?,
            })
        });
        declared.collect()
    }
}

/// Parses a file that is given as `.proto` text or as a base64 descriptor. Other files import it as `name`.
fn file(name: &str, text: &str) -> Result<FileDescriptorProto, String> {
    let encoded = STANDARD.decode(text.trim()).ok();
    let mut file = match &encoded {
        Some(bytes) => FileDescriptorProto::decode(bytes.as_slice()).map_err(|e| format!("{name}: {e}"))?,
        None => parse::file(text).map_err(|e| format!("{name}: {e}"))?,
    };
    file.name = Some(name.to_owned());
    if file.syntax() == "editions" {
        editions::lower(&mut file, encoded.as_deref().unwrap_or_default()).map_err(|e| format!("{name}: {e}"))?;
    }
    if encoded.is_some() {
        move_map_entries_last(&mut file.message_type);
    }
    Ok(file)
}

/// Moves the entry types that `protoc` generates for map fields behind the declared message types. A record names its
/// message type by index, and Confluent's Java client does not count generated types in these indexes.
fn move_map_entries_last(messages: &mut [DescriptorProto]) {
    messages.sort_by_key(is_map_entry);
    for message in messages {
        move_map_entries_last(&mut message.nested_type);
    }
}

fn is_map_entry(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|options| options.map_entry())
}
