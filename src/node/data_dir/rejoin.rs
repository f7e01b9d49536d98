//! Lets a member that can't open its data directory rejoin its store as a new node, as if it had lost its disk.
//!
//! 1. The node serves its peers under a new id, and leaves the damaged directory unchanged.
//! 2. The other members check that the directory belongs to their store, and that it can't have the last replica of
//!    any range. They take the next step only if both are true.
//! 3. They ban the old id, and adopt the new one. The member may have lost records and votes, so it must never use the
//!    old id again.
//! 4. Once it is adopted, the node empties the directory.
//!
//! Until then, the other members may read the directory's intact batches to repair their own replicas.

use crate::StoreSettings;
use crate::data_dir::adoption::{self, CLUSTER};
use crate::data_dir::bootstrap::WHERE_TO_ASK;
use crate::data_dir::{DataDir, META, META_ANCHOR, former_node_id, replace_node_id};
use crate::peering::{PeerPort, wait_for_store};
use broker::read_chunk;
use cluster::catalog::CatalogMachine;
use cluster::forward::serve_salvage;
use cluster::peer::{DataDirState, FormerIds};
use http_api::NotReadyReason;
use partition_log::Logs;
use std::io;
use std::sync::Arc;
use storage::fs::{self, Overlay};
use storage::ids::NodeId;
use storage::meta::MetaStore;
use storage::threads::blocking;
use storage::wal::salvage_extents;
use uuid::Uuid;

/// Lets a member with a damaged data directory rejoin its store under a new node id. Returns once the store has
/// accepted the new id, and the data directory is emptied. Writes nothing until the store has accepted the id.
///
/// # Errors
/// Returns the error `damage` if the data directory belongs to a single node.
pub(crate) async fn rejoin(
    data_dir: &DataDir,
    settings: &StoreSettings,
    port: &PeerPort,
    damage: anyhow::Error,
    reason: &NotReadyReason,
) -> anyhow::Result<()> {
    let Some(former) = former_ids(data_dir)? else {
        return Err(damage);
    };
    let waits = format!(
        "{damage:#}. The node waits until the other members confirm that they have all its data, and then copies it \
         from them. {WHERE_TO_ASK}"
    );
    tracing::error!("{waits}");
    reason.set(waits);
    let logs = open_damaged(data_dir, settings).inspect_err(
        |error| tracing::warn!(%error, "the other members can't read records from the damaged data directory"),
    );
    let readable = logs.as_ref().map(Arc::downgrade).unwrap_or_default();
    let source = move |caller: Uuid, query| match readable.upgrade() {
        Some(logs) if former.store == Some(caller) => read_chunk(&logs, query),
        _ => Err(io::Error::other("the data directory has no records of this store")),
    };
    let id = NodeId::random();
    let waiting = port.serve_unjoined(id, DataDirState::Damaged(former), |server| {
        serve_salvage(server, Arc::new(source))
    })?;
    let store = wait_for_store(waiting.membership.wanted()).await;
    tracing::warn!(%store, node = %id, "emptying the damaged data directory to join the store again");
    // Close the logs first, because deleting a file that is still open frees no space.
    blocking(move || drop(logs)).await?;
    let DataDir { files, dir, .. } = data_dir;
    adoption::delete_records(&**files, dir)?;
    replace_node_id(&**files, dir, id, settings.node_id)?;
    adoption::adopt(&**files, dir, store)?;
    waiting.serving.stop().await;
    Ok(())
}

/// Reads the store id and the node id from a damaged data directory. Each id is stored twice: in a small file and in
/// the checkpoint. Returns `None` if the directory belongs to a single node.
fn former_ids(DataDir { files, dir, .. }: &DataDir) -> anyhow::Result<Option<FormerIds>> {
    let view = Arc::new(Overlay::new(files.clone()));
    let meta = MetaStore::open(view, &dir.join(META)).ok().map(Arc::new);
    let catalog = meta.clone().and_then(|meta| CatalogMachine::open(meta).ok());
    let state = catalog.map(|catalog| catalog.state().clone()).unwrap_or_default();
    let ids = FormerIds {
        store: adoption::adopted(&**files, dir)?.or_else(|| state.incarnation()),
        node: former_node_id(&**files, dir, meta.as_deref()),
    };
    let is_member = fs::exists(&**files, &dir.join(CLUSTER))? || state.members().count() > 1;
    // If only the volume of the write-ahead log is left, nothing shows whether the store has other members.
    let has_checkpoint = fs::exists(&**files, &dir.join(META))? || fs::exists(&**files, &dir.join(META_ANCHOR))?;
    Ok((is_member || !has_checkpoint).then_some(ids))
}

/// Opens the partition logs of a damaged data directory on a copy-on-write overlay, so that no file is changed.
fn open_damaged(data_dir: &DataDir, settings: &StoreSettings) -> io::Result<Arc<Logs>> {
    let files = Arc::new(Overlay::new(data_dir.files.clone()));
    let mut log_config = settings.log.clone();
    // Continue even if the write-ahead log can't be opened. Only the batches that are stored in it as extents are then
    // unreadable.
    log_config.extents = salvage_extents(files.clone(), &data_dir.dir.join("wal"))
        .ok()
        .map(Arc::new);
    Logs::salvage(files, log_config)
}
