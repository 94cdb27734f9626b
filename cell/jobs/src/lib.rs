//! Background jobs of a node: one file each. The [`Runner`] runs them, and `bulkhead cell jobs` lists them.

pub mod census;
pub mod coding;
pub mod compact;
pub mod epochs;
pub mod figures;
pub mod garbage;
pub mod journals;
pub mod key_uses;
pub mod lifecycle;
pub mod log_delivery;
pub mod named_keys;
pub mod old_objects;
pub mod outbox;
pub mod pace;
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
mod slow_cell;
pub mod start_room;
mod survey;
mod sweep;
pub mod ticks;
pub mod undo;
pub mod usage;
pub mod webhooks;

use bulkhead_cell_admission::Admission;
use bulkhead_cell_chunks::ChunkStore;
use bulkhead_cell_index::{
    command::{Command, Done, Refusal},
    day::Days,
    index::{IndexHandle, Origin, SubmitError},
};
use bulkhead_cell_limits::USED_PERCENT_MAX;
use bulkhead_cell_ops::{NodeContext, journal::Journals};
use bulkhead_model::{NodeId, blueprint::Capacity, raw_space::RawBudget};
use bulkhead_replica::{ReadError, StoreError};
pub use bulkhead_service::jobs::{Job, Progress, Runner};
use bulkhead_service::{Env, env::Tasks, settings::Live};
use figures::Figures;
use pace::Tenants;
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::time::Instant;

/// What the jobs that maintain a node's data work with. Cheap to clone.
#[derive(Clone)]
pub struct Context {
    pub index: IndexHandle,
    pub chunks: ChunkStore,
    pub figures: Arc<Figures>,
    pub tenants: Tenants,
    pub settings: Live,
    pub env: Env,
    /// How long released bytes are kept.
    pub grace: Duration,
}

/// The jobs that maintain a node's data, with their settings.
pub struct Jobs {
    pub cx: Context,
    pub node: NodeId,
    /// The length of a day for lifecycle rules.
    pub days: Days,
    /// Every byte is read within this period.
    pub scrub: Duration,
    /// Where older builds save the progress of scrub. Each disk's progress and the damage found are saved next to it.
    pub scrub_file: PathBuf,
    /// Pause between two censuses.
    pub census: Duration,
    /// Accounts whose data are to be deleted.
    pub purges: purge::Purges,
    pub capacity: Capacity,
    /// `None` in a replicated cell.
    pub raw_budget: Option<RawBudget>,
}

impl Jobs {
    /// Starts all of them.
    pub fn start(self, runner: &Runner) {
        let Self { cx, node, days, scrub, scrub_file, census, purges, capacity, raw_budget } = self;
        let index = cx.index.clone();
        let env = cx.env.clone();
        runner.start(ticks::Ticks::new(index.clone(), env.clone()));
        runner.start(sweep::Sweep::new(index.clone(), env.clone()));
        runner.start(epochs::Epochs { index, env });
        runner.start(garbage::Garbage::new(cx.clone()));
        runner.start(census::Census::new(cx.clone(), census));
        let damage_file = scrub_file.with_file_name("damaged.json");
        runner.start(scrub::Scrub::new(cx.clone(), scrub, scrub_file));
        runner.start(repair::Repair::new(cx.clone(), Some(damage_file)));
        runner.start(compact::Compaction::new(cx.clone()));
        runner.start(purge::PurgeAccounts::new(cx.clone(), purges));
        runner.start(queues::KeepQueues::new(cx.clone(), capacity.clone()));
        runner.start(undo::KeepUndoLogs::new(cx.clone(), capacity, raw_budget));
        runner.start(lifecycle::Passes::new(cx, days, node));
    }
}

/// Starts the jobs that finish the work of requests and maintain encryption keys.
///
/// `key_source` is the file of root keys and the cell key. `census` is the pause between two censuses.
pub fn start_request_jobs(cell: &NodeContext, key_source: (PathBuf, [u8; 32]), census: Duration, runner: &Runner) {
    let NodeContext { index, names, keyring, env, .. } = cell.clone();
    runner.start(usage::KeepUsage::new(cell.traffic.clone(), index.clone(), env.clone()));
    runner.start(key_uses::RecordKeyUses { uses: cell.key_uses.clone(), index: index.clone(), env: env.clone() });
    runner.start(rewind::Rewinds::new(index.clone(), names.clone(), env.clone()));
    runner.start(outbox::Outbox::new(index.clone(), names, env.clone()));
    runner.start(named_keys::KeepNamedKeys::new(index.clone(), keyring.clone(), cell.days.clone(), env.clone()));
    runner.start(root_keys::KeepRootKeys::new(keyring, key_source, index, env));
    runner.start(old_objects::EncryptOldObjects::new(cell.clone()));
    runner.start(packs::RewritePacks::new(cell.clone(), census));
    runner.start(webhooks::Webhooks::new(cell.clone()));
}

/// Starts the jobs that maintain the node's request journals and deliver access logs.
pub fn start_journal_jobs(cell: &NodeContext, journals: &Arc<Journals>, region: &str, runner: &Runner) {
    let NodeContext { index, settings, env, .. } = cell.clone();
    runner.start(journals::KeepJournals { journals: Arc::clone(journals), index, settings, tasks: env.tasks });
    runner.start(log_delivery::LogDelivery::new(cell.clone(), Arc::clone(journals), region.to_owned()));
}

/// A runner whose yielding jobs slow down while tenants use most of the node.
pub fn runner(admission: Admission, env: Env) -> Runner {
    Runner::new(env).yielding_while(move || admission.utilisation() > USED_PERCENT_MAX)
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
    Refused(#[from] Refusal),
}

/// Changes the index.
async fn execute(index: &IndexHandle, command: Command, deadline: Instant) -> Result<Done, IndexError> {
    Ok(index.execute(Origin::default(), command, deadline).await??)
}

/// Runs a longer read of the index on a thread where it does not delay requests.
async fn blocking<T: Send + 'static>(
    tasks: &Tasks,
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    match tasks.blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(StoreError::Store(format!("the read did not finish: {error}"))),
    }
}
