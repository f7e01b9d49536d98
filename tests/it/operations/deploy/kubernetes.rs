//! Validates the chart's manifests: Kubernetes' strict schema, and consistency with each other and the binary.

use super::{checked, file, helm, image, output, parse_config, port, strings};
use node::config::Config;
use serde_json::Value;
use std::collections::BTreeMap;
use std::process::Command;

/// The manifests of a secured store with outside access, by kind and name. The Job `form` has no fixed name.
fn manifests() -> BTreeMap<String, Value> {
    let mut command = Command::new(helm::installed().join("helm"));
    command.args(["template", "tessaridb"]).arg(file("deploy/helm"));
    command.arg("--set=form=false,tls.enabled=true,auth.enabled=true,outside.enabled=true,outside.host=lb");
    let rendered = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&rendered, output(&mut command)).expect("the manifests");
    let paths = [rendered.path().to_str().expect("UTF-8")];
    let name = |manifest: &Value| {
        let text = |v: &Value| v.as_str().expect("text").to_owned();
        format!("{} {}", text(&manifest["kind"]), text(&manifest["metadata"]["name"]))
    };
    checked("kubernetes", &paths)
        .into_iter()
        .map(|m| (name(&m), m))
        .collect()
}

fn members(manifests: &BTreeMap<String, Value>) -> &Value {
    &manifests["StatefulSet tessaridb"]["spec"]
}

fn container(members: &Value) -> &Value {
    &members["template"]["spec"]["containers"][0]
}

/// The configuration of the member with this ordinal.
fn member(members: &Value, ordinal: u64) -> Config {
    let container = container(members);
    let script = container["command"][2].as_str().expect("a script");
    assert!(script.ends_with("exec tessaridb \"$@\"\n"), "{script}");
    let arguments: Vec<String> = strings(&container["args"])
        .into_iter()
        .map(|a| {
            a.replace("$(POD_NAME)", &format!("tessaridb-{ordinal}"))
                .replace("$(POD_NAMESPACE)", "shop")
                .replace("$(POD_ZONE)", "a")
        })
        .collect();
    assert!(arguments.iter().all(|a| !a.contains("$(")), "{arguments:?}");
    parse_config(&arguments, &[])
}

#[test]
#[ignore = "needs Python, micromamba"]
fn the_manifests_are_those_that_are_known_and_follow_their_schemas() {
    let manifests = manifests();
    assert_eq!(container(members(&manifests))["image"], super::image_tag());
    let all: Vec<String> = manifests.into_keys().collect();
    assert_eq!(
        all,
        [
            "ConfigMap tessaridb-held",
            "ConfigMap tessaridb-members",
            "Job tessaridb-check-members",
            "PodDisruptionBudget tessaridb",
            "Service tessaridb",
            "Service tessaridb-outside",
            "Service tessaridb-peers",
            "StatefulSet tessaridb"
        ]
    );
}

#[test]
#[ignore = "needs Python, micromamba"]
fn each_member_has_its_name_its_certificate_and_its_ports() {
    let manifests = manifests();
    let members = members(&manifests);
    let service = members["serviceName"].as_str().expect("a service");
    assert_eq!(service, "tessaridb-peers");
    let config = member(members, 1);
    let host = format!("tessaridb-1.{service}");
    assert_eq!(
        config.advertised_address(None),
        Some((format!("{host}.shop.svc"), 9092))
    );
    let cluster = &config.cluster;
    for (path, expected) in [
        (&cluster.cluster_credential, format!("/etc/tessaridb/pki/{host}.pem")),
        (&cluster.cluster_key, format!("/etc/tessaridb/pki/{host}.key")),
        (&cluster.cluster_authority, "/etc/tessaridb/pki/ca.pem".to_owned()),
    ] {
        assert_eq!(path.as_deref().and_then(|p| p.to_str()), Some(&*expected));
    }
    let listened: BTreeMap<&str, u16> = [
        ("http", config.listen.serve.as_deref()),
        ("kafka", config.kafka_address(None)),
        ("outside", config.kafka_address(Some("outside"))),
        ("peers", config.cluster.cluster_address.as_deref()),
    ]
    .map(|(name, address)| (name, port(address)))
    .into();
    let container = container(members);
    let ports = container["ports"].as_array().expect("ports");
    let shown: BTreeMap<&str, u16> = ports
        .iter()
        .map(|p| {
            (
                p["name"].as_str().expect("a name"),
                p["containerPort"].as_u64().expect("a port") as u16,
            )
        })
        .collect();
    assert_eq!(shown, listened);
    for service in [
        "Service tessaridb",
        "Service tessaridb-outside",
        "Service tessaridb-peers",
    ] {
        for p in manifests[service]["spec"]["ports"].as_array().expect("ports") {
            let target = p["targetPort"].as_str().expect("a name");
            assert_eq!(p["port"].as_u64(), Some(u64::from(listened[target])), "{service}");
        }
    }
    let mounts: Vec<&str> = container["volumeMounts"]
        .as_array()
        .expect("mounts")
        .iter()
        .map(|m| m["mountPath"].as_str().expect("a path"))
        .collect();
    assert_eq!(
        mounts,
        ["/var/lib/tessaridb", "/etc/tessaridb/held", "/etc/tessaridb/pki"]
    );
    let path = config.path.expect("a directory");
    assert!(path.starts_with(mounts[0]), "{}", path.display());
}

