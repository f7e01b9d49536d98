//! The settings of docs/connect/hosted.md, against Apache Kafka with the same mechanisms.

use super::{run, until};
use crate::connect::Run;
use crate::connect::file::ConnectorFile;
use crate::support::docs::{code, page, sections};
use axum::Json;
use axum::http::{HeaderMap, StatusCode};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use differential::kafka::Kafka;
use differential::scenarios::Setup;
use harness::certificates::Certificates;
use harness::daemon::free_port;
use harness::wait::eventually;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::runtime::Runtime;

const PASSWORD: &str = "correct-horse";
/// Lifetime of a token. Kafka closes a connection whose token has expired.
const TOKEN_SECONDS: u64 = 8;

/// One test, because Kafka takes long to start.
#[test]
#[ignore = "needs Java, user namespaces"]
fn each_documented_mechanism_authenticates_and_an_oidc_token_is_refreshed() {
    run(scenario, 1);
}

fn scenario(_members: usize) {
    let cluster = HostedCluster::start();
    cluster.refreshes_tokens();
    cluster.accepts_java_properties();
    for title in ["Confluent Cloud", "Amazon MSK with SCRAM", "Aiven", "Redpanda"] {
        let output = cluster.connector(title, PASSWORD, "").run("check", &[], "");
        assert_eq!(output.status, Some(0), "{title}: {}{}", output.out, output.errors);
    }
    let refused = cluster.connector("OpenID Connect", "wrong", "").run("check", &[], "");
    assert!(
        refused.status == Some(3) && refused.out.contains("responded with 401"),
        "{}",
        refused.out
    );
    // Kafka gets the token, and finds that it is no JWT.
    let iam = cluster
        .connector("Amazon MSK with IAM", PASSWORD, "")
        .run("check", &[], "");
    assert!(iam.out.contains("invalid_token"), "{}{}", iam.out, iam.errors);
}

/// Apache Kafka with TLS and all mechanisms, and an identity provider.
struct HostedCluster {
    certificates: Certificates,
    sasl_port: u16,
    tls_port: u16,
    token_url: String,
    /// The number of requests for which the identity provider has issued a token.
    tokens: Arc<AtomicUsize>,
    _kafka: Kafka,
    _runtime: Runtime,
}

impl HostedCluster {
    fn start() -> Self {
        let certificates = Certificates::make();
        let sasl_port = free_port();
        let tls_port = free_port();
        let keystore = certificates.path("keystore.pem");
        let ca = certificates.path("ca.pem");
        let read = |name| std::fs::read_to_string(certificates.path(name)).expect("a file");
        std::fs::write(&keystore, read("node.key") + &read("node.pem")).expect("a file");
        let module = "org.apache.kafka.common.security";
        let configure = |usual: String| {
            let listeners = format!("listeners=HOSTED://localhost:{sasl_port},SSL://localhost:{tls_port},");
            let usual = usual
                .replace("listeners=", &listeners)
                .replace("map=", "map=HOSTED:SASL_SSL,SSL:SSL,");
            format!(
                "{usual}ssl.keystore.type=PEM\nssl.keystore.location={keystore}
                 ssl.truststore.type=PEM\nssl.truststore.location={ca}\nssl.client.auth=required
                 sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
                 connections.max.reauth.ms=60000
                 listener.name.hosted.plain.sasl.jaas.config={module}.plain.PlainLoginModule required \
                 user_API_KEY=\"{PASSWORD}\";
                 listener.name.hosted.scram-sha-256.sasl.jaas.config={module}.scram.ScramLoginModule required;
                 listener.name.hosted.scram-sha-512.sasl.jaas.config={module}.scram.ScramLoginModule required;
                 listener.name.hosted.oauthbearer.sasl.jaas.config={module}.oauthbearer.OAuthBearerLoginModule \
                 required unsecuredLoginStringClaim_sub=\"broker\";"
            )
        };
        let users = [256, 512].map(|bits| format!("--add-scram=SCRAM-SHA-{bits}=[name=fraud,password={PASSWORD}]"));
        let kafka = Kafka::start_with(Setup::Plain, configure, &[&users[0], &users[1]]).expect("Kafka starts");
        let runtime = Runtime::new().expect("a runtime");
        let tokens = Arc::default();
        Self {
            token_url: runtime.block_on(start_provider(Arc::clone(&tokens))),
            certificates,
            sasl_port,
            tls_port,
            tokens,
            _kafka: kafka,
            _runtime: runtime,
        }
    }

