//! Runs the [tasks](bulkhead_worker::backups::task) of backups and restores on workers.

use crate::{
    cell_client::tickets::Access,
    context::Context,
    dispatch::{Job, Update},
};
use bulkhead_api::BackupPoint;
use bulkhead_moves::{Link, backup, call::Failure, ticket::Grant};
use bulkhead_worker::{
    backups::{
        archive::{Archive, BackupError, ChainHandle, SecretsKey, backup::Source, writer::Account},
        task::{BackUp, VerifyChain},
    },
    task::Task,
};

/// The failure of a job is never evidence against a backup.
pub(super) fn unavailable(failure: Failure) -> BackupError {
    BackupError::Unavailable(failure.to_string())
}

pub(super) fn access(link: &Link, grant: Grant) -> Access {
    Access { cell: link.cell.clone(), account: link.account, grant, peer: None }
}

/// A job whose task needs the secrets key of a chain.
pub(super) async fn with_secrets<T: Task>(
    cx: &Context,
    (archive, chain): (&Archive, ChainHandle),
    access: Access,
    task: impl FnOnce(ChainHandle, SecretsKey) -> T,
) -> Result<Job<T>, BackupError> {
    let key = archive.secrets(&chain)?;
    let sealed = cx.cells.seal_backup_key(&access.cell, access.account, &key).await.map_err(unavailable)?;
    let job = |secrets| cx.dispatcher.job(access.account, vec![access], task(chain, secrets));
    Ok(match sealed {
        Some(sealed) => job(SecretsKey::Sealed(sealed)),
        None => job(SecretsKey::Plain(key)).built_in_only(),
    })
}

/// Adds a backup to a chain. Gives up at the worker's first failure, so that the failure is recorded and other accounts get their turn.
pub(super) async fn write(
    cx: &Context,
    (archive, chain): (&Archive, ChainHandle),
    source: &Source,
    account: Account,
) -> Result<BackupPoint, BackupError> {
    let access = access(&source.link, Grant::Backup { follower: backup::follower(&chain.name) });
    let mut job =
        with_secrets(cx, (archive, chain), access, |chain, secrets| BackUp { chain, secrets, account }).await?;
    loop {
        let (Update::Progress(report) | Update::Done(report)) = job.next().await.map_err(unavailable)?;
        source.progress.lock().copied_bytes = report.state.bytes;
        if let Err(error) = report.result {
            return archive.confirm(&report.gaps).await.and(Err(error));
        }
        if let Some(point) = report.state.point {
            return Ok(point);
        }
    }
}

pub(super) async fn verify(
    cx: &Context,
    (archive, chain): (&Archive, ChainHandle),
    link: &Link,
) -> Result<(), BackupError> {
    // The task calls no cell. The access places the job in the account's region.
    let access = access(link, Grant::Backup { follower: backup::follower(&chain.name) });
    let report =
        cx.dispatcher.job(link.account, vec![access], VerifyChain { chain }).finish().await.map_err(unavailable)?;
    archive.confirm(&report.gaps).await.and(report.result)
}
