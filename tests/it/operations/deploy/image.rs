//! Validates the Dockerfile with a linter, and checks what the image runs. [`super::engine`] builds and runs it.

use super::{file, output, parse_config, python, text};
use harness::paths;
use node::config::{Config, Task};
use std::process::Command;

const DOCKERFILE: &str = "deploy/Dockerfile";

/// Instructions with their arguments. Continued lines are joined.
pub(super) fn instructions() -> Vec<(String, String)> {
    let joined = text(DOCKERFILE).replace("\\\n", " ");
    let instruction = |line: &str| {
        let (name, rest) = line.split_once(' ')?;
        Some((name.to_owned(), rest.split_whitespace().collect::<Vec<_>>().join(" ")))
    };
    let lines = joined.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(instruction).collect()
}

/// The arguments of an instruction that occurs once.
pub(super) fn instruction(name: &str) -> String {
    let all: Vec<_> = instructions().into_iter().filter(|(n, _)| n == name).collect();
    assert_eq!(all.len(), 1, "{name}: {all:?}");
    all[0].1.clone()
}

/// The arguments of the binary in the image.
pub(super) fn arguments() -> Vec<String> {
    assert_eq!(instruction("ENTRYPOINT"), r#"["tessaridb"]"#);
    serde_json::from_str(&instruction("CMD")).expect("a list")
}

#[test]
#[ignore = "needs Python"]
fn the_linter_has_nothing_to_say() {
    let hadolint = python().with_file_name("hadolint");
    assert_eq!(output(Command::new(hadolint).arg(file(DOCKERFILE))), "");
}

#[test]
fn the_image_runs_a_node_with_its_defaults_and_a_health_check() {
    let config: Config = parse_config(&arguments(), &[]);
    super::assert_works_like_kafka(&config);
    let ports = [config.listen.serve.as_deref(), config.kafka_address(None)].map(super::port);
    assert_eq!(instruction("EXPOSE"), format!("{} {} 9180", ports[0], ports[1]));
    assert_eq!(
        config.path.as_deref().and_then(|p| p.to_str()),
        Some(&*instruction("VOLUME"))
    );
    let health = instruction("HEALTHCHECK");
    let command = health.split_once("CMD ").expect("a command").1;
    let command: Vec<String> = serde_json::from_str(command).expect("a list");
    assert_eq!(command[0], "tessaridb");
    let task = parse_config(&command[1..], &[]).task;
    assert!(matches!(task, Some(Task::HealthCheck)), "{command:?}");
    let defaults = format!("TESSARIDB_DEFAULT_ARGUMENTS={:?}", arguments().join(" "));
    assert_eq!(instruction("ENV"), defaults);
}

#[test]
fn images_run_without_root_and_pin_their_base() {
    let user = instruction("USER");
    let (uid, gid) = user.split_once(':').expect("user and group");
    assert!(uid.parse::<u32>().is_ok_and(|id| id > 0) && gid.parse::<u32>().is_ok_and(|id| id > 0));
    let bases: Vec<String> = instructions()
        .into_iter()
        .take_while(|(n, _)| n == "ARG")
        .map(|(_, a)| a)
        .collect();
    assert_eq!(bases.len(), 2);
    for base in &bases {
        let tag = base.split_once(':').expect("a tag").1;
        let version: Vec<&str> = tag.split('-').next().expect("a version").split('.').collect();
        assert!(
            version.len() >= 2 && version.iter().all(|n| n.parse::<u32>().is_ok()),
            "{base}"
        );
    }
    // The compiler must be new enough for the workspace.
    let minor = |text: &str| {
        text.split('.')
            .nth(1)
            .and_then(|n| n.parse::<u32>().ok())
            .expect("a version")
    };
    let wanted = text("Cargo.toml");
    let wanted = wanted
        .lines()
        .find_map(|line| line.strip_prefix("rust-version = "))
        .expect("a version");
    assert!(
        minor(&bases[0]) >= minor(wanted.trim_matches('"')),
        "{bases:?}, {wanted}"
    );
}

#[test]
fn what_the_build_reads_is_let_in_and_nothing_of_the_machine() {
    let ignore = text("deploy/Dockerfile.dockerignore");
    let lines: Vec<&str> = ignore.lines().filter(|line| !line.starts_with('#')).collect();
    assert_eq!(lines[0], "*");
    let let_in: Vec<&str> = lines[1..]
        .iter()
        .map(|line| line.strip_prefix('!').expect("let in"))
        .collect();
    for path in &let_in {
        assert!(path.starts_with(".git/") || file(path).exists(), "{path}");
    }
    let manifest = text("Cargo.toml");
    let members = manifest.split_once("\nmembers = [").expect("members").1;
    let members = members.split(']').next().expect("an end").split('"').skip(1).step_by(2);
    for needed in members.chain([".cargo", "Cargo.toml", "Cargo.lock", "src", "proto"]) {
        assert!(let_in.iter().any(|path| needed.starts_with(path)), "{needed}");
    }
}

#[test]
fn the_programs_need_no_library_that_the_image_lacks() {
    let program = paths::broker();
    let needs = [program, &program.with_file_name("tessaridb-connect")].map(|p| output(Command::new("ldd").arg(p)));
    for line in needs.iter().flat_map(|needs| needs.lines()) {
        let name = line.trim_start().split(' ').next().unwrap_or_default();
        let base = [
            "linux-vdso.",
            "libc.",
            "libm.",
            "libgcc_s.",
            "libssl.",
            "libcrypto.",
            "/lib64/ld-linux-",
            "/lib/ld-linux-",
        ];
        assert!(base.iter().any(|known| name.starts_with(known)), "{line}");
    }
}
