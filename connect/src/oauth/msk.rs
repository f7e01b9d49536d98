//! Tokens for IAM access control of Amazon MSK: a URL that is presigned with AWS Signature Version 4, in base64.
//!
//! <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-create-signed-request.html>

use super::{Properties, REQUEST_TIMEOUT, Token, TokenError, fetch, invalid, take};
use crate::config::ConfigError;
use crate::event::ESCAPED;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::{SignedDuration, Timestamp};
use percent_encoding::utf8_percent_encode;
use ring::{digest, hmac};
use serde::Deserialize;
use std::env::var;
use tessaridb_registry::http_client;

const REGION: &str = "sasl.oauthbearer.aws.region";
const SERVICE: &str = "kafka-cluster";
/// How long a signature is valid, in seconds.
const LIFETIME_SECONDS: i64 = 900;

/// Signs tokens for the clusters of one region.
pub(super) struct MskSigner {
    region: String,
}

/// AWS credentials, in the JSON form that both a container's credentials endpoint and the AWS CLI return.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Credentials {
    access_key_id: String,
    secret_access_key: String,
    #[serde(alias = "Token")]
    session_token: Option<String>,
    expiration: Option<Timestamp>,
}

impl MskSigner {
    pub fn take_from(properties: &mut Properties) -> Result<Self, ConfigError> {
        let region = take(properties, REGION)?.or_else(|| var("AWS_REGION").ok());
        let region = region.ok_or_else(|| invalid(format!("{REGION} is missing: name the cluster's region")))?;
        Ok(Self { region })
    }

    pub async fn token(&self) -> Result<Token, TokenError> {
        Ok(self.sign(credentials().await?, Timestamp::now()))
    }

    fn sign(&self, credentials: Credentials, now: Timestamp) -> Token {
        let escaped = |text: &str| utf8_percent_encode(text, ESCAPED).to_string();
        let sha256 = |text: &str| hex(digest::digest(&digest::SHA256, text.as_bytes()).as_ref());
        let host = format!("kafka.{}.amazonaws.com", self.region);
        let time = now.strftime("%Y%m%dT%H%M%SZ");
        let scope = format!("{}/{}/{SERVICE}/aws4_request", now.strftime("%Y%m%d"), self.region);
        let session = credentials.session_token.as_deref();
        // Signature Version 4 requires the query parameters to be sorted by name.
        let query = format!(
            "Action={SERVICE}%3AConnect&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}&X-Amz-Date={time}\
             &X-Amz-Expires={LIFETIME_SECONDS}{}&X-Amz-SignedHeaders=host",
            escaped(&format!("{}/{scope}", credentials.access_key_id)),
            session.map_or_else(String::new, |token| format!("&X-Amz-Security-Token={}", escaped(token))),
        );
        let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{}", sha256(""));
        let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(&request));
        let secret = format!("AWS4{}", credentials.secret_access_key).into_bytes();
        let signature = scope.split('/').chain([signed.as_str()]).fold(secret, |key, text| {
            let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes());
            tag.as_ref().to_vec()
        });
        let url = format!(
            "https://{host}/?{query}&X-Amz-Signature={}&User-Agent=tessaridb-connect",
            hex(&signature)
        );
        let expires = now + SignedDuration::from_secs(LIFETIME_SECONDS);
        Token {
            value: URL_SAFE_NO_PAD.encode(url),
            principal: credentials.access_key_id,
            expires: credentials.expiration.map_or(expires, |end| end.min(expires)),
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Loads AWS credentials from environment variables, or else from the endpoint of ECS or EKS Pod Identity. The AWS CLI
/// is the fallback for all other sources.
async fn credentials() -> Result<Credentials, TokenError> {
    if let (Ok(access_key_id), Ok(secret_access_key)) = (var("AWS_ACCESS_KEY_ID"), var("AWS_SECRET_ACCESS_KEY")) {
        return Ok(Credentials {
            access_key_id,
            secret_access_key,
            session_token: var("AWS_SESSION_TOKEN").ok(),
            expiration: None,
        });
    }
    let relative = var("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").map(|path| format!("http://169.254.170.2{path}"));
    let json = match relative.or_else(|_| var("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
        Ok(url) => from_container(&url).await?,
        Err(_) => from_cli().await?,
    };
    // Discard the parser's error, because it may quote a secret.
    serde_json::from_slice(&json).map_err(|_| TokenError::Unavailable("the AWS credentials are malformed".into()))
}

async fn from_container(url: &str) -> Result<Vec<u8>, TokenError> {
    const SERVER_NAME: &str = "the container's credentials endpoint";
    let failed = |e: &dyn std::fmt::Display| TokenError::Refused(format!("{SERVER_NAME}: {e}"));
    let url = url.parse().map_err(|e| failed(&e))?;
    let mut request = http_client::build_direct(&url, None, SERVER_NAME, 0)
        .map_err(|e| failed(&e))?
        .get(url);
    let authorization = match var("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Ok(file) => Some(tokio::fs::read_to_string(file).await.map_err(|e| failed(&e))?),
        Err(_) => var("AWS_CONTAINER_AUTHORIZATION_TOKEN").ok(),
    };
    if let Some(authorization) = authorization {
        request = request.header(reqwest::header::AUTHORIZATION, authorization.trim());
    }
    fetch(request, SERVER_NAME).await
}

async fn from_cli() -> Result<Vec<u8>, TokenError> {
    let mut command = tokio::process::Command::new("aws");
    command.args(["configure", "export-credentials", "--format", "process"]);
    // The CLI would ask the proxy for an instance's credentials.
    let exempt = var("no_proxy").or_else(|_| var("NO_PROXY")).unwrap_or_default();
    if exempt != "*" {
        command.env("no_proxy", format!("{exempt},169.254.169.254,fd00:ec2::254"));
    }
    match tokio::time::timeout(REQUEST_TIMEOUT, command.kill_on_drop(true).output()).await {
        Ok(Ok(output)) if output.status.success() => Ok(output.stdout),
        Ok(Ok(output)) => Err(TokenError::Refused(format!(
            "aws: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ))),
        Ok(Err(e)) => Err(TokenError::Refused(format!(
            "no AWS credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or install the AWS CLI ({e})"
        ))),
        Err(_) => Err(TokenError::Unavailable(format!(
            "aws: no response within {REQUEST_TIMEOUT:?}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected signatures come from aws-msk-iam-sasl-signer-python, with its clock set to the same time.
    #[test]
    fn tokens_are_signed_as_by_amazons_signer() {
        let signer = MskSigner {
            region: "eu-west-1".into(),
        };
        for (session, signature) in [
            ("", "baff54edd58e7df6bfe52f08009924aa6de1ed3643e6118cdd153991de1b2014"),
            (
                r#", "Token": "a/b+c=""#,
                "5d53030cfa91e830d2f6de307b72cc04fa417e15862b44eb13b85bcb50874b5b",
            ),
        ] {
            let credentials = format!(r#"{{"AccessKeyId": "AKIDEXAMPLE", "SecretAccessKey": "secret"{session}}}"#);
            let now = "2026-11-29T12:00:00Z".parse().unwrap();
            let token = signer.sign(serde_json::from_str(&credentials).unwrap(), now);
            let url = String::from_utf8(URL_SAFE_NO_PAD.decode(token.value).unwrap()).unwrap();
            assert!(url.contains(&format!("&X-Amz-Signature={signature}&")), "{url}");
        }
    }
}
