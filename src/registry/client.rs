//! HTTP requests to a Schema Registry. Their errors distinguish a problem of the schema from a problem of the registry.

use crate::frame::SchemaId;
use crate::rules::RuleSet;
use crate::secret::Secret;
use crate::{ConfigError, http_client};
use reqwest::header::ACCEPT;
use reqwest::{Response, StatusCode, Url};
use serde::Deserialize;
use std::error::Error;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use uuid::Uuid;

/// How to reach a Confluent-compatible Schema Registry.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegistryConfig {
    /// Base address, such as `https://registry.internal:8081`. Commas separate those of several servers.
    pub url: String,
    /// `user:password` for basic authentication, or a bearer token.
    pub auth: Option<Secret>,
    /// A PEM file with the certificate authorities to trust instead of the system's.
    pub ca: Option<PathBuf>,
    /// Whether decoding validates records against their JSON Schema. Default: true.
    pub validate: Option<bool>,
}

/// The size limit of a response, in bytes. The same limit applies to a schema and its references together.
pub(crate) const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// A schema as the registry describes it.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Registered {
    pub(crate) schema: String,
    id: Option<u32>,
    /// The schema's subject. If the subject is not in the registry's default context, it begins with the name of its
    /// context: `:.staging:payments-value`.
    pub(crate) subject: Option<String>,
    /// The schema's type, such as `PROTOBUF` or `JSON`. Absent for Avro.
    #[serde(rename = "schemaType")]
    pub(crate) kind: Option<String>,
    pub(crate) references: Option<Vec<Reference>>,
    #[serde(rename = "ruleSet")]
    pub(crate) rules: Option<RuleSet>,
}

/// A context of the registry that has a schema.
#[derive(Deserialize)]
struct ContextId {
    /// `.staging`, or `.` for the default context.
    context: String,
}

/// A reference of one schema to another.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Reference {
    /// The name by which the referring schema knows the other schema: an imported file, a `$ref` or an Avro type.
    pub(crate) name: String,
    pub(crate) subject: String,
    pub(crate) version: i32,
}

/// Why a schema could not be obtained from the registry.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SchemaFailure {
    /// The registry responds, but does not know the schema.
    #[error("the registry does not know it")]
    Unknown,
    /// The registry has the schema, but the schema cannot be compiled.
    #[error("it cannot be used: {0}")]
    Unusable(String),
    /// The registry does not respond as it should, so nothing is known about the schema.
    #[error("{0}")]
    Registry(String),
}

#[derive(Debug)]
pub(crate) struct RegistryClient {
    /// The base address of each server, with its client. URLs are built for the first, whichever server is asked.
    servers: Vec<(Url, reqwest::Client)>,
    /// The index of the server that responded last.
    current: AtomicUsize,
    /// The time limit for one request.
    timeout: Duration,
    auth: Option<Secret>,
}

impl RegistryClient {
    pub(crate) fn new(config: &RegistryConfig, timeout: Duration) -> Result<Self, ConfigError> {
        let invalid = |what: String| ConfigError(format!("registry.{what}"));
        let server = |url: &str| {
            let base = Url::parse(url).map_err(|e| invalid(format!("url: {e}")))?;
            if !matches!(base.scheme(), "http" | "https") {
                return Err(invalid("url: use http:// or https://".into()));
            }
            if !base.username().is_empty() || base.password().is_some() {
                return Err(invalid("url holds a user name or password: use registry.auth".into()));
            }
            let http = http_client::build(&base, config.ca.as_deref(), "registry.ca", 4)?;
            Ok((base, http))
        };
        Ok(Self {
            servers: config.url.split(',').map(server).collect::<Result<_, _>>()?,
            current: AtomicUsize::new(0),
            timeout,
            auth: config.auth.clone(),
        })
    }

