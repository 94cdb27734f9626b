//! The parts of backups, restores and repairs that handle tenant data. They run on transfer workers.
//!
//! A task returns any problem that it finds in the cell or the backup target inside a [`Report`]. A [`TaskError`] means
//! only that the worker could not run the job, and does not indicate damaged data.

use super::repository::{
    BackupError, ChainHandle, MissingFiles, SecretsKey,
    reader::{BackupReader, DamagedBlobs, ObjectSelection},
    repair::Repair,
    writer::{self, AccountInfo, ExportSource},
};
use crate::{
    limits::backups::{BACKUP_RETRY_PAUSE_MAX, PROGRESS_REPORT_INTERVAL, WRITE_RETRY_PAUSE_INITIAL},
    task::{Task, TaskContext, TaskError},
};
use bulkhead_api::{BackupPoint, RestoreOutcome};
use bulkhead_model::Epoch;
use bulkhead_transfer::{chain_scan::ObjectFilter, damage::LostChunk};
use futures::{FutureExt as _, future::BoxFuture};
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report<S> {
    pub state: S,
    pub result: Result<(), BackupError>,
    /// The files that the worker found to be missing or too short. The control plane checks them with
    /// [`super::repository::BackupRepository::confirm_missing_files`].
    #[serde(rename = "gaps")]
    pub missing_files: MissingFiles,
}

impl<S> Report<S> {
    fn progress(state: S) -> Self {
        Self { state, result: Ok(()), missing_files: MissingFiles::new() }
    }
}

type TaskFuture<S> = BoxFuture<'static, Result<Report<S>, TaskError>>;

fn to_declined_error(error: BackupError) -> TaskError {
    TaskError::Declined(error.to_string())
}

/// Adds a backup to a chain. Reports a transient failure as progress, and retries until it is stopped.
#[derive(Clone, Serialize, Deserialize)]
pub struct WriteBackup {
    pub chain: ChainHandle,
    #[serde(rename = "secrets")]
    pub secrets_key: SecretsKey,
    pub account: AccountInfo,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WriteBackupState {
    #[serde(rename = "bytes")]
    pub copied_bytes: u64,
    #[serde(rename = "point")]
    pub backup_point: Option<BackupPoint>,
}

impl Task for WriteBackup {
    const KIND: &'static str = "back-up";
    const RUNS_WITHOUT_LEADER: bool = true;
    const STORES_TIMESTAMPS: bool = true;
    type Report = Report<WriteBackupState>;

    fn run(self, task_context: TaskContext<Self::Report>) -> TaskFuture<WriteBackupState> {
        Box::pin(async move {
            let [cell_client] = task_context.cell_clients()?;
            let copied_bytes = &AtomicU64::new(0);
            let _memory_reservation = task_context.throttle.window.reserve_backup().await;
            let (repository, _) = self.chain.open(&task_context.env).await.map_err(to_declined_error)?;
            repository.check_writable().await.map_err(to_declined_error)?;

            let export_source = ExportSource {
                cell_client,
                account: &self.account,
                secrets_key: &self.secrets_key,
                throttle: &task_context.throttle,
                copied_bytes,
            };

            let state_with =
                |backup_point| WriteBackupState { copied_bytes: copied_bytes.load(Ordering::Relaxed), backup_point };
            let mut pause = WRITE_RETRY_PAUSE_INITIAL;
            loop {
                let mut attempt = writer::write(&repository, &self.chain, &export_source).boxed();
                let result = loop {
                    tokio::select! {
                        result = &mut attempt => break result,
                        () = task_context.env.clock.sleep_coarse(PROGRESS_REPORT_INTERVAL) => (task_context.report_progress)(Report::progress(state_with(None))),
                    }
                };

                let report = Report {
                    state: state_with(result.clone().ok()),
                    result: result.map(drop),
                    missing_files: repository.missing_files(),
                };

                let Err(BackupError::Unavailable(error)) = &report.result else { return Ok(report) };
                tracing::warn!(account = %cell_client.account, why = error, "the backup was interrupted");
                (task_context.report_progress)(report);
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(BACKUP_RETRY_PAUSE_MAX);
            }
        })
    }
}

/// Verifies a backup chain by reading it back, so that older chains can be removed.
#[derive(Clone, Serialize, Deserialize)]
pub struct VerifyChain {
    pub chain: ChainHandle,
}

impl Task for VerifyChain {
    const KIND: &'static str = "verify-backup";
    const RUNS_WITHOUT_LEADER: bool = false;
    type Report = Report<()>;

