//! A Schema Registry in memory that Confluent's own clients accept: subjects, versions, ids, GUIDs, references, soft
//! deletion, contexts, and faults on demand. It checks neither schemas nor their compatibility.

use axum::body::Body;
use axum::extract::{Path, Query, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;
use uuid::Uuid;

/// A running registry on a port of its own. Dropping it ends it.
pub struct RegistryServer {
    /// Where it listens.
    pub address: SocketAddr,
    state: Shared,
    app: Router,
    task: tokio::task::JoinHandle<()>,
}

/// How the registry responds instead of returning schemas.
#[derive(Clone)]
pub enum Fault {
    /// This status, without a body.
    Status(u16),
    /// A redirect to this address.
    Redirect(String),
    /// This body, with status 200.
    Body(Vec<u8>),
    /// Nothing at all.
    Silence,
}

/// A schema as it is registered.
#[derive(Clone, PartialEq, Hash, Serialize, Deserialize)]
pub struct Schema {
    /// The text of the schema.
    pub schema: String,
    /// `AVRO`, `PROTOBUF` or `JSON`.
    #[serde(rename = "schemaType", default = "avro", skip_serializing_if = "is_avro")]
    pub kind: String,
    /// The schemas that it imports.
    #[serde(default, deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    /// The rules of its data contract.
    #[serde(rename = "ruleSet", default, skip_serializing_if = "Value::is_null")]
    pub rules: Value,
}

/// A schema that another one imports.
#[derive(Clone, PartialEq, Hash, Serialize, Deserialize)]
pub struct Reference {
    /// The name by which the other schema imports it.
    pub name: String,
    /// Its subject.
    pub subject: String,
    /// Its version in the subject.
    pub version: i32,
}

fn avro() -> String {
    "AVRO".into()
}

fn is_avro(kind: &str) -> bool {
    kind == "AVRO"
}

fn or_default<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<Reference>, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

type Shared = Arc<Mutex<Registered>>;

#[derive(Default)]
struct Registered {
    /// The schemas of each context. A schema's id is its index plus 1.
    schemas: BTreeMap<String, Vec<Schema>>,
    /// The versions of each subject. A version's number is its index plus 1.
    subjects: BTreeMap<String, Vec<Version>>,
    fault: Option<Fault>,
    authorization: Option<String>,
    forbidden: Option<String>,
    requests: Vec<String>,
}

struct Version {
    id: usize,
    deleted: bool,
}

impl RegistryServer {
    /// Starts an empty registry on a free port.
    pub async fn start() -> Self {
        let state = Shared::default();
        let app = Router::new()
            .route("/schemas/types", get(|| async { Json(["JSON", "PROTOBUF", "AVRO"]) }))
            .route("/schemas/ids/{id}", get(by_id))
            .route("/schemas/ids/{id}/versions", get(versions_by_id))
            .route("/schemas/guids/{guid}", get(by_guid))
            .route("/schemas/guids/{guid}/ids", get(ids_by_guid))
            .route("/subjects", get(subjects))
            .route("/subjects/{subject}", axum::routing::post(look_up).delete(delete))
            .route("/subjects/{subject}/versions", get(versions).post(register))
            .route("/subjects/{subject}/versions/{version}", get(version))
            .layer(from_fn_with_state(state.clone(), guard))
            .with_state(state.clone());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("its address");
        let serving = axum::serve(listener, app.clone());
        let task = tokio::spawn(async move { serving.await.expect("served") });
        Self {
            address,
            state,
            app,
            task,
        }
    }

    /// Also serves at a Unix socket, which other network namespaces can reach, until the runtime ends.
    #[allow(dead_code, reason = "only the tests of the examples need it")]
    pub async fn serve_at(&self, socket: &std::path::Path) {
        let listener = tokio::net::UnixListener::bind(socket).expect("a socket");
        tokio::spawn(axum::serve(listener, self.app.clone()).into_future());
    }

    /// The URL for clients.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Registers a schema without HTTP, and returns its id. References are names with their subjects, in version 1.
    pub fn register(&self, subject: &str, kind: &str, text: &str, references: &[(&str, &str)]) -> u32 {
        let references = references.iter().map(|(name, subject)| Reference {
            name: (*name).into(),
            subject: (*subject).into(),
            version: 1,
        });
        let schema = Schema {
            schema: text.into(),
            kind: kind.into(),
            references: references.collect(),
            rules: Value::Null,
        };
        self.state.lock().register(subject, schema) as u32
    }

    /// Gives the schema with this id a `ruleSet`.
    pub fn set_rules(&self, id: u32, rules: Value) {
        self.state.lock().schemas.entry(String::new()).or_default()[id as usize - 1].rules = rules;
    }

    /// Responds as Karapace does to a user who may not read `subject`. `None` allows all subjects.
    pub fn forbid(&self, subject: Option<&str>) {
        self.state.lock().forbidden = subject.map(str::to_owned);
    }

    /// The GUID of the schema with this id.
    pub fn guid(&self, id: u32) -> Uuid {
        self.guid_in("", id)
    }

    /// The same in a context, such as `:.staging:`.
    pub fn guid_in(&self, context: &str, id: u32) -> Uuid {
        guid(&self.state.lock().schemas[context][id as usize - 1])
    }

    /// Deletes the subject as `DELETE /subjects/{subject}` does: softly.
    pub fn delete(&self, subject: &str) {
        self.state.lock().delete(subject);
    }

    /// Makes all further requests fail with `fault`. `None` restores normal responses.
    pub fn fail(&self, fault: Option<Fault>) {
        self.state.lock().fault = fault;
    }

    /// Requests need this Authorization header from now on.
    pub fn require(&self, authorization: &str) {
        self.state.lock().authorization = Some(authorization.into());
    }

    /// Paths and queries of all requests so far.
    pub fn requests(&self) -> Vec<String> {
        self.state.lock().requests.clone()
    }
}

impl Drop for RegistryServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Registered {
    fn register(&mut self, subject: &str, schema: Schema) -> usize {
        let schemas = self.schemas.entry(context(subject).to_owned()).or_default();
        let known = schemas.iter().position(|s| *s == schema);
        let id = known.unwrap_or_else(|| {
            schemas.push(schema);
            schemas.len() - 1
        }) + 1;
        let versions = self.subjects.entry(subject.to_owned()).or_default();
        if !versions.iter().any(|v| v.id == id && !v.deleted) {
            versions.push(Version { id, deleted: false });
        }
        id
    }

    fn delete(&mut self, subject: &str) -> Vec<usize> {
        let versions = self.subjects.get_mut(subject).into_iter().flatten().enumerate();
        let live = versions.filter(|(_, version)| !version.deleted);
        live.map(|(i, version)| {
            version.deleted = true;
            i + 1
        })
        .collect()
    }

    /// The context and the id of each schema with this GUID.
    fn with_guid(&self, wanted: Uuid) -> impl Iterator<Item = (&str, usize)> {
        self.schemas.iter().filter_map(move |(context, schemas)| {
            Some((
                context.as_str(),
                schemas.iter().position(|schema| guid(schema) == wanted)? + 1,
            ))
        })
    }

    /// The schema as a version of a subject, or alone.
    fn describe(&self, id: usize, version: Option<(&str, usize)>) -> Value {
        let schema = &self.schemas[version.map_or("", |(subject, _)| context(subject))][id - 1];
        let mut json = serde_json::to_value(schema).expect("JSON");
        json["guid"] = guid(schema).to_string().into();
        if let Some((subject, version)) = version {
            json["id"] = id.into();
            json["subject"] = subject.into();
            json["version"] = version.into();
        }
        json
    }
}

/// `:.staging:` of `:.staging:payments-value`. Empty in the default context.
fn context(subject: &str) -> &str {
    subject.rfind(':').map_or("", |end| &subject[..=end])
}

fn guid(schema: &Schema) -> Uuid {
    let half = |seed: u8| {
        let mut hasher = DefaultHasher::new();
        (seed, schema).hash(&mut hasher);
        hasher.finish()
    };
    Uuid::from_u64_pair(half(0), half(1))
}

#[derive(Deserialize)]
struct Options {
    #[serde(default)]
    deleted: String,
    #[serde(default)]
    subject: String,
}

impl Options {
    /// Python's client writes `True`.
    fn deleted(&self) -> bool {
        self.deleted.eq_ignore_ascii_case("true")
    }
}

type RegistryResult = Result<Json<Value>, Response>;

fn not_found(code: i32, what: &str) -> Response {
    let body = json!({"error_code": code, "message": format!("{what} not found.")});
    (StatusCode::NOT_FOUND, Json(body)).into_response()
}

async fn guard(State(state): State<Shared>, request: Request, next: Next) -> Response {
    let (fault, allowed) = {
        let mut state = state.lock();
        state.requests.push(request.uri().to_string());
        let given = request
            .headers()
            .get(header::AUTHORIZATION)
            .and_then(|v| v.to_str().ok());
        (
            state.fault.clone(),
            state.authorization.is_none() || state.authorization.as_deref() == given,
        )
    };
    match fault {
        Some(Fault::Silence) => std::future::pending().await,
        Some(Fault::Status(status)) => StatusCode::from_u16(status).expect("a status").into_response(),
        Some(Fault::Redirect(to)) => (StatusCode::FOUND, [(header::LOCATION, to)]).into_response(),
        Some(Fault::Body(body)) => Body::from(body).into_response(),
        None if !allowed => StatusCode::UNAUTHORIZED.into_response(),
        None => next.run(request).await,
    }
}

/// As in Confluent's registry: the context in which the subject has this id, else the default one.
async fn by_id(State(state): State<Shared>, Path(id): Path<usize>, Query(options): Query<Options>) -> RegistryResult {
    let state = state.lock();
    let owners = state.subjects.iter().filter_map(|(subject, versions)| {
        let at = versions
            .iter()
            .position(|v| v.id == id && (options.deleted() || !v.deleted))?;
        (state.forbidden.as_ref() != Some(subject)).then_some((subject.as_str(), at + 1))
    });
    let named = (owners.clone()).find(|(subject, _)| subject[context(subject).len()..] == options.subject);
    let owner = named.or_else(|| owners.clone().find(|(subject, _)| context(subject).is_empty()));
    let owner = owner.ok_or_else(|| not_found(40403, "Schema"))?;
    Ok(Json(state.describe(id, Some(owner))))
}

async fn versions_by_id(State(state): State<Shared>, Path(id): Path<usize>) -> Json<Value> {
    let state = state.lock();
    let owners = state.subjects.iter().filter_map(|(subject, versions)| {
        let at = versions.iter().position(|version| version.id == id)?;
        Some(json!({"subject": subject, "version": at + 1}))
    });
    Json(owners.collect())
}

/// As in Confluent's registry, the response names neither a subject nor a context.
async fn by_guid(State(state): State<Shared>, Path(wanted): Path<Uuid>) -> RegistryResult {
    let state = state.lock();
    let (context, id) = state
        .with_guid(wanted)
        .next()
        .ok_or_else(|| not_found(40403, "Schema"))?;
    let mut json = json!(state.schemas[context][id - 1]);
    json["guid"] = wanted.to_string().into();
    Ok(Json(json))
}

async fn ids_by_guid(State(state): State<Shared>, Path(wanted): Path<Uuid>) -> Json<Value> {
    let state = state.lock();
    let name = |context: &str| format!(".{}", context.trim_matches([':', '.']));
    Json(
        (state
            .with_guid(wanted)
            .map(|(context, id)| json!({"context": name(context), "id": id})))
        .collect(),
    )
}

async fn subjects(State(state): State<Shared>) -> Json<Vec<String>> {
    let state = state.lock();
    let live = state
        .subjects
        .iter()
        .filter(|(_, versions)| versions.iter().any(|v| !v.deleted));
    Json(live.map(|(subject, _)| subject.clone()).collect())
}

async fn versions(State(state): State<Shared>, Path(subject): Path<String>) -> RegistryResult {
    let state = state.lock();
    let versions = state
        .subjects
        .get(&subject)
        .ok_or_else(|| not_found(40401, "Subject"))?;
    let live = versions.iter().enumerate().filter(|(_, v)| !v.deleted);
    Ok(Json(live.map(|(i, _)| i + 1).collect()))
}

async fn version(
    State(state): State<Shared>,
    Path((subject, version)): Path<(String, String)>,
    Query(options): Query<Options>,
) -> RegistryResult {
    let state = state.lock();
    if state.forbidden.as_ref() == Some(&subject) {
        return Err(StatusCode::FORBIDDEN.into_response());
    }
    let versions = state
        .subjects
        .get(&subject)
        .ok_or_else(|| not_found(40401, "Subject"))?;
    let shown = |v: &&Version| options.deleted() || !v.deleted;
    let number = match version.parse::<usize>() {
        Ok(number) => number,
        // "latest", or -1.
        Err(_) => versions.iter().rposition(|v| shown(&v)).map_or(0, |i| i + 1),
    };
    let found = number.checked_sub(1).and_then(|i| versions.get(i)).filter(shown);
    let found = found.ok_or_else(|| not_found(40402, "Version"))?;
    Ok(Json(state.describe(found.id, Some((&subject, number)))))
}

async fn register(
    State(state): State<Shared>,
    Path(subject): Path<String>,
    Json(schema): Json<Schema>,
) -> RegistryResult {
    let mut state = state.lock();
    let id = state.register(&subject, schema);
    let number = state.subjects[&subject]
        .iter()
        .rposition(|v| v.id == id)
        .expect("registered")
        + 1;
    Ok(Json(state.describe(id, Some((&subject, number)))))
}

async fn look_up(
    State(state): State<Shared>,
    Path(subject): Path<String>,
    Json(schema): Json<Schema>,
) -> RegistryResult {
    let state = state.lock();
    let versions = state
        .subjects
        .get(&subject)
        .ok_or_else(|| not_found(40401, "Subject"))?;
    let found = versions
        .iter()
        .position(|v| !v.deleted && state.schemas[context(&subject)][v.id - 1] == schema);
    let found = found.ok_or_else(|| not_found(40403, "Schema"))?;
    Ok(Json(state.describe(versions[found].id, Some((&subject, found + 1)))))
}

async fn delete(State(state): State<Shared>, Path(subject): Path<String>) -> RegistryResult {
    match state.lock().delete(&subject) {
        versions if versions.is_empty() => Err(not_found(40401, "Subject")),
        versions => Ok(Json(json!(versions))),
    }
}
