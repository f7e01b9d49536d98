//! Fetches tokens with the OAuth client credentials grant (RFC 6749, section 4.4). The settings use librdkafka's
//! property names.

use super::{Properties, Token, TokenError, fetch, invalid, take};
use crate::config::{ConfigError, Secret};
use crate::event::ESCAPED;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::{SignedDuration, Timestamp};
use percent_encoding::utf8_percent_encode;
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{Client, Url};
use std::path::Path;
use tessaridb_registry::http_client;

const URL: &str = "sasl.oauthbearer.token.endpoint.url";
const CLIENT_ID: &str = "sasl.oauthbearer.client.id";
const CLIENT_SECRET: &str = "sasl.oauthbearer.client.secret";
/// The lifetime that is assumed for a token if the provider names none.
const DEFAULT_LIFETIME: SignedDuration = SignedDuration::from_secs(300);

/// The token endpoint of an identity provider.
pub(super) struct OidcProvider {
    http: Client,
    url: Url,
    client_id: String,
    /// The client secret. It is read for each request, so that it can be rotated.
    secret: Secret,
    scope: Option<String>,
}

impl OidcProvider {
    pub fn take_from(properties: &mut Properties) -> Result<Self, ConfigError> {
        let missing = |name| invalid(format!("{name} is missing: the method oidc needs it"));
        let url = take(properties, URL)?.ok_or_else(|| missing(URL))?;
        let url: Url = url.parse().map_err(|e| invalid(format!("{URL}: {e}")))?;
        let secret = properties.remove(CLIENT_SECRET).ok_or_else(|| missing(CLIENT_SECRET))?;
        secret.read()?;
        let ca = take(properties, "https.ca.location")?.filter(|location| location != "probe");
        Ok(Self {
            http: http_client::build(&url, ca.as_deref().map(Path::new), "kafka.https.ca.location", 0)?,
            url,
            client_id: take(properties, CLIENT_ID)?.ok_or_else(|| missing(CLIENT_ID))?,
            secret,
            scope: take(properties, "sasl.oauthbearer.scope")?,
        })
    }

    pub async fn token(&self) -> Result<Token, TokenError> {
        let secret = self.secret.read_async().await;
        let secret = secret.map_err(|e| TokenError::Unavailable(e.to_string()))?;
        let mut form = "grant_type=client_credentials".to_owned();
        if let Some(scope) = &self.scope {
            form += &format!("&scope={}", utf8_percent_encode(scope, ESCAPED));
        }
        let server = http_client::origin(self.url.as_str());
        let request = |[id, secret]: &[String; 2]| {
            let request = (self.http.post(self.url.clone()))
                .basic_auth(id, Some(secret))
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
                .header(ACCEPT, "application/json");
            fetch(request.body(form.clone()), &server)
        };
        let requested = Timestamp::now();
        // Section 2.3.1 demands that the credentials are form-encoded, but not all providers decode them.
        let plain = [self.client_id.clone(), secret];
        let encoded = plain
            .each_ref()
            .map(|text| utf8_percent_encode(text, ESCAPED).to_string());
        let response = match request(&encoded).await {
            Err(TokenError::Refused(_)) if encoded != plain => request(&plain).await?,
            response => response?,
        };
        let (value, expires) = parse(&response, requested).ok_or_else(|| {
            TokenError::Unavailable(format!(
                "the response of {server} has no access_token of the type Bearer"
            ))
        })?;
        Ok(Token {
            value,
            principal: self.client_id.clone(),
            expires,
        })
    }
}

/// Extracts the access token and its expiry time from the provider's response. The expiry comes from the response's
/// `expires_in` or from the JWT's `exp` claim, whichever is earlier.
fn parse(response: &[u8], requested: Timestamp) -> Option<(String, Timestamp)> {
    let response = json_tree::parse(response).ok()?;
    let token = response["access_token"].as_str()?;
    if (response["token_type"].as_str()).is_some_and(|kind| !kind.eq_ignore_ascii_case("bearer")) {
        return None;
    }
    let announced = || {
        // Some providers send the number as text.
        let lifetime = &response["expires_in"];
        let seconds = lifetime.as_f64().or_else(|| lifetime.as_str()?.parse().ok())?;
        requested.checked_add(SignedDuration::from_secs(seconds as i64)).ok()
    };
    let claimed = || {
        let claims = json_tree::parse(URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()?;
        Timestamp::from_second(claims["exp"].as_f64()? as i64).ok()
    };
    let expires = announced().into_iter().chain(claimed()).min();
    Some((token.to_owned(), expires.unwrap_or(requested + DEFAULT_LIFETIME)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::{HeaderMap, StatusCode};

    #[test]
    fn a_bearer_token_needs_no_lifetime() {
        let lifetime = |rest: &str| {
            let response = format!(r#"{{"access_token": "opaque", {rest}}}"#);
            parse(response.as_bytes(), Timestamp::UNIX_EPOCH).map(|(_, expires)| expires.as_second())
        };
        assert_eq!(lifetime(r#""token_type": "BEARER""#), Some(300));
        assert_eq!(lifetime(r#""expires_in": "3599""#), Some(3599));
        assert_eq!(lifetime(r#""token_type": "mac", "expires_in": 60"#), None);
    }

    #[tokio::test]
    async fn credentials_are_form_encoded_unless_the_provider_refuses_that() {
        for (accepted, error) in [
            ("a%3Ab:x%2By", None),
            ("a:b:x+y", None),
            ("other", Some("invalid_client")),
        ] {
            let expected = format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(accepted));
            let token = axum::routing::post(move |headers: HeaderMap| async move {
                if headers["authorization"] == expected {
                    (StatusCode::OK, r#"{"access_token": "t"}"#)
                } else {
                    (StatusCode::UNAUTHORIZED, r#"{"error": "invalid_client"}"#)
                }
            });
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}/", listener.local_addr().unwrap());
            tokio::spawn(axum::serve(listener, axum::Router::new().route("/", token)).into_future());
            let properties = [(URL, url.as_str()), (CLIENT_ID, "a:b"), (CLIENT_SECRET, "x+y")];
            let mut properties = properties
                .map(|(name, value)| (name.into(), Secret::Literal(value.into())))
                .into();
            match (OidcProvider::take_from(&mut properties).unwrap().token().await, error) {
                (Ok(token), None) => assert_eq!(token.value, "t"),
                (Err(e), Some(error)) => assert!(e.to_string().contains(error), "{e}"),
                _ => panic!("{accepted}"),
            }
        }
    }
}
