use super::*;

const SMALLEST: &str = r#"
[kafka]
bootstrap.servers = "127.0.0.1:9092"
group.id = "g"
[source]
topics = ["payments"]
[deliver]
url = "http://127.0.0.1:8080/runs"
"#;

fn refusal(text: &str) -> String {
    ConnectorConfig::parse(text, Path::new("t"))
        .expect_err("accepted")
        .to_string()
}

#[test]
fn defaults_need_only_brokers_group_topics_and_a_run() {
    let config = ConnectorConfig::parse(SMALLEST, Path::new("t")).unwrap();
    let source = config.source.unwrap();
    assert_eq!(
        (source.concurrency, source.order, source.from),
        (64, Order::Key, StartFrom::Earliest)
    );
    assert_eq!(config.deliver.unwrap().retry.attempts, 20);
}

#[test]
fn an_unknown_key_is_refused_with_the_nearest_name() {
    let text = SMALLEST.replace("topics =", "topcis =");
    assert!(refusal(&text).contains("did you mean `topics`"), "{}", refusal(&text));
}

#[test]
fn a_literal_password_is_refused() {
    let text = SMALLEST.replace("group.id", "sasl.password = \"x\"\ngroup.id");
    assert!(refusal(&text).contains("kafka.sasl.password is in plain text"));
}

#[test]
fn properties_that_guarantees_depend_on_cannot_be_changed() {
    let text = SMALLEST.replace("group.id", "isolation.level = \"read_uncommitted\"\ngroup.id");
    assert!(refusal(&text).contains("always read_committed"));
    let text = SMALLEST.replace("group.id", "statistics.interval.ms = 0\ngroup.id");
    assert!(refusal(&text).contains("always 1000"));
    let text = SMALLEST.replace("group.id", "enable.idempotence = true\ngroup.id");
    ConnectorConfig::parse(&text, Path::new("t")).unwrap();
}

#[test]
fn a_dead_letter_topic_is_no_source() {
    let text = format!("{SMALLEST}dead_letter = \"payments\"\n");
    assert!(refusal(&text).contains("also in source.topics"));
}

#[test]
fn a_publishing_endpoint_that_others_reach_needs_a_token() {
    let text = format!("{SMALLEST}[produce]\nlisten = \"0.0.0.0:9280\"\ntopics = [\"t\"]\n");
    assert!(refusal(&text).contains("set produce.token"));
    let text = format!("{text}token = \"s3cret\"\n");
    assert!(refusal(&text).contains("produce.token is in plain text"));
    assert!(!refusal(&text).contains("s3cret"));
}

#[test]
fn secrets_are_not_shown() {
    let text = format!("{SMALLEST}headers.x-tenant = \"s3cret\"\n");
    let config = ConnectorConfig::parse(&text, Path::new("t")).unwrap();
    assert!(!format!("{config:?}").contains("s3cret"));
    for wrong in [
        "header.authorization = \"s3cret\"",
        "headers.authorization = \"s3cret\"",
        "url = \"htps://s3cret@host\"",
        "url = \"https://s3cret@host\"",
        "timeout = s3cret",
    ] {
        let text = SMALLEST.replace("url = \"http://127.0.0.1:8080/runs\"", wrong);
        assert!(!refusal(&text).contains("s3cret"), "{}", refusal(&text));
    }
}

#[test]
fn an_unknown_client_property_is_refused_with_the_nearest_name() {
    let text = SMALLEST.replace("group.id", "sasl.mechansm = \"PLAIN\"\ngroup.id");
    let mut config = ConnectorConfig::parse(&text, Path::new("t")).unwrap();
    config.kafka.resolve().unwrap();
    let refusal = config.kafka.verify().unwrap_err().to_string();
    assert!(refusal.contains("did you mean sasl.mechanism"), "{refusal}");
}

#[test]
fn resolved_properties_are_not_shown() {
    let text = SMALLEST.replace("[source]", "sasl.username = \"s3cret\"\n[source]");
    let mut config = ConnectorConfig::parse(&text, Path::new("t")).unwrap();
    config.kafka.resolve().unwrap();
    assert!(!format!("{config:?}").contains("s3cret"));
}

