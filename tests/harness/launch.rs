//! The command line of a node, and the steps that join nodes into one store. The tests, the chaos run and the benches
//! all start their nodes with these.

use crate::http::Api;
use crate::info::NodeInfo;
use crate::wait::{TIMEOUT, poll};
use anyhow::{Result, ensure};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// Variables that keep a node's health independent of how full the host's disk is. Flags override them.
pub const NO_DISK_WARNINGS: [(&str, &str); 2] = [
    ("TESSARIDB_DISK_WARNING_PERCENT", "0"),
    ("TESSARIDB_DISK_WARNING_SECONDS", "0"),
];

/// Variables that keep a program without AWS credentials from asking the machine's real instance metadata service. They
/// name a closed port on loopback.
pub const NO_INSTANCE_ROLE: [(&str, &str); 2] = [
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1"),
    ("AWS_METADATA_ENDPOINT", "http://127.0.0.1:1"),
];

const FIRST_NODE_ID: usize = 0xc0ffee;

/// The fixed node id of the member with this number. Numbers count from 0.
pub fn node_id(number: usize) -> String {
    format!("{:032x}", FIRST_NODE_ID + number)
}

/// The reverse of [`node_id`].
pub(crate) fn node_number(id: &str) -> Option<usize> {
    usize::from_str_radix(id, 16).ok()?.checked_sub(FIRST_NODE_ID)
}

/// Adds the arguments of a node to a command that runs tessaridb.
pub fn add_node_arguments(command: &mut Command, data: &Path, host: &str, http: u16, kafka: u16) {
    command.envs(NO_DISK_WARNINGS).envs(NO_INSTANCE_ROLE);
    command.arg(data);
    command.args(["--serve", &format!("{host}:{http}")]);
    command.args(["--kafka", &format!("{host}:{kafka}")]);
}

/// The arguments of a node that other members reach at `address`. The directory `pki` has `ca.pem`, and the node's
/// `<name>.pem` and `<name>.key`.
pub fn member_arguments(address: &str, pki: &Path, name: &str) -> Vec<String> {
    let file = |name: &str| pki.join(name).display().to_string();
    let flags = [
        ("--cluster-address", address.to_owned()),
        ("--cluster-credential", file(&format!("{name}.pem"))),
        ("--cluster-key", file(&format!("{name}.key"))),
        ("--cluster-authority", file("ca.pem")),
    ];
    let words = flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]);
    words.collect()
}

/// Lets `program` fill the directory `pki` for [`member_arguments`], with a certificate for each of `names`.
///
/// # Errors
/// The program fails.
pub fn make_certificates(program: &Path, pki: &Path, names: &[&str]) -> Result<()> {
    let mut command = Command::new(program);
    command.arg("certs").arg(pki);
    command.args(names.iter().flat_map(|name| ["--node", name]));
    let output = command.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// The statement that declares the node with the [`node_id`] of `number` as the member `m<number>`.
pub fn declaration(number: usize, address: &str) -> String {
    let id = node_id(number);
    format!("DEFINE REPLICA IF NOT EXISTS m{number} AT '{address}' NODE '{id}'")
}

/// Makes the running nodes at `addresses` members of the store of the `first`, and waits until it sees them all vote.
///
/// # Errors
/// A step does not succeed within three minutes.
pub fn form_store(first: Api<'_>, addresses: &[String]) -> Result<()> {
    for (number, address) in addresses.iter().enumerate() {
        poll(3 * TIMEOUT, || first.value::<Value>(&declaration(number, address)))?;
    }
    poll(3 * TIMEOUT, || {
        let info: NodeInfo = first.value("INFO FOR NODE")?;
        ensure!(info.voting() == addresses.len(), "not all members vote: {info:?}");
        Ok(())
    })
}
