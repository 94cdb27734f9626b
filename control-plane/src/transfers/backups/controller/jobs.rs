//! Runs the [tasks](bulkhead_worker::backups::task) of backups and restores on transfer workers.

use crate::{
    cell_client::tickets::TransferAccess,
    context::Context,
    dispatch::{Job, JobUpdate},
};
use bulkhead_api::BackupPoint;
use bulkhead_transfer::{
    CellClient, backup,
    call::TransferFailure,
    terms::{ChainPurpose, JobTerms},
    ticket::TicketGrant,
};
use bulkhead_worker::{
    backups::{
        repository::{
            BackupError, BackupRepository, ChainHandle, SecretsKey, backup::BackupSource, writer::AccountInfo,
        },
        task::{Report, WriteBackup},
    },
    task::Task,
};

/// Maps a job failure to `Unavailable`, because a failed job does not show that the backup is damaged.
pub(super) fn to_unavailable_error(failure: TransferFailure) -> BackupError {
    BackupError::Unavailable(failure.to_string())
}

pub(super) fn cell_access(cell_client: &CellClient, grant: TicketGrant, terms: Option<JobTerms>) -> TransferAccess {
    TransferAccess { cell: cell_client.cell.clone(), account: cell_client.account, grant, peer_cell: None, terms }
}

/// Creates a job whose task needs the key that encrypts the secrets in a backup chain. The cell normally seals
/// (encrypts) that key, so that a transfer worker never sees it. If the cell cannot, the job runs only on the control
/// plane's built-in worker.
pub(super) async fn create_job_with_secrets_key<T: Task>(
    cx: &Context,
    (repository, chain): (&BackupRepository, ChainHandle),
    access: TransferAccess,
    build_task: impl FnOnce(ChainHandle, SecretsKey) -> T,
) -> Result<Job<T>, BackupError> {
    let key = repository.secrets_key(&chain)?;
    let sealed_key =
        cx.cell_admin.seal_backup_key(&access.cell, access.account, &key).await.map_err(to_unavailable_error)?;
    let create_job =
        |secrets_key| cx.transfer_dispatcher.create_job(access.account, vec![access], build_task(chain, secrets_key));
    Ok(match sealed_key {
        Some(sealed_key) => create_job(SecretsKey::Sealed(sealed_key)),
        None => create_job(SecretsKey::Plain(key)).require_built_in_worker(),
    })
}

/// Adds a backup to a chain. Does not retry if the worker fails, so that the failure is recorded and other accounts can
/// be backed up.
pub(super) async fn write_backup(
    cx: &Context,
    (repository, chain): (&BackupRepository, ChainHandle),
    source: &BackupSource,
    account: AccountInfo,
) -> Result<BackupPoint, BackupError> {
    let account_digest = account.digest(&source.cell_client.cell);
    let access = cell_access(
        &source.cell_client,
        TicketGrant::Backup { feed_consumer: backup::feed_consumer_name(&chain.name) },
        repository.job_terms(&chain, ChainPurpose::Write { account_digest })?,
    );
    let mut job = create_job_with_secrets_key(cx, (repository, chain), access, |chain, secrets_key| WriteBackup {
        chain,
        secrets_key,
        account,
    })
    .await?;
    loop {
        let (JobUpdate::Progress(report) | JobUpdate::Done(report)) =
            job.next_update().await.map_err(to_unavailable_error)?;
        source.progress.lock().copied_bytes = report.state.copied_bytes;
        if let Err(error) = report.result {
            return repository.confirm_missing_files(&report.missing_files).await.and(Err(error));
        }
        if let Some(backup_point) = report.state.backup_point {
            return Ok(backup_point);
        }
    }
}

/// Runs a task that reads a chain back from the target.
pub(super) async fn verify_chain<T: Task<Report = Report<()>>>(
    cx: &Context,
    (repository, chain): (&BackupRepository, ChainHandle),
    cell_client: &CellClient,
    build_task: impl FnOnce(ChainHandle) -> T,
) -> Result<(), BackupError> {
    // The task makes no calls to a cell. `access` is passed only so that the job runs in the account's region,
    // on a worker that can read the chain.
    let grant = TicketGrant::Backup { feed_consumer: backup::feed_consumer_name(&chain.name) };
    let access = cell_access(cell_client, grant, repository.job_terms(&chain, ChainPurpose::Read)?);
    let report = cx
        .transfer_dispatcher
        .create_job(cell_client.account, vec![access], build_task(chain))
        .run_to_completion()
        .await
        .map_err(to_unavailable_error)?;

    repository.confirm_missing_files(&report.missing_files).await.and(report.result)
}
