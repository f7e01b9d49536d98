//! An S3 server over a temporary directory, with a latency, a bandwidth, outages and quirks on demand. It checks no
//! signature, and lacks the bulk deletion DeleteObjects.

use axum::body::{Body, HttpBody};
use axum::extract::{Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::serve::ListenerExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::future::poll_fn;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tempfile::{NamedTempFile, TempDir};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep, sleep_until};

/// Clients need these headers, but the backup does not read them.
const OBJECT_HEADERS: [(&str, &str); 2] = [("etag", "\"0\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];
/// The number of objects in one page of a listing.
const PAGE_OBJECTS: usize = 1000;

/// Sees each request first. It may change the request, or return the status and the body of the response.
type Quirk = Box<dyn FnMut(&mut Parts) -> Option<(u16, &'static str)> + Send>;

/// A running server with one bucket. Dropping it ends the server.
pub struct SlowBucket {
    _runtime: Runtime,
    address: SocketAddr,
    server: Arc<Server>,
}

struct Server {
    directory: TempDir,
    link: Mutex<Link>,
}

#[derive(Default)]
struct Link {
    latency: Duration,
    bytes_per_second: Option<u64>,
    busy_until: Option<Instant>,
    is_away: bool,
    quirk: Option<Quirk>,
    /// The method and the object of each request.
    requests: Vec<(Method, String)>,
    received_bytes: u64,
    listed_objects: usize,
}

impl SlowBucket {
    /// Starts an empty bucket that responds at once. Do not call it in async code.
    pub fn start() -> Self {
        let runtime = Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime");
        let server = Arc::new(Server {
            directory: tempfile::tempdir().expect("a temporary directory"),
            link: Mutex::default(),
        });
        let listener = runtime
            .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
            .expect("a port");
        let address = listener.local_addr().expect("its address");
        let listener = listener.tap_io(|socket| drop(socket.set_nodelay(true)));
        let app = axum::Router::new().fallback(respond).with_state(server.clone());
        runtime.spawn(async move { axum::serve(listener, app).await });
        Self {
            _runtime: runtime,
            address,
            server,
        }
    }

    /// The environment of a node that uses this bucket.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        vec![
            ("TESSARIDB_BUCKET", "s3://backup".to_owned()),
            ("AWS_ENDPOINT", format!("http://{}", self.address)),
            ("AWS_ALLOW_HTTP", "true".to_owned()),
            ("AWS_SKIP_SIGNATURE", "true".to_owned()),
        ]
    }

    /// A script for [`Process::start_by`](crate::process::Process::start_by) that sets this environment.
    pub fn launcher(&self) -> String {
        let variables = Vec::from_iter(self.variables().iter().map(|(name, value)| format!("{name}={value}")));
        format!(r#"exec env {} "$0" "$@""#, variables.join(" "))
    }

    /// The directory that has a file for each object.
    pub fn path(&self) -> &Path {
        self.server.directory.path()
    }

    /// Delays each later request.
    pub fn set_latency(&self, latency: Duration) {
        self.server.link.lock().latency = latency;
    }

    /// Limits the bytes of all requests and responses together.
    pub fn set_bandwidth(&self, bytes_per_second: Option<u64>) {
        self.server.link.lock().bytes_per_second = bytes_per_second;
    }

    /// While the bucket is away, each request gets status 503.
    pub fn set_away(&self, is_away: bool) {
        self.server.link.lock().is_away = is_away;
    }

    /// Shows each later request to `quirk`, which may change it, or return the status and the body of its response.
    pub fn set_quirk(&self, quirk: impl FnMut(&mut Parts) -> Option<(u16, &'static str)> + Send + 'static) {
        self.server.link.lock().quirk = Some(Box::new(quirk));
    }

    /// The number of requests with this method so far, for the objects whose names begin with `prefix`.
    pub fn requests(&self, method: &str, prefix: &str) -> u64 {
        let link = self.server.link.lock();
        link.requests
            .iter()
            .filter(|(used, name)| used.as_str() == method && name.starts_with(prefix))
            .count() as u64
    }

    /// The number of objects in all listings so far.
    pub fn listed_objects(&self) -> usize {
        self.server.link.lock().listed_objects
    }

    /// The bytes of all uploads so far, including the interrupted ones.
    pub fn received_bytes(&self) -> u64 {
        self.server.link.lock().received_bytes
    }
}

async fn respond(State(server): State<Arc<Server>>, request: Request) -> Response {
    let (mut head, body) = request.into_parts();
    if let Some((status, text)) = server.link.lock().quirk.as_mut().and_then(|quirk| quirk(&mut head)) {
        return (StatusCode::from_u16(status).expect("a status"), text).into_response();
    }
    let Query(query) = Query::try_from_uri(&head.uri).expect("a query");
    let name = head.uri.path().splitn(3, '/').nth(2).unwrap_or_default();
    server.link.lock().requests.push((head.method.clone(), name.to_owned()));
    let latency = server.link.lock().latency;
    if !latency.is_zero() {
        sleep(latency).await;
    }
    if server.link.lock().is_away {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    let path = server.directory.path().join(name);
    let result = match head.method.as_str() {
        "GET" if name.is_empty() => server.list(&query),
        "GET" | "HEAD" => server.get(&path, &head.headers).await,
        "PUT" => server.put(&path, &head.headers, body).await,
        "DELETE" => fs::remove_file(path).map(|()| StatusCode::NO_CONTENT.into_response()),
        _ => Ok(StatusCode::METHOD_NOT_ALLOWED.into_response()),
    };
    result.unwrap_or_else(|error| match error.kind() {
        io::ErrorKind::NotFound => (StatusCode::NOT_FOUND, "<Error><Code>NoSuchKey</Code></Error>").into_response(),
        io::ErrorKind::AlreadyExists => StatusCode::PRECONDITION_FAILED.into_response(),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    })
}

impl Server {
    /// Waits until the link has transferred these bytes, behind those of earlier calls.
    async fn transmit(&self, bytes: usize) {
        let until = {
            let mut link = self.link.lock();
            let Some(rate) = link.bytes_per_second else { return };
            let now = Instant::now();
            let begin = link.busy_until.unwrap_or(now).max(now);
            *link
                .busy_until
                .insert(begin + Duration::from_secs_f64(bytes as f64 / rate as f64))
        };
        sleep_until(until).await;
    }

    async fn put(&self, path: &Path, headers: &HeaderMap, mut body: Body) -> io::Result<Response> {
        let mut draft = NamedTempFile::new_in(self.directory.path())?;
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            let bytes = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
            self.transmit(bytes.len()).await;
            self.link.lock().received_bytes += bytes.len() as u64;
            draft.write_all(&bytes)?;
        }
        fs::create_dir_all(path.parent().expect("a directory"))?;
        if headers.contains_key(header::IF_NONE_MATCH) {
            draft.persist_noclobber(path)?;
        } else {
            draft.persist(path)?;
        }
        Ok(OBJECT_HEADERS.into_response())
    }

    async fn get(&self, path: &Path, headers: &HeaderMap) -> io::Result<Response> {
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        let range = requested_range(headers);
        let (from, to) = match range {
            Some((first, _)) if first >= size => return Ok(StatusCode::RANGE_NOT_SATISFIABLE.into_response()),
            Some((first, last)) => (first, size.min(last + 1)),
            None => (0, size),
        };
        let mut bytes = vec![0; (to - from) as usize];
        file.read_exact_at(&mut bytes, from)?;
        self.transmit(bytes.len()).await;
        if range.is_none() {
            return Ok((OBJECT_HEADERS, bytes).into_response());
        }
        let sent = [(header::CONTENT_RANGE, format!("bytes {from}-{}/{size}", to - 1))];
        Ok((StatusCode::PARTIAL_CONTENT, OBJECT_HEADERS, sent, bytes).into_response())
    }

    /// Lists one page of the objects under the query's prefix, which is a directory with its trailing slash.
    fn list(&self, query: &BTreeMap<String, String>) -> io::Result<Response> {
        let prefix = query.get("prefix").map_or("", String::as_str);
        let after = query.get("continuation-token").or_else(|| query.get("start-after"));
        let mut names = Vec::new();
        for entry in fs::read_dir(self.directory.path().join(prefix)).into_iter().flatten() {
            names.push(format!("{prefix}{}", entry?.file_name().display()));
        }
        names.retain(|name| Some(name) > after);
        names.sort();
        let mut elements = Vec::new();
        for name in names.iter().take(PAGE_OBJECTS) {
            // Another request may have deleted the file.
            let Ok(metadata) = self.directory.path().join(name).metadata() else {
                continue;
            };
            elements.push(format!(
                "<Contents><Key>{name}</Key><Size>{}</Size>\
                 <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
                metadata.len()
            ));
        }
        self.link.lock().listed_objects += elements.len();
        if names.len() > PAGE_OBJECTS {
            let last = &names[PAGE_OBJECTS - 1];
            elements.push(format!("<NextContinuationToken>{last}</NextContinuationToken>"));
        }
        Ok(format!("<ListBucketResult>{}</ListBucketResult>", elements.concat()).into_response())
    }
}

/// The positions of the first and the last byte that the `Range` header requests.
fn requested_range(headers: &HeaderMap) -> Option<(u64, u64)> {
    let range = headers.get(header::RANGE)?.to_str().ok()?;
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    Some((first.parse().ok()?, last.parse().ok()?))
}
