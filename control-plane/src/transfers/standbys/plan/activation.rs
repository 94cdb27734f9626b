//! The one way to serve a copy that may lack changes: a standby, a kept copy or a restored backup.

use crate::{
    accounts::plan::restrictions::{Loss, record_loss},
    context::Context,
    directory::read,
};
use bulkhead_api::InSync;
use bulkhead_model::{ClaimId, Epoch, Timestamp, api::cell::Activation, restrictions::Subject};
use bulkhead_moves::{
    Link,
    call::{Failure, Status, Terms},
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// A copy is recent, so its replication rules and webhooks continue unless they are known to be removed.
    Copy(Option<InSync>),
    /// With the time of the backup.
    Backup(Timestamp),
}

/// Serves the copy `began` at `epoch`. The cell applies the restrictions and pauses deletions in the same command.
pub async fn activate(
    cx: &Context,
    link: &Link,
    source: Source,
    began: Epoch,
    epoch: Epoch,
    claims: ClaimId,
) -> Result<Status, Failure> {
    let Link { account, cell, .. } = link;
    let complete_until = match source {
        Source::Copy(in_sync) => in_sync.map(|in_sync| in_sync.at).unwrap_or_default(),
        Source::Backup(at) => at,
    };
    let loss = Loss {
        since: complete_until,
        cell: cx.cells.source_of_copy(cell, *account).await.map_err(transient)?,
        position: link.status().await?.read_to.unwrap_or(0),
    };
    record_loss(&cx.directory, *account, loss, cx.env.clock.wall()).await.map_err(transient)?;

    let restrictions = read::restrictions(&cx.directory.view().await.map_err(transient)?, Some(*account));
    let pauses_deliveries = matches!(source, Source::Backup(_));
    let activation =
        Activation { began, epoch, claims, restrictions: restrictions.map_err(transient)?, pauses_deliveries };
    if cx.cells.activate(cell, *account, &activation).await.map_err(transient)? {
        return link.status().await;
    }

    // The directory enforces its own restrictions even in an older cell, but only after the activation.
    let is_of_directory = |subject: &Subject| match subject {
        Subject::DisabledKey(key) | Subject::DeletedKey(key) => key.account().is_none(),
        other => other.is_loss() || matches!(other, Subject::Suspension | Subject::Region(_)),
    };
    if !activation.restrictions.imposed().all(is_of_directory) {
        return Err(transient(format!("upgrade cell {cell}, which cannot apply the tenant's revocations")));
    }
    link.activate_outdated(began, epoch, Terms { claims, ..Terms::default() }).await
}

fn transient(error: impl ToString) -> Failure {
    Failure::Transient(error.to_string())
}
