//! The subcommands, and their flags.

use super::values::{bare_address, bare_addresses, member, user};
use super::{Certs, Completions, Manual};
use clap::{Arg, Args, Subcommand};
use std::ffi::OsString;
use std::path::PathBuf;

/// Subcommands. If a data directory is named like a subcommand, write ./ before its name.
#[derive(Clone, Debug, Subcommand)]
pub enum Task {
    Produce(ProduceTask),
    Consume(ConsumeTask),
    Topic(Box<TopicTask>),
    Group(GroupTask),
    Export(Export),
    Apply(Apply),
    Certs(Certs),
    Form(Form),
    Advertise(Advertise),
    Ready(Ready),
    Status(Status),
    Bundle(Bundle),
    Check(Check),
    GiveUp(GiveUp),
    UnsafeRecover(UnsafeRecover),
    /// Check the node or the connector of this container. This is the health check of the image.
    #[command(hide = true)]
    HealthCheck,
    Connect(Connect),
    Completions(Completions),
    Manual(Manual),
    /// Print the version of this program.
    Version,
}

/// Deliver each record of Kafka topics to your code.
///
/// Starts tessaridb-connect from this program's directory, or from PATH.
#[derive(Clone, Debug, Args)]
#[command(disable_help_flag = true, disable_version_flag = true)]
pub struct Connect {
    /// Arguments of tessaridb-connect; --help lists them.
    #[arg(value_name = "ARGUMENTS", trailing_var_arg = true, allow_hyphen_values = true)]
    pub arguments: Vec<OsString>,
}

/// Store each line of standard input as a record of a topic.
///
/// Exits with status 0 only if every record was acknowledged. Otherwise it reports which lines were stored. It never
/// stores a line twice. If a member fails, it continues: give several members in --at, or a load balancer.
#[derive(Clone, Debug, Args)]
pub struct ProduceTask {
    /// What to write.
    #[command(flatten)]
    pub arguments: shell::ProduceArgs,

    /// The node to ask.
    #[command(flatten)]
    pub node: NodeAccess,
}

/// Print the records of a topic, one on each line.
///
/// By default, it waits for new records until Ctrl-C, and prints their values.
#[derive(Clone, Debug, Args)]
pub struct ConsumeTask {
    /// What to read.
    #[command(flatten)]
    pub arguments: shell::ConsumeArgs,

    /// The node to ask.
    #[command(flatten)]
    pub node: NodeAccess,
}

/// List, describe, create, alter, trim (empty) and delete topics.
#[derive(Clone, Debug, Args)]
#[command(arg_required_else_help = false)]
pub struct TopicTask {
    /// What to do.
    #[command(flatten)]
    pub arguments: shell::TopicArgs,

    /// The node to ask.
    #[command(flatten)]
    pub node: NodeAccess,
}

/// List, describe, create, reset and delete consumer groups.
#[derive(Clone, Debug, Args)]
#[command(arg_required_else_help = false)]
pub struct GroupTask {
    /// What to do.
    #[command(flatten)]
    pub arguments: shell::GroupArgs,

    /// The node to ask.
    #[command(flatten)]
    pub node: NodeAccess,
}

/// Print the store's namespaces, databases, topics, queues, users, grants and quotas as TessariQL.
///
/// Prints what the user may see, in a stable order, and without passwords. `apply` takes the result.
#[derive(Clone, Debug, Args)]
pub struct Export {
    /// The node to ask.
    #[command(flatten)]
    pub node: NodeAccess,
}

/// Make the store match a file of declarations.
///
/// Prints the changes, and makes all of them or none. What the file omits stays unchanged. Exits with status 0 if the
/// store matches the file, 1 after a refusal, 2 if the store or a file is not accessible, and 3 if --dry-run has found
/// differences.
#[derive(Clone, Debug, Args)]
pub struct Apply {
    /// What to apply.
    #[command(flatten)]
    pub arguments: shell::ApplyArgs,

    /// The node to ask.
    #[command(flatten)]
    pub node: NodeAccess,
}

