//! The Kafka port on raw sockets: problems that real clients met with brokers.

mod connections;
mod fetch;
mod frames;
mod odd_values;
mod produce;
mod topics;

use crate::support::requests::*;
use bytes::{BufMut, Bytes, BytesMut};
use differential::batch::Codec as Compression;
use harness::process::Process;
use harness::requests::*;
use harness::wire::Wire;
use kafka::TABLE;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::fetch_request::{FetchTopic, ForgottenTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::*;
use record::{BatchBuilder, NewRecord, batch_crc};
use std::time::{Duration, Instant};
use uuid::Uuid;
