//! SeaweedFS as a real S3 server, with the bucket `backup`.

use crate::daemon::{Daemon, free_port};
use crate::install::conda_package;
use anyhow::Result;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

const PACKAGE: &str = "seaweedfs=4.18";
/// The keys that the server accepts.
pub const KEYS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "AKIDOFTHETESTS"),
    ("AWS_SECRET_ACCESS_KEY", "secret-of-the-tests"),
];

/// Installs the program `weed`.
pub fn install() -> PathBuf {
    conda_package("seaweedfs", PACKAGE).join("weed")
}

/// A running server. Dropping it kills the server, and deletes its objects.
pub struct SeaweedFs {
    /// Its process.
    pub process: Daemon,
    endpoint: String,
    _dir: TempDir,
}

impl SeaweedFs {
    /// Starts the program, and waits until the bucket takes objects. Needs curl.
    ///
    /// # Errors
    /// It does not get ready.
    pub fn start(program: &Path) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let port = free_port();
        let mut command = Command::new(program);
        command.current_dir(&dir).envs(KEYS);
        command.args(["server", "-dir=.", "-ip=127.0.0.1", "-s3", "-s3.port.iceberg=0"]);
        command.args(["-volume.max=100", "-master.volumeSizeLimitMB=512"]);
        for (service, port) in [
            ("s3", port),
            ("master", free_port()),
            ("volume", free_port()),
            ("filer", free_port()),
        ] {
            command.args([
                format!("-{service}.port={port}"),
                format!("-{service}.port.grpc={}", free_port()),
            ]);
        }
        let mut process = Daemon::spawn(&mut command, &dir.path().join("log"))?;
        let endpoint = format!("http://127.0.0.1:{port}");
        // Ignore the result of creating the bucket: the first response may be lost, and a second attempt fails. Writing
        // an object shows whether the bucket exists.
        process.until_ready(|| {
            put(&format!("{endpoint}/backup"), "");
            put(&format!("{endpoint}/backup/ready"), "ok")
        })?;
        Ok(Self {
            process,
            endpoint,
            _dir: dir,
        })
    }

    /// The environment of a node that backs up to `prefix`.
    pub fn variables(&self, prefix: &str) -> Vec<(&'static str, String)> {
        let mut variables = Vec::from(KEYS.map(|(name, key)| (name, key.to_owned())));
        variables.push(("TESSARIDB_BUCKET", format!("s3://backup/{prefix}")));
        variables.push(("AWS_ENDPOINT", self.endpoint.clone()));
        variables.push(("AWS_ALLOW_HTTP", "true".to_owned()));
        variables
    }
}

fn put(url: &str, content: &str) -> bool {
    let mut curl = Command::new("curl");
    curl.args([
        "--fail",
        "--max-time",
        "20",
        "-X",
        "PUT",
        "--aws-sigv4",
        "aws:amz:us-east-1:s3",
    ]);
    curl.args([
        "--user",
        &KEYS.map(|(_, key)| key).join(":"),
        "-H",
        "x-amz-content-sha256: UNSIGNED-PAYLOAD",
    ]);
    curl.args(["--data", content, url])
        .output()
        .is_ok_and(|output| output.status.success())
}
