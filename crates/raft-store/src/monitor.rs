//! Monitors the Raft instance: publishes its status and gauges, takes checkpoints when they are due, and purges the
//! log.
//!
//! The decisions are made by pure functions. One task calls them, and acts on the results, whenever openraft's metrics
//! change.

use crate::{
    handle::RaftStatus,
    limits::{
        GAUGE_UPDATE_INTERVAL, LOG_FREE_BYTES_MIN, LOG_KEPT_CHECKPOINT_INTERVALS_MAX, LOG_SAMPLE_INTERVAL,
        METRICS_POLL_INTERVAL_MIN,
    },
    log_pins::{LogPins, LogPurgeInputs},
    log_retention::LogRetention,
    medium::Log,
    membership::GroupNodes,
    network::PeerServer,
    snapshot::run_blocking,
    types::{Raft, TypeConfig, position_after},
};
use bulkhead_model::NodeId;
use bulkhead_service::env::Clock;
use openraft::{RaftMetrics, async_runtime::watch::WatchReceiver};
use std::sync::Arc;
use tokio::{
    sync::watch,
    time::{sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

/// Returns whether this node has applied all entries that may have been committed before it started.
///
/// `initial_log_end` is the end of the log at startup. A leader may have truncated the log since then, so the smaller
/// of `initial_log_end` and the current `log_end` is used. `committed` must come from a leader, not from this node's
/// own disk.
pub(crate) fn has_applied_initial_log(initial_log_end: u64, log_end: u64, committed: u64, applied: u64) -> bool {
    let required_position = initial_log_end.min(log_end).max(1);
    committed >= required_position && applied >= required_position
}

/// Whether a checkpoint is due, by the bytes appended since the last one.
pub(crate) fn is_checkpoint_due(appended_bytes: u64, appended_at_last_checkpoint: u64, interval_bytes: u64) -> bool {
    appended_bytes.saturating_sub(appended_at_last_checkpoint) >= interval_bytes
}

/// The task that monitors the Raft instance.
pub(crate) struct RaftMonitor {
    pub raft: Raft,
    pub log: Log,
    /// The end of the log at startup. See [`has_applied_initial_log`].
    pub initial_log_end: u64,
    pub checkpoint_log_bytes: u64,
    pub status: watch::Sender<RaftStatus>,
    pub server: Arc<PeerServer>,
    pub log_pins: Arc<LogPins>,
    pub stop: CancellationToken,
    pub clock: Clock,
}

impl RaftMonitor {
    /// Runs until the replica stops.
    pub async fn run(self) {
        let mut metrics_receiver = self.raft.metrics();
        let mut appended_at_last_checkpoint = 0;
        let mut last_checkpoint_request = None;
        let mut gauges_updated_at = None;
        let mut has_caught_up = false;
        let mut retention =
            LogRetention::new(self.checkpoint_log_bytes.saturating_mul(LOG_KEPT_CHECKPOINT_INTERVALS_MAX));
        let mut purged_to = 0;

        loop {
            let raft_metrics = metrics_receiver.borrow_and_update().clone();
            has_caught_up = has_caught_up
                || self.has_caught_up_since_start(&raft_metrics)
                    && self.server.leader_ops.format_gate.has_floor_format();
            self.status.send_if_modified(|status| {
                let new_status = status_from_metrics(&raft_metrics, has_caught_up, self.server.must_be_replaced());
                let has_changed = *status != new_status;
                *status = new_status;
                has_changed
            });

            let now = self.clock.now();
            if gauges_updated_at.is_none_or(|updated_at| now >= updated_at + GAUGE_UPDATE_INTERVAL) {
                gauges_updated_at = Some(now);
                self.update_gauges(&raft_metrics);
                self.server.held_views.release_expired(now);
            }

            let appended_bytes = self.log.appended_bytes();
            // openraft ignores a checkpoint request while it is taking a checkpoint. The request is therefore repeated,
            // because otherwise the entries that were appended meanwhile would not be purged.
            let is_checkpoint_overdue = last_checkpoint_request.is_some_and(|(requested_at, requested_position)| {
                now >= requested_at + LOG_SAMPLE_INTERVAL
                    && position_after(raft_metrics.snapshot.as_ref()) < requested_position
            });

            if is_checkpoint_overdue
                || is_checkpoint_due(appended_bytes, appended_at_last_checkpoint, self.checkpoint_log_bytes)
            {
                appended_at_last_checkpoint = appended_bytes;
                last_checkpoint_request = Some((now, position_after(raft_metrics.last_applied.as_ref())));
                if let Err(error) = self.raft.trigger().snapshot().await {
                    tracing::warn!(%error, "no checkpoint is taken: consensus has stopped");
                }
            }

            let log_end = raft_metrics.last_log_index.map_or(0, |index| index + 1);
            if retention.record_sample(now, log_end, appended_bytes) {
                let applied = position_after(raft_metrics.last_applied.as_ref());
                self.server.checkpoints.discard_obsolete_transfer(applied, &self.server.leader_ops.env.tasks);
                // Entries are retained for followers. Without any, they would only take space and slow down a restart.
                let past_retention = retention.purgeable_entry_count(now);
                let is_sole_node = raft_metrics.membership_config.membership().nodes().count() == 1;
                let purgeable_before = if is_sole_node { log_end } else { past_retention };
                let purge_inputs = self.purge_inputs(&raft_metrics, purgeable_before, purged_to).await;
                let purge_to = self.log_pins.compute_purge_position(&purge_inputs);

                if purge_to > purged_to {
                    purged_to = purge_to;
                    if let Err(error) = self.raft.trigger().purge_log(purge_to - 1).await {
                        tracing::warn!(%error, "the log is not purged: consensus has stopped");
                    }
                }
            }

            let next_metrics = async {
                // Wake up after a timeout even if the metrics do not change, because entries become old enough to purge
                // as time passes.
                let changed = timeout(LOG_SAMPLE_INTERVAL, metrics_receiver.changed()).await;
                if self.clock.now() < now + METRICS_POLL_INTERVAL_MIN {
                    sleep_until(now + METRICS_POLL_INTERVAL_MIN).await;
                }
                changed
            };

            match self.stop.run_until_cancelled(next_metrics).await {
                Some(Ok(Ok(())) | Err(_)) => {}
                Some(Ok(Err(_))) | None => break,
            }
        }

        self.status.send_modify(|status| status.is_ready = false);
    }

    /// Collects the values that decide how far the log may be purged. `purged_to` is the position up to which a purge
    /// has already been requested.
    async fn purge_inputs(
        &self,
        raft_metrics: &RaftMetrics<TypeConfig>,
        purgeable_before: u64,
        purged_to: u64,
    ) -> LogPurgeInputs {
        let log_start = position_after(raft_metrics.purged.as_ref());
        let has_pinned_entries = !self.log_pins.is_empty() || log_start < purged_to;
        LogPurgeInputs {
            log_start,
            log_end: raft_metrics.last_log_index.map_or(0, |index| index + 1),
            purgeable_before,
            checkpoint_position: position_after(raft_metrics.snapshot.as_ref()),
            is_disk_low: has_pinned_entries && matches!(self.log, Log::Files(_)) && self.is_disk_low().await,
            matched_by_follower: raft_metrics
                .replication
                .iter()
                .flatten()
                .map(|(id, last_matched)| (*id, position_after(last_matched.as_ref())))
                .collect(),
        }
    }

    /// Returns whether the log's disk is nearly full. If the free space cannot be read, the disk counts as full: the
    /// only cost is that a lagging follower may need another checkpoint.
    async fn is_disk_low(&self) -> bool {
        let checkpoints = Arc::clone(&self.server.checkpoints);
        let free_space_query = run_blocking(&self.server.leader_ops.env.tasks, move || checkpoints.free_bytes());
        match timeout(LOG_SAMPLE_INTERVAL, free_space_query).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(free_bytes) => free_bytes < LOG_FREE_BYTES_MIN,
            Err(error) => {
                tracing::warn!(%error, "cannot read the free space of the log's disk");
                true
            }
        }
    }

    fn has_caught_up_since_start(&self, raft_metrics: &RaftMetrics<TypeConfig>) -> bool {
        let log_end = raft_metrics.last_log_index.map_or(0, |index| index + 1);
        let committed = position_after(raft_metrics.cluster_committed.as_ref());
        let applied = position_after(raft_metrics.last_applied.as_ref());
        has_applied_initial_log(self.initial_log_end, log_end, committed, applied)
    }

    fn update_gauges(&self, raft_metrics: &RaftMetrics<TypeConfig>) {
        metrics::gauge!("bulkhead_replica_term").set(raft_metrics.current_term as f64);
        metrics::gauge!("bulkhead_replica_applied_entries")
            .set(position_after(raft_metrics.last_applied.as_ref()) as f64);
        metrics::gauge!("bulkhead_replica_leads").set(if raft_metrics.current_leader == Some(raft_metrics.id) {
            1.0
        } else {
            0.0
        });

        metrics::gauge!("bulkhead_replica_log_syncs").set(self.log.sync_count() as f64);
        metrics::gauge!("bulkhead_replica_log_bytes").set(self.log.disk_bytes() as f64);
    }
}

/// Returns the status that corresponds to openraft's metrics.
pub(crate) fn status_from_metrics(
    raft_metrics: &RaftMetrics<TypeConfig>,
    has_caught_up: bool,
    must_be_replaced: bool,
) -> RaftStatus {
    let GroupNodes { members, learners, voters, slots } = GroupNodes::from_stored(&raft_metrics.membership_config);
    RaftStatus {
        leader: raft_metrics.current_leader.map(NodeId),
        term: raft_metrics.current_term,
        applied_entries: position_after(raft_metrics.last_applied.as_ref()),
        members,
        learners,
        voters,
        slots,
        is_ready: has_caught_up
            && raft_metrics.current_leader.is_some()
            && raft_metrics.running_state.is_ok()
            && !must_be_replaced,
        must_be_replaced,
        fatal_error: raft_metrics.running_state.as_ref().err().map(ToString::to_string),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_has_caught_up_once_its_initial_log_is_committed_and_applied() {
        for (case, expected, initial_log_end, log_end, committed, applied) in [
            ("nothing is known", false, 0, 0, 0, 0),
            ("a fresh node heard of the first entry", true, 0, 1, 1, 1),
            ("the leader has confirmed an older entry only", false, 10, 10, 9, 9),
            ("confirmed, not applied", false, 10, 12, 10, 9),
            ("confirmed and applied", true, 10, 12, 10, 10),
            ("the tail was cut off and replaced by less", true, 10, 9, 9, 9),
            ("writes go on while it catches up", true, 10, 500, 400, 399),
        ] {
            assert_eq!(has_applied_initial_log(initial_log_end, log_end, committed, applied), expected, "{case}");
        }
    }

    #[test]
    fn checkpoint_is_due_after_enough_appended_bytes() {
        assert!(!is_checkpoint_due(99, 0, 100));
        assert!(is_checkpoint_due(100, 0, 100));
        assert!(!is_checkpoint_due(150, 100, 100));
    }
}
