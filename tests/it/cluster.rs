//! Stores of several members, which join, leave and fail.

mod advice;
pub mod balancer;
mod busy_host;
mod catch_up;
mod chaos;
#[cfg(target_os = "linux")]
mod clocks;
mod coordinator_changes;
mod drain;
mod failover;
mod first_member;
mod follower_reads;
mod formation;
mod forwarding;
mod given_up_ranges;
mod growth;
mod inherited_sessions;
#[cfg(target_os = "linux")]
pub(crate) mod late;
mod leader_discovery;
#[cfg(target_os = "linux")]
mod links;
mod lost_disk;
#[cfg(target_os = "linux")]
mod lost_lookups;
pub(crate) mod lost_ranges;
mod maintenance;
mod opening;
#[cfg(target_os = "linux")]
mod paused_members;
mod placement;
mod racks;
mod reassignments;
mod replication_factor;
#[cfg(target_os = "linux")]
mod stale_responses;
mod visibility;
