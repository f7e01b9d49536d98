//! Validates the compose file: its schema, its consistency, and the certificates that it creates.

use super::{checked, image_tag, parse_config, port, strings, text};
use harness::paths;
use node::config::Config;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

const MEMBERS: [&str; 3] = ["one", "two", "three"];

fn services() -> Value {
    let mut documents = checked("compose", &["deploy/compose.yaml"]);
    documents[0]["services"].take()
}

/// Variables of a service, with compose's defaults filled in.
fn variables(service: &Value) -> Vec<(String, String)> {
    let all = service["environment"].as_object().expect("variables");
    let one = |(name, value): (&String, &Value)| {
        let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        (name.clone(), with_default(&value).unwrap_or(value))
    };
    all.iter().map(one).collect()
}

/// Replaces a `${NAME:-default}`, if the text has one.
fn with_default(text: &str) -> Option<String> {
    let (before, rest) = text.split_once("${")?;
    let (default, after) = rest.split_once(":-")?.1.split_once('}')?;
    Some(format!("{before}{default}{after}"))
}

fn member(services: &Value, name: &str) -> Config {
    let service = &services[name];
    parse_config(&strings(&service["command"]), &variables(service))
}

#[test]
#[ignore = "needs Python"]
fn members_get_the_balancers_address_and_their_own_certificate() {
    let services = services();
    let published = strings(&services["haproxy"]["ports"]);
    for name in MEMBERS {
        let config = member(&services, name);
        super::assert_works_like_kafka(&config);
        assert_eq!(config.limits.lease_ms, Some(1200));
        assert_eq!(config.advertised_address(None), Some((name.to_owned(), 9092)));
        assert_eq!(port(config.kafka_address(Some("outside"))), 9094);
        assert_eq!(
            services[name]["environment"]["TESSARIDB_PROXY_PROTOCOL_FROM"],
            services["haproxy"]["networks"]["default"]["ipv4_address"]
        );
        let (host, port) = config.advertised_address(Some("outside")).expect("an address");
        assert_eq!(host, "localhost");
        assert!(
            published
                .iter()
                .any(|ports| ports.ends_with(&format!(":{port}:{port}"))),
            "{published:?}"
        );
        let cluster = config.cluster;
        for (path, expected) in [
            (cluster.cluster_credential, format!("{name}.pem")),
            (cluster.cluster_key, format!("{name}.key")),
            (cluster.cluster_authority, "ca.pem".to_owned()),
        ] {
            assert_eq!(path, Some(Path::new("/etc/tessaridb/pki").join(expected)));
        }
        let mounts = strings(&services[name]["volumes"]);
        assert_eq!(
            mounts,
            [
                format!("{name}:/var/lib/tessaridb"),
                "pki:/etc/tessaridb/pki:ro".to_owned()
            ]
        );
        assert_eq!(services[name]["image"], Value::from(image_tag()));
    }
    assert_eq!(services["form"]["image"], Value::from(image_tag()));
    assert_eq!(services["certificates"]["image"], Value::from(image_tag()));
}

