//! The web console: the files in `src/http/console/`, embedded in the binary. The files reveal nothing about the store,
//! so loading them needs no authentication. The page then talks to this node through `/script`, `/decode` and
//! `/session`.

use super::response;
use axum::http::{HeaderMap, HeaderName, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::sync::LazyLock;

macro_rules! files {
    ($($name:literal)*) => { &[$(($name, include_bytes!(concat!("console/", $name)))),*] };
}

/// Name and content of each file.
pub(super) const FILES: &[(&str, &[u8])] = files!(
    "index.html" "icon.svg" "base.css" "parts.css" "views.css" "api.js" "app.js" "chart.js" "client-code.js"
    "connectors.js" "dialog.js" "dom.js" "editor.js" "format.js" "group.js" "groups.js" "keys.js" "messages.js"
    "overview.js" "parts.js" "placement.js" "produce.js" "query.js" "queues.js" "record.js" "reset.js" "permissions.js"
    "search.js" "series.js" "login.js" "snippets.js" "tessariql.js" "topic-forms.js" "topic.js" "topics.js" "typed.js"
    "users.js" "view.js" "deletions.js" "clients.js" "load.js" "value.js" "input.js" "marks.js" "feed.js"
    "health.js" "message-table.js" "quotas.js"
);

/// The Content-Security-Policy of the console: the page runs only its own scripts, loads nothing from other hosts and
/// talks only to this node. The hash allows the inline script in `index.html`.
const POLICY: &str = "default-src 'none'; script-src 'self' \
    'sha256-d0QkW/e8R2zCOimQ8YHaJ2t0nrWYK/KKP8C77HURU5Y='; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The compressed files and their ETag, computed at the first request.
static PACKED: LazyLock<Packed> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    FILES.hash(&mut hasher);
    Packed {
        tag: format!("W/\"{:016x}\"", hasher.finish()),
        files: FILES.iter().map(|(_, content)| pack(content).ok()).collect(),
    }
});

struct Packed {
    /// One ETag for all files, because files of different versions do not work together.
    tag: String,
    /// The gzipped content of each file, in the order of [`FILES`]. `None` if compression failed.
    files: Vec<Option<Bytes>>,
}

fn pack(content: &[u8]) -> io::Result<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(content)?;
    Ok(encoder.finish()?.into())
}

/// Serves a file of the console: `GET /` and `GET /console/..`.
pub(super) async fn file(uri: Uri, headers: HeaderMap) -> Response {
    let name = match uri.path() {
        "/" => "index.html",
        path => path.trim_start_matches("/console/"),
    };
    let Some(at) = FILES.iter().position(|(known, _)| *known == name) else {
        return response::invalid(StatusCode::NOT_FOUND, "not found");
    };
    let common = [
        // `no-cache` makes browsers revalidate on each load, so they notice an upgrade of the node.
        (header::CACHE_CONTROL, "no-cache"),
        (header::VARY, "accept-encoding"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::ETAG, PACKED.tag.as_str()),
    ];
    if has(&headers, header::IF_NONE_MATCH, &PACKED.tag) {
        return (StatusCode::NOT_MODIFIED, common).into_response();
    }
    let kind = (header::CONTENT_TYPE, content_type(name));
    match &PACKED.files[at] {
        Some(packed) if has(&headers, header::ACCEPT_ENCODING, "gzip") => {
            ([kind, (header::CONTENT_ENCODING, "gzip")], common, packed.clone()).into_response()
        }
        _ => ([kind], common, FILES[at].1).into_response(),
    }
}

/// Whether the value of the header `name` contains `text`.
fn has(headers: &HeaderMap, name: HeaderName, text: &str) -> bool {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.is_some_and(|value| value.contains(text))
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    }
}
