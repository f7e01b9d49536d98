//! Links parsed files into a descriptor pool.
//!
//! `prost-reflect` enforces the rules of `protoc`, but registries accept schemas that break them. This module therefore
//! builds new, valid descriptors that hold only what decoding needs. It generates one proto2 file and one proto3 file,
//! and puts all messages at their top level under their full names. If a name would clash with another, it gets a
//! suffix of `#` and a number. The suffix never appears in JSON.

use super::known;
use super::symbols::{Definition, Symbol, SymbolId, Symbols, full_name};
use prost_reflect::DescriptorPool;
use prost_reflect::prost_types::descriptor_proto::ExtensionRange;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto, FieldOptions,
    FileDescriptorProto, OneofDescriptorProto,
};
use std::collections::{BTreeMap, HashMap, HashSet};

/// The enum whose value is written as `null` in JSON. It is recognised by this full name, so it must keep the name in
/// the descriptor pool. Other enums may be renamed.
const NULL_VALUE: &str = "google.protobuf.NullValue";

/// A pool with the types of `root`, of its references, and of the built-in files that they import or use.
pub(super) fn pool(root: &FileDescriptorProto, references: &[FileDescriptorProto]) -> Result<DescriptorPool, String> {
    let files: Vec<_> = known::FILES.iter().chain(references).chain([root]).collect();
    let symbols = Symbols::new(&files)?;
    let all_types = 0..symbols.types.len();
    let mut linker = Linker {
        symbols: &symbols,
        pending: all_types
            .clone()
            .filter(|id| symbols.types[*id].file == files.len() - 1)
            .collect(),
        messages: BTreeMap::new(),
        enums: BTreeMap::new(),
        undefined: None,
    };
    linker.link_pending();
    if let Some(name) = linker.undefined {
        return Err(format!("type {name} is not defined by the schema or its references"));
    }

    // Also link the imported types that the root file does not use, because an `Any` or an extension may contain them.
    // If one of these refers to an undefined type, that is not an error.
    let used: HashSet<_> = symbols.visible[known::FILES.len()..].iter().flatten().collect();
    linker
        .pending
        .extend(all_types.filter(|id| used.contains(&symbols.types[*id].file)));
    linker.link_pending();

    let mut output = [("proto2", "proto3"), ("proto3", "proto2")].map(|(syntax, other)| FileDescriptorProto {
        name: Some(syntax.into()),
        syntax: Some(syntax.into()),
        dependency: vec![other.into()],
        ..Default::default()
    });
    let output_of = |file: usize| usize::from(files[file].syntax() == "proto3");
    let mut names = HashSet::new();
    for extension in symbols.extensions.iter().rev() {
        if used.contains(&extension.file) && names.insert(&extension.full_name) {
            output[output_of(extension.file)]
                .extension
                .extend(linker.extension(extension));
        }
    }
    for (id, message) in linker.messages {
        output[output_of(symbols.types[id].file)].message_type.push(message);
    }
    // Put all enums into the generated proto2 file, because proto3 requires an enum's first value to be 0. Wrap each
    // enum in a message of its own, so that the value names of different enums cannot clash.
    let [proto2, _] = &mut output;
    for (id, declared) in linker.enums {
        match pool_name(&symbols, id).split_once('.') {
            Some((scope, name)) if scope.starts_with('#') => proto2.message_type.push(DescriptorProto {
                name: Some(scope.into()),
                enum_type: vec![enumeration(name, declared)],
                ..Default::default()
            }),
            _ => proto2.enum_type.push(enumeration(NULL_VALUE, declared)),
        }
    }
    let mut pool = DescriptorPool::new();
    pool.add_file_descriptor_protos(output).map_err(|e| e.to_string())?;
    Ok(pool)
}

/// Returns a field's name as the schema declares it. In the descriptor pool, a name that clashes with another has a
/// suffix that begins with `#`. This function removes that suffix.
pub(super) fn declared_name(name: &str) -> &str {
    name.split_once('#').map_or(name, |(declared, _)| declared)
}

/// The full name under which a type is registered in the Protobuf descriptor pool.
fn pool_name(symbols: &Symbols<'_>, id: SymbolId) -> String {
    let name = &symbols.types[id].full_name;
    match symbols.types[id].definition {
        Definition::Enum(_) if name != NULL_VALUE => format!("#{id}.#{name}"),
        _ if symbols.last(name) == Some(id) => name.clone(),
        _ => format!("#{id}.{name}"),
    }
}

struct Linker<'a> {
    symbols: &'a Symbols<'a>,
    /// The work list: types that must be added to the pool unless they are already linked.
    pending: Vec<SymbolId>,
    messages: BTreeMap<SymbolId, DescriptorProto>,
    enums: BTreeMap<SymbolId, &'a EnumDescriptorProto>,
    /// The name of a type that a field uses and no file defines. Such a field is decoded as bytes.
    undefined: Option<String>,
}