#[test]
#[ignore = "needs Python"]
fn the_store_is_formed_of_the_members_before_clients_reach_them() {
    let services = services();
    let form = &services["form"];
    for name in MEMBERS {
        let config = member(&services, name);
        // A member that is down or catches up must not keep the balancer from starting.
        assert_eq!(form["depends_on"][name]["condition"], "service_started");
        super::assert_forms(&form["command"], &config);
        let own = format!("{name}:{}", port(config.cluster.cluster_address.as_deref()));
        assert!(config.cluster.cluster_members.contains(&own));
        let first = &services[name]["depends_on"]["certificates"]["condition"];
        assert_eq!(first, "service_completed_successfully");
    }
    let balancer = &services["haproxy"];
    assert_eq!(
        balancer["depends_on"]["form"]["condition"],
        "service_completed_successfully"
    );
    let mounted = strings(&balancer["volumes"]);
    assert_eq!(mounted, ["./haproxy/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]);
    let configured = text("deploy/haproxy/haproxy.cfg");
    for published in strings(&balancer["ports"]) {
        let inner = published.rsplit_once(':').expect("two ports").1.to_owned();
        assert!(configured.contains(&format!("-:{inner}}}\"")), "{inner} is bound");
    }
}

#[test]
#[ignore = "needs Python"]
fn the_open_store_is_published_to_this_machine_only() {
    for published in strings(&services()["haproxy"]["ports"]) {
        let published = with_default(&published).unwrap_or(published);
        assert!(published.starts_with("127.0.0.1:"), "{published}");
    }
}

#[test]
#[ignore = "needs Python"]
fn one_service_builds_the_image_and_none_pulls_it() {
    for (name, service) in services().as_object().expect("services") {
        assert_eq!(service["build"].is_object(), name == "certificates", "{name}");
        assert_eq!(
            service["pull_policy"] == "never",
            service["image"] == image_tag(),
            "{name}"
        );
    }
}

#[test]
#[ignore = "needs Python"]
fn all_members_get_the_same_bucket() {
    let backup = checked("compose", &["deploy/compose.backup.yaml"])[0]["services"].take();
    assert!(backup["one"]["environment"]["TESSARIDB_BUCKET"].is_string());
    assert!(MEMBERS.iter().all(|name| backup[name] == backup["one"]));
}

#[test]
#[ignore = "needs Python"]
fn containers_have_minimal_privileges() {
    let services = services();
    for (name, service) in services.as_object().expect("services") {
        assert_eq!(service["read_only"], Value::from(true), "{name}");
        assert_eq!(strings(&service["cap_drop"]), ["ALL"], "{name}");
        assert_eq!(strings(&service["security_opt"]), ["no-new-privileges:true"], "{name}");
        let image = service["image"].as_str().expect("an image");
        let tag = image.split_once(':').expect("a tag").1;
        assert!(
            tag.starts_with(|c: char| c.is_ascii_digit()),
            "{image} is of one version"
        );
    }
}

#[test]
#[ignore = "needs Python"]
fn certificates_are_made_once_and_the_authoritys_key_stays_behind() {
    let services = services();
    let service = &services["certificates"];
    assert_eq!(strings(&service["entrypoint"]), ["sh", "-euc"]);
    let root = tempfile::tempdir().expect("a temporary directory");
    for directory in ["authority", "pki"] {
        std::fs::create_dir(root.path().join(directory)).expect("a directory");
    }
    let script = strings(&service["command"])[0].replace("/etc/tessaridb", root.path().to_str().expect("UTF-8"));
    let program = paths::broker().parent().expect("a directory");
    let path = format!("{}:{}", program.display(), std::env::var("PATH").expect("a path"));
    let run = || {
        super::output(Command::new("sh").args(["-euc", &script]).env("PATH", &path));
        std::fs::read(root.path().join("pki/three.pem")).expect("a certificate")
    };
    let first = run();
    assert_eq!(run(), first, "the second time nothing is made");
    let mut made: Vec<String> = std::fs::read_dir(root.path().join("pki"))
        .expect("a directory")
        .map(|entry| entry.expect("a file").file_name().into_string().expect("UTF-8"))
        .collect();
    made.sort();
    assert_eq!(
        made,
        [
            "ca.pem",
            "one.key",
            "one.pem",
            "three.key",
            "three.pem",
            "two.key",
            "two.pem"
        ]
    );
}

#[test]
#[ignore = "needs Python"]
fn the_secured_members_have_tls_and_the_owner_that_forms_the_store() {
    let services = services();
    let secure = checked("compose", &["deploy/compose.secure.yaml"])[0]["services"].take();
    let owner_and_rest = |name: &str| -> (Vec<_>, Vec<_>) {
        variables(&secure[name])
            .into_iter()
            .partition(|(name, _)| name.starts_with("TESSARIDB_INITIAL_"))
    };
    for name in MEMBERS {
        let (owner, tls) = owner_and_rest(name);
        assert_eq!(owner.len(), 2);
        assert_eq!(owner, owner_and_rest("form").0);
        let config = parse_config(
            &strings(&services[name]["command"]),
            &[variables(&services[name]), tls].concat(),
        );
        assert_eq!(config.tls.tls_cert, config.cluster.cluster_credential);
        assert_eq!(config.tls.tls_key, config.cluster.cluster_key);
        parse_config(&strings(&secure[name]["healthcheck"]["test"])[2..], &[]);
    }
}
