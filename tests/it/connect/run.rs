//! An HTTP run that records its events, and responds as the test defines.

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use harness::wait::TIMEOUT;
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    Status(u16),
    /// This status, with `Retry-After: 0`.
    RetryAfter(u16),
    Reset,
    /// Responds after the connector's timeout.
    Late,
    /// 429, with a `Retry-After` of ten minutes.
    TooManyRequests,
    /// Accepts once the test has called [`Run::release`].
    WhenReleased,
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
    is_released: watch::Sender<bool>,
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
    /// The deliveries that were arrays of events.
    pub batches: Vec<ReceivedBatch>,
    /// Number of events that arrived while another one of the same key was in progress.
    pub overlaps: usize,
    /// The first deliveries: the text of each event, and the number of its attempt.
    pub first: Vec<(String, u32)>,
    /// Number of events that were first accepted after a later one of their key and partition.
    pub reordered: usize,
    last_offsets: HashMap<(String, String), u64>,
    busy: HashMap<String, usize>,
}

pub struct ReceivedBatch {
    pub events: usize,
    pub bytes: usize,
    pub idempotency_key: String,
}

impl Book {
    fn accept(&mut self, event: &Value) {
        let id = event["id"].as_str().expect("an id").to_owned();
        let times = self.accepted.entry(id).or_default();
        *times += 1;
        if *times == 1 {
            let key = event["data"]["key"].to_string();
            let offset = event["kafkaoffset"].as_str().and_then(|text| text.parse().ok());
            let offset = offset.expect("an offset");
            let last = (self.last_offsets).insert((key.clone(), event["kafkapartition"].to_string()), offset);
            self.reordered += usize::from(last > Some(offset));
            self.by_key.entry(key).or_default().push(event["data"]["value"].clone());
        }
    }

    pub fn duplicates(&self) -> u32 {
        self.accepted.values().map(|times| times - 1).sum()
    }
}

impl Run {
    /// A run that accepts everything.
    pub fn start() -> Self {
        Self::judging(|_| Reply::Status(202))
    }

    /// A run whose responses `judge` defines. A batch gets the first response to one of its events that is not 202.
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
            is_released: watch::Sender::new(false),
        });
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let url = format!("http://{}/runs", listener.local_addr().expect("an address"));
        let routes = Router::new()
            .route("/runs", post(take))
            .layer(DefaultBodyLimit::disable())
            .with_state(shared.clone());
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

    /// Lets the run accept the events that it has judged with [`Reply::WhenReleased`], now or later.
    pub fn release(&self) {
        self.shared.is_released.send_replace(true);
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
    let header = |name: &str| headers[name].to_str().expect("text");
    let is_batch = header("content-type") == "application/cloudevents-batch+json";
    let events: Vec<Value> = if is_batch {
        serde_json::from_slice(&body).expect("an array")
    } else {
        vec![serde_json::from_slice(&body).expect("JSON")]
    };
    let keys: HashSet<String> = events.iter().map(|event| event["data"]["key"].to_string()).collect();
    let judge = shared.judge.lock().expect("no panic").clone();
    {
        let mut book = shared.book.lock().expect("no panic");
        book.deliveries += 1;
        if is_batch {
            book.batches.push(ReceivedBatch {
                events: events.len(),
                bytes: body.len(),
                idempotency_key: header("idempotency-key").into(),
            });
        } else if book.first.len() < 10_000 {
            let attempt = header("tessari-attempt").parse().expect("a number");
            book.first.push((String::from_utf8_lossy(&body).into_owned(), attempt));
        }
        for event in &events {
            if book.accepted.contains_key(event["id"].as_str().expect("an id")) {
                book.repeated.push(event.clone());
            }
        }
        for key in &keys {
            let busy = book.busy.entry(key.clone()).or_default();
            *busy += 1;
            if *busy > 1 {
                book.overlaps += 1;
            }
        }
    }
    let accepted = Reply::Status(202);
    let mut replies = events.iter().map(|event| judge(event));
    let mut reply = replies.find(|reply| *reply != accepted).unwrap_or(accepted);
    if reply == Reply::Late {
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    if reply == Reply::WhenReleased {
        let _ = shared
            .is_released
            .subscribe()
            .wait_for(|is_released| *is_released)
            .await;
        reply = accepted;
    }
    let mut book = shared.book.lock().expect("no panic");
    for key in keys {
        *book.busy.entry(key).or_default() -= 1;
    }
    let code = |status| StatusCode::from_u16(status).expect("a status");
    match reply {
        Reply::RetryAfter(status) => (code(status), [("retry-after", "0")]).into_response(),
        Reply::TooManyRequests => (code(429), [("retry-after", "600")]).into_response(),
        Reply::Status(status) => {
            if code(status).is_success() {
                events.iter().for_each(|event| book.accept(event));
            }
            code(status).into_response()
        }
        _ => {
            drop(book);
            // A panic closes the connection, like a crash of the run.
            std::panic::resume_unwind(Box::new("reset"));
        }
    }
}