    fn url(&self, path: &[&str]) -> Url {
        let mut url = self.servers[0].0.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path);
        }
        url
    }

    /// Reads the schema that `id` stands for in records of `subject`. Returns the schema's URL and the schema.
    pub(crate) async fn by_id(&self, subject: &str, id: SchemaId) -> Result<(String, Registered), SchemaFailure> {
        let url = match id {
            SchemaId::Guid(guid) => self.url(&["schemas", "guids", &guid.to_string()]),
            SchemaId::Number(number) => {
                let url = self.url(&["schemas", "ids", &number.to_string()]);
                let mut in_context = url.clone();
                in_context.query_pairs_mut().append_pair("subject", subject);
                match self.schema(with_deleted(in_context.clone())).await {
                    // The lookup by id and subject found nothing, so try the id alone. The subject may not exist, for
                    // example if the producer names subjects after record types. Some registries then report the schema
                    // as unknown, although Confluent's still finds it.
                    Err(SchemaFailure::Unknown) => url,
                    found => return Ok((in_context.into(), found?)),
                }
            }
        };
        Ok((url.to_string(), self.schema(with_deleted(url)).await?))
    }

    /// The subjects that have the schema with this id, in the context that `subject` selects.
    pub(crate) async fn subjects_with(&self, subject: &str, id: u32) -> Result<Vec<String>, SchemaFailure> {
        #[derive(Deserialize)]
        struct Version {
            subject: String,
        }
        let mut url = self.url(&["schemas", "ids", &id.to_string(), "versions"]);
        url.query_pairs_mut().append_pair("subject", subject);
        let response = self.get(with_deleted(url)).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(Vec::new());
        }
        let versions: Vec<Version> = serde_json::from_slice(&body(expect_ok(response)?).await?)
            .map_err(|e| not_a_registry(&format!("the response is not a list of subjects: {e}")))?;
        Ok(versions.into_iter().map(|version| version.subject).collect())
    }

    /// The prefixes of subjects in the contexts that have the schema with this GUID, such as `:.staging:`. The registry
    /// describes such a schema without its subject. Empty if the registry's address selects the context.
    pub(crate) async fn contexts(&self, guid: Uuid) -> Result<Vec<String>, SchemaFailure> {
        if self.servers[0].0.path().contains("/contexts/") {
            return Ok(Vec::new());
        }
        let response = self
            .get(self.url(&["schemas", "guids", &guid.to_string(), "ids"]))
            .await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(Vec::new());
        }
        let ids: Vec<ContextId> = serde_json::from_slice(&body(expect_ok(response)?).await?)
            .map_err(|e| not_a_registry(&format!("the response is not a list of ids: {e}")))?;
        let prefix = |id: ContextId| match id.context.trim_matches([':', '.']) {
            "" => String::new(),
            name => format!(":.{name}:"),
        };
        Ok(ids.into_iter().map(prefix).collect())
    }

    /// Reads a version of a subject.
    pub(crate) async fn version(&self, subject: &str, version: i32) -> Result<Registered, SchemaFailure> {
        let url = self.url(&["subjects", subject, "versions", &version.to_string()]);
        self.schema(with_deleted(url)).await
    }

    /// Reads the latest version of a subject, ignoring deleted versions.
    pub(crate) async fn latest(&self, subject: &str) -> Result<(SchemaId, Registered), SchemaFailure> {
        let latest = self
            .schema(self.url(&["subjects", subject, "versions", "latest"]))
            .await?;
        let id = latest.id.ok_or_else(|| not_a_registry("the response has no id"))?;
        Ok((SchemaId::Number(id), latest))
    }

    /// One of the subjects that the user may read.
    pub(crate) async fn any_subject(&self) -> Result<String, SchemaFailure> {
        let mut url = self.url(&["subjects"]);
        url.query_pairs_mut().append_pair("limit", "1");
        let mut subjects: Vec<String> = serde_json::from_slice(&body(expect_ok(self.get(url).await?)?).await?)
            .map_err(|e| not_a_registry(&format!("the response is not a list of subjects: {e}")))?;
        subjects
            .pop()
            .ok_or_else(|| SchemaFailure::Registry("it lists no subject".into()))
    }

    async fn schema(&self, url: Url) -> Result<Registered, SchemaFailure> {
        let response = self.get(url).await?;
        if response.status() == StatusCode::NOT_FOUND {
            self.confirm_not_found(response).await?;
            return Err(SchemaFailure::Unknown);
        }
        let body = body(expect_ok(response)?).await?;
        serde_json::from_slice(&body).map_err(|e| not_a_registry(&format!("the response is not a schema: {e}")))
    }

    /// Checks that the registry responds and accepts the credentials, by requesting the supported schema types.
    pub(crate) async fn check(&self) -> Result<(), SchemaFailure> {
        let response = self.get(self.url(&["schemas", "types"])).await?;
        let body = body(expect_ok(response)?).await?;
        let wrong = |_| not_a_registry("the response is not a list of schema types");
        serde_json::from_slice::<Vec<String>>(&body).map(drop).map_err(wrong)
    }

    /// Checks that a 404 really means an unknown schema, and not a wrong registry address. Otherwise a wrong address
    /// would make valid records look undecodable.
    async fn confirm_not_found(&self, response: Response) -> Result<(), SchemaFailure> {
        #[derive(Deserialize)]
        struct Refusal {
            error_code: i64,
        }
        let body = body(response).await?;
        // These are the registry's codes for an unknown subject, version or schema.
        if serde_json::from_slice::<Refusal>(&body).is_ok_and(|r| (40_401..=40_403).contains(&r.error_code)) {
            return Ok(());
        }
        // A 404 without a registry error code is ambiguous: the address may be wrong, or an older registry may lack the
        // endpoint for GUIDs. So test the address with another request.
        self.check().await
    }

    /// Sends a request to one server after another, until one responds without an error of its own.
    async fn get(&self, url: Url) -> Result<Response, SchemaFailure> {
        let mut index = self.current.load(Relaxed);
        for _ in 1..self.servers.len() {
            match self.get_from(index, &url).await {
                Ok(response) if !response.status().is_server_error() => return Ok(response),
                _ => index = (index + 1) % self.servers.len(),
            }
            self.current.store(index, Relaxed);
        }
        self.get_from(index, &url).await
    }

    async fn get_from(&self, server: usize, wanted: &Url) -> Result<Response, SchemaFailure> {
        let (base, http) = &self.servers[server];
        let path = &wanted.path()[self.servers[0].0.path().trim_end_matches('/').len()..];
        let mut url = base.clone();
        url.set_path(&format!("{}{path}", base.path().trim_end_matches('/')));
        url.set_query(wanted.query());
        let mut request = http
            .get(url)
            .timeout(self.timeout)
            .header(ACCEPT, "application/vnd.schemaregistry.v1+json, application/json");
        if let Some(auth) = &self.auth {
            let secret = auth.read_async().await.map_err(|e| SchemaFailure::Registry(e.0))?;
            request = match secret.split_once(':') {
                Some((user, password)) => request.basic_auth(user, Some(password)),
                None => request.bearer_auth(secret),
            };
        }
        Ok(request.send().await?)
    }
}

