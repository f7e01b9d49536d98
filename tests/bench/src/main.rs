//! Benches over unchanged clients (librdkafka), for any broker that speaks the Kafka protocol.
//!
//! * `bench load ..`: one workload against one broker, one line of JSON.
//! * `bench groups ..`: large consumer groups, and many groups in a failover.
//! * `bench growth ..`: the writes that three and six members take, with disks of the same rate.
//! * `bench partitions ..`: the cost of many partitions on three members.
//! * `bench backup ..`: what the backup costs producers, and how fast a restore is.
//! * `bench hop ..`: the cost of a request to a member that does not lead.
//! * `bench volume ..`: brokers on a model of a cloud volume, and their requests to the device.
//! * `bench counts ..`: instructions, bytes and syncs for each request, which a noisy host does not change.
//! * `bench interfaces ..`: each feature through each interface, beside its peer.
//! * `bench compare ..`: tessaridb and Apache Kafka side by side in one run; ratios are what counts, absolute times are
//!   noise.

mod admin;
mod apache;
mod backup;
mod client;
mod compare;
mod consume;
mod counts;
mod disk;
mod e2e;
mod failover;
mod groups;
mod growth;
mod hop;
mod interfaces;
mod java;
mod latency;
mod meter;
mod neighbour;
mod partitions;
mod peer;
mod produce;
mod queue;
mod session;
mod startup;
mod volume;
mod warm_up;
mod workload;

use clap::{Parser, Subcommand};
// Links the patch without which a consumer can deadlock in a failover.
use librdkafka as _;

#[derive(Parser)]
#[command(version, about)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// One workload against one broker; prints one line of JSON.
    Load(workload::Load),
    /// tessaridb and Apache Kafka side by side.
    Compare(compare::Compare),
    /// Each feature through each interface, beside its peer: Redis, Kafka, parallel-consumer, kcat or a plain copy.
    Interfaces(interfaces::Interfaces),
    /// The handler to which `interfaces` lets the connector deliver.
    #[command(hide = true)]
    Handler(interfaces::Handler),
    /// Instructions, bytes and syncs for each request, of one build or several. Needs valgrind.
    Counts(counts::Counts),
    /// Consumer groups of KIP-848: a large one beside Apache Kafka, and many in a failover.
    Groups(groups::Groups),
    /// A topic of one member, written on three and on six. Needs root, to limit their disks.
    Growth(growth::Growth),
    /// Three members with many partitions: idle, in a failover, and in a restart.
    Partitions(partitions::Partitions),
    /// One node with and without a bucket, and a restore.
    Backup(backup::Backup),
    /// Writes and reads at the leader and at another member, with a delay between the members.
    Hop(hop::Hop),
    /// Brokers on a model of a cloud volume, with ext4 or XFS. Needs root.
    Volume(volume::Volume),
    /// One appended 4 KiB pwrite + fdatasync at a time on the same disk.
    Disk(disk::DiskProbe),
}

fn main() -> anyhow::Result<()> {
    match Cli::parse().command {
        Command::Load(load) => println!("{}", load.run()?),
        Command::Compare(compare) => compare.run()?,
        Command::Interfaces(interfaces) => interfaces.run()?,
        Command::Handler(handler) => handler.run()?,
        Command::Counts(counts) => counts.run()?,
        Command::Groups(groups) => groups.run()?,
        Command::Growth(growth) => growth.run()?,
        Command::Partitions(partitions) => partitions.run()?,
        Command::Backup(backup) => backup.run()?,
        Command::Hop(hop) => hop.run()?,
        Command::Volume(volume) => volume.run()?,
        Command::Disk(probe) => println!("{}", probe.run()?),
    }
    Ok(())
}
