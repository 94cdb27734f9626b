//! Holds a view of this node's state for each node that is merging, and serves its rows.

use super::replay::earlier_view;
use crate::{
    limits::{MERGE_HOLD_TIMEOUT, MERGE_PAGE_BYTES, MERGE_POSITION_WAIT},
    log_pins::LogPinGuard,
    machine::StoreError,
    network::PeerServer,
    store::{DamageMarker, RowPage, View, files::DeletableDir},
    types::{LogId, position_after},
};
use bulkhead_service::env::UnfinishedTaskError;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::time::{Instant, timeout};

/// A request from a merging node. On the wire it is preceded by that node's id. Add new variants only at the end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum MergeCall {
    /// Holds a view of the state after exactly `position` entries, in place of the caller's earlier one.
    Hold { position: u64 },
    /// Keeps the caller's view, if it has one, for another [`MERGE_HOLD_TIMEOUT`].
    Renew,
    /// Reads from the caller's view, provided that it ends with the entry `log_id`.
    Read { log_id: LogId, family: String, from: Bytes },
    /// Like `Hold`, but a node that has passed `position` recreates that state, which can take minutes.
    HoldOrReplay { position: u64 },
}

/// The response to a [`MergeCall`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum MergeReply {
    Held(LogId),
    /// The node has already applied this many entries, which is more than the requested number.
    Passed(u64),
    Renewed,
    Page(RowPage),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum HolderError {
    #[error("the index has diverged from the other nodes")]
    Diverged,
    #[error("the node has not reached the requested log position")]
    PositionNotReached,
    #[error("the node's checkpoint and log no longer lead to the requested log position")]
    HistoryMissing,
    #[error("the node holds no view at the requested log position")]
    NotHeld,
    #[error("there is no column family {0}")]
    UnknownFamily(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Interrupted(#[from] UnfinishedTaskError),
}

struct HeldView {
    view: Arc<View>,
    /// The files of a replayed state. Keep this field after `view`, which must be closed before they are deleted.
    _replay_dir: Option<DeletableDir>,
    log_id: LogId,
    /// Keeps the entries that a node needs after it has installed the merged copy.
    log_pin: LogPinGuard,
    renewed_at: Instant,
}

/// The views that this node holds.
#[derive(Default)]
pub(crate) struct HeldViews {
    by_merging_node: Mutex<BTreeMap<u64, HeldView>>,
    was_called: AtomicBool,
}

impl HeldViews {
    /// Releases the views that have not been renewed in time.
    pub fn release_expired(&self, now: Instant) {
        self.by_merging_node.lock().retain(|_, held| now < held.renewed_at + MERGE_HOLD_TIMEOUT);
    }

    /// Returns whether a merging node has called since this was last asked.
    pub fn take_was_called(&self) -> bool {
        self.was_called.swap(false, Ordering::Relaxed)
    }
}

/// Holds `view` for the node `caller`, provided that the view includes exactly `position` entries.
async fn hold(
    server: &PeerServer,
    caller: u64,
    position: u64,
    view: View,
    replay_dir: Option<DeletableDir>,
) -> Result<MergeReply, HolderError> {
    let env = &server.leader_ops.env;
    let (log_id, view) = env.tasks.run_blocking_work(move || (view.last_log_id(), view)).await?;
    let log_id = log_id?.ok_or(HolderError::PositionNotReached)?;
    if position_after(Some(&log_id)) != position {
        return Ok(MergeReply::Passed(position_after(Some(&log_id))));
    }

    let log_pin = server.log_pins.pin_for_transfer(caller, position);
    let held = HeldView { view: Arc::new(view), _replay_dir: replay_dir, log_id, log_pin, renewed_at: env.clock.now() };
    let replaced = server.held_views.by_merging_node.lock().insert(caller, held);
    env.tasks.run_blocking_work(move || drop(replaced)).await?;
    Ok(MergeReply::Held(log_id))
}

/// Executes a call from the node `caller`, which may be this one.
pub(crate) async fn handle_call(server: &PeerServer, caller: u64, call: MergeCall) -> Result<MergeReply, HolderError> {
    let env = &server.leader_ops.env;
    let store = &server.leader_ops.format_gate.store;
    let views = &server.held_views.by_merging_node;
    server.held_views.was_called.store(true, Ordering::Relaxed);
    // The wrong rows of such a state have valid checksums.
    if store.database().damage_marker().is_some_and(DamageMarker::has_diverged) {
        return Err(HolderError::Diverged);
    }

    match call {
        MergeCall::HoldOrReplay { position } if position < store.applied_position() => {
            let (view, dir) = Box::pin(earlier_view(server, position)).await?;
            hold(server, caller, position, view, Some(dir)).await
        }
        MergeCall::Hold { position } | MergeCall::HoldOrReplay { position } => {
            let view = timeout(MERGE_POSITION_WAIT, store.request_view(position)).await;
            let view = view.ok().and_then(Result::ok).ok_or(HolderError::PositionNotReached)?;
            hold(server, caller, position, view, None).await
        }
        MergeCall::Renew => {
            if let Some(held) = views.lock().get_mut(&caller) {
                held.renewed_at = env.clock.now();
                held.log_pin.record_progress();
            }
            Ok(MergeReply::Renewed)
        }
        MergeCall::Read { log_id, family: name, from } => {
            let view =
                views.lock().get(&caller).filter(|held| held.log_id == log_id).map(|held| Arc::clone(&held.view));
            let view = view.ok_or(HolderError::NotHeld)?;
            let family = store.all_families().find(|family| family.name == name);
            let family = family.ok_or(HolderError::UnknownFamily(name))?;
            let page = env.tasks.run_blocking_work(move || view.read_page(family, &from, MERGE_PAGE_BYTES)).await??;
            Ok(MergeReply::Page(page))
        }
    }
}