#[test]
fn a_conflict_names_the_java_file_and_the_connector_file_overrides_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app.properties");
    std::fs::write(&path, "auto.offset.reset=latest\nsasl.mechanism=GSSAPI").unwrap();
    let text = SMALLEST.replace("[kafka]", &format!("[kafka]\nproperties = '{}'", path.display()));
    let error = refusal(&text);
    assert!(
        error.contains("app.properties") && error.contains("source.from"),
        "{error}"
    );
    let overrides = "[kafka]\nauto.offset.reset = 'earliest'\nsasl.mechanisms = 'PLAIN'";
    let config = ConnectorConfig::parse(&text.replace("[kafka]", overrides), Path::new("t")).unwrap();
    assert_eq!(config.kafka.get("sasl.mechanism"), Some("PLAIN"));
}

#[test]
fn the_group_waits_longer_than_a_hand_over_takes() {
    for (property, timeout, interval, warning) in [
        ("", "30s", None, None),
        ("", "10m", Some("630000"), None),
        ("max.poll.interval.ms = 900000", "10m", Some("900000"), None),
        (
            "max.poll.interval.ms = 10000",
            "30s",
            Some("60000"),
            Some("raised from 10000 to 60000"),
        ),
        ("", "48h", Some("82830000"), Some("source.drain is limited")),
    ] {
        let text = SMALLEST.replace("[source]", &format!("{property}\n[source]")) + &format!("timeout = '{timeout}'");
        let mut config = ConnectorConfig::parse(&text, Path::new("t")).unwrap();
        config.kafka.resolve().unwrap();
        config.fit_handover();
        let client = config.kafka.client(Purpose::Consume);
        client.create_native_config().unwrap();
        assert_eq!(client.get("max.poll.interval.ms"), interval);
        let warnings = config.warnings.concat();
        assert!(
            warning.map_or(warnings.is_empty(), |text| warnings.contains(text)),
            "{warnings}"
        );
    }
}

#[test]
fn a_fetch_of_idle_partitions_holds_back_a_busy_one_only_briefly() {
    let mut config = ConnectorConfig::parse(SMALLEST, Path::new("t")).unwrap();
    config.kafka.resolve().unwrap();
    let client = config.kafka.client(Purpose::Consume).create_native_config().unwrap();
    let wait_ms: u32 = client.get("fetch.wait.max.ms").unwrap().parse().unwrap();
    assert!(wait_ms <= 50, "{wait_ms} ms");
}

#[test]
fn each_setting_of_javas_clients_is_translated_left_out_or_refused_with_its_remedy() {
    let directory = tempfile::tempdir().unwrap();
    let java = directory.path().join("app.properties");
    let path = directory.path().join("connector.toml");
    let settings = format!("[kafka]\nproperties = {java:?}\nauto.offset.reset = 'earliest'");
    std::fs::write(&path, SMALLEST.replace("[kafka]", &settings)).unwrap();
    let defaults = include_str!("java/defaults.properties");
    std::fs::write(&java, format!("{defaults}retries=0\nacks=1\ngroup.protocol=CLASSIC")).unwrap();
    let kafka = ConnectorConfig::load(&path).unwrap().kafka;
    let _producer: rdkafka::producer::BaseProducer =
        (kafka.client(Purpose::Produce).remove("bootstrap.servers").create()).unwrap();

    // The settings without a default were empty so far.
    let oauth = "sasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=http://127.0.0.1:1\n\
                 sasl.oauthbearer.client.id=i\nsasl.oauthbearer.client.secret=s";
    for name in defaults.lines().filter_map(|line| line.strip_suffix('=')) {
        std::fs::write(&java, format!("{name}=1\n{oauth}")).unwrap();
        let mut config = match ConnectorConfig::parse(&read_file(&path).unwrap(), &path) {
            Ok(config) => config,
            Err(refusal) => {
                assert!(refusal.to_string().contains(name), "{refusal}");
                continue;
            }
        };
        config.kafka.resolve().unwrap();
        config.kafka.verify().expect(name);
    }
}
