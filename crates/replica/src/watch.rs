//! Watches consensus: publishes status and gauges, takes checkpoints when they are due, and purges the log.
//!
//! Decisions are pure functions; one task acts on them when openraft's metrics change.

use crate::{
    handle::Status,
    limits::{LOG_CHECKPOINTS_KEPT, LOG_FREE_BYTES_MIN, LOG_MARK_EVERY, MEASURE_EVERY, NEWS_PAUSE},
    medium::Log,
    membership::Members,
    network::Served,
    retain::Retention,
    snapshot::on_disk,
    transfers::{LogUsage, Transfers},
    types::{Raft, TypeConfig, position},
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

/// Whether this node has applied what may have been committed before it started.
///
/// `tail` is where its log ended at the start. A leader may have truncated it since, so the smaller of `tail` and the current end `last` counts. `committed`
/// must come from a leader, not from this node's own disk.
pub(crate) fn has_recovered(tail: u64, last: u64, committed: u64, applied: u64) -> bool {
    let wanted = tail.min(last).max(1);
    committed >= wanted && applied >= wanted
}

/// Whether a checkpoint is due, by the bytes appended since the last one.
pub(crate) fn checkpoint_is_due(appended: u64, at_last: u64, every: u64) -> bool {
    appended.saturating_sub(at_last) >= every
}

/// The task that watches consensus.
pub(crate) struct Watcher {
    pub raft: Raft,
    pub log: Log,
    /// See [`has_recovered`].
    pub tail: u64,
    pub checkpoint_log_bytes: u64,
    pub status: watch::Sender<Status>,
    pub served: Arc<Served>,
    pub transfers: Arc<Transfers>,
    pub stop: CancellationToken,
    pub clock: Clock,
}

impl Watcher {
    /// Runs until the replica stops.
    pub async fn run(self) {
        let mut news = self.raft.metrics();
        let mut checkpointed = 0;
        let mut asked = None;
        let mut measured = None;
        let mut recovered = false;
        let mut kept = Retention::new(self.checkpoint_log_bytes.saturating_mul(LOG_CHECKPOINTS_KEPT));
        let mut purged = 0;
        loop {
            let now = news.borrow_and_update().clone();
            recovered = recovered || self.recovered(&now);
            self.status.send_if_modified(|status| {
                let new = status_of(&now, recovered, self.served.is_wiped());
                let differs = *status != new;
                *status = new;
                differs
            });
            let at = self.clock.now();
            if measured.is_none_or(|before| at >= before + MEASURE_EVERY) {
                measured = Some(at);
                self.measure(&now);
            }
            let appended = self.log.appended_bytes();
            // openraft begins no checkpoint while it takes one. So the request is repeated, or the log that grew meanwhile would stay.
            let is_missed = asked
                .is_some_and(|(since, upto)| at >= since + LOG_MARK_EVERY && position(now.snapshot.as_ref()) < upto);
            if is_missed || checkpoint_is_due(appended, checkpointed, self.checkpoint_log_bytes) {
                checkpointed = appended;
                asked = Some((at, position(now.last_applied.as_ref())));
                if let Err(error) = self.raft.trigger().snapshot().await {
                    tracing::warn!(%error, "no checkpoint is taken: consensus has stopped");
                }
            }
            let end = now.last_log_index.map_or(0, |index| index + 1);
            if kept.mark(at, end, appended) {
                let applied = position(now.last_applied.as_ref());
                self.served.checkpoints.discard_obsolete(applied, &self.served.leading.env.tasks);
                let upto = self.transfers.purge_to(&self.usage(&now, kept.spare(at), purged).await);
                if upto > purged {
                    purged = upto;
                    if let Err(error) = self.raft.trigger().purge_log(upto - 1).await {
                        tracing::warn!(%error, "the log is not purged: consensus has stopped");
                    }
                }
            }
            let fresh = async {
                // Entries age without new metrics too.
                let changed = timeout(LOG_MARK_EVERY, news.changed()).await;
                if self.clock.now() < at + NEWS_PAUSE {
                    sleep_until(at + NEWS_PAUSE).await;
                }
                changed
            };
            match self.stop.run_until_cancelled(fresh).await {
                Some(Ok(Ok(())) | Err(_)) => {}
                Some(Ok(Err(_))) | None => break,
            }
        }
        self.status.send_modify(|status| status.ready = false);
    }

    /// The state of the log, whose purge was requested up to `purged`.
    async fn usage(&self, now: &RaftMetrics<TypeConfig>, spare: u64, purged: u64) -> LogUsage {
        let start = position(now.purged.as_ref());
        let is_held = !self.transfers.is_idle() || start < purged;
        LogUsage {
            start,
            end: now.last_log_index.map_or(0, |index| index + 1),
            spare,
            checkpoint: position(now.snapshot.as_ref()),
            is_disk_low: is_held && matches!(self.log, Log::Files(_)) && self.is_disk_low().await,
            matched: now.replication.iter().flatten().map(|(id, last)| (*id, position(last.as_ref()))).collect(),
        }
    }

    /// Unknown free space counts as low, since releasing the log only costs another transfer.
    async fn is_disk_low(&self) -> bool {
        let checkpoints = Arc::clone(&self.served.checkpoints);
        let free = on_disk(&self.served.leading.env.tasks, move || checkpoints.free_bytes());
        match timeout(LOG_MARK_EVERY, free).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(free) => free < LOG_FREE_BYTES_MIN,
            Err(error) => {
                tracing::warn!(%error, "cannot read the free space of the log's disk");
                true
            }
        }
    }

    fn recovered(&self, now: &RaftMetrics<TypeConfig>) -> bool {
        let last = now.last_log_index.map_or(0, |index| index + 1);
        let committed = position(now.cluster_committed.as_ref());
        let applied = position(now.last_applied.as_ref());
        has_recovered(self.tail, last, committed, applied)
    }

    fn measure(&self, now: &RaftMetrics<TypeConfig>) {
        metrics::gauge!("bulkhead_replica_term").set(now.current_term as f64);
        metrics::gauge!("bulkhead_replica_applied_entries").set(position(now.last_applied.as_ref()) as f64);
        metrics::gauge!("bulkhead_replica_leads").set(if now.current_leader == Some(now.id) { 1.0 } else { 0.0 });
        metrics::gauge!("bulkhead_replica_log_syncs").set(self.log.syncs() as f64);
        metrics::gauge!("bulkhead_replica_log_bytes").set(self.log.disk_bytes() as f64);
    }
}

