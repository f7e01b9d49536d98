//! Records that Confluent's own serializers wrote, after they registered their schemas over HTTP.

use crate::{client, tree};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use harness::install;
use harness::registry::RegistryServer;
use serde::Deserialize;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tessaridb_connect::config::Format;
use tessaridb_connect::decode::Decoder;
use tessaridb_connect::event::{Event, EventOrigin};
use tessaridb_connect::record::Record;
use tessaridb_registry::{CodecError, DecodeError, Decoded, Part};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

/// What the programs in `clients/` print for a record.
#[derive(Deserialize)]
struct Encoded {
    name: String,
    part: String,
    bytes: String,
    headers: Vec<(String, String)>,
    /// The JSON it must decode to, or the file in `data/` that holds it.
    #[serde(default)]
    json: Value,
    file: Option<String>,
}

fn directory(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/registry").join(name)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python"]
async fn records_of_confluents_python_serializers_decode_to_the_documented_json() {
    let mut command = Command::new(python());
    command.arg(directory("clients/encode.py"));
    assert_eq!(check(command).await, 11);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Node.js"]
async fn records_of_confluents_javascript_serializers_decode_to_the_documented_json() {
    let mut command = Command::new("node");
    command.arg(directory("clients/encode.js")).current_dir(node_modules());
    assert_eq!(check(command).await, 7);
}

/// The script in `clients/compare` generates records and checks the results. This test decodes or encodes each record
/// for the script.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python"]
async fn values_are_decoded_and_encoded_as_by_confluents_python_client() {
    let server = RegistryServer::start().await;
    let registry = client(&server);
    let decoder = Decoder::new(Format::Auto, Format::Registry, Some(client(&server)));
    let mut command = tokio::process::Command::new(python());
    command.arg("-B").arg(directory("clients/compare")).arg(server.url());
    let child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let mut child = child.expect("Python starts");
    let mut responses = child.stdin.take().expect("a pipe");
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    while let Some(line) = lines.next_line().await.expect("a line") {
        let record: Value = serde_json::from_str(&line).expect("a record");
        let text = |name: &str| record[name].as_str();
        let topic = text("topic").expect("a topic");
        let bytes = |name| text(name).map(|text| STANDARD.decode(text).expect("base64").into());
        let read = Record {
            event_id: None,
            topic: topic.into(),
            partition: 0,
            offset: 0,
            timestamp: record["timestamp"].as_i64(),
            key: bytes("key"),
            value: bytes("bytes"),
            headers: Vec::new(),
        };
        let origin = EventOrigin {
            cluster: text("cluster").expect("a cluster").into(),
            group: text("group").expect("a group").into(),
        };
        let response = async {
            let key = decode(&decoder, &read, Part::Key).await?.map(|key| key.json);
            let value = decode(&decoder, &read, Part::Value).await?.expect("a value");
            let encoded = registry
                .encode(topic, Part::Value, value.json.get(), text("message"))
                .await?;
            let event = Event::new(&read, key.as_ref(), Some(value), &origin).map_err(CodecError::Record)?;
            Ok(json!({"event": STANDARD.encode(event.body), "bytes": STANDARD.encode(encoded)}))
        };
        let response = (response.await).unwrap_or_else(|e: CodecError| json!({"error": e.to_string()}));
        responses
            .write_all(format!("{response}\n").as_bytes())
            .await
            .expect("it reads");
    }
    assert!(child.wait().await.expect("its end").success());
}

/// Decodes as the engine does: gets a missing schema, and tries again.
async fn decode(decoder: &Decoder, record: &Record, part: Part) -> Result<Option<Decoded>, CodecError> {
    loop {
        match decoder.decode(record, part).await {
            Ok(decoded) => return Ok(decoded),
            Err(DecodeError::Record(why)) => return Err(CodecError::Record(why)),
            Err(DecodeError::Missing(schema)) => decoder.fetch(&schema).await?,
        }
    }
}

fn python() -> PathBuf {
    install::environment("registry", &directory("clients/requirements.txt"))
}

/// Runs an encoder against a registry of its own and decodes what it prints. Returns the number of records.
async fn check(mut command: Command) -> usize {
    let server = RegistryServer::start().await;
    let temporary = tempfile::tempdir().expect("a directory");
    let descriptors = temporary.path().join("descriptors");
    let known = Path::new(env!("CARGO_MANIFEST_DIR")).join("../src/registry/protobuf/known");
    let set = protox::compile(["types.proto"], [directory("data"), known]).expect("the test's schema");
    std::fs::write(&descriptors, prost::Message::encode_to_vec(&set)).expect("written");
    command
        .arg(server.url())
        .arg(directory("data"))
        .arg(&descriptors)
        .stdin(Stdio::null());
    let out = tokio::task::spawn_blocking(move || command.output())
        .await
        .expect("no panic")
        .expect("started");
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));

    let registry = client(&server);
    let lines: Vec<Encoded> = serde_json::Deserializer::from_slice(&out.stdout)
        .into_iter()
        .map(|l| l.expect("a record"))
        .collect();
    for encoded in &lines {
        let bytes = STANDARD.decode(&encoded.bytes).expect("base64");
        let headers = encoded.headers.iter();
        let headers: Vec<_> = headers
            .map(|(k, v)| (k.clone(), Some(STANDARD.decode(v).expect("base64"))))
            .collect();
        let part = if encoded.part == "key" { Part::Key } else { Part::Value };
        let decoded = registry.decode("t", part, &bytes, &headers).await;
        let decoded = decoded.unwrap_or_else(|e| panic!("{}: {e}", encoded.name));
        let expected = match &encoded.file {
            Some(file) => {
                serde_json::from_slice(&std::fs::read(directory("data").join(file)).expect("read")).expect("JSON")
            }
            None => encoded.json.clone(),
        };
        assert_eq!(tree(&decoded), expected, "{}: {:#}", encoded.name, tree(&decoded));
    }
    lines.len()
}

/// A directory with the packages of `package.json`.
fn node_modules() -> PathBuf {
    // Made by `npm install --package-lock-only --omit-lockfile-registry-resolved`.
    let locked = include_str!("clients/package-lock.json");
    install::installed("registry-js", locked, |root| {
        std::fs::write(root.join("package.json"), include_str!("clients/package.json")).expect("written");
        std::fs::write(root.join("package-lock.json"), locked).expect("written");
        let arguments = ["ci", "--ignore-scripts", "--no-audit", "--no-fund"];
        install::run(Command::new("npm").args(arguments).current_dir(root));
    })
}
