//! Where the connector finds its credentials for Amazon MSK. Servers on loopback stand in for AWS and the broker.

use super::file::ConnectorFile;
use axum::Router;
use axum::http::{HeaderMap, StatusCode, Uri};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use harness::wait::until_some;
use parking_lot::Mutex;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use tokio::runtime::Runtime;

const WEB_TOKEN: &str = "token-of-the-pod";
const WEB_IDENTITY: &str = "AWS_WEB_IDENTITY_TOKEN_FILE=token AWS_ROLE_ARN=arn:aws:iam::1:role/r";

fn keys(id: &str) -> String {
    format!(r#"{{"AccessKeyId":"{id}","SecretAccessKey":"s","Token":"t","Expiration":"2999-01-01T00:00:00Z"}}"#)
}

/// Responds like the instance metadata service in version 2, like STS, and like a container's endpoint.
fn respond(uri: &Uri, headers: &HeaderMap) -> Result<String, StatusCode> {
    let has = |name: &str, value: &str| headers.get(name).is_some_and(|found| found == value);
    let has_session = has("x-aws-ec2-metadata-token", "session");
    Ok(match uri.path() {
        "/latest/api/token" => "session".to_owned(),
        "/latest/meta-data/iam/security-credentials/" if has_session => "role".to_owned(),
        "/latest/meta-data/iam/security-credentials/role" if has_session => keys("instance"),
        "/container" if has("authorization", "task") => keys("container"),
        "/sts" if uri.query().is_some_and(|query| query.contains(WEB_TOKEN)) => {
            "<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>\
             <AccessKeyId>web</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
             <Expiration>2999-01-01T00:00:00Z</Expiration>\
             </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"
                .to_owned()
        }
        _ => return Err(StatusCode::FORBIDDEN),
    })
}

/// Plays a broker until the client has sent its token. Returns the access key id that has signed the token.
fn signer(mut client: TcpStream) -> Option<String> {
    const API_VERSIONS: u8 = 18;
    const SASL_HANDSHAKE: u8 = 17;
    loop {
        let mut length = [0; 4];
        client.read_exact(&mut length).ok()?;
        let mut request = vec![0; u32::from_be_bytes(length) as usize];
        client.read_exact(&mut request).ok()?;
        let body: &[u8] = match request[1] {
            // Version 3, with the versions 0 to 1 of SaslHandshake and SaslAuthenticate.
            API_VERSIONS => b"\0\0\x03\0\x11\0\0\0\x01\0\0\x24\0\0\0\x01\0\0\0\0\0\0",
            SASL_HANDSHAKE => b"\0\0\0\0\0\x01\0\x0bOAUTHBEARER",
            _ => {
                let text = String::from_utf8_lossy(&request);
                let token = text.split_once("auth=Bearer ")?.1.split('\x01').next()?;
                let url = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(token).ok()?).ok()?;
                return Some(url.split_once("X-Amz-Credential=")?.1.split_once("%2F")?.0.to_owned());
            }
        };
        let length = (4 + body.len() as u32).to_be_bytes();
        client.write_all(&[&length, &request[4..8], body].concat()).ok()?;
    }
}

struct Aws {
    url: String,
    /// The paths of the requests.
    requests: Arc<Mutex<Vec<String>>>,
    /// How many of the next requests fail with 503.
    outage: Arc<AtomicUsize>,
    _runtime: Runtime,
}

impl Aws {
    fn start() -> Self {
        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let outage = Arc::<AtomicUsize>::default();
        let (seen, failing) = (requests.clone(), outage.clone());
        let app = Router::new().fallback(move |uri: Uri, headers: HeaderMap| {
            seen.lock().push(uri.path().to_owned());
            std::future::ready(match failing.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)) {
                Ok(_) => Err(StatusCode::SERVICE_UNAVAILABLE),
                Err(_) => respond(&uri, &headers),
            })
        });
        runtime.spawn(axum::serve(listener, app).into_future());
        Self {
            url,
            requests,
            outage,
            _runtime: runtime,
        }
    }

    /// A connector that has only these `variables`, after the shell has run `before`. Its `PATH` has no real `aws`.
    fn connector(&self, broker: &TcpListener, before: &str, variables: &str) -> ConnectorFile {
        let mut file = ConnectorFile::with_text(&format!(
            "[kafka]\nbootstrap.servers = \"{}\"\nsecurity.protocol = \"SASL_PLAINTEXT\"\n\
             sasl.mechanism = \"OAUTHBEARER\"\nsasl.oauthbearer.method = \"aws-msk-iam\"\n\
             sasl.oauthbearer.aws.region = \"eu-west-1\"\n[produce]\ntopics = [\"t\"]",
            broker.local_addr().unwrap()
        ));
        let url = &self.url;
        file.by = format!(
            "printf {WEB_TOKEN} >token\n{before}\nexec env -i HOME=\"$PWD\" PATH=\"$PWD\" \
             AWS_EC2_METADATA_SERVICE_ENDPOINT={url}/ AWS_ENDPOINT_URL_STS={url}/sts {variables} \"$0\" \"$@\""
        );
        file
    }
}

