//! Finds AWS credentials: in the environment, at a container's endpoint, through the AWS CLI, or for a role.

use super::{REQUEST_TIMEOUT, TokenError, fetch};
use jiff::{SignedDuration, Timestamp};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientOptions, RetryConfig, RetryError};
use reqwest::StatusCode;
use serde::Deserialize;
use std::env::{home_dir, var};
use std::error::Error;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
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
    has_had_role: AtomicBool,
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
        // Silence is an outage only where the service is known to exist. Most machines have no metadata service.
        let must_respond = has_web_identity() || self.has_had_role.load(Relaxed);
        let failed = |e: &dyn Error, is_outage: bool| {
            if is_outage {
                TokenError::Unavailable(format!("the credentials of the AWS role: {e}"))
            } else {
                refused(e)
            }
        };
        let role = tokio::time::timeout(ROLE_TIMEOUT, provider.get_credential()).await;
        let role = role.map_err(|e| failed(&e, must_respond))?.map_err(|e| {
            let request = e.source().and_then(|cause| cause.downcast_ref::<RetryError>());
            let is_outage = request.is_some_and(|request| match request.status() {
                Some(status) => status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS,
                None => must_respond,
            });
            failed(&e, is_outage)
        })?;
        self.has_had_role.store(true, Relaxed);
        Ok(Credentials {
            access_key_id: role.key_id.clone(),
            secret_access_key: role.secret_key.clone(),
            session_token: role.token.clone(),
            expiration: Some(Timestamp::now() + ROLE_MIN_LIFETIME),
        })
    }
}

/// Whether the AWS CLI may have a profile to use. A file that only sets a region or a format has no identity.
fn has_profile() -> bool {
    let given = |name: &str| var(name).ok().filter(|value| !value.is_empty());
    let has_identity = |(variable, name): (&str, &str)| {
        let usual = || Some(home_dir()?.join(".aws").join(name));
        let path = given(variable).map(PathBuf::from).or_else(usual);
        path.is_some_and(|path| match std::fs::read_to_string(path) {
            Ok(text) => {
                let mut settings = text.lines().filter_map(|line| line.split_once('='));
                settings.any(|(key, _)| !matches!(key.trim(), "region" | "output"))
            }
            Err(e) => e.kind() != ErrorKind::NotFound,
        })
    };
    let files = [
        ("AWS_CONFIG_FILE", "config"),
        ("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
    ];
    given("AWS_PROFILE").or_else(|| given("AWS_DEFAULT_PROFILE")).is_some() || files.into_iter().any(has_identity)
}

fn has_web_identity() -> bool {
    var("AWS_WEB_IDENTITY_TOKEN_FILE").is_ok() && var("AWS_ROLE_ARN").is_ok()
}

/// The provider for the role of a web identity, or else for that of the EC2 instance.
fn role_provider(region: &str) -> Result<AwsCredentialProvider, Box<dyn Error + Send + Sync>> {
    let mut builder = AmazonS3Builder::from_env().with_bucket_name("unused");
    let client = if has_web_identity() {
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