/// Makes a request include deleted schemas, because records that were written with them still exist.
fn with_deleted(mut url: Url) -> Url {
    url.query_pairs_mut().append_pair("deleted", "true");
    url
}

fn expect_ok(response: Response) -> Result<Response, SchemaFailure> {
    let status = response.status();
    let hint = match status {
        StatusCode::OK => return Ok(response),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => ": check registry.auth, and its read permissions",
        status if status.is_redirection() => ": redirects are not followed, so check registry.url",
        StatusCode::NOT_FOUND => ": check registry.url",
        _ => "",
    };
    Err(SchemaFailure::Registry(format!("it responded with {status}{hint}")))
}

async fn body(mut response: Response) -> Result<Vec<u8>, SchemaFailure> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
            // The registry responds with a JSON object. Any other body comes from some other web server.
            if body.first() != Some(&b'{') {
                return Err(not_a_registry("the response is too long, and not a schema"));
            }
            return Err(SchemaFailure::Unusable(format!(
                "it takes more than {} MiB",
                MAX_RESPONSE_BYTES >> 20
            )));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

fn not_a_registry(what: &str) -> SchemaFailure {
    SchemaFailure::Registry(format!("{what}. Is registry.url the address of a Schema Registry?"))
}

impl From<reqwest::Error> for SchemaFailure {
    /// Builds the message from the error and its underlying causes, because the text of a `reqwest` error omits them.
    fn from(error: reqwest::Error) -> Self {
        let error = error.without_url();
        let causes = std::iter::successors(error.source(), |cause| (*cause).source());
        Self::Registry(causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}")))
    }
}