#[test]
#[ignore = "needs Python, micromamba"]
fn members_find_each_other_before_they_are_ready() {
    let manifests = manifests();
    let members = members(&manifests);
    let count = members["replicas"].as_u64().expect("replicas");
    let config = member(members, 0);
    super::assert_works_like_kafka(&config);
    assert_eq!(config.limits.lease_ms, Some(1200));
    let peers = port(config.cluster.cluster_address.as_deref());
    let addresses = (0..count).map(|n| format!("tessaridb-{n}.tessaridb-peers:{peers}"));
    assert!(addresses.eq(config.cluster.cluster_members));
    assert_eq!(
        manifests["Service tessaridb-peers"]["spec"]["publishNotReadyAddresses"],
        true
    );
    assert_eq!(manifests["Service tessaridb-peers"]["spec"]["clusterIP"], "None");
}

#[test]
#[ignore = "needs Python, micromamba"]
fn members_are_selected_kept_apart_and_stopped_one_at_a_time() {
    let manifests = manifests();
    let members = members(&manifests);
    let template = &members["template"];
    let labels = &template["metadata"]["labels"];
    let apart = &template["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"][0];
    let budget = &manifests["PodDisruptionBudget tessaridb"]["spec"];
    for selector in [
        &members["selector"]["matchLabels"],
        &apart["labelSelector"]["matchLabels"],
        &budget["selector"]["matchLabels"],
        &manifests["Service tessaridb"]["spec"]["selector"],
        &manifests["Service tessaridb-outside"]["spec"]["selector"],
        &manifests["Service tessaridb-peers"]["spec"]["selector"],
    ] {
        assert_eq!(selector, labels);
    }
    assert_eq!(budget["maxUnavailable"], 1);
    // The grace period must exceed the longest stop: a delay of 5 s, 10 s to transfer leadership, and 6 s and 10 s to
    // complete requests.
    let grace = template["spec"]["terminationGracePeriodSeconds"].as_u64();
    assert!(grace > Some(31), "{grace:?}");
    let container = container(members);
    for (probe, path) in [
        ("startupProbe", "/health"),
        ("livenessProbe", "/health"),
        ("readinessProbe", "/ready?in-sync"),
    ] {
        assert_eq!(container[probe]["httpGet"]["path"], path);
        assert_eq!(container[probe]["httpGet"]["port"], "http");
    }
}

#[test]
#[ignore = "needs Python, micromamba"]
fn containers_run_without_root_and_write_only_to_their_volume() {
    let manifests = manifests();
    let user = image::instruction("USER");
    let uid: u64 = user.split(':').next().and_then(|id| id.parse().ok()).expect("a number");
    let pod = &members(&manifests)["template"]["spec"];
    assert_eq!(pod["automountServiceAccountToken"], false);
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
    assert_eq!(pod["securityContext"]["runAsUser"], uid);
    assert_eq!(pod["securityContext"]["seccompProfile"]["type"], "RuntimeDefault");
    let container = &pod["containers"][0]["securityContext"];
    assert_eq!(container["readOnlyRootFilesystem"], true);
    assert_eq!(container["allowPrivilegeEscalation"], false);
    assert_eq!(strings(&container["capabilities"]["drop"]), ["ALL"]);
}

#[test]
#[ignore = "needs Python, micromamba"]
fn the_secured_members_have_tls_and_the_owner_that_forms_the_store() {
    let manifests = manifests();
    let secured = container(members(&manifests));
    let variable = |name: &str| {
        let all = secured["env"].as_array().expect("variables");
        all.iter()
            .find(|variable| variable["name"] == name)
            .expect(name)
            .clone()
    };
    assert_eq!(variable("TESSARIDB_INITIAL_USER")["value"], "root");
    let arguments = strings(&secured["args"]);
    for (flag, file) in [
        ("--cluster-credential", variable("TESSARIDB_TLS_CERT")),
        ("--cluster-key", variable("TESSARIDB_TLS_KEY")),
        ("--cluster-authority", variable("TESSARIDB_TLS_AUTHORITY")),
    ] {
        assert!(arguments.contains(&format!("{flag}={}", file["value"].as_str().expect("a path"))));
    }
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        assert_eq!(secured[probe]["httpGet"]["scheme"], "HTTPS");
    }
}
