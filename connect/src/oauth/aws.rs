//! Finds AWS credentials: in the environment, at a container's endpoint, through the AWS CLI, or for a role.

use super::{REQUEST_TIMEOUT, TokenError, fetch};
use jiff::{SignedDuration, Timestamp};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientOptions, RetryConfig};
use serde::Deserialize;
use std::env::{home_dir, var};
use std::error::Error;
use std::time::Duration;
use tessaridb_registry::http_client;
use tokio::sync::OnceCell;

/// Ends the wait on a machine without an instance metadata service, in time for `check` to report it.
const ROLE_TIMEOUT: Duration = Duration::from_secs(5);
/// `object_store` does not tell when a role's credentials expire. It renews them this long before.
const ROLE_MIN_LIFETIME: SignedDuration = SignedDuration::from_mins(5);

/// AWS credentials, in the JSON form that both a container's credentials endpoint and the AWS CLI return.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Credentials {
    pub access_key_id: String,
    pub secret_access_key: String,
    #[serde(alias = "Token")]
    pub session_token: Option<String>,
    pub expiration: Option<Timestamp>,
}

#[derive(Default)]
pub(super) struct CredentialChain {
    role: OnceCell<AwsCredentialProvider>,
}

impl CredentialChain {
    pub async fn credentials(&self, region: &str) -> Result<Credentials, TokenError> {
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
            Err(_) => match from_cli().await {
                // A profile that fails must not give way to a role, which is another identity.
                Err(_) if !has_profile() => return self.assume_role(region).await,
                exported => exported?,
            },
        };
        // Discard the parser's error, because it may quote a secret.
        serde_json::from_slice(&json).map_err(|_| TokenError::Unavailable("the AWS credentials are malformed".into()))
    }

    async fn assume_role(&self, region: &str) -> Result<Credentials, TokenError> {
        let refused = |e: &dyn Error| {
            let advice = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the machine or pod a role";
            TokenError::Refused(format!("no AWS credentials: {advice} ({e})"))
        };
        let provider = self
            .role
            .get_or_try_init(async || role_provider(region))
            .await
            .map_err(|e| refused(&*e))?;
        let role = tokio::time::timeout(ROLE_TIMEOUT, provider.get_credential()).await;
        let role = role.map_err(|e| refused(&e))?.map_err(|e| refused(&e))?;
        Ok(Credentials {
            access_key_id: role.key_id.clone(),
            secret_access_key: role.secret_key.clone(),
            session_token: role.token.clone(),
            expiration: Some(Timestamp::now() + ROLE_MIN_LIFETIME),
        })
    }
}

/// Whether the AWS CLI may have a profile to use.
fn has_profile() -> bool {
    let variables = [
        "AWS_PROFILE",
        "AWS_DEFAULT_PROFILE",
        "AWS_CONFIG_FILE",
        "AWS_SHARED_CREDENTIALS_FILE",
    ];
    let exists = |file| home_dir().is_some_and(|home| home.join(".aws").join(file).exists());
    variables.iter().any(|name| var(name).is_ok()) || exists("config") || exists("credentials")
}

/// The provider for the role of a web identity, or else for that of the EC2 instance.
fn role_provider(region: &str) -> Result<AwsCredentialProvider, Box<dyn Error + Send + Sync>> {
    let mut builder = AmazonS3Builder::from_env().with_bucket_name("unused");
    let client = if var("AWS_WEB_IDENTITY_TOKEN_FILE").is_ok() && var("AWS_ROLE_ARN").is_ok() {
        let url = var("AWS_ENDPOINT_URL_STS").unwrap_or_else(|_| format!("https://sts.{region}.amazonaws.com"));
        builder = builder.with_config(AmazonS3ConfigKey::StsEndpoint, &url);
        http_client::build(&url.parse()?, None, "AWS STS", 0)?
    } else if var("AWS_EC2_METADATA_DISABLED").is_ok_and(|value| value.eq_ignore_ascii_case("true")) {
        return Err("AWS_EC2_METADATA_DISABLED is set".into());
    } else {
        let url = var("AWS_EC2_METADATA_SERVICE_ENDPOINT").or_else(|_| var("AWS_METADATA_ENDPOINT"));
        let url = url.as_deref().unwrap_or("http://169.254.169.254").trim_end_matches('/');
        builder = builder.with_metadata_endpoint(url);
        http_client::build_direct(&url.parse()?, None, "the instance metadata service", 0)?
    };
    let once = RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    };
    let bucket = builder
        .with_retry(once)
        .with_http_connector(SameClient(client))
        .build()?;
    Ok(bucket.credentials().clone())
}

/// Gives `object_store` a client with the connector's rules for proxies and CA certificates.
#[derive(Debug)]
struct SameClient(reqwest::Client);

impl HttpConnector for SameClient {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.0.clone()))
    }
}

/// The provider of `object_store` would ignore an endpoint that has no token file, and take the instance's role.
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
            "an AWS profile needs the AWS CLI: install it ({e})"
        ))),
        Err(_) => Err(TokenError::Unavailable(format!(
            "aws: no response within {REQUEST_TIMEOUT:?}"
        ))),
    }
}
