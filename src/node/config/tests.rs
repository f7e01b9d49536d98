//! Tests of the command line.

use super::*;
use clap::CommandFactory;

fn parse(args: &[&str]) -> Result<Config, clap::Error> {
    Config::read_from(std::iter::once("tessaridb").chain(args.iter().copied()))
}

#[test]
fn the_command_line_is_consistent() {
    Config::command().debug_assert();
}

#[test]
fn every_flag_of_a_node_has_its_variable() {
    for arg in Config::command().get_arguments() {
        let id = arg.get_id().as_str();
        if !"config create execute file format parameters help version"
            .split(' ')
            .any(|name| name == id)
        {
            let variable = arg.get_env().unwrap_or_else(|| panic!("--{id} has no variable"));
            assert!(variable.to_string_lossy().starts_with("TESSARIDB_"), "{variable:?}");
        }
    }
}

#[test]
fn a_node_listens_and_a_client_does_not() {
    let node = parse(&["./data", "--serve", "127.0.0.1:9080", "--kafka", "127.0.0.1:9092"]).unwrap();
    assert!(node.is_node());
    let resp = parse(&["./data", "--resp", "127.0.0.1:6379"]).unwrap();
    assert!(resp.is_node());
    assert!(!parse(&["./data", "-e", "INFO FOR STORE"]).unwrap().is_node());
    let requested = parse(&["--at", "127.0.0.1:9080", "-e", "INFO FOR STORE"]).unwrap();
    assert!(!requested.is_node());
}

#[test]
fn ready_uses_the_default_or_the_given_address() {
    let at = |args: &[&str]| match parse(args).unwrap().task {
        Some(Task::Ready(ready)) => ready.at().to_owned(),
        task => panic!("{task:?}"),
    };
    assert_eq!(at(&["ready"]), "127.0.0.1:9080");
    assert_eq!(at(&["ready", "[::1]:1"]), "[::1]:1");
    assert_eq!(
        at(&["ready", "--at", "h:1", "--user", "ada", "--format", "json"]),
        "h:1"
    );
    assert!(parse(&["ready", "http://h:1"]).is_err());
    assert!(parse(&["ready", "h:1", "--kafka", "h:2"]).is_err());
}

#[test]
fn status_is_a_subcommand_not_a_path() {
    let status = |args: &[&str]| match parse(args).unwrap().task {
        Some(Task::Status(status)) => status.node,
        task => panic!("{task:?}"),
    };
    assert_eq!(status(&["status"]).at, "127.0.0.1:9080");
    let status = status(&["status", "--at", "h:1", "--user", "ada", "--tls-authority", "ca.pem"]);
    assert_eq!((status.at.as_str(), status.user.as_deref()), ("h:1", Some("ada")));
    assert!(parse(&["status", "./data"]).is_err());
}

#[test]
fn wrong_values_are_refused() {
    for bad in [
        &["./data", "--kafka", "9092"][..],
        &["./data", "--kafka", "h:70000"],
        &["./data", "--kafka-advertise", "0.0.0.0:9092"],
        &["./data", "--kafka-advertise", "[::]:9092"],
        &["./data", "--kafka-advertise", "[::ffff:0.0.0.0]:9092"],
        &["./data", "--kafka-advertise", "h:0"],
        &["./data", "--kafka-database", "shop"],
        &["./data", "--kafka-database", "a.b.c"],
        &["./data", "--node-id", "12"],
        &["./data", "--segment-bytes", "5"],
        &["./data", "--nonsense"],
        &["./data", "--at", "h:1"],
        &["--at", "h:1", "--serve", "h:1"],
        &["--at", "https://h:1"],
        &["--at", "http://h:1"],
        &["./data", "--tls-authority", "ca.pem"],
        &["./data", "--tls-cert", "n.pem"],
        &["./data", "--tls-key", "n.key"],
        &["./data", "--max-connections", "0"],
        &["./data", "--max-connections-per-address", "0"],
        &["./data", "--max-http-connections", "0"],
        &["./data", "--resp", "6379"],
        &["./data", "--max-resp-connections", "0"],
        &["./data", "--max-unauthenticated", "0"],
        &["./data", "--authentication-seconds", "0"],
        &["./data", "--max-inflight-bytes", "0"],
        &["./data", "--max-inflight-bytes-per-connection", "0"],
        &["./data", "--max-queued-requests", "0"],
        &["./data", "--max-request-bytes", "0"],
        &["./data", "--idle-seconds", "0"],
        &["./data", "--idle-seconds", "18446744073709551615"],
        &["./data", "--stall-seconds", "0"],
        &["./data", "--send-buffer-bytes", "2147483648"],
        &["certs", "dir"],
        &["certs", "--node", "a"],
        &["certs", "dir", "--node", "a", "--kafka", "127.0.0.1:1"],
        &[],
    ] {
        assert!(parse(bad).is_err(), "{bad:?}");
    }
}

