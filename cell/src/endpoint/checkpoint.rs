//! Keeps a starting node out of service until its index contains the last checkpoint that the control plane knows of. A
//! node without that checkpoint may have outdated data, for example from an old disk snapshot.
//!
//! The node serves requests as long as the control plane has not replied, so that a control plane outage does not stop
//! the cell.

use crate::config::Config;
use bulkhead_cell_index::{cell_recovery, index::IndexHandle};
use bulkhead_cell_limits::endpoint::LOOKUP_TIMEOUT;
use bulkhead_model::{
    Timestamp,
    api::endpoint::{CHECKPOINT_PATH, CheckpointLookup},
};
use bulkhead_service::client::Client;
use futures::{StreamExt as _, stream::FuturesUnordered};
use http::Method;
use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

pub struct AwaitedCheckpoint {
    index: IndexHandle,
    lookup: CheckpointLookup,
    /// The time of the checkpoint that the index must contain. Zero until the control plane has replied.
    checkpoint_time: AtomicU64,
    is_reached: AtomicBool,
}

impl AwaitedCheckpoint {
    pub fn new(config: &Config, index: IndexHandle) -> Self {
        let lookup = CheckpointLookup { cell: config.file.cell.clone(), node: config.file.node };
        Self { index, lookup, checkpoint_time: AtomicU64::new(0), is_reached: AtomicBool::new(false) }
    }

    pub fn is_missing(&self) -> bool {
        let checkpoint_time = self.checkpoint_time.load(Relaxed);
        if checkpoint_time == 0 || self.is_reached.load(Relaxed) {
            return false;
        }

        match cell_recovery::outdated_checkpoint(self.index.local_view().reader(), Timestamp(checkpoint_time)) {
            Ok(None) => self.is_reached.store(true, Relaxed),
            Ok(Some(_)) => {}
            Err(error) => tracing::error!(%error, "cannot read the last checkpoint"),
        }
        !self.is_reached.load(Relaxed)
    }

    /// Asks the control plane for the required checkpoint, unless the index already contains it. The query is repeated
    /// because the requirement is dropped if the node is expelled or the cell is written off in the meantime.
    pub async fn refresh(&self, client: &Client, control_plane: &[SocketAddr]) {
        if !self.is_missing() && self.is_reached.load(Relaxed) {
            return;
        }
        if let Ok(Some(fleet)) = self.index.local_view().fleet_id() {
            client.set_fleet_id(fleet);
        }

        let request =
            |server| client.call_json(Method::POST, server, CHECKPOINT_PATH, Some(&self.lookup), LOOKUP_TIMEOUT);
        let mut replies: FuturesUnordered<_> = control_plane.iter().copied().map(request).collect();
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(Timestamp(0)) => return self.is_reached.store(true, Relaxed),
                Ok(Timestamp(checkpoint_time)) => return self.checkpoint_time.store(checkpoint_time, Relaxed),
                Err(error) => tracing::debug!(%error, "cannot get the cell's last checkpoint"),
            }
        }
    }
}
