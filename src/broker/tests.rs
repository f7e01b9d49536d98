//! Tests of the broker.

mod broker;
mod commands;
mod committed_offsets;
mod follower_reads;
mod machine;
mod members;
mod merging;
mod producer_bound;
mod producers;
mod read_pass;
mod recovery;
mod released_rows;
mod remote;
mod stalled;
mod throttle;

use crate::testing::{member, replicated, store};