impl Linker<'_> {
    fn link_pending(&mut self) {
        while let Some(id) = self.pending.pop() {
            match self.symbols.types[id].definition {
                Definition::Message(declared) if !self.messages.contains_key(&id) => {
                    let message = self.message(id, declared);
                    self.messages.insert(id, message);
                }
                Definition::Enum(declared) if !declared.value.is_empty() => _ = self.enums.insert(id, declared),
                _ => {}
            }
        }
    }

    fn message(&mut self, id: SymbolId, declared: &DescriptorProto) -> DescriptorProto {
        let symbols = self.symbols;
        let symbol = &symbols.types[id];
        let mut taken = HashSet::new();
        let mut unique = |name: &str| {
            let mut name = name.to_owned();
            // Add a suffix until the name clashes with no nested type and no name already taken. In proto3, names must
            // differ in more than case and underscores.
            while symbols.last(&full_name(&symbol.full_name, &name)).is_some()
                || !taken.insert(name.replace('_', "").to_ascii_lowercase())
            {
                name = format!("{name}#{}", taken.len());
            }
            name
        };
        let mut message = DescriptorProto {
            name: Some(pool_name(symbols, id)),
            ..Default::default()
        };
        for (field, json_name) in declared.field.iter().zip(json_names(&declared.field)) {
            message.field.push(FieldDescriptorProto {
                name: Some(unique(field.name())),
                json_name: Some(json_name),
                oneof_index: field.oneof_index,
                ..self.field(field, symbol)
            });
        }
        for oneof in &declared.oneof_decl {
            message.oneof_decl.push(OneofDescriptorProto {
                name: Some(unique(oneof.name())),
                options: None,
            });
        }
        if super::is_map_entry(declared) && are_key_and_value(&message.field) {
            message.options.get_or_insert_default().map_entry = Some(true);
        }
        message
    }

    /// Builds a field's descriptor for the descriptor pool, without a name or JSON name. `user` is the message or
    /// extension that declares the field. The field's type name is resolved relative to it.
    fn field<T>(&mut self, declared: &FieldDescriptorProto, user: &Symbol<T>) -> FieldDescriptorProto {
        let packed = declared.options.as_ref().and_then(|options| options.packed);
        let mut field = FieldDescriptorProto {
            number: declared.number,
            label: Some(declared.label().into()),
            r#type: declared.r#type,
            proto3_optional: declared.proto3_optional,
            options: packed.is_some().then(|| FieldOptions {
                packed,
                ..Default::default()
            }),
            ..Default::default()
        };
        if declared.type_name().is_empty() {
            return field;
        }
        match self.symbols.resolve(declared.type_name(), user) {
            Some(id) if matches!(self.symbols.types[id].definition, Definition::Enum(e) if e.value.is_empty()) => {
                field.set_type(Type::Int32);
            }
            Some(id) => {
                self.pending.push(id);
                field.type_name = Some(format!(".{}", pool_name(self.symbols, id)));
            }
            None => {
                self.undefined.clone_from(&declared.type_name);
                field.set_type(Type::Bytes);
            }
        }
        field
    }

    /// Links an extension field. `None` if the pool lacks the extended message, or if that message already uses the
    /// field number.
    fn extension(&mut self, symbol: &Symbol<&FieldDescriptorProto>) -> Option<FieldDescriptorProto> {
        let extended = self.symbols.resolve(symbol.definition.extendee(), symbol)?;
        let message = self.messages.get_mut(&extended)?;
        let number = symbol.definition.number();
        if message.field.iter().any(|field| field.number() == number)
            || message.extension_range.iter().any(|range| range.start() == number)
        {
            return None;
        }
        message.extension_range.push(ExtensionRange {
            start: Some(number),
            end: number.checked_add(1),
            options: None,
        });
        let field = FieldDescriptorProto {
            name: Some(symbol.full_name.clone()),
            extendee: Some(format!(".{}", message.name())),
            ..self.field(symbol.definition, symbol)
        };
        self.link_pending();
        Some(field)
    }
}

fn enumeration(name: &str, declared: &EnumDescriptorProto) -> EnumDescriptorProto {
    let values = declared.value.iter().cloned();
    let mut linked = EnumDescriptorProto {
        name: Some(name.into()),
        value: values
            .map(|value| EnumValueDescriptorProto { options: None, ..value })
            .collect(),
        ..Default::default()
    };
    linked.options.get_or_insert_default().allow_alias = Some(true);
    linked
}

/// Whether `fields` form a valid Protobuf map entry: one key of an allowed type, one value, and nothing else.
/// `prost-reflect` panics on an invalid entry, so a map with such entries is decoded as a list of messages.
fn are_key_and_value(fields: &[FieldDescriptorProto]) -> bool {
    let single = |number| {
        fields
            .iter()
            .find(|field| field.number() == number && field.label() != Label::Repeated)
    };
    let (Some(key), Some(_), 2) = (single(1), single(2), fields.len()) else {
        return false;
    };
    key.type_name.is_none() && !matches!(key.r#type(), Type::Float | Type::Double | Type::Bytes)
}

/// The JSON name of each field. If several fields would get the same JSON name, each uses its name from the `.proto`
/// file instead.
fn json_names(fields: &[FieldDescriptorProto]) -> Vec<String> {
    let canonical = |field: &FieldDescriptorProto| field.json_name.clone().unwrap_or_else(|| camel_case(field.name()));
    let mut names: Vec<String> = fields.iter().map(canonical).collect();
    let mut owners = HashMap::new();
    let mut pending: Vec<usize> = (0..fields.len()).collect();
    while let Some(index) = pending.pop() {
        let name = names[index].clone();
        let owner = *owners.entry(name).or_insert(index);
        for renamed in [owner, index] {
            // Two fields with the same JSON name both fall back to their declared names. Check those names again,
            // because they may clash with the `json_name` of a third field.
            if owner != index && names[renamed] != fields[renamed].name() {
                names[renamed] = fields[renamed].name().to_owned();
                pending.push(renamed);
            }
        }
    }
    names
}

fn camel_case(name: &str) -> String {
    let mut words = name.split('_');
    let mut joined = words.next().unwrap_or_default().to_owned();
    for mut letters in words.map(str::chars) {
        joined.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        joined.extend(letters);
    }
    joined
}
