//! Requests that [`harness::http`] can't make: those with any headers, binary bodies or chunked responses.

use bytes::Bytes;
use std::sync::Arc;

/// Posts `body` on a connection of its own. Returns the status and the body of the response.
pub fn post(url: &str, headers: &[(&str, &str)], body: impl Into<reqwest::Body>) -> reqwest::Result<(u16, Bytes)> {
    let _ = Arc::unwrap_or_clone(tls::crypto_provider()).install_default();
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build()?;
    let mut request = client.post(url).body(body);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let response = request.send().await?;
        Ok((response.status().as_u16(), response.bytes().await?))
    })
}
