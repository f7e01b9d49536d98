//! Whose fault it is: only an id that the registry does not know may cost a record, and only if it said so repeatedly.

use crate::{client, config, decode, framed, record_fault, registry_fault, timing, tree};
use harness::registry::{Fault, RegistryServer};
use rustls::pki_types::PrivateKeyDer;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tessaridb_registry::Part;
use tessaridb_registry::Secret;
use tessaridb_registry::{Registry, RegistryTiming};

#[tokio::test]
async fn no_failure_of_the_registry_is_the_records_fault_or_is_kept() {
    let server = RegistryServer::start().await;
    let other_registry = RegistryServer::start().await;
    let id = server.register("s", "AVRO", "\"long\"", &[]);
    let registry = client(&server);
    for (fault, part) in [
        (Fault::Status(500), "500"),
        (Fault::Status(503), "503"),
        (Fault::Status(429), "429"),
        (Fault::Status(401), "check registry.auth"),
        (Fault::Status(403), "check registry.auth"),
        (Fault::Status(404), "check registry.url"),
        (Fault::Redirect(other_registry.url()), "redirects are not followed"),
        (Fault::Body(b"<html>".to_vec()), "Is registry.url the address"),
        (Fault::Body(vec![b' '; 5 << 20]), "Is registry.url the address"),
    ] {
        server.fail(Some(fault));
        let error = registry_fault(decode(&registry, id, &[2]).await);
        assert!(error.contains(part), "{part}: {error}");
        assert!(registry.check().await.is_err(), "{part}");
    }
    assert!(other_registry.requests().is_empty());
    server.fail(Some(Fault::Silence));
    let timing = RegistryTiming {
        request: Duration::from_millis(200),
        ..timing()
    };
    let impatient = Registry::with_timing(&config(server.url()), timing).unwrap();
    let error = registry_fault(decode(&impatient, id, &[2]).await);
    assert!(error.contains("timed out"), "{error}");
    server.fail(None);
    assert_eq!(tree(&decode(&registry, id, &[2]).await.unwrap()), 1);
    registry.check().await.unwrap();

    drop(server);
    let unreachable_registry = Registry::with_timing(&config("http://127.0.0.1:1".into()), self::timing()).unwrap();
    registry_fault(decode(&unreachable_registry, id, &[2]).await);
    // What is known needs no registry.
    assert_eq!(tree(&decode(&registry, id, &[2]).await.unwrap()), 1);
}

#[tokio::test]
async fn an_address_below_the_registrys_is_not_taken_for_an_unknown_schema() {
    let server = RegistryServer::start().await;
    let id = server.register("s", "AVRO", "\"long\"", &[]);
    let registry = Registry::with_timing(&config(server.url() + "/api"), timing()).unwrap();
    let error = registry_fault(decode(&registry, id, &[2]).await);
    assert!(error.contains("check registry.url"), "{error}");
}

#[tokio::test]
async fn an_unknown_id_is_the_records_fault_after_several_attempts_and_stays_so_for_a_time() {
    let server = RegistryServer::start().await;
    server.register("t-value", "AVRO", "\"long\"", &[]);
    let registry = client(&server);
    let error = record_fault(decode(&registry, 7, &[2]).await);
    assert!(
        error.contains("schema 7") && error.contains("does not know it"),
        "{error}"
    );
    let attempt = [
        "/schemas/ids/7?subject=t-value&deleted=true",
        "/schemas/ids/7?deleted=true",
    ];
    let requests = server.requests();
    assert_eq!(requests[..6], attempt.repeat(3));
    record_fault(decode(&registry, 7, &[2]).await);
    assert_eq!(server.requests(), requests);
}

#[tokio::test]
async fn an_unknown_id_is_not_the_records_fault_while_no_id_of_its_subject_resolves() {
    let server = RegistryServer::start().await;
    let registry = client(&server);
    assert!(registry_fault(decode(&registry, 1, &[2]).await).contains("check registry.url"));
    // The subject is named after the record's type.
    let first = server.register("s", "AVRO", "\"long\"", &[]);
    server.forbid(Some("s"));
    assert!(registry_fault(decode(&registry, first, &[2]).await).contains("may read the subject"));
    server.forbid(None);
    record_fault(decode(&registry, 8, &[2]).await);
    decode(&registry, first, &[2]).await.unwrap();
    record_fault(decode(&registry, 7, &[2]).await);
    let second = server.register("s", "AVRO", "\"int\"", &[]);
    server.forbid(Some("s"));
    registry_fault(decode(&registry, second, &[2]).await);
}

#[tokio::test]
async fn any_of_several_servers_may_respond() {
    let servers = [RegistryServer::start().await, RegistryServer::start().await];
    let urls = format!("{}/prefix/,{}", servers[0].url(), servers[1].url());
    let id = servers[1].register("s", "AVRO", "\"long\"", &[]);
    servers[0].fail(Some(Fault::Status(503)));
    let registry = Registry::with_timing(&config(urls), timing()).unwrap();
    assert_eq!(tree(&decode(&registry, id, &[2]).await.unwrap()), 1);
    registry.check().await.unwrap();
    assert_eq!(servers[0].requests().len(), 1);
}

