//! Fetches tokens with the OAuth client credentials grant (RFC 6749, section 4.4). The settings use librdkafka's
//! property names.

use super::{Properties, Token, TokenError, fetch, invalid, take};
use crate::config::{ConfigError, Secret};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::{SignedDuration, Timestamp};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{ACCEPT, CONTENT_TYPE};
use reqwest::{Client, Url};
use std::path::Path;
use tessaridb_registry::http_client;

const URL: &str = "sasl.oauthbearer.token.endpoint.url";
const CLIENT_ID: &str = "sasl.oauthbearer.client.id";
const CLIENT_SECRET: &str = "sasl.oauthbearer.client.secret";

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
            form += &format!("&scope={}", utf8_percent_encode(scope, NON_ALPHANUMERIC));
        }
        let request = (self.http.post(self.url.clone()))
            .basic_auth(&self.client_id, Some(secret))
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(ACCEPT, "application/json");
        let server = http_client::origin(self.url.as_str());
        let requested = Timestamp::now();
        let response = fetch(request.body(form), &server).await?;
        let (value, expires) = parse(&response, requested).ok_or_else(|| {
            TokenError::Unavailable(format!("the response of {server} has no access_token with a lifetime"))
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
    let announced = || {
        requested
            .checked_add(SignedDuration::from_secs(response["expires_in"].as_i64()?))
            .ok()
    };
    let claimed = || {
        let claims = json_tree::parse(URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()?;
        Timestamp::from_second(claims["exp"].as_f64()? as i64).ok()
    };
    Some((token.to_owned(), announced().into_iter().chain(claimed()).min()?))
}