/// The status that openraft's metrics show.
pub(crate) fn status_of(now: &RaftMetrics<TypeConfig>, recovered: bool, wiped: bool) -> Status {
    let Members { members, learners, voters, slots } = Members::of(&now.membership_config);
    Status {
        leader: now.current_leader.map(NodeId),
        term: now.current_term,
        applied: position(now.last_applied.as_ref()),
        members,
        learners,
        voters,
        slots,
        ready: recovered && now.current_leader.is_some() && now.running_state.is_ok() && !wiped,
        wiped,
        failed: now.running_state.as_ref().err().map(ToString::to_string),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_recovered_once_a_leader_confirmed_its_log_and_it_applied_that() {
        for (what, recovered, tail, last, committed, applied) in [
            ("nothing is known", false, 0, 0, 0, 0),
            ("a fresh node heard of the first entry", true, 0, 1, 1, 1),
            ("the leader has confirmed an older entry only", false, 10, 10, 9, 9),
            ("confirmed, not applied", false, 10, 12, 10, 9),
            ("confirmed and applied", true, 10, 12, 10, 10),
            ("the tail was cut off and replaced by less", true, 10, 9, 9, 9),
            ("writes go on while it catches up", true, 10, 500, 400, 399),
        ] {
            assert_eq!(has_recovered(tail, last, committed, applied), recovered, "{what}");
        }
    }

    #[test]
    fn a_checkpoint_is_due_by_bytes() {
        assert!(!checkpoint_is_due(99, 0, 100));
        assert!(checkpoint_is_due(100, 0, 100));
        assert!(!checkpoint_is_due(150, 100, 100));
    }
}
