//! Encodes Fetch responses, versions 4 to 17, without the Kafka codec library. The headers go into one buffer, and the
//! stored batches are inserted between them by reference.

use super::endpoints::Endpoint;
use super::fetch_sessions::TopicKey;
use super::response::{RequestError, begin};
use super::table::Api;
use bytes::{BufMut, BytesMut};
use kafka_protocol::ResponseError;
use partition_log::Piece;
use storage::ids::PartitionId;

#[derive(Clone, Default)]
pub(crate) struct FetchPartitionResponse {
    /// Index of the topic in the response.
    pub topic: usize,
    pub partition: i32,
    /// KIP-392: the broker that the client should fetch from instead.
    pub preferred_replica: Option<i32>,
    pub error: Option<ResponseError>,
    /// -1 if the partition has an error.
    pub high_watermark: i64,
    pub log_start: i64,
    /// KIP-595: epoch and end offset at which the client's log diverges.
    pub diverging: Option<(i32, i64)>,
    /// KIP-951: broker id and epoch of the leader. Set with NOT_LEADER_OR_FOLLOWER (6) or FENCED_LEADER_EPOCH (74).
    pub leader: Option<(i32, i32)>,
    pub pieces: Vec<Piece>,
    /// Total size in bytes of the record batches returned for this partition.
    pub bytes: usize,
    /// The partition's id, if the records were read from this member's replica. It is used to update that replica's
    /// count of bytes sent to consumers.
    pub local: Option<PartitionId>,
}

impl FetchPartitionResponse {
    /// Whether the client must react to an error, a diverging epoch or a redirect. The fetch then responds without
    /// waiting.
    pub fn needs_reaction(&self) -> bool {
        self.error.is_some() || self.diverging.is_some() || self.preferred_replica.is_some()
    }
}

/// The response fields that don't belong to a partition.
pub(crate) struct FetchHead<'a> {
    pub api: &'a Api,
    pub version: i16,
    pub correlation: i32,
    /// Whether the isolation level is `read_committed`. Such a client expects an empty list of aborted transactions
    /// instead of null.
    pub committed: bool,
    pub error: Option<ResponseError>,
    pub session: i32,
    pub throttle_ms: i32,
    /// The addresses of the brokers that the response names as new partition leaders (KIP-951).
    pub endpoints: &'a [Endpoint],
}

/// Encodes the response. Consecutive partitions of one topic share its header.
pub(crate) fn write(
    head: &FetchHead<'_>,
    topics: &[TopicKey],
    mut partitions: Vec<FetchPartitionResponse>,
) -> Result<Vec<Piece>, RequestError> {
    let mut out = Out {
        buffer: begin(head.api, head.version, head.correlation, 64 + 64 * partitions.len()),
        version: head.version,
        flexible: head.api.is_flexible(head.version),
        cuts: Vec::new(),
        stored: 0,
    };
    out.buffer.put_i32(head.throttle_ms);
    if head.version >= 7 {
        out.buffer.put_i16(code(head.error));
        out.buffer.put_i32(head.session);
    }
    out.array(partitions.chunk_by(|a, b| a.topic == b.topic).count());
    for run in partitions.chunk_by_mut(|a, b| a.topic == b.topic) {
        out.topic(&topics[run[0].topic], run, head.committed);
    }
    if out.flexible {
        out.endpoints(head.endpoints);
    }
    out.finish()
}

struct Out {
    buffer: BytesMut,
    version: i16,
    flexible: bool,
    /// The record batches to send without copying. Each entry has a byte position in `buffer`, and the batches to
    /// insert there.
    cuts: Vec<(usize, Vec<Piece>)>,
    stored: usize,
}

impl Out {
    fn topic(&mut self, key: &TopicKey, partitions: &mut [FetchPartitionResponse], committed: bool) {
        if self.version >= 13 {
            self.buffer.put_slice(key.id.as_bytes());
        } else {
            self.text(&key.name);
        }
        self.array(partitions.len());
        for partition in partitions {
            self.partition(partition, committed);
        }
        self.no_tags();
    }

