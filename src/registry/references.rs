//! Reads a schema with everything that it refers to.

use super::client::{MAX_RESPONSE_BYTES, Reference, Registered, RegistryClient, SchemaFailure};
use super::frame::SchemaId;
use super::schema::SchemaSource;

/// The maximum depth of schema references, where a schema refers to a second one, that one to a third, and so on.
const MAX_DEPTH: usize = 20;

/// The maximum number of schemas that one schema may refer to, directly or indirectly.
const MAX_REFERENCES: usize = 200;

/// Like [`resolve`], for the schema that `id` stands for in records of `subject`.
///
/// A GUID is the same in all contexts, but its references may differ among them. The contexts that have `subject` are
/// preferred. If that still leaves a choice that matters, the schema can't be used.
pub(crate) async fn resolve_by_id(
    client: &RegistryClient,
    subject: &str,
    id: SchemaId,
    root: Registered,
) -> Result<SchemaSource, SchemaFailure> {
    let has_references = root.references.as_ref().is_some_and(|all| !all.is_empty());
    let mut contexts = match id {
        SchemaId::Guid(guid) if has_references => client.contexts(guid).await?,
        _ => Vec::new(),
    };
    if contexts.len() > 1 {
        let mut with_subject = Vec::new();
        for context in &contexts {
            match client.latest(&format!("{context}{subject}")).await {
                Err(SchemaFailure::Unknown) => {}
                found => with_subject.push(found.map(|_| context.clone())?),
            }
        }
        if !with_subject.is_empty() {
            contexts = with_subject;
        }
    }
    let mut chosen: Option<SchemaSource> = None;
    for context in contexts {
        let mut root = root.clone();
        root.subject = Some(context + subject);
        let source = resolve(client, root).await?;
        if chosen.is_some_and(|other| other.references != source.references) {
            return Err(SchemaFailure::Unusable(
                "its references differ among the contexts that have it: append /contexts/.NAME to registry.url".into(),
            ));
        }
        chosen = Some(source);
    }
    match chosen {
        Some(source) => Ok(source),
        None => resolve(client, root).await,
    }
}

/// Fetches all schemas that `root` refers to, directly or indirectly.
pub(crate) async fn resolve(client: &RegistryClient, root: Registered) -> Result<SchemaSource, SchemaFailure> {
    let mut resolver = Resolver {
        client,
        open: Vec::new(),
        found: Vec::new(),
        bytes: root.schema.len(),
    };
    resolver.resolve(qualified(&root)).await?;
    Ok(SchemaSource {
        kind: root.kind.unwrap_or_else(|| "AVRO".into()),
        text: root.schema,
        references: resolver.found,
    })
}

/// The references of `schema`, with qualified subjects. A subject that names no Schema Registry context (`:.context:`)
/// gets the context of `schema`.
fn qualified(schema: &Registered) -> Vec<Reference> {
    let context = (schema.subject.as_deref()).and_then(|subject| subject.strip_prefix(":.")?.split_once(':'));
    let mut references = schema.references.clone().unwrap_or_default();
    for reference in references.iter_mut().filter(|r| !r.subject.starts_with(":.")) {
        if let Some((context, _)) = context {
            reference.subject = format!(":.{context}:{}", reference.subject);
        }
    }
    references
}

struct Resolver<'a> {
    client: &'a RegistryClient,
    /// Subjects and versions of the schemas whose references are being resolved, outermost first. Used to detect
    /// cycles.
    open: Vec<(String, i32)>,
    found: Vec<(String, String)>,
    bytes: usize,
}

impl Resolver<'_> {
    async fn resolve(&mut self, references: Vec<Reference>) -> Result<(), SchemaFailure> {
        for Reference { name, subject, version } in references {
            // Skip a schema that is already fetched: several schemas may refer to the same one.
            if self.found.iter().any(|(found, _)| *found == name) {
                continue;
            }
            let schema = (subject, version);
            if self.open.contains(&schema) {
                return Err(SchemaFailure::Unusable(format!(
                    "its reference {name} leads back to itself"
                )));
            }
            if self.open.len() == MAX_DEPTH || self.found.len() == MAX_REFERENCES {
                return Err(SchemaFailure::Unusable(format!(
                    "it has more than {MAX_REFERENCES} references, or more than {MAX_DEPTH} levels of them"
                )));
            }
            let read = match self.client.version(&schema.0, schema.1).await {
                Err(SchemaFailure::Unknown) => {
                    let missing = format!("the registry does not know its reference {name}");
                    return Err(SchemaFailure::Unusable(missing));
                }
                read => read?,
            };
            self.bytes += read.schema.len();
            if self.bytes > MAX_RESPONSE_BYTES {
                let limit = MAX_RESPONSE_BYTES >> 20;
                return Err(SchemaFailure::Unusable(format!(
                    "it takes more than {limit} MiB with its references"
                )));
            }
            self.open.push(schema);
            Box::pin(self.resolve(qualified(&read))).await?;
            self.open.pop();
            self.found.push((name, read.schema));
        }
        Ok(())
    }
}
