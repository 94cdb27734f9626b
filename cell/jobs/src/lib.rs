//! The background jobs of a node, one per module. The [`JobRunner`] runs them, and `bulkhead cell jobs` lists them.

pub mod access_key_uses;
pub mod census;
mod chunk_survey;
pub mod coding;
pub mod compact;
mod dates;
mod discarded_rows;
pub mod existing_object_encryption;
pub mod garbage;
pub mod journals;
pub mod lifecycle;
pub mod log_delivery;
pub mod named_keys;
pub mod outbox;
pub mod packs;
mod per_disk;
pub mod purge;
mod queues;
pub mod redundancy;
pub mod repair;
pub mod rewind;
pub mod root_keys;
pub mod scrub;
#[cfg(test)]
mod slow_disk_cell;
pub mod space;
pub mod space_report;
pub mod startup_reserve;
pub mod stats;
pub mod throttling;
pub mod ticks;
pub mod undo;
mod upgrade;
pub mod upload_epochs;
pub mod usage;
pub mod webhooks;

use bulkhead_cell_admission::AdmissionGate;
use bulkhead_cell_chunks::ChunkStore;
use bulkhead_cell_index::{
    command::{Command, CommandResponse, Rejection},
    day_length::DayLengthSource,
    index::{IndexHandle, RequestMetadata, SubmitError},
};
use bulkhead_cell_limits::TENANT_LOAD_PERCENT_MAX;
use bulkhead_cell_ops::{NodeContext, journal::Journals};
use bulkhead_model::{NodeId, blueprint::Capacity, raw_space::RawSpaceBudget};
use bulkhead_raft_store::{ReadError, StoreError};
pub use bulkhead_service::jobs::{Job, JobProgress, JobRunner};
use bulkhead_service::{Env, env::Tasks, settings::LiveSettings};
use stats::SharedJobState;
use std::{path::PathBuf, sync::Arc, time::Duration};
use throttling::TenantLoad;
use tokio::time::Instant;

/// The shared handles of the jobs that maintain a node's data. Cheap to clone.
#[derive(Clone)]
pub struct JobContext {
    pub index: IndexHandle,
    pub chunks: ChunkStore,
    pub stats: Arc<SharedJobState>,
    pub tenant_load: TenantLoad,
    pub settings: LiveSettings,
    pub env: Env,
    /// The grace period: how long unreferenced chunks are kept so that running reads can finish.
    pub grace_period: Duration,
}

/// The jobs that maintain a node's data, with their settings.
pub struct MaintenanceJobs {
    pub cx: JobContext,
    pub node: NodeId,
    /// The length of a day for lifecycle rules. Tests shorten it.
    pub day_length: DayLengthSource,
    /// The scrub job reads and verifies every stored byte within this period.
    pub scrub_period: Duration,
    /// The file in which older builds save the progress of the scrub job. This build saves each disk's progress and the
    /// list of damaged chunks in the same directory.
    pub legacy_scrub_file: PathBuf,
    /// Pause between two censuses.
    pub census_interval: Duration,
    /// Accounts whose data are to be deleted.
    pub purge_requests: purge::PurgeRequests,
    pub capacity: Capacity,
    /// `None` in a cell without erasure coding.
    pub raw_space_budget: Option<RawSpaceBudget>,
    pub spool: bulkhead_cell_ops::spool::Spool,
}

impl MaintenanceJobs {
    /// Starts all the jobs.
    pub fn start(self, runner: &JobRunner) {
        let Self {
            cx,
            node,
            day_length,
            scrub_period,
            legacy_scrub_file: scrub_file,
            census_interval,
            purge_requests,
            capacity,
            raw_space_budget,
            spool,
        } = self;

        let index = cx.index.clone();
        let env = cx.env.clone();
        runner.start(ticks::TickJob::new(index.clone(), env.clone()));
        runner.start(dates::DateCorrectionJob::new(index.clone(), env.clone()));
        runner.start(discarded_rows::DiscardedRowCleanup::new(index.clone(), env.clone()));
        runner.start(upload_epochs::UploadEpochRotation { index, env });
        if cx.chunks.is_standalone() {
            runner.start(upload_epochs::FullDiskEpochRotation(cx.clone()));
        }
        runner.start(space::SpaceController::new(cx.clone(), &capacity, raw_space_budget, spool));
        runner.start(space::IndexCompaction(cx.clone()));
        runner.start(garbage::GarbageCollector::new(cx.clone()));
        runner.start(census::Census::new(cx.clone(), census_interval));

        let damaged_chunks_file = scrub_file.with_file_name("damaged.json");
        runner.start(scrub::Scrub::new(cx.clone(), scrub_period, scrub_file));
        runner.start(repair::Repair::new(cx.clone(), Some(damaged_chunks_file)));
        runner.start(compact::Compaction::new(cx.clone()));
        runner.start(purge::PurgeJob::new(cx.clone(), purge_requests));
        runner.start(queues::QueueMaintenance::new(cx.clone(), capacity.clone()));
        runner.start(undo::UndoLogMaintenance::new(cx.clone(), capacity));
        runner.start(lifecycle::LifecycleJob::new(cx, day_length, node));
    }
}

