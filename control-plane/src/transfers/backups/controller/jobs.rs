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
    chain_scan::{self, ScanResult},
    terms::{ChainPurpose, JobTerms},
    ticket::TicketGrant,
};
use bulkhead_worker::{
    backups::{
        repository::{
            BackupError, BackupRepository, Chain, ChainHandle, SecretsKey, backup::BackupSource, writer::AccountInfo,
        },
        task::{AuthenticateChain, CheckChain, ReadBackChain, Report, WriteBackup},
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

/// Creates a job whose task needs the key that encrypts the secrets in a backup chain. The key is sealed
/// (encrypted) for the cell, so that a transfer worker never sees it.
pub(super) async fn create_job_with_secrets_key<T: Task>(
    cx: &Context,
    (repository, chain): (&BackupRepository, ChainHandle),
    access: TransferAccess,
    build_task: impl FnOnce(ChainHandle, SecretsKey) -> T,
) -> Result<Job<T>, BackupError> {
    let key = repository.secrets_key(&chain)?;
    let sealed_key =
        cx.cell_admin.seal_backup_key(&access.cell, access.account, &key).await.map_err(to_unavailable_error)?;
    let task = build_task(chain, SecretsKey::Sealed(sealed_key));
    Ok(cx.transfer_dispatcher.create_job(access.account, vec![access], task))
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

/// Runs a task that reads a chain back from the target, and then lets the cell authenticate the chain if it is signed.
/// `regions` are the account's allowed regions.
pub(super) async fn verify_chain<T: Task<Report = Report<()>>>(
    cx: &Context,
    (repository, chain): (&BackupRepository, &Chain),
    (cell_client, regions): (&CellClient, &[String]),
    build_task: impl FnOnce(ChainHandle) -> T,
) -> Result<(), BackupError> {
    let account = cell_client.account;
    let handle = repository.chain_handle(chain);

    // The task makes no calls to a cell. `access` is passed only so that the job runs in the account's region,
    // on a worker that can read the chain.
    let grant = TicketGrant::Backup { feed_consumer: backup::feed_consumer_name(&chain.name) };
    let access = cell_access(cell_client, grant, repository.job_terms(&handle, ChainPurpose::Read)?);
    run_check(repository, cx.transfer_dispatcher.create_job(account, vec![access], build_task(handle))).await?;
    scan_chain(cx, (repository, chain), (cell_client, regions), AuthenticateChain).await
}

/// Checks a chain as a restore would, but stores nothing. A chain without signatures, which only builds before 0.1.0
/// started, is only read back.
pub(super) async fn check_without_restore(
    cx: &Context,
    (repository, chain): (&BackupRepository, &Chain),
    (cell_client, regions): (&CellClient, &[String]),
) -> Result<(), BackupError> {
    if chain.is_signed() {
        return scan_chain(cx, (repository, chain), (cell_client, regions), CheckChain).await;
    }
    verify_chain(cx, (repository, chain), (cell_client, regions), ReadBackChain).await
}

/// Runs a task that sends a chain to the cell in a scan, if the chain is signed.
async fn scan_chain<T: Task<Report = Report<()>>>(
    cx: &Context,
    (repository, chain): (&BackupRepository, &Chain),
    (cell_client, regions): (&CellClient, &[String]),
    build_task: impl FnOnce(ChainHandle) -> T,
) -> Result<(), BackupError> {
    let account = cell_client.account;
    let handle = repository.chain_handle(chain);
    let Some(scan) = chain.scan_terms(None, &cx.env.rng) else { return Ok(()) };
    let scan_id = scan.id;
    let terms = repository.job_terms(&handle, ChainPurpose::Scan(scan))?;
    let access = cell_access(cell_client, TicketGrant::AuthenticateBackup, terms);
    let mut job = cx.transfer_dispatcher.create_job(account, vec![access], build_task(handle));
    // Only a trusted reader also proves that the data came from the target, and not from a worker's own copy.
    if cx.transfer_dispatcher.may_read_data(regions) {
        job = job.require_built_in_worker();
    }

    let result = run_check(repository, job).await;
    confirm_scan(cell_client, scan_id, result.map(|()| ScanResult::default())).await
}

async fn run_check<T: Task<Report = Report<()>>>(
    repository: &BackupRepository,
    job: Job<T>,
) -> Result<(), BackupError> {
    let report = job.run_to_completion().await.map_err(to_unavailable_error)?;
    repository.confirm_missing_files(&report.missing_files).await.and(report.result)
}

/// Ends a scan, and fails unless a node of the cell has the result that the worker has reported.
pub(super) async fn confirm_scan(
    cell_client: &CellClient,
    scan_id: u64,
    reported_result: Result<ScanResult, BackupError>,
) -> Result<(), BackupError> {
    // End the scan after a failure too, to free the node's memory.
    if chain_scan::finish(cell_client, scan_id).await.contains(&reported_result?) {
        return Ok(());
    }
    Err(BackupError::Unavailable(format!("cell {} does not confirm the transfer worker's report", cell_client.cell)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::ControlPlaneFixture;
    use bulkhead_model::AccountId;
    use bulkhead_transfer::call::{self, Call};
    use bytes::Bytes;

    const ONE_SKIPPED: ScanResult = ScanResult { restored_objects: 1, restored_bytes: 10, skipped_objects: 1 };

    #[tokio::test]
    async fn report_of_a_scan_is_accepted_only_if_the_cell_has_the_same_result() {
        let fixture = ControlPlaneFixture::start().await;
        let cell = "c1".parse().expect("a valid name");
        let client = fixture.cx.cell_admin.transfer_client(&cell, AccountId::PROBE).await.expect("known");
        let is_accepted = async |handler: fn(&Call) -> Bytes, reported| {
            fixture.fake_cell.lock().transfer_handler = Some(handler);
            confirm_scan(client.as_ref().expect("running"), 7, Ok(reported)).await.is_ok()
        };

        let complete = |_: &Call| call::encode(&Ok::<_, TransferFailure>(Some(ONE_SKIPPED)));
        let incomplete = |_: &Call| call::encode(&Ok::<_, TransferFailure>(None::<ScanResult>));
        let down = |_: &Call| call::encode(&Err::<(), _>(TransferFailure::Transient("down".into())));
        assert!(is_accepted(complete, ONE_SKIPPED).await);
        assert!(!is_accepted(complete, ScanResult { skipped_objects: 0, ..ONE_SKIPPED }).await);
        assert!(!is_accepted(incomplete, ScanResult::default()).await);
        assert!(!is_accepted(down, ScanResult::default()).await);
    }
}
