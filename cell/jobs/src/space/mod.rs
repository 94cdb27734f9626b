//! Keeps space free on the disks and within the cell's capacity, so that uploads succeed while the live data fits.
//!
//! Each node measures its space, makes a [decision](plan::decide) and exchanges [reports] with the others. It publishes
//! the result as a [`SpacePolicy`], which the garbage, compaction, coding, journal and undo jobs follow. This job
//! deletes nothing itself.

mod garbage_survey;
pub mod plan;
mod reports;
#[cfg(test)]
mod tests;

use super::{IndexError, Job, JobContext, JobProgress, execute, read_blocking, upgrade::FULL_FREE_MARGIN};
use bulkhead_cell_index::{
    blob_liveness::BlobLiveness, command::Command, index::IndexHandle, keys, raw_usage::UnfreedGarbage,
    running_reads::UnreadGarbage,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    space::{
        INDEX_COMPACTION_PAUSE_FACTOR, INDEX_COMPACTION_PAUSE_MIN, MISSED_ROUNDS_UNTIL_READS_ARE_IGNORED, RECLAIM_TIME,
        SHORT_SPACE_INTERVAL, SPACE_INTERVAL,
    },
};
use bulkhead_cell_ops::spool::Spool;
use bulkhead_model::{Timestamp, blueprint::Capacity, raw_space::RawSpaceBudget};
use bulkhead_raft_store::StoreError;
use garbage_survey::GarbageSurvey;
use parking_lot::Mutex;
use plan::{Decision, Observation};
use reports::{NodeReport, ReportExchange};
use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::Notify, time::Instant};

/// The copies in a raw size. An AZ stores a third of it, whether the data is replicated or coded.
const AZS_PER_RAW_BYTE: u64 = 3;

/// The controller's latest result. The default gives up nothing.
#[derive(Debug, Clone, Default)]
pub struct SpacePolicy {
    /// `None` until the first measurement.
    pub decision: Option<Decision>,
    /// The disk space that the undo logs may take, if a majority of the nodes has reported its space.
    pub history_bytes_max: Option<u64>,
    /// The garbage that no node reads. It only grows, so a freed chunk never counts as needed again.
    pub unread_garbage: Arc<UnreadGarbage>,
    /// The rate at which uploads fill one of this node's disks.
    pub disk_bytes_per_second: u64,
}

impl SpacePolicy {
    pub fn is_space_short(&self) -> bool {
        self.decision.is_some_and(|decision| decision.is_space_short)
    }

    /// Returns the pause of a job that reclaims space.
    pub fn pause(&self, usual_pause: Duration) -> Duration {
        if self.is_space_short() { SHORT_SPACE_INTERVAL } else { usual_pause }
    }
}

/// The state that the controller shares with the other jobs.
#[derive(Debug, Default)]
pub struct SharedSpaceState {
    policy: Mutex<SpacePolicy>,
    pub(crate) garbage_progress: Mutex<GarbageProgress>,
    /// When a blob last had both copies and shards, or a compaction of the index last made files obsolete.
    reclaimed_at: Mutex<Option<Instant>>,
    /// Notified when the garbage job may be able to free more.
    pub(crate) garbage_became_unread: Arc<Notify>,
}

impl SharedSpaceState {
    pub fn policy(&self) -> SpacePolicy {
        self.policy.lock().clone()
    }

    fn add_unread_garbage(&self, garbage: &UnreadGarbage) {
        let mut policy = self.policy.lock();
        policy.unread_garbage = Arc::new(policy.unread_garbage.union(garbage));
        self.garbage_became_unread.notify_one();
    }
}

/// The progress of the garbage job.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct GarbageProgress {
    pub freed_before: Timestamp,
    /// The raw bytes of the earlier garbage that the job has left for running reads.
    pub in_use_raw_bytes: u64,
}

