//! Keeps a starting node out of service until its index contains the last freshness marker that the control plane knows
//! of. A freshness marker is a timestamp that the control plane writes to the index. A node without the last one may
//! have outdated data, for example from an old disk snapshot.
//!
//! The node serves requests as long as the control plane has not replied, so that a control plane outage does not stop
//! the cell.

use crate::config::Config;
use bulkhead_cell_index::{cell_recovery, index::IndexHandle};
use bulkhead_cell_limits::endpoint::LOOKUP_TIMEOUT;
use bulkhead_model::{
    Timestamp,
    api::endpoint::{FRESHNESS_MARKER_PATH, FreshnessMarkerLookup},
};
use bulkhead_service::client::Client;
use futures::{StreamExt as _, stream::FuturesUnordered};
use http::Method;
use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

pub struct RequiredFreshnessMarker {
    index: IndexHandle,
    lookup: FreshnessMarkerLookup,
    /// The time of the freshness marker that the index must contain. Zero until the control plane has replied.
    required_marker_time: AtomicU64,
    is_requirement_met: AtomicBool,
}

impl RequiredFreshnessMarker {
    pub fn new(config: &Config, index: IndexHandle) -> Self {
        let lookup = FreshnessMarkerLookup { cell: config.file.cell.clone(), node: config.file.node };
        Self { index, lookup, required_marker_time: AtomicU64::new(0), is_requirement_met: AtomicBool::new(false) }
    }

    pub fn is_missing_from_index(&self) -> bool {
        let required_marker_time = self.required_marker_time.load(Relaxed);
        if required_marker_time == 0 || self.is_requirement_met.load(Relaxed) {
            return false;
        }

        match cell_recovery::outdated_freshness_marker(
            self.index.local_view().reader(),
            Timestamp(required_marker_time),
        ) {
            Ok(None) => self.is_requirement_met.store(true, Relaxed),
            Ok(Some(_)) => {}
            Err(error) => tracing::error!(%error, "cannot read the last freshness marker"),
        }
        !self.is_requirement_met.load(Relaxed)
    }

    /// Asks the control plane for the required freshness marker, unless the index already contains it. The query is
    /// repeated because the requirement is dropped if the node is expelled or the cell is written off in the meantime.
    pub async fn refresh(&self, client: &Client, control_plane: &[SocketAddr]) {
        if !self.is_missing_from_index() && self.is_requirement_met.load(Relaxed) {
            return;
        }
        if let Ok(Some(fleet)) = self.index.local_view().fleet_id() {
            client.set_fleet_id(fleet);
        }

        let request =
            |server| client.call_json(Method::POST, server, FRESHNESS_MARKER_PATH, Some(&self.lookup), LOOKUP_TIMEOUT);
        let mut replies: FuturesUnordered<_> = control_plane.iter().copied().map(request).collect();
        while let Some(reply) = replies.next().await {
            match reply {
                Ok(Timestamp(0)) => return self.is_requirement_met.store(true, Relaxed),
                Ok(Timestamp(required_marker_time)) => {
                    return self.required_marker_time.store(required_marker_time, Relaxed);
                }
                Err(error) => tracing::debug!(%error, "cannot get the cell's last freshness marker"),
            }
        }
    }
}
