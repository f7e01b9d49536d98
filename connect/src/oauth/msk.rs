//! Tokens for IAM access control of Amazon MSK: a URL that is presigned with AWS Signature Version 4, in base64.
//!
//! <https://docs.aws.amazon.com/IAM/latest/UserGuide/reference_sigv-create-signed-request.html>

use super::aws::{CredentialChain, Credentials};
use super::{Properties, Token, TokenError, invalid, take};
use crate::config::ConfigError;
use crate::event::ESCAPED;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::{SignedDuration, Timestamp};
use percent_encoding::utf8_percent_encode;
use ring::{digest, hmac};
use std::env::var;

const REGION: &str = "sasl.oauthbearer.aws.region";
const SERVICE: &str = "kafka-cluster";
/// How long a signature is valid, in seconds.
const LIFETIME_SECONDS: i64 = 900;

/// Signs tokens for the clusters of one region.
pub(super) struct MskSigner {
    region: String,
    chain: CredentialChain,
}

impl MskSigner {
    pub fn take_from(properties: &mut Properties) -> Result<Self, ConfigError> {
        let region = take(properties, REGION)?.or_else(|| var("AWS_REGION").ok());
        let region = region.ok_or_else(|| invalid(format!("{REGION} is missing: name the cluster's region")))?;
        let chain = CredentialChain::default();
        Ok(Self { region, chain })
    }

    pub async fn token(&self) -> Result<Token, TokenError> {
        Ok(self.sign(self.chain.credentials(&self.region).await?, Timestamp::now()))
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected signatures come from aws-msk-iam-sasl-signer-python, with its clock set to the same time.
    #[test]
    fn tokens_are_signed_as_by_amazons_signer() {
        let signer = MskSigner {
            region: "eu-west-1".into(),
            chain: CredentialChain::default(),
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