#[tokio::test]
async fn no_record_is_read_or_written_that_a_rule_would_change() {
    let server = RegistryServer::start().await;
    let id = server.register("t-value", "AVRO", "\"long\"", &[]);
    for (list, kind, executor, mode, disabled, may_read, may_write) in [
        ("domainRules", "TRANSFORM", "ENCRYPT", "WRITEREAD", false, false, false),
        (
            "encodingRules",
            "TRANSFORM",
            "ENCRYPT_PAYLOAD",
            "WRITEREAD",
            false,
            false,
            false,
        ),
        ("domainRules", "TRANSFORM", "CEL_FIELD", "WRITE", false, true, false),
        ("domainRules", "TRANSFORM", "CEL_FIELD", "READ", false, false, true),
        ("domainRules", "TRANSFORM", "ENCRYPT", "WRITEREAD", true, true, true),
        ("domainRules", "CONDITION", "CEL", "WRITE", false, true, true),
    ] {
        let rule =
            serde_json::json!({"name": "pii", "kind": kind, "type": executor, "mode": mode, "disabled": disabled});
        server.set_rules(id, serde_json::json!({ list: [&rule] }));
        let registry = client(&server);
        assert_eq!(
            registry.encode("t", Part::Value, "1", None).await.is_ok(),
            may_write,
            "{rule}"
        );
        match decode(&registry, id, &[2]).await {
            decoded if may_read => drop(decoded.unwrap()),
            refused => assert!(registry_fault(refused).contains("its rule pii"), "{rule}"),
        }
    }
}

#[tokio::test]
async fn a_schema_beyond_the_limit_is_refused_and_not_read_to_its_end() {
    let server = RegistryServer::start().await;
    let registry = client(&server);
    let id = server.register("s", "JSON", &format!("{{\"title\": \"{}\"}}", "x".repeat(5 << 20)), &[]);
    assert!(registry_fault(decode(&registry, id, b"1").await).contains("more than 4 MiB"));
    let half = format!("{{\"title\": \"{}\"}}", "x".repeat(3 << 20));
    server.register("half", "JSON", &half, &[]);
    let id = server.register("s", "JSON", &half, &[("half", "half")]);
    assert!(registry_fault(decode(&registry, id, b"1").await).contains("4 MiB with its references"));
}

#[tokio::test]
async fn a_schema_that_cannot_be_compiled_is_never_the_records_fault() {
    let server = RegistryServer::start().await;
    let registry = client(&server);
    for (kind, text, references, part) in [
        ("AVRO", "{", &[][..], "not valid JSON"),
        ("AVRO", "\"Missing\"", &[], "type Missing is not defined"),
        ("AVRO", "\"Missing\"", &[("Missing", "gone")], "its reference Missing"),
        ("PROTOBUF", "message", &[], "cannot be used"),
        ("JSON", "{", &[], "not valid JSON"),
        (
            "PROTOBUF",
            "message M { Missing m = 1; }",
            &[],
            "type Missing is not defined",
        ),
        ("THRIFT", "", &[], "type THRIFT"),
    ] {
        let id = server.register("s", kind, text, references);
        let error = registry_fault(decode(&registry, id, &[0]).await);
        assert!(error.contains(part), "{kind} {text}: {error}");
    }
}