pub struct SpaceController {
    cx: JobContext,
    capacity_bytes: u64,
    raw_space_budget: Option<RawSpaceBudget>,
    spool: Spool,
    exchange: Arc<ReportExchange>,
    survey: GarbageSurvey,
    /// The index's time in the previous step.
    index_time: Timestamp,
    /// The total of uploaded bytes at the steps of the last [`RECLAIM_TIME`].
    upload_totals: VecDeque<(Instant, u64)>,
    observation: Observation,
}

impl SpaceController {
    pub fn new(cx: JobContext, capacity: &Capacity, raw_space_budget: Option<RawSpaceBudget>, spool: Spool) -> Self {
        let exchange = Arc::<ReportExchange>::default();
        cx.index.replica().add_peer_status_exchange(exchange.clone());
        Self {
            cx,
            capacity_bytes: capacity.bytes,
            raw_space_budget,
            spool,
            exchange,
            survey: GarbageSurvey::default(),
            index_time: Timestamp::default(),
            upload_totals: VecDeque::new(),
            observation: Observation::default(),
        }
    }

    /// Returns the average rate of this node's uploads in the last [`RECLAIM_TIME`].
    fn measure_upload_rate(&mut self) -> u64 {
        let now = self.cx.env.clock.now();
        let total_bytes = self.cx.chunks.upload_pacer().total_bytes();
        self.upload_totals.retain(|(measured_at, _)| *measured_at + RECLAIM_TIME >= now);
        self.upload_totals.push_back((now, total_bytes));
        self.upload_totals.front().map_or(0, |(_, bytes)| (total_bytes - bytes) / RECLAIM_TIME.as_secs())
    }

    /// Surveys the garbage, and reads the cell's sizes from the same state of the index, because history turns into
    /// garbage. Returns `None` while there is more garbage than one step counts.
    async fn observe_index(&mut self, oldest_view_time: Timestamp) -> Result<Option<Observation>, StoreError> {
        let JobContext { index, stats, env, grace_period, .. } = self.cx.clone();
        let budget = self.raw_space_budget;
        let mut survey = std::mem::take(&mut self.survey);
        let (survey, observation) = read_blocking(&env.tasks, move || {
            let liveness = BlobLiveness::new(index.local_view(), grace_period)?;
            survey.check_reads(&liveness, index.running_reads(), oldest_view_time)?;
            let is_complete = survey.count(&liveness)?;
            let progress = *stats.space.garbage_progress.lock();
            let garbage_raw_bytes = survey.unfreed_raw_bytes(progress.freed_before);
            let observation = is_complete
                .then(|| observe_sizes(&index, &liveness, budget, garbage_raw_bytes, progress.in_use_raw_bytes));
            Ok((survey, observation.transpose()?))
        })
        .await?;

        self.survey = survey;
        Ok(observation)
    }

    /// Combines the reports of all members into this node's policy.
    fn publish_policy(&self, decision: Decision, reports: &[Option<NodeReport>], node_rate: u64) {
        let JobContext { chunks, stats, .. } = &self.cx;
        let cell_rate = self.observation.written_bytes_per_second;
        let requests: Vec<_> = reports.iter().map(|report| report.as_ref()?.request).collect();
        let request = plan::majority_request(&requests);
        chunks.upload_pacer().set_pace(plan::upload_pace(request, node_rate, cell_rate, reports.len() as u64));

        let extent_bytes = self.observation.disks.map_or(0, |disks| disks.extent_bytes);
        let disks_per_az = extent_bytes / chunks.local_store().extent_bytes() * self.observation.nodes_per_az;
        let mut policy = stats.space.policy.lock();
        policy.decision = Some(decision);
        policy.history_bytes_max = request.map(|request| request.history_bytes_max);
        policy.disk_bytes_per_second = cell_rate / disks_per_az.max(1);
    }
}