    fn run(self, task_context: TaskContext<Self::Report>) -> TaskFuture<()> {
        Box::pin(async move {
            let (repository, chain) = self.chain.open(&task_context.env).await.map_err(to_declined_error)?;
            let result = chain.verify(&repository).await;
            Ok(Report { state: (), result, missing_files: repository.missing_files() })
        })
    }
}

/// Like [`VerifyChain`], but also reads the chunks of a chain that was verified before. A drill uses it for a chain
/// that is not signed.
#[derive(Clone, Serialize, Deserialize)]
pub struct ReadBackChain(pub ChainHandle);

impl Task for ReadBackChain {
    const KIND: &'static str = "read-back-backup";
    const RUNS_WITHOUT_LEADER: bool = false;
    type Report = Report<()>;

    fn run(self, task_context: TaskContext<Self::Report>) -> TaskFuture<()> {
        Box::pin(async move {
            let (repository, chain) = self.0.open(&task_context.env).await.map_err(to_declined_error)?;
            let result = chain.verify_completely(&repository).await;
            Ok(Report { state: (), result, missing_files: repository.missing_files() })
        })
    }
}

/// Sends a signed chain's pages, and a sample of its chunks, to a cell that authenticates them.
#[derive(Clone, Serialize, Deserialize)]
pub struct AuthenticateChain(pub ChainHandle);

impl Task for AuthenticateChain {
    const KIND: &'static str = "authenticate-backup";
    const RUNS_WITHOUT_LEADER: bool = false;
    type Report = Report<()>;

    fn run(self, task_context: TaskContext<Self::Report>) -> TaskFuture<()> {
        Box::pin(async move {
            let [cell_client] = task_context.cell_clients()?;
            let (repository, chain) = self.0.open(&task_context.env).await.map_err(to_declined_error)?;
            let result = chain.authenticate_in_cell(&repository, cell_client).await;
            Ok(Report { state: (), result, missing_files: repository.missing_files() })
        })
    }
}

/// Sends all of a signed chain to a cell, which checks it as in a restore but stores nothing.
#[derive(Clone, Serialize, Deserialize)]
pub struct CheckChain(pub ChainHandle);

impl Task for CheckChain {
    const KIND: &'static str = "check-backup";
    const RUNS_WITHOUT_LEADER: bool = false;
    type Report = Report<()>;

    fn run(self, task_context: TaskContext<Self::Report>) -> TaskFuture<()> {
        Box::pin(async move {
            let [cell_client] = task_context.cell_clients()?;
            let (repository, chain) = self.0.open(&task_context.env).await.map_err(to_declined_error)?;
            let result = chain.check_like_restore(&repository, cell_client).await;
            Ok(Report { state: (), result, missing_files: repository.missing_files() })
        })
    }
}

/// Restores a backup chain into the account's copy that started at `copy_epoch`. Stops before a page (batch of
/// metadata) with damaged blobs, because the control plane must first record which objects are skipped.
#[derive(Clone, Serialize, Deserialize)]
pub struct RestoreAccount {
    pub chain: ChainHandle,
    #[serde(rename = "secrets")]
    pub secrets_key: SecretsKey,
    #[serde(rename = "began")]
    pub copy_epoch: Epoch,
    /// The outcome of the restore so far, from earlier runs of this task.
    pub outcome: RestoreOutcome,
    /// The damaged blobs at which the previous run of this task stopped. The control plane has recorded the affected
    /// objects, so this run skips the blobs.
    #[serde(rename = "skip")]
    pub blobs_to_skip: Option<DamagedBlobs>,
    #[serde(default)]
    pub is_drill: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RestoreState {
    pub outcome: RestoreOutcome,
    pub has_found_damage: bool,
    /// Set if the task has stopped before a page that has damaged blobs.
    #[serde(rename = "lost")]
    pub damaged_blobs: Option<DamagedBlobs>,
}

impl RestoreState {
    fn progress(outcome: &RestoreOutcome) -> Report<Self> {
        Report::progress(Self { outcome: outcome.clone(), has_found_damage: false, damaged_blobs: None })
    }
}

impl Task for RestoreAccount {
    const KIND: &'static str = "restore-account";
    const RUNS_WITHOUT_LEADER: bool = false;
    type Report = Report<RestoreState>;

    fn run(self, task_context: TaskContext<Self::Report>) -> TaskFuture<RestoreState> {
        Box::pin(async move {
            let [cell_client] = task_context.cell_clients()?;
            let mut outcome = self.outcome;
            let (repository, chain) = self.chain.open(&task_context.env).await.map_err(to_declined_error)?;
            let reader =
                BackupReader::new(&repository, &chain, cell_client, task_context.throttle.clone(), self.is_drill);
            let progress = |outcome: &RestoreOutcome| (task_context.report_progress)(RestoreState::progress(outcome));
            let result = reader
                .import_pages((self.copy_epoch, &self.secrets_key), self.blobs_to_skip, &mut outcome, &progress)
                .await;

            let state = RestoreState {
                outcome,
                has_found_damage: reader.has_found_damage(),
                damaged_blobs: result.clone().ok().flatten(),
            };

            Ok(Report { state, result: result.map(drop), missing_files: repository.missing_files() })
        })
    }
}

/// Reports the key of a locked object among those that a restore selects, if there is one.
#[derive(Clone, Serialize, Deserialize)]
pub struct FindLockedObject {
    pub chain: ChainHandle,
    pub filter: ObjectFilter,
}

impl Task for FindLockedObject {
    const KIND: &'static str = "find-locked-object";
    const RUNS_WITHOUT_LEADER: bool = false;
    type Report = Report<Option<String>>;

