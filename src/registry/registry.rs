//! Looks up the schema of a record, and caches it in compiled form.

use crate::client::{RegistryClient, RegistryConfig, SchemaFailure};
use crate::frame::{Frame, Part, SchemaId};
use crate::rules::Direction;
use crate::schema::{Decoded, Schema, SchemaSource};
use crate::{ConfigError, references};
use futures::future::BoxFuture;
use moka::Expiry;
use moka::future::Cache;
use moka::policy::EvictionPolicy;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The cache's capacity, in bytes of schema text. The compiled schemas take several times as much memory.
const CACHE_BYTES: u64 = 8 << 20;
/// The maximum number of subjects whose latest schema, or last resolved id, is cached.
const MAX_LATEST_SUBJECTS: u64 = 1000;
/// Time after which the latest schema of a subject is read again.
const LATEST_LIFETIME: Duration = Duration::from_secs(60);

/// Why a key or value was not decoded or encoded.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CodecError {
    /// The record is at fault. No later attempt can succeed.
    #[error("{0}")]
    Record(String),
    /// The registry did not respond, refused the credentials, or has a schema that cannot be compiled.
    #[error("schema registry: {0}")]
    Registry(String),
}

/// Why [`Registry::decode_cached`] has not decoded a key or value.
#[derive(Debug, Clone)]
pub enum DecodeError {
    /// The record is at fault. No later attempt can succeed.
    Record(String),
    /// The cache has no usable schema of this name. Call [`Registry::fetch`], and try again.
    Missing(SchemaName),
}

/// Identifies a schema. An id is unique only within a context of the registry, and the subject selects the context.
#[derive(Debug, Clone, PartialEq, Eq, Hash, derive_more::Display)]
#[display("schema {id} of {subject}")]
pub struct SchemaName {
    subject: String,
    id: SchemaId,
}

/// Timeouts, retries and cache times for requests to the registry.
#[derive(Debug, Clone)]
pub struct RegistryTiming {
    /// The timeout of one request.
    pub request: Duration,
    /// How many times a schema is requested while the registry reports it as unknown. Retries help if the registry has
    /// several servers, and a new schema has not reached all of them yet.
    pub attempts: u32,
    /// The pause before the registry is asked again for a schema that it did not know.
    pub pause: Duration,
    /// How long the cache remembers that a schema is unknown or unusable.
    pub refusal: Duration,
}

impl Default for RegistryTiming {
    fn default() -> Self {
        Self {
            request: Duration::from_secs(10),
            attempts: 3,
            pause: Duration::from_secs(15),
            refusal: Duration::from_secs(300),
        }
    }
}

/// A Schema Registry and the schemas that were read from it.
#[derive(Debug)]
pub struct Registry {
    client: RegistryClient,
    timing: RegistryTiming,
    /// Whether decoding validates records against their JSON Schema.
    validate: bool,
    compiler: Compiler,
    schemas: Cache<SchemaName, CachedSchema>,
    /// The latest schema of each subject, for encoding. An error says why its rules forbid that.
    latest: Cache<String, Result<Arc<Schema>, String>>,
    /// For each subject, the id that the registry has resolved last.
    resolved: Cache<String, SchemaId>,
    /// The subjects that have each schema. Only [`Registry::check_topic`] fills it.
    subjects: Cache<SchemaName, Arc<Vec<String>>>,
}

type Compiler = fn(SchemaId, &str, &SchemaSource) -> Result<Schema, String>;

/// A compiled schema, or the reason why it is unknown or unusable.
#[derive(Debug, Clone)]
struct CachedSchema {
    schema: Result<Arc<Schema>, CodecError>,
    /// The length of the schema's text, which is the entry's weight in the cache.
    bytes: u32,
}

/// The expiry policy of the schema cache: a cached failure expires after this duration. A compiled schema never
/// changes, so it stays until it is evicted.
struct RefusalExpiry(Duration);