    fn partition(&mut self, p: &mut FetchPartitionResponse, committed: bool) {
        let out = &mut self.buffer;
        out.put_i32(p.partition);
        out.put_i16(code(p.error));
        out.put_i64(p.high_watermark);
        // The last stable offset. It equals the high watermark, because there are no transactions.
        out.put_i64(p.high_watermark);
        if self.version >= 5 {
            out.put_i64(p.log_start);
        }
        // As in Kafka, a missing partition has an empty list of aborted transactions at either isolation level.
        let absent = matches!(
            p.error,
            Some(
                ResponseError::UnknownTopicOrPartition
                    | ResponseError::InvalidTopicException
                    | ResponseError::UnknownTopicId
            )
        );
        match (committed || absent, self.flexible) {
            (true, _) => self.array(0),
            (false, true) => out.put_u8(0),
            (false, false) => out.put_i32(-1),
        }
        if self.version >= 11 {
            self.buffer.put_i32(p.preferred_replica.unwrap_or(-1));
        }
        self.array(p.bytes);
        if !p.pieces.is_empty() {
            self.stored += p.bytes;
            self.cuts.push((self.buffer.len(), std::mem::take(&mut p.pieces)));
        }
        if self.flexible {
            let tags = usize::from(p.diverging.is_some()) + usize::from(p.leader.is_some());
            self.varint(tags);
            if let Some((epoch, end)) = p.diverging {
                self.buffer.put_slice(&[0, 13]);
                self.buffer.put_i32(epoch);
                self.buffer.put_i64(end);
                self.no_tags();
            }
            if let Some((broker, epoch)) = p.leader {
                self.buffer.put_slice(&[1, 9]);
                self.buffer.put_i32(broker);
                self.buffer.put_i32(epoch);
                self.no_tags();
            }
        }
    }

    /// Writes the tagged field `node_endpoints` (tag 0, from version 16 on): the addresses of the new leaders that the
    /// response names, if any.
    fn endpoints(&mut self, endpoints: &[Endpoint]) {
        if self.version < 16 || endpoints.is_empty() {
            return self.no_tags();
        }
        let outer = std::mem::take(&mut self.buffer);
        self.array(endpoints.len());
        for endpoint in endpoints {
            self.buffer.put_i32(endpoint.broker);
            self.text(&endpoint.host);
            self.buffer.put_i32(i32::from(endpoint.port));
            match &endpoint.rack {
                Some(rack) => self.text(rack),
                None => self.buffer.put_u8(0),
            }
            self.no_tags();
        }
        let content = std::mem::replace(&mut self.buffer, outer);
        self.buffer.put_slice(&[1, 0]);
        self.varint(content.len());
        self.buffer.put_slice(&content);
    }

    /// Writes the length prefix of an array or a byte string: a varint in Kafka's flexible versions, and otherwise 32
    /// bits.
    fn array(&mut self, len: usize) {
        if self.flexible {
            self.varint(len + 1)
        } else {
            self.buffer.put_i32(len as i32)
        }
    }

    fn text(&mut self, text: &str) {
        if self.flexible {
            self.varint(text.len() + 1);
        } else {
            self.buffer.put_i16(text.len() as i16);
        }
        self.buffer.put_slice(text.as_bytes());
    }

    fn no_tags(&mut self) {
        if self.flexible {
            self.buffer.put_u8(0);
        }
    }

    fn varint(&mut self, n: usize) {
        super::schema::put_varint(&mut self.buffer, n);
    }

    fn finish(mut self) -> Result<Vec<Piece>, RequestError> {
        super::response::finish(&mut self.buffer, self.stored)?;
        let buffer = self.buffer.freeze();
        let mut out = Vec::with_capacity(2 * self.cuts.len() + 1);
        let mut from = 0;
        for (at, pieces) in self.cuts {
            out.push(Piece::Memory(buffer.slice(from..at)));
            out.extend(pieces);
            from = at;
        }
        if from < buffer.len() {
            out.push(Piece::Memory(buffer.slice(from..)));
        }
        Ok(out)
    }
}

fn code(error: Option<ResponseError>) -> i16 {
    error.map_or(0, |e| e.code())
}

#[cfg(test)]
mod tests;
