//! An HTTP run that records its events, and responds as the test defines.

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use harness::wait::TIMEOUT;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    Status(u16),
    /// This status, with `Retry-After: 0`.
    RetryAfter(u16),
    Reset,
    /// Responds after the connector's timeout.
    Late,
}

type Judge = Box<dyn Fn(&Value) -> Reply + Send + Sync>;

/// A run, as an HTTP server in this process.
pub struct Run {
    pub url: String,
    shared: Arc<Shared>,
    _runtime: Runtime,
}

struct Shared {
    judge: Mutex<Arc<Judge>>,
    book: Mutex<Book>,
}

/// What the run has received.
#[derive(Default)]
pub struct Book {
    /// How often each event was accepted, by event id.
    pub accepted: HashMap<String, u32>,
    /// Accepted values of each key, in order, without repetitions.
    pub by_key: HashMap<String, Vec<Value>>,
    /// Events that arrived after they had been accepted.
    pub repeated: Vec<Value>,
    /// Number of deliveries, including those that were not accepted.
    pub deliveries: usize,
    /// Number of events that arrived while another one of the same key was in progress.
    pub overlaps: usize,
    /// The first deliveries: the text of each event, and the number of its attempt.
    pub first: Vec<(String, u32)>,
    /// Number of events that were first accepted after a later one of their key and partition.
    pub reordered: usize,
    last_offsets: HashMap<(String, String), u64>,
    busy: HashMap<String, usize>,
}

impl Book {
    pub fn duplicates(&self) -> u32 {
        self.accepted.values().map(|times| times - 1).sum()
    }
}

impl Run {
    /// A run that accepts everything.
    pub fn start() -> Self {
        Self::judging(|_| Reply::Status(202))
    }

    /// A run whose responses `judge` defines.
    pub fn judging(judge: impl Fn(&Value) -> Reply + Send + Sync + 'static) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        let runtime = runtime.expect("a runtime");
        let judge: Judge = Box::new(judge);
        let shared = Arc::new(Shared {
            judge: Mutex::new(Arc::new(judge)),
            book: Mutex::default(),
        });
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let url = format!("http://{}/runs", listener.local_addr().expect("an address"));
        let routes = Router::new().route("/runs", post(take)).with_state(shared.clone());
        runtime.spawn(async move { axum::serve(listener, routes).await });
        Self {
            url,
            shared,
            _runtime: runtime,
        }
    }

    pub fn judge(&self, judge: impl Fn(&Value) -> Reply + Send + Sync + 'static) {
        *self.shared.judge.lock().expect("no panic") = Arc::new(Box::new(judge));
    }

    pub fn book(&self) -> MutexGuard<'_, Book> {
        self.shared.book.lock().expect("no panic")
    }

    /// Waits until `count` different events were accepted. The deadline restarts with every progress.
    pub fn accepted(&self, count: usize) {
        let mut last = 0;
        let mut since = Instant::now();
        loop {
            let accepted = self.book().accepted.len();
            if accepted >= count {
                return;
            }
            if accepted > last {
                last = accepted;
                since = Instant::now();
            }
            assert!(since.elapsed() < TIMEOUT, "{accepted} of {count} events were accepted");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

async fn take(State(shared): State<Arc<Shared>>, headers: HeaderMap, body: Bytes) -> Response {
    let event: Value = serde_json::from_slice(&body).expect("JSON");
    let key = event["data"]["key"].to_string();
    let judge = shared.judge.lock().expect("no panic").clone();
    {
        let mut book = shared.book.lock().expect("no panic");
        book.deliveries += 1;
        if book.first.len() < 10_000 {
            let attempt = headers["tessari-attempt"]
                .to_str()
                .expect("text")
                .parse()
                .expect("a number");
            book.first.push((String::from_utf8_lossy(&body).into_owned(), attempt));
        }
        if book.accepted.contains_key(event["id"].as_str().expect("an id")) {
            book.repeated.push(event.clone());
        }
        let busy = book.busy.entry(key.clone()).or_default();
        *busy += 1;
        if *busy > 1 {
            book.overlaps += 1;
        }
    }
    let reply = judge(&event);
    if reply == Reply::Late {
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    let mut book = shared.book.lock().expect("no panic");
    *book.busy.entry(key.clone()).or_default() -= 1;
    if let Reply::RetryAfter(status) = reply {
        return (StatusCode::from_u16(status).expect("a status"), [("retry-after", "0")]).into_response();
    }
    let Reply::Status(status) = reply else {
        drop(book);
        // A panic closes the connection, like a crash of the run.
        std::panic::resume_unwind(Box::new("reset"));
    };
    if (200..300).contains(&status) {
        let id = event["id"].as_str().expect("an id").to_owned();
        let times = book.accepted.entry(id).or_default();
        *times += 1;
        if *times == 1 {
            let offset = event["kafkaoffset"]
                .as_str()
                .and_then(|text| text.parse().ok())
                .expect("an offset");
            let last = (book.last_offsets).insert((key.clone(), event["kafkapartition"].to_string()), offset);
            book.reordered += usize::from(last > Some(offset));
            let value = event["data"]["value"].clone();
            book.by_key.entry(key).or_default().push(value);
        }
    }
    StatusCode::from_u16(status).expect("a status").into_response()
}