impl<K> Expiry<K, CachedSchema> for RefusalExpiry {
    fn expire_after_create(&self, _: &K, entry: &CachedSchema, _: Instant) -> Option<Duration> {
        entry.schema.is_err().then_some(self.0)
    }
}

impl Registry {
    /// Creates a client. It connects only when a record first needs a schema.
    pub fn new(config: &RegistryConfig) -> Result<Self, ConfigError> {
        Self::with_timing(config, RegistryTiming::default())
    }

    /// Like [`Registry::new`], but with custom timeouts and retries.
    pub fn with_timing(config: &RegistryConfig, timing: RegistryTiming) -> Result<Self, ConfigError> {
        Self::with_compiler(config, timing, Schema::compile)
    }

    /// Like [`Registry::with_timing`], but never checks a record against a JSON Schema. A program that uses only this
    /// constructor does not contain the validator, which is large.
    pub fn without_validation(config: &RegistryConfig, timing: RegistryTiming) -> Result<Self, ConfigError> {
        Self::with_compiler(config, timing, Schema::compile_without_validation)
    }

    fn with_compiler(config: &RegistryConfig, timing: RegistryTiming, compiler: Compiler) -> Result<Self, ConfigError> {
        let schemas = Cache::builder()
            .max_capacity(CACHE_BYTES)
            // The cache would refuse an entry that is heavier than its capacity.
            .weigher(|_, entry: &CachedSchema| entry.bytes.saturating_add(1024).min(CACHE_BYTES as u32 / 2))
            .eviction_policy(EvictionPolicy::lru())
            .expire_after(RefusalExpiry(timing.refusal));
        let latest = Cache::builder()
            .max_capacity(MAX_LATEST_SUBJECTS)
            .time_to_live(LATEST_LIFETIME);
        Ok(Self {
            client: RegistryClient::new(config, timing.request)?,
            timing,
            validate: config.validate.unwrap_or(true),
            compiler,
            schemas: schemas.build(),
            latest: latest.build(),
            resolved: Cache::new(MAX_LATEST_SUBJECTS),
            subjects: Cache::builder()
                .max_capacity(MAX_LATEST_SUBJECTS)
                .time_to_live(LATEST_LIFETIME)
                .build(),
        })
    }

    /// Decodes a key or value of `topic`. The schema id comes from the start of `bytes`, or from the record's headers.
    ///
    /// If the schema is not cached, the call waits for the registry. Concurrent calls for the same schema share one
    /// request. The future may be dropped at any time.
    pub async fn decode(
        &self,
        topic: &str,
        part: Part,
        bytes: &[u8],
        headers: &[(String, Option<Vec<u8>>)],
    ) -> Result<Decoded, CodecError> {
        let frame = Frame::parse(part, bytes, headers).map_err(CodecError::Record)?;
        let name = SchemaName {
            subject: part.subject(topic),
            id: frame.schema,
        };
        let schema = self.cached_or_fetched(&name).await?;
        decode(&schema, &frame).map_err(CodecError::Record)
    }

    /// Checks that the schema of a key or value of `topic` is registered for a topic that `is_allowed` accepts. A GUID
    /// passes, because only those who know a schema can compute it.
    pub async fn check_topic(
        &self,
        topic: &str,
        part: Part,
        bytes: &[u8],
        headers: &[(String, Option<Vec<u8>>)],
        is_allowed: impl Fn(&str) -> bool,
    ) -> Result<(), CodecError> {
        let id = Frame::parse(part, bytes, headers).map_err(CodecError::Record)?.schema;
        let SchemaId::Number(number) = id else { return Ok(()) };
        let name = SchemaName {
            subject: part.subject(topic),
            id,
        };
        let load = async { self.client.subjects_with(&name.subject, number).await.map(Arc::new) };
        let subjects = Box::pin(self.subjects.try_get_with_by_ref(&name, load)).await;
        let subjects = subjects.map_err(|what| CodecError::Registry(format!("schema {id}: {what}")))?;
        let mut topics = subjects.iter().filter_map(|subject| {
            let subject = subject.rsplit(':').next()?;
            subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key"))
        });
        let refusal = || CodecError::Record(format!("schema {id} is not registered for a topic of this user"));
        topics.any(is_allowed).then_some(()).ok_or_else(refusal)
    }

