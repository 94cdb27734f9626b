//! The one way to serve a copy that may lack changes: a standby, a kept copy or a restored backup.

use crate::{
    accounts::plan::restrictions::{Loss, record_loss},
    context::Context,
    directory::read,
};
use bulkhead_api::InSync;
use bulkhead_model::{CellId, ClaimId, Epoch, Timestamp, api::cell::Activation, restrictions::Subject};
use bulkhead_moves::{
    Link,
    call::{Failure, Status, Terms},
};

#[derive(Clone, PartialEq, Eq)]
pub enum Source {
    /// A copy is recent, so its replication rules and webhooks continue unless they are known to be removed.
    Copy {
        in_sync: Option<InSync>,
        /// The cell that has lost the account, unless the copy had stopped following it.
        followed: Option<CellId>,
    },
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
    let pauses_deliveries = matches!(source, Source::Backup(_));
    let (since, feed) = match source {
        Source::Copy { in_sync, followed } => {
            (in_sync.map(|in_sync| in_sync.at).unwrap_or_default(), confirm_feed(cx, link, followed).await?)
        }
        Source::Backup(at) => (at, None),
    };
    let loss = Loss { since, cell: feed, position: link.status().await?.read_to.unwrap_or(0) };
    record_loss(&cx.directory, *account, loss, cx.env.clock.wall()).await.map_err(transient)?;

    let restrictions = read::restrictions(&cx.directory.view().await.map_err(transient)?, Some(*account));
    let activation =
        Activation { began, epoch, claims, restrictions: restrictions.map_err(transient)?, pauses_deliveries };
    if cx.cells.activate(cell, *account, &activation).await.map_err(transient)? {
        return link.status().await;
    }

    // The directory enforces its own restrictions even in an older cell, but only after the activation.
    let is_of_directory = |subject: &Subject| match subject {
        Subject::DisabledKey(key) | Subject::DeletedKey(key) => key.account().is_none(),
        other => {
            other.is_loss() || other.closes_account() || matches!(other, Subject::Region(_) | Subject::NewerBackup(_))
        }
    };
    if !activation.restrictions.imposed().all(is_of_directory) {
        return Err(transient(format!("upgrade cell {cell}, which cannot apply the tenant's revocations")));
    }
    link.activate_outdated(began, epoch, Terms { claims, ..Terms::default() }).await
}

/// A recovered directory can only guess which cell a copy has followed.
async fn confirm_feed(cx: &Context, copy: &Link, recorded: Option<CellId>) -> Result<Option<CellId>, Failure> {
    let reported = cx.cells.source_of_copy(&copy.cell, copy.account).await.map_err(transient)?;
    let is_on_hold = read::is_on_hold(&cx.directory.local_view()).map_err(transient)?;
    Ok(recorded.filter(|cell| !is_on_hold && reported.is_none_or(|source| source == *cell)))
}

fn transient(error: impl ToString) -> Failure {
    Failure::Transient(error.to_string())
}