    /// Builds a connector from the `[kafka]` table in the section `title` of `connect/hosted.md`, with this cluster's
    /// addresses. The connector finds the CA in the system's trust store.
    fn connector(&self, title: &str, password: &str, more: &str) -> ConnectorFile {
        let page = page("connect/hosted.md");
        let (_, section) = sections(&page).find(|(found, _)| *found == title).expect(title);
        let kafka = code(section, "toml").replace("https://login.example/oauth2/token", &self.token_url);
        let port = if kafka.contains("SASL_SSL") {
            self.sasl_port
        } else {
            self.tls_port
        };
        let kafka = kafka.replace(
            "bootstrap.servers",
            &format!("bootstrap.servers = \"localhost:{port}\" #"),
        );
        let file = format!("{kafka}{more}\n[produce]\nlisten = \"127.0.0.1:0\"\ntopics = [\"payments\"]");
        let mut connector = ConnectorFile::with_text(&file).with_system_ca(&self.certificates.path("ca.pem"));
        for (from, to) in [
            ("ca.pem", "ca.pem"),
            ("node.pem", "service.cert"),
            ("node.key", "service.key"),
        ] {
            std::fs::copy(self.certificates.path(from), connector.dir.path().join(to)).expect("a copy");
        }
        let variables = format!("KAFKA_PASSWORD={password} AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret");
        connector.by = format!("export {variables}\n{}", connector.by);
        connector
    }

    fn accepts_java_properties(&self) {
        let title = "Use a Java properties file";
        let page = page("connect/hosted.md");
        let (_, section) = sections(&page).find(|(found, _)| *found == title).expect(title);
        let plain = code(section, "properties").replace("API_SECRET", PASSWORD);
        let scram = plain
            .replace("PLAIN", "SCRAM-SHA-512")
            .replace("plain.Plain", "scram.Scram")
            .replace("API_KEY", "fraud");
        let certificate = format!(
            "security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location=ca.pem
             ssl.keystore.type=PEM\nssl.keystore.location={}",
            self.certificates.path("keystore.pem")
        );
        for (text, port) in [
            (plain, self.sasl_port),
            (scram, self.sasl_port),
            (certificate, self.tls_port),
        ] {
            let connector = self.connector(title, "", "");
            let text = format!("{text}\nbootstrap.servers=localhost:{port}");
            std::fs::write(connector.dir.path().join("client.properties"), &text).expect("a file");
            let output = connector.run("check", &[], "");
            assert_eq!(output.status, Some(0), "{text}: {}{}", output.out, output.errors);
        }
    }

    fn refreshes_tokens(&self) {
        let publish = || {
            let publisher = self.connector("Redpanda", PASSWORD, "");
            let output = publisher.run("produce", &["--topic", "payments"], "{\"value\": 1}");
            match output.status {
                Some(0) => Ok(()),
                _ => Err(output.out + &output.errors),
            }
        };
        // The first attempt makes Kafka create the topic. A busy Kafka takes longer than the connector waits.
        eventually("the topic exists", publish);
        let run = Run::start();
        let source = format!("[source]\ntopics = [\"payments\"]\n[deliver]\nurl = \"{}\"", run.url);
        let connector = self.connector("OpenID Connect", PASSWORD, &source);
        let _running = connector.start("run", &[]);
        run.accepted(1);
        // A token comes at each half of a lifetime. After three more, those of the first record have expired.
        let tokens = || self.tokens.load(Ordering::Relaxed);
        let before = self.tokens.load(Ordering::Relaxed);
        until("tokens are refreshed", tokens, |now| *now >= before + 3);
        publish().expect("a published record");
        run.accepted(2);
    }
}

/// Starts a token endpoint, and returns its address. Its tokens are unsigned, which Kafka accepts by default.
async fn start_provider(tokens: Arc<AtomicUsize>) -> String {
    let token = async move |headers: HeaderMap, form: String| {
        let credentials = format!("Basic {}", BASE64_STANDARD.encode(format!("fraud:{PASSWORD}")));
        if headers["authorization"] != credentials || form != "grant_type=client_credentials&scope=kafka" {
            return Err(StatusCode::UNAUTHORIZED);
        }
        tokens.fetch_add(1, Ordering::Relaxed);
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .expect("a time")
            .as_secs_f64();
        let parts = [
            json!({"alg": "none"}),
            json!({"sub": "fraud", "exp": now.ceil() as u64 + TOKEN_SECONDS}),
        ];
        let [header, claims] = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
        Ok(Json(
            json!({"access_token": format!("{header}.{claims}."), "token_type": "Bearer"}),
        ))
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/token", listener.local_addr().expect("an address"));
    let routes = axum::Router::new().route("/token", axum::routing::post(token));
    tokio::spawn(async move { axum::serve(listener, routes).await });
    url
}