    /// Like [`Registry::decode`], but never waits for the registry.
    pub async fn decode_cached(
        &self,
        topic: &str,
        part: Part,
        bytes: &[u8],
        headers: &[(String, Option<Vec<u8>>)],
    ) -> Result<Decoded, DecodeError> {
        let frame = Frame::parse(part, bytes, headers).map_err(DecodeError::Record)?;
        let name = SchemaName {
            subject: part.subject(topic),
            id: frame.schema,
        };
        match self.schemas.get(&name).await.map(|entry| entry.schema) {
            Some(Ok(schema)) => decode(&schema, &frame).map_err(DecodeError::Record),
            Some(Err(CodecError::Record(why))) => Err(DecodeError::Record(why)),
            Some(Err(CodecError::Registry(_))) | None => Err(DecodeError::Missing(name)),
        }
    }

    /// Puts a schema into the cache, or the fact that the registry does not know it.
    ///
    /// # Errors
    /// Only [`CodecError::Registry`].
    pub async fn fetch(&self, name: &SchemaName) -> Result<(), CodecError> {
        match self.cached_or_fetched(name).await {
            Ok(_) | Err(CodecError::Record(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn cached_or_fetched(&self, name: &SchemaName) -> Result<Arc<Schema>, CodecError> {
        if let Some(entry) = self.schemas.get(name).await {
            return entry.schema;
        }
        let refusal = |what| CodecError::Registry(format!("schema {}: {what}", name.id));
        self.load_into_cache(name).await.map_err(refusal)?.schema
    }

    fn load_into_cache<'a>(&'a self, name: &'a SchemaName) -> BoxFuture<'a, Result<CachedSchema, Arc<SchemaFailure>>> {
        let loading = self.load(&name.subject, name.id);
        Box::pin(self.schemas.try_get_with_by_ref(name, loading))
    }

    /// Encodes a key or value for `topic` with the latest schema of its subject. For Protobuf, `message` selects the
    /// message type; the default is the schema's first.
    pub async fn encode(
        &self,
        topic: &str,
        part: Part,
        json: &str,
        message: Option<&str>,
    ) -> Result<Vec<u8>, CodecError> {
        let subject = part.subject(topic);
        let encoded = self.latest(&subject).await?.encode(json, message);
        encoded.map_err(|what| CodecError::Record(format!("it does not match the schema of {subject}: {what}")))
    }

    /// Checks that keys or values for `topic` can be encoded: their subject has a schema, and no rule forbids it.
    pub async fn check_encoding(&self, topic: &str, part: Part) -> Result<(), CodecError> {
        self.latest(&part.subject(topic)).await.map(drop)
    }

    /// Checks that the latest schema for the keys or values of `topic` could decode them. Their subject need not exist.
    pub async fn check_decoding(&self, topic: &str, part: Part) -> Result<(), CodecError> {
        let subject = part.subject(topic);
        match self.client.latest(&subject).await {
            Ok((id, _)) => self.cached_or_fetched(&SchemaName { subject, id }).await.map(drop),
            Err(SchemaFailure::Unknown) => Ok(()),
            Err(what) => Err(CodecError::Registry(format!("subject {subject}: {what}"))),
        }
    }

    async fn latest(&self, subject: &str) -> Result<Arc<Schema>, CodecError> {
        let latest = Box::pin(self.latest.try_get_with_by_ref(subject, self.load_latest(subject))).await;
        let latest = latest.map_err(|what| CodecError::Registry(format!("subject {subject}: {what}")))?;
        latest.map_err(|why| CodecError::Record(format!("subject {subject} can't be written: {why}")))
    }

    /// Checks that the registry responds and accepts the credentials.
    pub async fn check(&self) -> Result<(), CodecError> {
        let checked = self.client.check().await;
        checked.map_err(|e| CodecError::Registry(e.to_string()))
    }

    /// Fetches and compiles a schema. An unknown or unusable schema gives an `Ok` entry that caches the failure. An
    /// `Err` is transient, and is not cached.
    async fn load(&self, subject: &str, id: SchemaId) -> Result<CachedSchema, SchemaFailure> {
        let mut attempt = 1;
        let found = loop {
            match self.client.by_id(subject, id).await {
                Err(SchemaFailure::Unknown) if attempt < self.timing.attempts => {
                    tracing::warn!(%id, attempt, "the schema registry does not know a schema: trying again");
                    attempt += 1;
                    tokio::time::sleep(self.timing.pause).await;
                }
                found => break found,
            }
        };
        let compiled = async {
            let (url, registered) = found?;
            self.resolved.insert(subject.to_owned(), id).await;
            if let Some(rules) = &registered.rules {
                rules.check(Direction::Read).map_err(SchemaFailure::Unusable)?;
            }
            let source = references::resolve_by_id(&self.client, subject, id, registered).await?;
            let bytes = u32::try_from(source.bytes()).unwrap_or(u32::MAX);
            let schema = Ok(self.compile(id, url, source).await?);
            Ok(CachedSchema { schema, bytes })
        };
        let refusal = match compiled.await {
            Err(e @ SchemaFailure::Unknown) => {
                self.resolve_another(subject).await?;
                CodecError::Record(format!("schema {id}: {e}"))
            }
            Err(e @ SchemaFailure::Unusable(_)) => {
                tracing::warn!("schema {id} of {subject}: {e}");
                CodecError::Registry(format!("schema {id}: {e}"))
            }
            loaded => return loaded,
        };
        Ok(CachedSchema {
            schema: Err(refusal),
            bytes: 0,
        })
    }

    /// Checks that the registry resolves some id for `subject`. Only then is an unknown id the record's fault: Karapace
    /// reports a schema as unknown if the user may not read it, and the wrong registry knows none at all.
    async fn resolve_another(&self, subject: &str) -> Result<(), SchemaFailure> {
        if let Some(id) = self.resolved.get(subject).await
            && self.client.by_id(subject, id).await.is_ok()
        {
            return Ok(());
        }
        let latest = async {
            let (id, _) = match self.client.latest(subject).await {
                // The subject is not forbidden, so the producers may name theirs differently.
                Err(SchemaFailure::Unknown) => self.client.latest(&self.client.any_subject().await?).await?,
                found => found?,
            };
            self.client.by_id(subject, id).await
        };
        latest.await.map(drop).map_err(|e| {
            SchemaFailure::Registry(format!(
                "the registry does not know it, and resolves no other schema of {subject} ({e}): check registry.url, \
                 and that registry.auth may read the subject"
            ))
        })
    }

    async fn load_latest(&self, subject: &str) -> Result<Result<Arc<Schema>, String>, SchemaFailure> {
        let (id, registered) = self.client.latest(subject).await?;
        if let Some(Err(why)) = registered.rules.as_ref().map(|rules| rules.check(Direction::Write)) {
            return Ok(Err(why));
        }
        let source = references::resolve(&self.client, registered).await?;
        self.compile(id, String::new(), source).await.map(Ok)
    }

    async fn compile(&self, id: SchemaId, url: String, source: SchemaSource) -> Result<Arc<Schema>, SchemaFailure> {
        let compile = self.compiler;
        // Compiling may take milliseconds, so it must not block the async runtime.
        let compiled = tokio::task::spawn_blocking(move || compile(id, &url, &source)).await;
        let compiled = compiled.unwrap_or_else(|_| Err("compiling it failed".into()));
        let mut schema = compiled.map_err(SchemaFailure::Unusable)?;
        schema.validate = self.validate;
        Ok(Arc::new(schema))
    }
}

fn decode(schema: &Schema, frame: &Frame<'_>) -> Result<Decoded, String> {
    schema
        .decode(frame)
        .map_err(|what| format!("schema {}: {what}", frame.schema))
}
