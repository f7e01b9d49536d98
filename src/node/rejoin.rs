//! A member that can't open its folder returns as a new node, like one that lost its disk.
//!
//! ```text
//!   damage --> answer peers under a new id --> the others ban the old id --> they adopt the new one --> empty the folder
//!              the folder stays as it is        only if they have a majority of each of its ranges
//! ```
//!
//! It may have forgotten records and votes, so it never again acts under its old id. If the folder may have the last
//! copy of anything, the others do not adopt the node, and the folder stays as it is. Meanwhile they may read its
//! sound batches to repair their own.

use super::bootstrap::CLAIM_WAIT;
use super::folder::{Folder, replace_node_id};
use super::peering::{PeerPort, Peering, wait_for_store};
use super::{adoption, settings};
use crate::config::Config;
use broker::read_chunk;
use cluster::forward::{SalvageSource, serve_salvage};
use cluster::fs::Overlay;
use cluster::ids::NodeId;
use cluster::wal::salvage_extents;
use http_api::NotReadyReason;
use parking_lot::Mutex;
use partition_log::Logs;
use std::io;
use std::sync::Arc;
use tokio::time::timeout;
use uuid::Uuid;

/// Returns once the store has adopted the node, and its folder is empty.
///
/// # Errors
/// `damage`, if the folder belongs to no store with other members.
pub(super) async fn rejoin(
    config: &Config,
    port: &PeerPort,
    damage: anyhow::Error,
    reason: &NotReadyReason,
) -> anyhow::Result<()> {
    let folder = Folder::claim(config)?;
    let (files, dir) = (&*folder.files, &*folder.dir);
    let id = NodeId::random();
    let (salvaged, source) = salvage_source();
    let waiting = Peering::new(port.share()?, id, None).serve_unjoined(|server| serve_salvage(server, source));
    let store = match adoption::adopted(files, dir)? {
        Some(store) => store,
        // The file with the store's id may be damaged, too. Then the members that call this node know it.
        None => match timeout(CLAIM_WAIT, wait_for_store(waiting.claimed.clone())).await {
            Ok(store) => adoption::record(files, dir, store).map(|()| store)?,
            Err(_) => return Err(damage),
        },
    };
    let waits = format!(
        "{damage:#}. The node waits until the other members confirm that they have all its data, and then copies it from \
         them. INFO FOR NODE on a member says what prevents it"
    );
    tracing::error!("{waits}");
    reason.set(waits);
    match open_damaged(config, &folder) {
        Ok(logs) => *salvaged.lock() = Some((store, logs)),
        Err(error) => tracing::warn!(%error, "the other members can't read records from the damaged folder"),
    }
    let mut wanted = waiting.membership.wanted();
    // Another store knows nothing of this folder's data.
    wanted.wait_for(|wanted| *wanted == Some(store)).await?;
    tracing::warn!(%store, node = %id, "emptying the damaged folder to join the store again");
    salvaged.lock().take();
    // After a crash between these two, the id does not match the checkpoint, which is damage again.
    replace_node_id(files, dir, id, config.node_id)?;
    adoption::adopt(files, dir, store)?;
    waiting.serving.stop().await;
    Ok(())
}

/// The store of the damaged folder, and its records. `None` before and after they can be read.
type Salvaged = Arc<Mutex<Option<(Uuid, Arc<Logs>)>>>;

fn salvage_source() -> (Salvaged, SalvageSource) {
    let salvaged = Salvaged::default();
    let read = salvaged.clone();
    let source = move |caller: Uuid, query| {
        let opened = read.lock().clone().filter(|(store, _)| *store == caller);
        let (_, logs) = opened.ok_or_else(|| io::Error::other("the folder has no records of this store"))?;
        read_chunk(&logs, query)
    };
    (salvaged, Arc::new(source))
}

/// Opens the partition logs on a view that changes no file.
fn open_damaged(config: &Config, folder: &Folder) -> io::Result<Arc<Logs>> {
    let files = Arc::new(Overlay::new(folder.files.clone()));
    let (_, mut log_config) = settings::storage(config, &folder.dir);
    // Without the write-ahead log, only the large batches are missing.
    log_config.extents = salvage_extents(files.clone(), &folder.dir.join("wal"))
        .ok()
        .map(Arc::new);
    Logs::salvage(files, log_config)
}
