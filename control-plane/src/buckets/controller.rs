//! Settles bucket names that were claimed but never confirmed: asks the cell, then commits the claim or releases the name.
//!
//! The cell fences the claim before it answers `Absent`, so the name can be released even if the bucket's creator continues later.

use crate::{
    cell_client::{CellError, Cells},
    context::{
        Context,
        rounds::{PerCell, Round},
    },
    directory::{
        Directory, DirectoryError,
        command::Command,
        keys::Unsettled,
        read,
        record::{Account, Bucket},
    },
    limits::CLAIM_PENDING,
};
use bulkhead_model::{
    api::cell::{ClaimSettled, SettleClaim},
    tombstone::Deleted,
};
use futures::FutureExt as _;
use std::collections::BTreeMap;

/// The controller of bucket names. The first round of a term settles all pending claims, and later ones those that are due.
pub struct SettleClaims {
    cx: Context,
    is_first: bool,
}

impl SettleClaims {
    pub fn new(cx: Context) -> Self {
        Self { cx, is_first: false }
    }
}

impl PerCell for SettleClaims {
    const NAME: &'static str = "bucket names";

    fn round(&mut self) -> Result<Round, DirectoryError> {
        let now = self.cx.env.clock.wall();
        let before = if std::mem::take(&mut self.is_first) { now } else { now.minus(CLAIM_PENDING) };
        let things = self.cx.directory.local_unsettled()?;
        let view = self.cx.directory.local_view();
        let mut due = BTreeMap::<_, Vec<_>>::new();
        for thing in things {
            if let Unsettled::Bucket(name) = thing
                && let Some(bucket) =
                    read::bucket(&view, &name)?.filter(|bucket| !bucket.committed && bucket.claimed <= before)
                && let Some(owner) = read::account(&view, bucket.account)?
            {
                due.entry(owner.cell).or_default().push((name, bucket));
            }
        }
        Ok(due.into_iter().map(|(cell, claims)| (cell, settle_all(self.cx.clone(), claims).boxed())).collect())
    }

    fn begin_term(&mut self) {
        self.is_first = true;
    }
}

/// Settles the claims of one cell. Failures are left for a later round, as are all further claims if the cell does not answer.
async fn settle_all(cx: Context, claims: Vec<(String, Bucket)>) -> Result<(), DirectoryError> {
    for (name, bucket) in claims {
        let Some(owner) = read::account(&cx.directory.local_view(), bucket.account)? else { continue };
        if let Err(error) = settle(&cx.directory, &cx.cells, &owner, name.clone(), bucket).await {
            tracing::warn!(bucket = name, %error, "failed to resolve a pending bucket name claim; will retry");
            if error.silent_cell().is_some() {
                break;
            }
        }
    }
    Ok(())
}

async fn settle(
    directory: &Directory,
    cells: &Cells,
    owner: &Account,
    bucket: String,
    held: Bucket,
) -> Result<(), CellError> {
    let question = SettleClaim { bucket: bucket.clone(), account: held.account, claim: held.claim };
    let settled = cells.settle_claim(&owner.cell, &question).await?;
    // A cell that the account has left meanwhile knows nothing of its buckets.
    let now = read::account(&directory.view().await?, held.account).map_err(DirectoryError::from)?;
    if now.is_none_or(|now| now.epoch != owner.epoch) {
        return Ok(());
    }
    let command = match settled {
        ClaimSettled::Exists => Command::CommitBucket { bucket, claim: held.claim },
        ClaimSettled::Absent => {
            // The bucket may just have been deleted. Without its tombstone, a failover would bring it back.
            let deleted = Deleted::Bucket { name: bucket.clone(), claim: held.claim };
            let mut tombstones = cells.held_tombstones(&owner.cell).await?;
            tombstones.retain(|tombstone| tombstone.account == held.account && tombstone.what == deleted);
            directory.add_tombstones(tombstones).await?;
            Command::ReleaseBucket { bucket, claim: held.claim }
        }
    };
    directory.propose(command).await?;
    Ok(())
}
