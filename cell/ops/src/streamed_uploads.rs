//! Counts the uploads whose bodies are being streamed to this node, so that they can finish before the account is
//! fenced (blocked in this cell for a move).
//!
//! A router cannot resend such a request once its body has started. Before a fence, new uploads are therefore blocked,
//! and running uploads get a short time to finish. This only saves clients a retry; the fence is correct without it.

use bulkhead_cell_limits::moves::UPLOADS_POLL_INTERVAL;
use bulkhead_model::{AccountId, Epoch};
use bulkhead_service::env::Clock;
use bulkhead_transfer::limits::{UPLOAD_BLOCK_TIMEOUT, UPLOAD_DRAIN_TIMEOUT};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};
use tokio::time::Instant;

type AccountEpoch = (AccountId, Epoch);

/// Whether the client sent an upload to a router or directly to the cell's endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryPoint {
    Router,
    CellEndpoint,
}

/// The streamed uploads of one node. Cheap to clone; clones share their state.
#[derive(Debug, Clone, Default)]
pub struct StreamedUploads(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    running_counts: BTreeMap<(AccountEpoch, EntryPoint), u64>,
    blocked_until: BTreeMap<(AccountEpoch, EntryPoint), Instant>,
}

/// A guard that counts an upload as running until the guard is dropped.
#[derive(Debug)]
pub struct RunningUploadGuard(StreamedUploads, (AccountEpoch, EntryPoint));

impl StreamedUploads {
    /// Registers an upload. Returns `None` if new uploads are blocked.
    pub fn try_start(
        &self,
        account_epoch: AccountEpoch,
        entry_point: EntryPoint,
        now: Instant,
    ) -> Option<RunningUploadGuard> {
        let mut state = self.0.lock();
        if state.blocked_until.get(&(account_epoch, entry_point)).is_some_and(|until| now < *until) {
            return None;
        }
        *state.running_counts.entry((account_epoch, entry_point)).or_default() += 1;
        Some(RunningUploadGuard(self.clone(), (account_epoch, entry_point)))
    }

    /// Blocks new uploads for [`UPLOAD_BLOCK_TIMEOUT`], and waits up to [`UPLOAD_DRAIN_TIMEOUT`] for the running ones.
    /// Returns whether any are still running.
    pub async fn block_and_wait_for_running(
        &self,
        account_epoch: AccountEpoch,
        entry_points: &[EntryPoint],
        clock: &Clock,
    ) -> bool {
        let now = clock.now();
        {
            let blocked = &mut self.0.lock().blocked_until;
            blocked.retain(|_, until| now < *until);
            blocked.extend(
                entry_points.iter().map(|entry_point| ((account_epoch, *entry_point), now + UPLOAD_BLOCK_TIMEOUT)),
            );
        }

        let has_running_uploads = || {
            entry_points
                .iter()
                .any(|entry_point| self.0.lock().running_counts.contains_key(&(account_epoch, *entry_point)))
        };

        while has_running_uploads() && clock.now() < now + UPLOAD_DRAIN_TIMEOUT {
            tokio::time::sleep(UPLOADS_POLL_INTERVAL).await;
        }
        has_running_uploads()
    }
}

impl Drop for RunningUploadGuard {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count_entry) = self.0.0.lock().running_counts.entry(self.1) {
            *count_entry.get_mut() -= 1;
            if *count_entry.get() == 0 {
                count_entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn wait_times_out_and_block_affects_only_its_epoch_and_entry_point() {
        let uploads = StreamedUploads::default();
        let clock = Clock::system();
        let account_epoch = |epoch| (AccountId::new(AccountId::FIRST).expect("in range"), Epoch(epoch));
        let started_at = clock.now();
        let upload_guard = uploads.try_start(account_epoch(1), EntryPoint::CellEndpoint, clock.now());
        assert!(uploads.block_and_wait_for_running(account_epoch(1), &[EntryPoint::CellEndpoint], &clock).await);
        assert!(uploads.try_start(account_epoch(1), EntryPoint::Router, clock.now()).is_some());
        assert!(clock.now() >= started_at + UPLOAD_DRAIN_TIMEOUT);
        assert!(
            uploads.try_start(account_epoch(1), EntryPoint::CellEndpoint, clock.now()).is_none()
                && uploads.try_start(account_epoch(3), EntryPoint::CellEndpoint, clock.now()).is_some()
        );

        assert!(
            uploads.try_start(account_epoch(1), EntryPoint::CellEndpoint, started_at + UPLOAD_BLOCK_TIMEOUT).is_some(),
            "the block expires by itself if the account is not fenced"
        );

        drop(upload_guard);
        let started_at = clock.now();
        assert!(!uploads.block_and_wait_for_running(account_epoch(1), &[EntryPoint::CellEndpoint], &clock).await);
        assert_eq!(clock.now(), started_at);
    }
}