/// A shell command that installs this script as the program `aws`.
fn program(script: &str) -> String {
    format!("cat >aws <<'END'\n#!/bin/sh\n{script}\nEND\nchmod +x aws")
}

#[test]
fn the_first_source_of_aws_credentials_signs_the_token() {
    let aws = Aws::start();
    let profile = program(&format!("echo '{}'", keys("profile")));
    let url = &aws.url;
    let container =
        format!("AWS_CONTAINER_CREDENTIALS_FULL_URI={url}/container AWS_CONTAINER_AUTHORIZATION_TOKEN=task");
    for (before, variables, expected) in [
        (
            &*profile,
            "AWS_ACCESS_KEY_ID=variable AWS_SECRET_ACCESS_KEY=s",
            "variable",
        ),
        (&profile, &container, "container"),
        (&profile, "", "profile"),
        ("", WEB_IDENTITY, "web"),
        ("", "HTTP_PROXY=http://127.0.0.1:1", "instance"),
        // Version 1 of the program can't export credentials.
        (&program("exit 2"), "", "instance"),
        (
            "mkdir .aws; printf '[default]\\nregion = eu-west-1\\n' >.aws/config",
            "AWS_PROFILE=",
            "instance",
        ),
    ] {
        let broker = TcpListener::bind("127.0.0.1:0").unwrap();
        broker.set_nonblocking(true).unwrap();
        let file = aws.connector(&broker, before, variables);
        let _running = file.start("check", &[]);
        assert_eq!(until_some(expected, || signer(broker.accept().ok()?.0)), expected);
        let has_asked_instance = aws.requests.lock().iter().any(|path| path.starts_with("/latest"));
        assert_eq!(has_asked_instance, expected == "instance", "{expected}");
    }
}

#[test]
fn an_outage_of_aws_is_no_refusal() {
    for (variables, expected) in [(WEB_IDENTITY, "web"), ("", "instance")] {
        let aws = Aws::start();
        aws.outage.store(1, SeqCst);
        let broker = TcpListener::bind("127.0.0.1:0").unwrap();
        broker.set_nonblocking(true).unwrap();
        let file = aws.connector(&broker, "", variables);
        let _running = file.start("check", &[]);
        assert_eq!(until_some(expected, || signer(broker.accept().ok()?.0)), expected);
        let log = std::fs::read_to_string(file.dir.path().join("log")).unwrap();
        assert!(log.contains("503") && !log.contains("no AWS credentials"), "{log}");
    }
}

#[test]
fn aws_credentials_that_fail_do_not_give_way_to_the_instance_role() {
    let aws = Aws::start();
    let broker = TcpListener::bind("127.0.0.1:0").unwrap();
    let expired = program("echo the SSO session has expired >&2; exit 1");
    let refused = format!("{WEB_IDENTITY} AWS_ENDPOINT_URL_STS={}/refuses", aws.url);
    for (before, variables, expected) in [
        (&*expired, "AWS_PROFILE=billing", "the SSO session has expired"),
        (
            "mkdir .aws; echo aws_access_key_id = a >.aws/credentials",
            "",
            "needs the AWS CLI",
        ),
        ("", &refused, "403"),
        ("", "AWS_EC2_METADATA_DISABLED=true", "no AWS credentials"),
        (
            "",
            "AWS_EC2_METADATA_SERVICE_ENDPOINT=http://127.0.0.1:1",
            "no AWS credentials",
        ),
    ] {
        let file = aws.connector(&broker, before, variables);
        let _running = file.start("check", &[]);
        let log = until_some(expected, || {
            let log = std::fs::read_to_string(file.dir.path().join("log")).ok();
            log.filter(|log| log.contains(expected))
        });
        assert!(!log.contains(WEB_TOKEN), "{log}");
    }
    assert!(aws.requests.lock().iter().all(|path| path == "/refuses"));
}