/// Returns the garbage that no node reads, or `None` if that is unknown. `missed_rounds` has an entry for each report.
///
/// A node that has been silent for long is left out, provided that a majority has reported. At worst, one of its reads
/// fails and is retried. A node that responds without a report, as release 0.1.0 does, is never left out.
fn unread_by_all(
    reports: Vec<Option<NodeReport>>,
    missed_rounds: impl IntoIterator<Item = u32>,
    index_time: Timestamp,
) -> Option<UnreadGarbage> {
    if reports.iter().flatten().count() <= reports.len() / 2 {
        return None;
    }

    let mut sets = Vec::new();
    for (report, missed_rounds) in reports.into_iter().zip(missed_rounds) {
        match report {
            // A report from the future was made before the index's time was set back, or by a node that is ahead.
            Some(report) if report.unread_garbage.released_before > index_time => sets.push(UnreadGarbage::default()),
            Some(report) => sets.push(report.unread_garbage),
            None if missed_rounds >= MISSED_ROUNDS_UNTIL_READS_ARE_IGNORED => {}
            None => return None,
        }
    }
    sets.into_iter().reduce(UnreadGarbage::intersection)
}

/// Reads the sizes of the cell's data, and tells the admission of uploads how much of the garbage is left.
fn observe_sizes(
    index: &IndexHandle,
    liveness: &BlobLiveness<bulkhead_raft_store::View>,
    budget: Option<RawSpaceBudget>,
    garbage_raw_bytes: u64,
    in_use_raw_bytes: u64,
) -> Result<Observation, StoreError> {
    let view = liveness.view();
    let cell_state = keys::meta::cell_state().get(view.reader())?.unwrap_or_default();
    let mut raw_usage = view.raw_usage()?;
    let unfreed_raw_bytes = garbage_raw_bytes + in_use_raw_bytes;
    index.set_unfreed_garbage(UnfreedGarbage {
        raw_bytes: unfreed_raw_bytes,
        of_raw_bytes: raw_usage.garbage_raw_bytes,
    });
    raw_usage.garbage_raw_bytes = unfreed_raw_bytes;

    Ok(Observation {
        stored_bytes: cell_state.stored_bytes() + budget.map_or(0, |budget| budget.replication_overhead(raw_usage)),
        history_bytes: plan::history_bytes(cell_state.undo_logs.size),
        history_body_bytes: cell_state.undo_logs.size.bytes,
        garbage_bytes: garbage_raw_bytes / AZS_PER_RAW_BYTE + raw_usage.copies_and_shards,
        garbage_in_use_bytes: in_use_raw_bytes / AZS_PER_RAW_BYTE,
        index_garbage_bytes: index.replica().reclaimable_bytes()?,
        is_reclaiming: raw_usage.copies_and_shards > 0,
        is_raw_space_low: budget.is_some_and(|budget| budget.is_low_on_space(raw_usage)),
        ..Observation::default()
    })
}

impl Job for SpaceController {
    const NAME: &'static str = "space";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let JobContext { index, chunks, stats, env, .. } = self.cx.clone();
        let index_time = index.local_view().last_command_time()?;
        let previous_time = std::mem::replace(&mut self.index_time, index_time);
        if index_time < previous_time {
            // The index's time was set back, so new garbage has times that were already checked.
            self.survey = GarbageSurvey::default();
            self.exchange.publish(NodeReport::default());
            *stats.space.policy.lock() = SpacePolicy::default();
        }

        index.running_reads().expire_transfer_pins(env.clock.now());
        let oldest_view_time = index.running_reads().oldest_view_time(index_time);
        let Some(sizes) = self.observe_index(oldest_view_time).await? else { return Ok(Duration::ZERO) };

        let status = index.replica().status();
        let members: Vec<_> = status.members.iter().map(|member| member.node).collect();
        let az_count = status.members.iter().map(|member| &member.az).collect::<BTreeSet<_>>().len();
        let reports = self.exchange.reports_of(&members, chunks.node());
        let node_rate = self.measure_upload_rate();
        let now = env.clock.now();
        if sizes.is_reclaiming {
            *stats.space.reclaimed_at.lock() = Some(now);
        }
        let is_reclaiming = stats.space.reclaimed_at.lock().is_some_and(|time| now < time + RECLAIM_TIME);