/// Verify every file in the data directory of a stopped node.
///
/// Changes nothing. Exits with status 0 if all files are intact, 1 if not.
#[derive(Clone, Debug, Args)]
pub struct Check {
    /// Data directory of the stopped node.
    #[arg(value_name = "PATH")]
    pub path: PathBuf,
}

/// Give up damaged records of which no intact replica is left.
///
/// Only batches that can't be read are removed, permanently. `check` prints their offsets. Copy the data directory
/// first.
#[derive(Clone, Debug, Args)]
pub struct GiveUp {
    /// Data directory of the stopped node.
    #[arg(value_name = "PATH")]
    pub path: PathBuf,

    /// Full name of the topic.
    #[arg(long, value_name = "NAME")]
    pub topic: String,

    /// Number of the partition.
    #[arg(long, value_name = "NUMBER")]
    pub partition: u32,

    /// The first offset that may be given up.
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    pub from: i64,

    /// The last offset that may be given up.
    #[arg(long, value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..i64::MAX))]
    pub to: i64,

    /// The node's backup bucket. With it, the command reports which records between --from and --to are in the backup.
    #[arg(long, value_name = "URL", env = "TESSARIDB_BUCKET", hide_env_values = true)]
    pub bucket: Option<String>,
}

/// Recover a store from the data of one surviving, stopped node, after a majority of its members (the quorum) was lost
/// permanently.
///
/// UNSAFE: data that only the lost members had is gone, even if it was acknowledged. Without a flag nothing is changed:
/// the command prints what this node holds of each range, to compare it with other surviving nodes.
#[derive(Clone, Debug, Args)]
pub struct UnsafeRecover {
    /// Data directory of the stopped node.
    #[arg(value_name = "PATH")]
    pub path: PathBuf,

    /// A member whose data directory is lost permanently: its name or node id. Can be repeated.
    #[arg(long, value_name = "MEMBER", value_delimiter = ',')]
    pub lost: Vec<String>,

    /// Another surviving voter of the catalog. Its catalog is not used: it joins the recovered store with
    /// --incarnation, and keeps its records. Can be repeated.
    #[arg(long, value_name = "MEMBER", value_delimiter = ',', conflicts_with = "incarnation")]
    pub keep: Vec<String>,

    /// Accept the write-ahead log and the checkpoint as they are, even if the log is truncated or an .anchor file is
    /// lost. Writes that were cut off the log are lost, so use this only on the last remaining replica.
    #[arg(long)]
    pub accept_files: bool,

    /// The whole store was restored from snapshots of its volumes. Run this on each restored member before any of them
    /// starts, so that consumers notice which records are gone. The snapshots must be of one instant, or of a stopped
    /// store. Otherwise restore only one member, and list the others with --lost.
    #[arg(long)]
    pub from_snapshot: bool,

    /// Recover even if the members in --lost have the only replicas of some ranges. The data of those ranges is lost.
    #[arg(long)]
    pub give_up_only_replicas: bool,

    /// Join the store that unsafe-recover has already recovered on another member. ID is the recovered store's new
    /// incarnation id.
    #[arg(long, value_name = "ID")]
    pub incarnation: Option<uuid::Uuid>,
}

/// Check whether a node is ready.
///
/// Exits with status 0 if it is, 1 if it is not or can't be reached. Needs no credentials. For health checks in
/// environments without an HTTP client.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("at", |at| one_node(at).env(None).global(false).help("HTTP address. TESSARIDB_AT is not read")))]
#[command(mut_arg("user", |user| user.env(None).hide(true)))]
pub struct Ready {
    /// The same as --at.
    #[arg(value_name = "HOST:PORT", value_parser = bare_address, conflicts_with = "at")]
    address: Option<String>,

    /// The node to check.
    #[command(flatten)]
    pub node: NodeAccess,

    /// Output format.
    #[arg(long, value_enum, value_name = "FORM", default_value = "table")]
    pub format: shell::ReportFormat,

    /// Also require that the member has caught up with the others. Wait for this before you stop the next member.
    #[arg(long)]
    pub in_sync: bool,
}

