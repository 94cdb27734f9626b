//! Keeps the node's [trusted time](bulkhead_model::clock): restores it at startup, saves it, and compares it with that
//! of the other members.
//!
//! The time is saved outside the replicated state, so it does not depend on the data format: in a file, and with the
//! next applied entry also in the database. Downtime counts as a jump, because the trusted time continues from the
//! saved value. A failure to save can only make that value older.

mod storage;

pub(crate) use storage::{SavedTime, TrustedTimeStorage};

use crate::{
    PeerStatusExchange, Replica,
    limits::{TRUSTED_TIME_CHECK_INTERVAL, TRUSTED_TIME_SAVE_INTERVAL},
    network::wire,
    store::PendingTime,
};
use bulkhead_model::{NodeId, Timestamp, clock::ClockReport, text};
use bulkhead_service::Env;
use futures::FutureExt as _;
use parking_lot::Mutex;
use std::{io, sync::Arc};
use storage::SavedState;
use tokio::time::Instant;

pub(crate) struct TrustedTimeKeeper {
    storage: TrustedTimeStorage,
    pending_copy: PendingTime,
    env: Env,
    /// Held during a save, so that an older value cannot overwrite a newer one.
    save_lock: tokio::sync::Mutex<()>,
    /// The reports of the members that responded in the last round.
    peer_reports: Mutex<Vec<(NodeId, ClockReport)>>,
}

impl Replica {
    /// Makes this node's clock keep a trusted time, until the replica stops. `stored_time` is the time of the last
    /// command in the state. Must be called before anything reads the expiry time, and before [`Replica::peer_api`].
    pub async fn keep_trusted_time(&self, stored_time: Timestamp) {
        let keeper = Arc::clone(&self.inner.trusted_time);
        let copy = self.inner.store.trusted_time_copy().map_or_else(
            |error| {
                tracing::error!(%error, "cannot read the copy of the trusted time");
                SavedState::Damaged
            },
            |copy| copy.map_or(SavedState::Missing, SavedState::Intact),
        );
        keeper.restore(copy, stored_time).await;
        self.add_peer_status_exchange(Arc::<TrustedTimeKeeper>::clone(&keeper));
        let task = self.inner.stop_token.clone().run_until_cancelled_owned(keeper.run(stored_time));
        self.inner.env.tasks.spawn("replica.trusted_time", task.map(drop));
    }

    /// Puts the trusted time on stable storage now.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub async fn save_trusted_time(&self) -> io::Result<()> {
        self.inner.trusted_time.save().await
    }

    /// Returns what the other members last reported about their clocks.
    pub fn peer_clock_reports(&self) -> Vec<(NodeId, ClockReport)> {
        self.inner.trusted_time.peer_reports.lock().clone()
    }
}

impl TrustedTimeKeeper {
    pub fn new(storage: TrustedTimeStorage, pending_copy: PendingTime, env: Env) -> Arc<Self> {
        Arc::new(Self {
            storage,
            pending_copy,
            env,
            save_lock: tokio::sync::Mutex::default(),
            peer_reports: Mutex::default(),
        })
    }

    async fn restore(&self, copy: SavedState, stored_time: Timestamp) {
        let clock = &self.env.clock;
        match (self.storage.load(&self.env.tasks).await, copy) {
            (SavedState::Intact(saved), _) | (_, SavedState::Intact(saved)) => {
                clock.set_trusted_time(saved.time, saved.tracked_since);
            }
            (SavedState::Damaged, _) | (_, SavedState::Damaged) if stored_time > Timestamp::default() => {
                tracing::warn!("the saved trusted time is unreadable; using the time of the last change instead");
                clock.set_trusted_time(stored_time, stored_time);
            }
            (SavedState::Damaged | SavedState::Missing, _) => self.start_if_new(stored_time),
        }
    }

    /// Gives a node without a saved time its first one. A node that has yet to agree on the time with its peers waits,
    /// so that it does not start from a clock that they outvote.
    fn start_if_new(&self, stored_time: Timestamp) {
        let clock = &self.env.clock;
        if clock.report().is_none() && !clock.may_be_wrong() {
            let time = clock.unchecked_time().max(stored_time);
            clock.set_trusted_time(time, time);
        }
    }

    async fn run(self: Arc<Self>, stored_time: Timestamp) {
        let clock = &self.env.clock;
        let mut had_jumped = false;
        let mut last_saved_at: Option<Timestamp> = None;
        loop {
            self.start_if_new(stored_time);
            clock.follow_clock();
            if let Some(report) = clock.report() {
                publish(report, had_jumped);
                had_jumped = report.jump().is_some();

                // The trusted time moves by more than the interval when a jump is confirmed, which is thus saved too.
                let is_save_due = last_saved_at.is_none_or(|saved_at| {
                    u128::from(saved_at.0.abs_diff(report.trusted_time.0)) >= TRUSTED_TIME_SAVE_INTERVAL.as_millis()
                });
                if is_save_due {
                    last_saved_at = Some(report.trusted_time);
                    if let Err(error) = self.save().await {
                        tracing::warn!(%error, "cannot save the trusted time; a restart may count as a clock jump");
                    }
                }
            }

            clock.sleep_coarse(TRUSTED_TIME_CHECK_INTERVAL).await;
        }
    }

    async fn save(&self) -> io::Result<()> {
        let _saving = self.save_lock.lock().await;
        let Some(ClockReport { trusted_time, tracked_since, .. }) = self.env.clock.report() else { return Ok(()) };
        let saved = SavedTime { time: trusted_time, tracked_since };
        *self.pending_copy.lock() = Some(saved);
        self.storage.save(saved, &self.env.tasks).await
    }
}

/// Updates the metric, and logs the start and the end of a jump.
fn publish(report: ClockReport, had_jumped: bool) {
    let ahead_seconds = (report.clock_time.0 as f64 - report.trusted_time.0 as f64) / 1e3;
    metrics::gauge!("bulkhead_clock_jump_seconds").set(ahead_seconds);

    match report.jump() {
        Some(jump) if !had_jumped => tracing::warn!(
            by = %text::format_duration(jump.size()),
            forward = jump.is_forward(),
            "the clock has jumped, or the server was off; locks, objects and backups expire by the earlier time until \
             the clock is corrected or you run `bulkhead clock confirm`"
        ),
        None if had_jumped => tracing::info!("the clock is trusted again"),
        Some(_) | None => {}
    }
}

impl PeerStatusExchange for TrustedTimeKeeper {
    fn name(&self) -> &'static str {
        "trusted time"
    }

    fn build_request(&self, _node_count: usize) -> Vec<u8> {
        Vec::new()
    }

    fn respond(&self, _request: &[u8]) -> Option<Vec<u8>> {
        wire::encode(&self.env.clock.report()?).ok().map(Vec::from)
    }

    fn on_responses(&self, responses: Vec<(NodeId, Option<Vec<u8>>)>, _requested_at: Instant) {
        let decode = |(node, response): (NodeId, Option<Vec<u8>>)| Some((node, wire::decode(&response?).ok()?));
        let reports: Vec<(NodeId, ClockReport)> = responses.into_iter().filter_map(decode).collect();
        for (_, report) in &reports {
            self.env.clock.compare_with(*report);
        }
        *self.peer_reports.lock() = reports;
    }
}

#[cfg(test)]
mod tests;