/// Starts the jobs that complete the work of client requests in the background, such as usage metering, rewinds and
/// webhook delivery, and those that maintain encryption keys.
///
/// `key_file_and_cell_key` holds the path of the root key file and the cell key. `census_interval` is the pause between
/// two censuses (comparisons of a node's chunks with the index). The job that rewrites packs uses the same pause.
pub fn start_deferred_work_and_encryption_jobs(
    node_cx: &NodeContext,
    key_file_and_cell_key: (PathBuf, bulkhead_cell_index::cell_key::CellKey),
    census_interval: Duration,
    runner: &JobRunner,
) {
    let NodeContext { index, control_plane_client, keyring, env, .. } = node_cx.clone();
    runner.start(usage::UsageMetering::new(node_cx.traffic.clone(), index.clone(), env.clone()));
    runner.start(access_key_uses::AccessKeyUseRecorder {
        uses: node_cx.access_key_uses.clone(),
        index: index.clone(),
        env: env.clone(),
    });
    runner.start(rewind::RewindJob::new(index.clone(), control_plane_client.clone(), env.clone()));
    runner.start(outbox::OutboxDelivery::new(index.clone(), control_plane_client, env.clone()));

    runner.start(named_keys::NamedKeyMaintenance::new(
        index.clone(),
        keyring.clone(),
        node_cx.day_length.clone(),
        env.clone(),
    ));

    runner.start(root_keys::RootKeyMaintenance::new(keyring, key_file_and_cell_key, index, env));
    runner.start(existing_object_encryption::ExistingObjectEncryption::new(node_cx.clone()));
    runner.start(packs::PackRewriteJob::new(node_cx.clone(), census_interval));
    runner.start(webhooks::WebhookDispatcher::new(node_cx.clone()));
}

/// Starts the jobs that maintain the node's request journals and deliver access logs.
pub fn start_journal_jobs(
    node_cx: &NodeContext,
    journals: &Arc<Journals>,
    stats: &Arc<SharedJobState>,
    region: &str,
    runner: &JobRunner,
) {
    let NodeContext { index, chunks, settings, env, .. } = node_cx.clone();
    runner.start(journals::JournalMaintenance {
        journals: Arc::clone(journals),
        stats: Arc::clone(stats),
        index,
        chunks,
        settings,
        tasks: env.tasks,
    });
    runner.start(log_delivery::LogDelivery::new(node_cx.clone(), Arc::clone(journals), region.to_owned()));
}

/// Creates a job runner. Jobs that set `YIELDS_TO_TRAFFIC` slow down while tenant requests use much of the node's
/// capacity, or are delayed.
pub fn create_runner(admission: AdmissionGate, env: Env) -> JobRunner {
    JobRunner::new(env).with_busy_check(move || {
        admission.utilisation_percent() > TENANT_LOAD_PERCENT_MAX || admission.are_tenants_delayed()
    })
}

/// Why a job failed to read or change the index.
#[derive(Debug, thiserror::Error)]
pub enum IndexError {
    #[error("the index cannot be read: {0}")]
    Store(#[from] StoreError),
    #[error("the index cannot be read: {0}")]
    Read(#[from] ReadError),
    #[error("a command was not committed: {0}")]
    Submit(#[from] SubmitError),
    #[error("a command was refused: {0}")]
    Rejected(#[from] Rejection),
}

/// Executes a command on the index.
async fn execute(index: &IndexHandle, command: Command, deadline: Instant) -> Result<CommandResponse, IndexError> {
    Ok(index.execute(RequestMetadata::default(), command, deadline).await??)
}

/// Runs a slow read of the index on a separate thread, so that it does not delay requests.
async fn read_blocking<T: Send + 'static>(
    tasks: &Tasks,
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    match tasks.run_blocking_work(work).await {
        Ok(result) => result,
        Err(error) => Err(StoreError::Store(format!("the read did not finish: {error}"))),
    }
}