impl Ready {
    /// The node's HTTP address. TESSARIDB_AT does not count, because it may name another member or a load balancer.
    pub fn at(&self) -> &str {
        self.address.as_ref().unwrap_or(&self.node.at)
    }
}

/// Show the health of a store, why it is slow, and its busiest clients.
///
/// Names each member with a slow disk, too little CPU time or a slow link, and the clients that a quota throttles.
/// These findings cover the last seconds, and do not change the exit status.
///
/// Exits with status 0 if all is well, 1 if something needs attention, and 2 if the store is down or does not respond.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Example:\n  tessaridb status --at db-1:9080")]
pub struct Status {
    /// Output format.
    #[arg(long, value_enum, value_name = "FORM", default_value = "table")]
    pub format: shell::ReportFormat,

    /// The node to ask.
    #[command(flatten)]
    pub node: NodeAccess,
}

/// Collect a support bundle from all members into one file.
///
/// The file has the versions, settings, health, placement and metrics of all members that respond, even without a
/// majority. It has no secrets and no records, but it names topics, groups, users and addresses. If the store has
/// users, --user must be an owner of the whole store. Exits with status 0 if the file was written.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Example:\n  tessaridb bundle --at db-1:9080 --output bundle.json")]
pub struct Bundle {
    /// Where to write the bundle.
    #[command(flatten)]
    pub arguments: shell::BundleArgs,

    /// The node to ask.
    #[command(flatten)]
    pub node: NodeAccess,
}

/// Form a cluster: make running nodes the members of one store.
///
/// The other nodes join the store of the node at --at. The command waits until their replicas are complete. Without
/// --user, it authenticates as TESSARIDB_INITIAL_USER, if that is set. It is safe to repeat: if all members have
/// already joined, it changes nothing and succeeds, even without a user or while a member is down.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("at", one_node))]
pub struct Form {
    /// All members, including the one at --at. Each has a name, and the address at which the others reach its
    /// --cluster-address.
    #[arg(value_name = "NAME=HOST:PORT", required = true, value_parser = member)]
    pub members: Vec<(String, String)>,

    /// The node whose store the others join.
    #[command(flatten)]
    pub node: NodeAccess,

    /// Output format.
    #[arg(long, value_enum, value_name = "FORM", default_value = "table")]
    pub format: shell::ReportFormat,

    /// Seconds after which the command gives up, with status 1.
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    pub timeout_seconds: u32,
}

/// Set the address that a running node gives to Kafka clients.
///
/// Use it if the address is known only after the start, such as the published port of a container for tests. The
/// command waits until the node is ready. It declares a single node as the member "single", so do not use it
/// before `form`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("at", one_node))]
pub struct Advertise {
    /// The address at which clients reach the node's Kafka port.
    #[arg(value_name = "HOST:PORT")]
    pub address: String,

    /// The node whose address is set.
    #[command(flatten)]
    pub node: NodeAccess,

    /// Seconds after which the command gives up, with status 1.
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pub timeout_seconds: u32,
}

/// Restricts `--at` to one address, for a command that is about a certain node.
fn one_node(at: Arg) -> Arg {
    let at = at.value_name("HOST:PORT").value_parser(bare_address);
    at.help("HTTP address of the node")
}

/// How a command reaches a running node.
#[derive(Clone, Debug, Args)]
pub struct NodeAccess {
    /// HTTP address of any member. Of several members, one that responds is used.
    #[arg(long, global = true, value_name = "HOST:PORT,..", env = "TESSARIDB_AT", default_value = "127.0.0.1:9080",
          value_parser = bare_addresses)]
    pub at: String,

    /// Use TLS, and trust this CA certificate (PEM file).
    #[arg(long, global = true, value_name = "FILE", env = "TESSARIDB_TLS_AUTHORITY")]
    pub tls_authority: Option<PathBuf>,

    /// Authenticate as this user, with the password in TESSARIDB_PASSWORD. If that is not set, the password is prompted
    /// for on a terminal.
    #[arg(long, global = true, value_name = "NAME", env = "TESSARIDB_USER", value_parser = user)]
    pub user: Option<String>,
}
