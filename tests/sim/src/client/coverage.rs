//! Counts the responses by request and error code, to show what no seed reaches.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiKey::{self, *};
use std::collections::BTreeMap;

/// The served requests that no model client sends, with the reason.
const NOT_SENT: &[(&[ApiKey], &str)] = &[
    (
        &[
            SaslHandshake,
            SaslAuthenticate,
            DescribeAcls,
            CreateAcls,
            DeleteAcls,
            DescribeUserScramCredentials,
        ],
        "the simulated store has no users: each connection would cost a password hash",
    ),
    (
        &[
            DescribeLogDirs,
            ListPartitionReassignments,
            DescribeQuorum,
            DescribeCluster,
        ],
        "they report what one member sees, so no history contradicts them",
    ),
    (
        &[DescribeGroups, ListGroups, ConsumerGroupDescribe, ShareGroupDescribe],
        "they change nothing, and no member acts on them",
    ),
    (&[ElectLeaders], "it changes no data, and the plan moves leaders itself"),
];

/// Starts the line in which a seed's process reports its counts.
const PREFIX: &str = "responses";

/// By API key and error code.
#[derive(Clone, Debug, Default)]
pub struct Coverage(BTreeMap<(i16, i16), u64>);

impl Coverage {
    pub fn count(&mut self, key: i16, code: i16, responses: u64) {
        *self.0.entry((key, code)).or_default() += responses;
    }

    /// The counts as a line for [`Self::add_output`].
    pub fn line(&self) -> String {
        let counts = self
            .0
            .iter()
            .map(|((key, code), count)| format!("{key}:{code}:{count}"));
        format!("{PREFIX} {}", counts.collect::<Vec<_>>().join(" "))
    }

    /// Adds the counts in the output of a seed's process.
    pub fn add_output(&mut self, output: &str) {
        let line = output.lines().find_map(|line| line.strip_prefix(PREFIX));
        for entry in line.unwrap_or_default().split_whitespace() {
            if let [key, code, count] = entry.split(':').flat_map(str::parse).collect::<Vec<i64>>()[..] {
                self.count(key as i16, code as i16, count as u64);
            }
        }
    }

    pub fn print(&self) {
        for api in kafka::TABLE {
            let counts = self.0.iter().filter(|((key, _), _)| *key == api.key as i16);
            let counts = counts.map(|((_, code), count)| match ResponseError::try_from_code(*code) {
                Some(error) => format!("{count} {error:?}"),
                None => format!("{count} done"),
            });
            let counts: Vec<String> = counts.collect();
            if !counts.is_empty() {
                println!("{:?}: {}", api.key, counts.join(", "));
            }
        }
    }

    /// Whether each served request either was done or is listed with a reason. Prints the others.
    pub fn is_complete(&self) -> bool {
        let mut is_complete = true;
        for key in kafka::TABLE.iter().map(|api| api.key) {
            let listed = NOT_SENT.iter().find(|(keys, _)| keys.contains(&key));
            match (self.0.contains_key(&(key as i16, 0)), listed) {
                (false, None) => println!("no model client has completed {key:?}: send it, or list it in NOT_SENT"),
                (true, Some((_, reason))) => println!("{key:?} is sent: remove it from NOT_SENT ({reason})"),
                _ => continue,
            }
            is_complete = false;
        }
        is_complete
    }
}
