//! Keeps a starting node out of service until its index has the last checkpoint that the control plane knows.
//!
//! The node serves requests while the control plane does not reply, so that an outage of that stops no cell.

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
    /// Zero until the control plane has replied.
    at: AtomicU64,
    is_reached: AtomicBool,
}

impl AwaitedCheckpoint {
    pub fn new(config: &Config, index: IndexHandle) -> Self {
        let lookup = CheckpointLookup { cell: config.file.cell.clone(), node: config.file.node };
        Self { index, lookup, at: AtomicU64::new(0), is_reached: AtomicBool::new(false) }
    }

    pub fn is_missing(&self) -> bool {
        let at = self.at.load(Relaxed);
        if at == 0 || self.is_reached.load(Relaxed) {
            return false;
        }

        match cell_recovery::outdated_checkpoint(self.index.local().reader(), Timestamp(at)) {
            Ok(None) => self.is_reached.store(true, Relaxed),
            Ok(Some(_)) => {}
            Err(error) => tracing::error!(%error, "cannot read the last checkpoint"),
        }
        !self.is_reached.load(Relaxed)
    }

    /// Asks again until the checkpoint is reached, because the node may be expelled or written off meanwhile.
    pub async fn refresh(&self, client: &Client, control_plane: &[SocketAddr]) {
        if !self.is_missing() && self.is_reached.load(Relaxed) {
            return;
        }
        if let Ok(Some(fleet)) = self.index.local().fleet() {
            client.join_fleet(fleet);
        }

        let ask = |server| client.json(Method::POST, server, CHECKPOINT_PATH, Some(&self.lookup), LOOKUP_TIMEOUT);
        let mut replies: FuturesUnordered<_> = control_plane.iter().copied().map(ask).collect();
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(Timestamp(0)) => return self.is_reached.store(true, Relaxed),
                Ok(Timestamp(at)) => return self.at.store(at, Relaxed),
                Err(error) => tracing::debug!(%error, "cannot get the cell's last checkpoint"),
            }
        }
    }
}