    fn run(self, task_context: TaskContext<Self::Report>) -> TaskFuture<Option<String>> {
        Box::pin(async move {
            let [cell_client] = task_context.cell_clients()?;
            let (repository, chain) = self.chain.open(&task_context.env).await.map_err(to_declined_error)?;
            let result = chain.find_locked_object(&repository, cell_client, self.filter).await;
            let state = result.clone().ok().flatten();
            Ok(Report { state, result: result.map(drop), missing_files: repository.missing_files() })
        })
    }
}

/// Restores objects into a bucket. The reported counts include objects that an earlier attempt restored.
#[derive(Clone, Serialize, Deserialize)]
pub struct RestoreObjects {
    pub chain: ChainHandle,
    #[serde(rename = "wanted")]
    pub selection: ObjectSelection,
}

impl Task for RestoreObjects {
    const KIND: &'static str = "restore-objects";
    const RUNS_WITHOUT_LEADER: bool = false;
    type Report = Report<RestoreState>;

    fn run(self, task_context: TaskContext<Self::Report>) -> TaskFuture<RestoreState> {
        self.restore(task_context, false)
    }
}

/// Like [`RestoreObjects`], but also restores retention periods and legal holds.
#[derive(Clone, Serialize, Deserialize)]
pub struct RestoreLockedObjects(pub RestoreObjects);

impl Task for RestoreLockedObjects {
    const KIND: &'static str = "restore-locked-objects";
    const RUNS_WITHOUT_LEADER: bool = false;
    type Report = Report<RestoreState>;

    fn run(self, task_context: TaskContext<Self::Report>) -> TaskFuture<RestoreState> {
        self.0.restore(task_context, true)
    }
}

impl RestoreObjects {
    fn restore(
        self,
        task_context: TaskContext<Report<RestoreState>>,
        restores_object_locks: bool,
    ) -> TaskFuture<RestoreState> {
        Box::pin(async move {
            let [cell_client] = task_context.cell_clients()?;
            let mut outcome = RestoreOutcome::default();
            let (repository, chain) = self.chain.open(&task_context.env).await.map_err(to_declined_error)?;
            let reader = BackupReader::new(&repository, &chain, cell_client, task_context.throttle.clone(), false);
            let progress = |outcome: &RestoreOutcome| (task_context.report_progress)(RestoreState::progress(outcome));
            let result = reader.restore_objects(&self.selection, restores_object_locks, &mut outcome, &progress).await;
            let state = RestoreState { outcome, has_found_damage: reader.has_found_damage(), damaged_blobs: None };
            Ok(Report { state, result, missing_files: repository.missing_files() })
        })
    }
}

/// Repairs a cell's lost chunks from a backup or from another cell. Reports the ids of the repaired chunks.
#[derive(Clone, Serialize, Deserialize)]
pub struct RepairChunks {
    #[serde(rename = "lost")]
    pub lost_chunks: Vec<LostChunk>,
    /// The backup chain to search for intact copies. If `None`, another cell is searched instead, and the job needs
    /// two cell clients: first one for the cell to search, then one for the cell to repair.
    pub chain: Option<ChainHandle>,
}

impl Task for RepairChunks {
    const KIND: &'static str = "repair-chunks";
    const RUNS_WITHOUT_LEADER: bool = false;
    type Report = Report<Vec<(u128, u32)>>;

    fn run(self, task_context: TaskContext<Self::Report>) -> TaskFuture<Vec<(u128, u32)>> {
        Box::pin(async move {
            let Some(handle) = self.chain else {
                let [source, cell_client] = task_context.cell_clients()?;
                let mut repair = Repair {
                    cell_client: cell_client.clone(),
                    lost_chunks: self.lost_chunks,
                    repaired_ids: Vec::new(),
                };
                let result = repair.search_cell(source).await;
                return Ok(Report { state: repair.repaired_ids, result, missing_files: MissingFiles::new() });
            };

            let [cell_client] = task_context.cell_clients()?;
            let (repository, chain) = handle.open(&task_context.env).await.map_err(to_declined_error)?;
            let mut repair =
                Repair { cell_client: cell_client.clone(), lost_chunks: self.lost_chunks, repaired_ids: Vec::new() };
            let result = repair.search_chain(&repository, &chain).await;
            Ok(Report { state: repair.repaired_ids, result, missing_files: repository.missing_files() })
        })
    }
}
