//! Finds the type that a name in a file stands for.

use prost_reflect::prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use std::collections::{HashMap, HashSet};

/// An index into [`Symbols::types`].
pub(super) type SymbolId = usize;

/// A declared type or extension.
pub(super) struct Symbol<T> {
    pub full_name: String,
    /// The index of the file that declares the symbol.
    pub file: usize,
    pub definition: T,
}

#[derive(Clone, Copy)]
pub(super) enum Definition<'a> {
    Message(&'a DescriptorProto),
    Enum(&'a EnumDescriptorProto),
}

/// The types and extensions that a set of `.proto` files declares. Several files may declare the same full name,
/// because Java's client allows that too.
#[derive(Default)]
pub(super) struct Symbols<'a> {
    pub types: Vec<Symbol<Definition<'a>>>,
    pub extensions: Vec<Symbol<&'a FieldDescriptorProto>>,
    /// For each file, the indexes of the files that it can see: itself, its imports, and their public imports.
    pub visible: Vec<HashSet<usize>>,
    /// Maps a full name to all types that are declared with that name, in the order of their files.
    by_name: HashMap<String, Vec<SymbolId>>,
}

impl<'a> Symbols<'a> {
    /// Collects the declarations of `files`. An import refers to the last file with that name. An import of a missing
    /// file is ignored, because it may be needed only for options.
    pub fn new(files: &[&'a FileDescriptorProto]) -> Result<Self, String> {
        let positions: HashMap<&str, usize> = files.iter().map(|file| file.name()).zip(0..).collect();
        let mut symbols = Self::default();
        for (index, file) in files.iter().enumerate() {
            symbols.declare(
                index,
                file.package(),
                &file.message_type,
                &file.enum_type,
                &file.extension,
            )?;
            let mut visible = HashSet::from([index]);
            let mut imports: Vec<&String> = file.dependency.iter().collect();
            while let Some(name) = imports.pop() {
                if let Some(&imported) = positions.get(name.as_str())
                    && visible.insert(imported)
                {
                    let public = files[imported].public_dependency.iter();
                    imports.extend(public.filter_map(|at| files[imported].dependency.get(*at as usize)));
                }
            }
            symbols.visible.push(visible);
        }
        Ok(symbols)
    }

    fn declare(
        &mut self,
        file: usize,
        scope: &str,
        messages: &'a [DescriptorProto],
        enums: &'a [EnumDescriptorProto],
        extensions: &'a [FieldDescriptorProto],
    ) -> Result<(), String> {
        let messages = messages.iter().map(|one| (one.name(), Definition::Message(one)));
        let enums = enums.iter().map(|one| (one.name(), Definition::Enum(one)));
        for (name, definition) in messages.chain(enums) {
            let full_name = full_name(scope, name);
            if let Definition::Message(message) = definition {
                self.declare(
                    file,
                    &full_name,
                    &message.nested_type,
                    &message.enum_type,
                    &message.extension,
                )?;
            }
            let same_name = self.by_name.entry(full_name.clone()).or_default();
            if same_name.last().is_some_and(|id| self.types[*id].file == file) {
                return Err(format!("one file defines {full_name} twice"));
            }
            same_name.push(self.types.len());
            self.types.push(Symbol {
                full_name,
                file,
                definition,
            });
        }
        self.extensions.extend(extensions.iter().map(|definition| Symbol {
            full_name: full_name(scope, definition.name()),
            file,
            definition,
        }));
        Ok(())
    }

    /// The type with this full name. If several files declare the name, the last file wins.
    pub fn last(&self, full_name: &str) -> Option<SymbolId> {
        self.by_name.get(full_name)?.last().copied()
    }

    /// Resolves a type name. `user` is the message or extension in which `name` appears. Prefers types from the file of
    /// `user` or from its imports, and among those the type in the innermost scope. Falls back to the types of any
    /// other file.
    pub fn resolve<T>(&self, name: &str, user: &Symbol<T>) -> Option<SymbolId> {
        let (scope, name) = match name.strip_prefix('.') {
            Some(absolute) => ("", absolute),
            None => (user.full_name.as_str(), name),
        };
        let scopes = std::iter::successors(Some(scope), |scope| Some(scope.rsplit_once('.')?.0)).chain([""]);
        let levels = scopes.filter_map(|scope| self.by_name.get(&full_name(scope, name)));
        let candidates = levels
            .enumerate()
            .flat_map(|(level, ids)| ids.iter().rev().map(move |id| (level, *id)));
        let (_, id) = candidates.min_by_key(|(level, id)| {
            let file = self.types[*id].file;
            (!self.visible[user.file].contains(&file), *level, file != user.file)
        })?;
        // If several files declare a well-known type, use the last declaration. Only that one keeps its full name in
        // the descriptor pool, and the full name selects the type's special JSON form.
        match self.types[id].full_name.as_str() {
            known if known.starts_with("google.protobuf.") || known.starts_with("confluent.type.") => self.last(known),
            _ => Some(id),
        }
    }
}

pub(super) fn full_name(scope: &str, name: &str) -> String {
    match scope {
        "" => name.to_owned(),
        _ => format!("{scope}.{name}"),
    }
}
