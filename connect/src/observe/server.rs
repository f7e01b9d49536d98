//! `/metrics`, `/ready` and `/state` over HTTP.

use super::Observer;
use axum::Json;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::get;
use serde_json::json;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Serves the observability endpoints until the process ends.
pub async fn serve(listener: TcpListener, observer: Arc<Observer>) -> std::io::Result<()> {
    let routes = Router::new()
        .route("/metrics", get(metrics))
        .route("/ready", get(ready))
        .route("/state", get(state))
        .with_state(observer);
    axum::serve(listener, routes).await
}

async fn metrics(State(observer): State<Arc<Observer>>) -> impl IntoResponse {
    let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    (
        [(CONTENT_TYPE, kind)],
        observer.metrics.text(&observer.group, &observer.why_not_ready()),
    )
}

/// Responds with 200 if the connector is ready and making progress, and otherwise with 503 and the reasons.
async fn ready(State(observer): State<Arc<Observer>>) -> impl IntoResponse {
    let obstacles = observer.why_not_ready();
    let status = if obstacles.is_empty() {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (status, Json(json!({ "ready": obstacles.is_empty(), "why": obstacles })))
}

async fn state(State(observer): State<Arc<Observer>>) -> impl IntoResponse {
    Json(observer.snapshot())
}
