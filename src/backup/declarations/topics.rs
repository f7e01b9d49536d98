//! The form in which the backup stores namespaces, databases and topics.

use super::{StoredName, decode_uuid, proto, unknown};
use crate::error::Result;
use cluster::catalog::{Acknowledge, Cleanup, CleanupPolicy, Database, MAX_PARTITIONS, Namespace, Topic};
use storage::ids::{DatabaseId, NamespaceId, RangeId, TopicId};

pub(super) fn encode_namespace(row: Namespace) -> proto::Namespace {
    proto::Namespace {
        id: row.id.0,
        name: row.name,
        replication: row.replication.map(u32::from),
        acknowledge: row.acknowledge.stored_name(),
        default_retain_ms: row.default_retain_ms,
    }
}

pub(super) fn decode_namespace(stored: proto::Namespace) -> Result<Namespace> {
    Ok(Namespace {
        id: NamespaceId(stored.id),
        name: stored.name,
        replication: stored.replication.map(decode_replica_count).transpose()?,
        acknowledge: Acknowledge::from_stored_name(&stored.acknowledge)?,
        default_retain_ms: stored.default_retain_ms,
        coordinator: RangeId::default(),
        has_replicated_groups: false,
    })
}

fn decode_replica_count(count: u32) -> Result<u8> {
    u8::try_from(count).map_err(|_| unknown("number of replicas", count))
}

pub(super) fn encode_database(row: Database) -> proto::Database {
    proto::Database {
        id: row.id.0,
        namespace: row.namespace.0,
        name: row.name,
    }
}

pub(super) fn decode_database(stored: proto::Database) -> Database {
    Database {
        id: DatabaseId(stored.id),
        namespace: NamespaceId(stored.namespace),
        name: stored.name,
    }
}

pub(super) fn encode_topic(row: Topic) -> proto::Topic {
    proto::Topic {
        id: row.id.0,
        uuid: row.uuid.as_bytes().to_vec(),
        namespace: row.namespace.0,
        database: row.database.0,
        namespace_name: row.namespace_name,
        database_name: row.database_name,
        name: row.name,
        partitions: row.partitions.len() as u32,
        by: row.by,
        retain_ms: row.retain_ms,
        retain_bytes: row.retain_bytes,
        max_bytes: row.max_bytes,
        log_append_time: row.log_append_time,
        max_ahead_ms: row.max_ahead_ms,
        max_behind_ms: row.max_behind_ms,
        min_in_sync: row.min_in_sync.map(u32::from),
        cleanup: Some(encode_cleanup(row.cleanup)),
        kafka_configs: row.kafka_configs,
        created_ms: row.created_ms,
        store_version: row.store_version,
        gap_steps: row.gaps.steps(),
    }
}

pub(super) fn decode_topic(stored: proto::Topic) -> Result<Topic> {
    if stored.partitions > MAX_PARTITIONS {
        return Err(unknown("number of partitions", stored.partitions));
    }
    Ok(Topic {
        id: TopicId(stored.id),
        uuid: decode_uuid(&stored.uuid)?,
        namespace: NamespaceId(stored.namespace),
        database: DatabaseId(stored.database),
        namespace_name: stored.namespace_name,
        database_name: stored.database_name,
        name: stored.name,
        partitions: vec![RangeId::default(); stored.partitions as usize],
        by: stored.by,
        retain_ms: stored.retain_ms,
        retain_bytes: stored.retain_bytes,
        max_bytes: stored.max_bytes,
        log_append_time: stored.log_append_time,
        max_ahead_ms: stored.max_ahead_ms,
        max_behind_ms: stored.max_behind_ms,
        min_in_sync: stored.min_in_sync.map(decode_replica_count).transpose()?,
        cleanup: stored.cleanup.map(decode_cleanup).unwrap_or_default(),
        kafka_configs: stored.kafka_configs,
        created_ms: stored.created_ms,
        store_version: stored.store_version,
        previous: None,
        gaps: cluster::catalog::Gaps::inherited(stored.gap_steps),
        is_restoring: false,
        restored_from: None,
        migrated_from: None,
    })
}

fn encode_cleanup(cleanup: Cleanup) -> proto::Cleanup {
    proto::Cleanup {
        compacts: cleanup.policy.compacts(),
        deletes: cleanup.policy.deletes(),
        min_dirty_ratio: cleanup.min_dirty_ratio,
        min_lag_ms: cleanup.min_lag_ms,
        max_lag_ms: cleanup.max_lag_ms,
        tombstone_ms: cleanup.tombstone_ms,
        segment_ms: cleanup.segment_ms,
        segment_bytes: cleanup.segment_bytes,
    }
}

fn decode_cleanup(stored: proto::Cleanup) -> Cleanup {
    Cleanup {
        policy: match (stored.compacts, stored.deletes) {
            (false, false) => CleanupPolicy::Keep,
            (compacts, deletes) => CleanupPolicy::new(compacts, deletes),
        },
        min_dirty_ratio: stored.min_dirty_ratio,
        min_lag_ms: stored.min_lag_ms,
        max_lag_ms: stored.max_lag_ms,
        tombstone_ms: stored.tombstone_ms,
        segment_ms: stored.segment_ms,
        segment_bytes: stored.segment_bytes,
    }
}
