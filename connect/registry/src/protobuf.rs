//! Protobuf: schemas compiled to descriptors, and messages decoded along them into canonical JSON.

mod editions;
mod encode;
mod json;
mod known;

use super::frame::{message_indexes, put_varint};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use protox::Compiler;
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::HashMap;

/// Brackets within brackets in a schema's text. The parser calls itself for each.
const MAX_BRACKETS: usize = 200;

/// Name of the schema itself among the files that it imports.
const ROOT_FILE: &str = "the schema";

/// A compiled schema. `I` is what its user wants to know of each message type.
#[derive(Debug)]
pub(crate) struct ProtobufSchema<I> {
    messages: Vec<Declared<I>>,
}

/// A message type as it was declared, with those declared in it.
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
        let mut files = Files(HashMap::new());
        for (name, text) in references.chain([(ROOT_FILE, text)]) {
            files.0.insert(name.to_owned(), file(name, text)?);
        }
        let mut resolver = ChainFileResolver::new();
        resolver.add(files);
        resolver.add(known::Files);
        resolver.add(GoogleFileResolver::new());
        let mut compiler = Compiler::with_file_resolver(resolver);
        compiler.open_file(ROOT_FILE).map_err(|e| e.to_string())?;
        let root = compiler
            .descriptor_pool()
            .get_file_by_name(ROOT_FILE)
            .ok_or("the schema is no file")?;
        Ok(Self {
            messages: root.messages().map(|message| Declared::new(message, info)).collect(),
        })
    }

    /// Decodes a message. `header_rest` holds the message indexes, or else `bytes` begins with them.
    pub(crate) fn decode(&self, header_rest: Option<&[u8]>, bytes: &[u8]) -> Result<(Value, &I), String> {
        let (path, payload) = match header_rest {
            Some(rest) => (message_indexes(rest)?.0, bytes),
            None => message_indexes(bytes)?,
        };
        let message = self
            .find(&path)
            .ok_or_else(|| format!("the schema has no message at index {path:?}"))?;
        let decoded = DynamicMessage::decode(message.descriptor.clone(), payload)
            .map_err(|e| format!("not a valid {}: {e}", message.descriptor.full_name()))?;
        Ok((json::canonical(&decoded, payload.len())?, &message.info))
    }

    /// Appends the message indexes and the message that decodes to `value`. Its type is `name`, or the file's first.
    pub(crate) fn encode(&self, value: &RawValue, name: Option<&str>, out: &mut Vec<u8>) -> Result<(), String> {
        let path = name.map_or_else(|| Some(vec![0]), |name| path_of(&self.messages, name));
        let found = path.and_then(|path| Some((self.find(&path)?, path)));
        let (message, path) = found.ok_or_else(|| format!("it has no message {}", name.unwrap_or("at all")))?;
        // An empty path stands for the first message.
        let path = if path == [0] { &[] } else { &path[..] };
        put_varint(path.len() as i64, out);
        path.iter().for_each(|index| put_varint(*index as i64, out));
        encode::encode(&message.descriptor, value, out)
    }

    fn find(&self, path: &[usize]) -> Option<&Declared<I>> {
        let (first, rest) = path.split_first()?;
        rest.iter()
            .try_fold(self.messages.get(*first)?, |message, i| message.children.get(*i))
    }
}

/// The position of the message with this full name, and those of the messages around it, from the outside in.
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
    fn new(descriptor: MessageDescriptor, info: &impl Fn(&str) -> I) -> Self {
        // The compiler declares a message for each map field. Java's client, which sets the rule, does not count them.
        let children = descriptor.child_messages().filter(|child| !child.is_map_entry());
        Self {
            children: children.map(|child| Self::new(child, info)).collect(),
            info: info(descriptor.full_name()),
            descriptor,
        }
    }
}

/// Files by the names under which others import them.
struct Files(HashMap<String, File>);

impl FileResolver for Files {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        self.0
            .get(name)
            .cloned()
            .ok_or_else(|| protox::Error::file_not_found(name))
    }
}

fn file(name: &str, text: &str) -> Result<File, String> {
    if let Ok(bytes) = STANDARD.decode(text.trim()) {
        let mut descriptor = FileDescriptorProto::decode(bytes.as_slice()).map_err(|e| format!("{name}: {e}"))?;
        descriptor.name = Some(name.to_owned());
        if descriptor.syntax() == "editions" {
            editions::lower(&mut descriptor, &bytes).map_err(|e| format!("{name}: {e}"))?;
        }
        return Ok(File::from_file_descriptor_proto(descriptor));
    }
    let mut open = 0usize;
    for byte in text.bytes() {
        match byte {
            b'{' | b'[' | b'(' | b'<' => open += 1,
            b'}' | b']' | b')' | b'>' => open = open.saturating_sub(1),
            _ => {}
        }
        if open > MAX_BRACKETS {
            return Err(format!("{name}: brackets are nested deeper than {MAX_BRACKETS} levels"));
        }
    }
    let Some(proto2) = editions::proto2_text(text) else {
        return File::from_source(name, text).map_err(|e| e.to_string());
    };
    let file = File::from_source(name, &proto2).map_err(|e| e.to_string())?;
    let mut descriptor = file.file_descriptor_proto().clone();
    editions::lower(&mut descriptor, &[]).map_err(|e| format!("{name}: {e}"))?;
    Ok(File::from_file_descriptor_proto(descriptor))
}
