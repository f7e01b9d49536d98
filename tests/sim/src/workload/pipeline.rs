//! A pipeline like those of Kafka Streams: it copies records from its input to its output, commits, and purges the
//! input. A record has the same offset in both topics. A second group jumps back and forth in the output.

use super::sequence::SequenceWriter;
use super::{Clients, groups, trimmer};
use crate::client::{Client, Route, group_id};
use crate::invariants::ledger::Register;
use cluster::catalog::Topic;

pub const INPUT: &str = "input";
pub const OUTPUT: &str = "output";
const GROUP: &str = "pipeline";
pub const PROGRESS: Register = Register::CommittedOffset {
    topic: INPUT,
    group: GROUP,
};

/// Works until the faults are over.
pub async fn run(clients: Clients) {
    let endpoints = &clients.endpoints;
    let mut input = SequenceWriter::new(&clients, INPUT).await;
    let mut output = SequenceWriter::new(&clients, OUTPUT).await;
    let mut client = Client::new(&clients, GROUP);
    while !clients.is_over() {
        if input.end == output.end {
            input.append(1 + endpoints.any(6)).await;
        }
        output.append(1 + endpoints.any(input.end - output.end)).await;
        let done = output.end as i64;
        commit(&mut client, GROUP, INPUT, &input.topic, done).await;
        let purge = Box::pin(trimmer::delete(&mut client, &input.topic, 0, done));
        clients.write(Register::Start(INPUT), done, purge).await;
        if endpoints.any(4) == 0 {
            commit(
                &mut client,
                "rewound",
                OUTPUT,
                &output.topic,
                endpoints.any(output.end) as i64,
            )
            .await;
        }
        endpoints.pause(300).await;
    }
}

/// Commits an offset of the first partition. `name`: the topic's name in the ledger.
pub async fn commit(client: &mut Client, group: &'static str, name: &'static str, topic: &Topic, offset: i64) {
    let clients = client.clients.clone();
    let route = Route::Coordinator(group_id(group));
    let request = groups::commit(&group_id(group), topic, 0, offset);
    let register = Register::CommittedOffset { topic: name, group };
    clients.write(register, offset, client.complete(&route, &request)).await;
}