        // Measure the disks last. Garbage that is freed meanwhile then counts twice, which drops no history.
        self.observation = Observation {
            disks: chunks.local_store().space_for_chunks().filter(|_| status.is_ready),
            index_disk_free_bytes: chunks.local_store().index_disk_free_and_total_bytes().0,
            spooled_bytes: if chunks.local_store().does_index_disk_accept_chunks() {
                self.spool.used_bytes()
            } else {
                0
            },
            are_dead_bytes_known: stats.snapshot().census.ended_at.is_some(),
            is_upgrade_unfinished: !FULL_FREE_MARGIN.is_open_at(index.replica().format_version()),
            nodes_per_az: members.len().div_ceil(az_count.max(1)) as u64,
            capacity_bytes: self.capacity_bytes,
            is_reclaiming,
            written_bytes_per_second: reports.iter().flatten().map(|report| report.uploaded_bytes_per_second).sum(),
            ..sizes
        };

        let decision = plan::decide(&self.observation);
        self.exchange.publish(NodeReport {
            request: decision.request,
            uploaded_bytes_per_second: node_rate,
            is_space_short: decision.is_space_short,
            unread_garbage: self.survey.unread.clone(),
        });
        let reports = self.exchange.reports_of(&members, chunks.node());
        let is_any_node_short = reports.iter().flatten().any(|report| report.is_space_short);
        self.publish_policy(decision, &reports, node_rate);

        let missed_rounds = members.iter().map(|node| chunks.missed_status_rounds(*node));
        let unread_garbage = unread_by_all(reports, missed_rounds, index_time);
        if decision.is_space_short
            && let Some(unread_garbage) = &unread_garbage
        {
            stats.space.add_unread_garbage(unread_garbage);
        }

        // Only commands advance the index's time, and the newest garbage cannot be freed until it has advanced.
        let is_garbage_stuck = is_any_node_short && unread_garbage.is_some() && sizes.garbage_bytes > 0;
        if is_garbage_stuck && index_time == previous_time && index.replica().is_leader() {
            execute(&index, Command::ExpireGarbage { rows: Vec::new() }, env.clock.now() + COMMIT_TIMEOUT).await?;
        }
        Ok(if is_any_node_short { SHORT_SPACE_INTERVAL } else { SPACE_INTERVAL })
    }

    fn progress(&self) -> JobProgress {
        let disks = self.observation.disks.unwrap_or_default();
        let policy = self.cx.stats.space.policy();
        let counts = [
            ("free bytes", disks.free_bytes.max(0).unsigned_abs()),
            ("dead bytes", disks.dead_bytes),
            ("garbage bytes", self.observation.garbage_bytes),
            ("deleted blobs being read", self.survey.unread.in_use.len() as u64),
        ];
        JobProgress { activity: if policy.is_space_short() { "reclaiming" } else { "" }.to_owned(), ..counts.into() }
    }
}

/// Frees the space of deleted inline bodies while space is short. The index would otherwise do so only after many more
/// writes, for which there may be no space.
pub struct IndexCompaction(pub JobContext);

impl Job for IndexCompaction {
    const NAME: &'static str = "index compaction";
    type Error = StoreError;

    async fn step(&mut self) -> Result<Duration, StoreError> {
        let JobContext { index, stats, env, .. } = &self.0;
        let started_at = env.clock.now();
        if let Some(bytes_min) = stats.space.policy().decision.and_then(|decision| decision.compact_index_from_bytes)
            && index.replica().reclaim_large_values(bytes_min, &env.tasks).await?
        {
            *stats.space.reclaimed_at.lock() = Some(env.clock.now());
            return Ok(INDEX_COMPACTION_PAUSE_MIN);
        }
        Ok(INDEX_COMPACTION_PAUSE_MIN.max((env.clock.now() - started_at) * INDEX_COMPACTION_PAUSE_FACTOR))
    }
}
