//! The bearer token of the HTTP endpoint.

use crate::config::{ConfigError, Secret};
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use parking_lot::Mutex;
use std::time::{Duration, Instant};
use subtle::ConstantTimeEq;

/// How often the token is read again, so that a replaced token file takes effect.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The token that each request must carry.
#[derive(Debug)]
pub(super) struct BearerToken {
    secret: Secret,
    cached: Mutex<CachedToken>,
}

#[derive(derive_more::Debug)]
struct CachedToken {
    #[debug(skip)]
    token: String,
    read: Instant,
}

impl BearerToken {
    pub fn new(secret: &Secret) -> Result<Self, ConfigError> {
        let cached = CachedToken {
            token: secret.read()?,
            read: Instant::now(),
        };
        Ok(Self {
            secret: secret.clone(),
            cached: Mutex::new(cached),
        })
    }

    /// Whether a request carries the token.
    pub async fn admits(&self, headers: &HeaderMap) -> bool {
        self.refresh().await;
        let given = headers.get(AUTHORIZATION).map(|v| v.as_bytes()).unwrap_or_default();
        let Some((scheme, token)) = given.split_at_checked("bearer ".len()) else {
            return false;
        };
        let cached = self.cached.lock();
        scheme.eq_ignore_ascii_case(b"bearer ")
            && !cached.token.is_empty()
            && token.ct_eq(cached.token.as_bytes()).into()
    }

    async fn refresh(&self) {
        {
            let mut cached = self.cached.lock();
            if cached.read.elapsed() < REFRESH_INTERVAL {
                return;
            }
            cached.read = Instant::now();
        }
        match self.secret.read_async().await {
            Ok(token) => self.cached.lock().token = token,
            Err(e) => tracing::warn!("produce.token keeps its last value: {e}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_whole_token_is_admitted() {
        let token = BearerToken::new(&Secret::Literal("s3cret".into())).unwrap();
        for (given, admitted) in [
            ("Bearer s3cret", true),
            ("bearer s3cret", true),
            ("Bearer s3cre", false),
            ("Bearer s3crets", false),
            ("Bearer ", false),
            ("Basic s3cret", false),
            ("s3cret", false),
        ] {
            let headers = HeaderMap::from_iter([(AUTHORIZATION, given.parse().unwrap())]);
            assert_eq!(token.admits(&headers).await, admitted, "{given}");
        }
        assert!(!token.admits(&HeaderMap::new()).await);
    }

    #[tokio::test]
    async fn an_empty_token_is_refused() {
        let token = BearerToken::new(&Secret::Literal(String::new())).unwrap();
        let headers = HeaderMap::from_iter([(AUTHORIZATION, "Bearer ".parse().unwrap())]);
        assert!(!token.admits(&headers).await);
    }
}