#[tokio::test]
async fn a_refusal_ends() {
    let server = RegistryServer::start().await;
    let timing = RegistryTiming {
        refusal: Duration::from_millis(20),
        ..timing()
    };
    let registry = Registry::with_timing(&config(server.url()), timing).unwrap();
    server.register("t-value", "AVRO", "\"int\"", &[]);
    record_fault(decode(&registry, 2, &[2]).await);
    assert_eq!(server.register("s", "AVRO", "\"long\"", &[]), 2);
    while decode(&registry, 2, &[2]).await.is_err() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn a_schema_that_appears_late_is_found() {
    let server = RegistryServer::start().await;
    let timing = RegistryTiming {
        attempts: u32::MAX,
        ..timing()
    };
    let registry = Registry::with_timing(&config(server.url()), timing).unwrap();
    let frame = framed(1, &[2]);
    let registered = async {
        while server.requests().is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        server.register("s", "AVRO", "\"long\"", &[]);
    };
    let (decoded, ()) = tokio::join!(registry.decode("t", Part::Value, &frame, &[]), registered);
    assert_eq!(tree(&decoded.unwrap()), 1);
}

#[tokio::test]
async fn records_that_arrive_together_share_one_request() {
    let server = RegistryServer::start().await;
    let id = server.register("s", "AVRO", "\"long\"", &[]);
    let registry = client(&server);
    let decoded = futures::future::join_all((0..100).map(|_| decode(&registry, id, &[2]))).await;
    assert!(decoded.iter().all(|d| d.as_ref().is_ok_and(|d| tree(d) == 1)));
    assert_eq!(server.requests().len(), 1);
}

#[tokio::test]
async fn records_outlive_their_deleted_schema_and_its_deleted_references() {
    let server = RegistryServer::start().await;
    let reference = r#"{"type": "enum", "name": "Color", "symbols": ["RED"]}"#;
    server.register("color", "AVRO", reference, &[]);
    let id = server.register(
        "s",
        "AVRO",
        r#"{"type": "array", "items": "Color"}"#,
        &[("Color", "color")],
    );
    server.delete("color");
    server.delete("s");
    let decoded = decode(&client(&server), id, &[2, 0, 0]).await.unwrap();
    assert_eq!(tree(&decoded), serde_json::json!(["RED"]));
}

#[tokio::test]
async fn credentials_are_read_at_each_request_and_never_shown() {
    let server = RegistryServer::start().await;
    let id = server.register("s", "AVRO", "\"long\"", &[]);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("auth");
    std::fs::write(&file, "ada:wr0ng\n").unwrap();
    let mut config = config(server.url());
    config.auth = Some(Secret::File { file: file.clone() });
    let registry = Registry::with_timing(&config, timing()).unwrap();

    // ada:s3cret
    server.require("Basic YWRhOnMzY3JldA==");
    let error = registry_fault(decode(&registry, id, &[2]).await);
    assert!(!error.contains("wr0ng"), "{error}");
    std::fs::write(&file, "ada:s3cret\n").unwrap();
    decode(&registry, id, &[2]).await.unwrap();
    registry.check().await.unwrap();

    server.require("Bearer t0ken");
    std::fs::write(&file, "t0ken\n").unwrap();
    registry.check().await.unwrap();
    let shown = format!("{registry:?}");
    assert!(!shown.contains("t0ken") && !shown.contains("s3cret"), "{shown}");

    std::fs::write(&file, "t0ken\nwith a line break").unwrap();
    let error = registry.check().await.unwrap_err().to_string();
    assert!(!error.contains("t0ken"), "{error}");
    std::fs::remove_file(&file).unwrap();
    let error = registry.check().await.unwrap_err().to_string();
    assert!(error.contains("cannot read the secret"), "{error}");
}

#[tokio::test]
async fn addresses_that_cannot_work_are_refused_at_the_start() {
    for (url, part) in [
        ("localhost:8081", "use http:// or https://"),
        ("http://ada:s3cret@host", "use registry.auth"),
        ("", "registry.url"),
    ] {
        let error = Registry::new(&config(url.into())).unwrap_err().to_string();
        assert!(error.contains(part) && !error.contains("s3cret"), "{url}: {error}");
    }
}

#[tokio::test]
async fn only_a_registry_of_the_given_ca_is_trusted() {
    let server = RegistryServer::start().await;
    let id = server.register("s", "AVRO", "\"long\"", &[]);
    let certified = rcgen::generate_simple_self_signed(["localhost".into()]).unwrap();
    let port = encrypted(&certified, server.address).await;

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("ca.pem");
    let mut config = config(format!("https://localhost:{port}"));
    std::fs::write(&file, certified.cert.pem()).unwrap();
    config.ca = Some(file.clone());
    let registry = Registry::with_timing(&config, timing()).unwrap();
    assert_eq!(tree(&decode(&registry, id, &[2]).await.unwrap()), 1);

    let other = rcgen::generate_simple_self_signed(["localhost".into()]).unwrap();
    std::fs::write(&file, other.cert.pem()).unwrap();
    let registry = Registry::with_timing(&config, timing()).unwrap();
    let error = registry_fault(decode(&registry, id, &[2]).await);
    assert!(error.contains("certificate"), "{error}");
    std::fs::write(&file, "").unwrap();
    let error = Registry::with_timing(&config, timing()).unwrap_err().to_string();
    assert!(error.contains("registry.ca"), "{error}");
}

/// Puts TLS in front of `target`, and returns the port.
async fn encrypted(certified: &rcgen::CertifiedKey<rcgen::KeyPair>, target: SocketAddr) -> u16 {
    #[expect(deprecated, reason = "ring has no post-quantum algorithms: see .cargo/deny.toml")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let key = PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| {
            builder
                .with_no_client_auth()
                .with_single_cert(vec![certified.cert.der().clone()], key)
        });
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = tokio::net::TcpListener::bind("localhost:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                // Clients that do not trust the certificate end the handshake.
                if let Ok(mut client) = acceptor.accept(socket).await {
                    let mut server = tokio::net::TcpStream::connect(target).await.unwrap();
                    let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
                }
            });
        }
    });
    port
}