#[test]
fn the_first_owner_has_a_name_and_a_password_or_there_is_none() {
    let text = |text: &str| Some(Zeroizing::new(text.to_owned()));
    assert!(first_user(None, None).unwrap().is_none());
    let ada = first_user(text("ada"), text("s3cret")).unwrap().unwrap();
    assert_eq!((ada.name.as_str(), ada.password.as_str()), ("ada", "s3cret"));
    assert!(!format!("{ada:?}").contains("s3cret"));
    let long = text(&"s3cret".repeat(MAX_PASSWORD));
    for (name, password) in [
        (text("ada"), None),
        (None, text("x")),
        (text("a b"), text("s3cret")),
        (text("ada"), long),
    ] {
        let refused = first_user(name, password).unwrap_err().to_string();
        assert!(
            refused.contains("TESSARIDB_INITIAL_") && !refused.contains("s3cret"),
            "{refused}"
        );
    }
    assert!(parse(&["./data", "--user", "a b"]).is_err());
    for name in ["user", "svc-orders", "ada@example.com"] {
        assert!(first_user(text(name), text("s3cret")).is_ok(), "{name}");
    }
}

#[test]
fn certs_is_a_subcommand_not_a_path() {
    let task = parse(&["certs", "dir", "--node", "a", "b", "--node", "c"])
        .unwrap()
        .task;
    let Some(Task::Certs(certs)) = task else {
        panic!("{task:?}")
    };
    assert_eq!(certs.dir, PathBuf::from("dir"));
    assert_eq!(certs.nodes, ["a", "b", "c"]);
    let data_dir = parse(&["./certs", "--kafka", "127.0.0.1:1"]).unwrap();
    assert!(data_dir.task.is_none());
    assert_eq!(data_dir.path, Some(PathBuf::from("./certs")));
}

#[test]
fn cluster_flags_are_required_together() {
    let all = [
        ("--cluster-address", "127.0.0.1:9180"),
        ("--cluster-credential", "node.pem"),
        ("--cluster-key", "node.key"),
        ("--cluster-authority", "authority.pem"),
    ];
    let given = |left_out: Option<usize>| {
        let flags = all.iter().enumerate().filter(|(at, _)| Some(*at) != left_out);
        let mut args = vec!["./data", "--serve", "127.0.0.1:9080"];
        args.extend(flags.flat_map(|(_, (flag, value))| [*flag, *value]));
        parse(&args)
    };
    assert!(given(None).is_ok());
    assert!((0..all.len()).all(|one| given(Some(one)).is_err()));
    let members = ["./data", "--serve", "h:1", "--cluster-members", "a:1,b:1"];
    assert!(parse(&members).is_err());
}

#[test]
fn the_database_of_bare_names_may_have_hyphens() {
    let config = parse(&["./data", "--kafka-database", "my-shop.orders-eu"]).unwrap();
    assert_eq!(
        config.kafka.kafka_database,
        Some(("my-shop".into(), "orders-eu".into()))
    );
}

#[test]
fn an_advertised_address_may_be_ipv6() {
    let config = parse(&["./data", "--kafka-advertise", "[fd00::1]:9092"]).unwrap();
    assert_eq!(config.advertised_address(None), Some(("fd00::1".into(), 9092)));
}
