//! Settles bucket names that were claimed but never confirmed: asks the cell, then commits the claim or releases the name.
//!
//! The cell fences the claim before it answers `Absent`, so the name can be released even if the bucket's creator continues later.

use crate::{
    cell_client::{CellError, Cells},
    context::{Context, controller::Controller},
    directory::{
        Directory, DirectoryError,
        command::Command,
        keys::Unsettled,
        read,
        record::{Account, Bucket},
    },
    limits::{CLAIM_PENDING, RECONCILE_BATCH, RECONCILE_INTERVAL},
};
use bulkhead_model::{
    Timestamp,
    api::cell::{ClaimSettled, SettleClaim},
};
use bulkhead_service::jobs::Job;
use std::{collections::BTreeSet, time::Duration};

/// The controller of bucket names. The first pass of a term settles all pending claims, and later ones those that are due.
pub struct SettleClaims {
    cx: Context,
    is_first: bool,
}

impl SettleClaims {
    pub fn new(cx: Context) -> Self {
        Self { cx, is_first: true }
    }
}

impl Job for SettleClaims {
    const NAME: &'static str = "bucket names";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let now = self.cx.env.clock.wall();
        let before = if std::mem::take(&mut self.is_first) { now } else { now.minus(CLAIM_PENDING) };
        pass(&self.cx.directory, &self.cx.cells, before).await.map(|()| RECONCILE_INTERVAL)
    }
}

impl Controller for SettleClaims {
    fn begin_term(&mut self) {
        self.is_first = true;
    }
}

/// Settles every pending claim made at or before `before`. Failures are left for the next pass, as are all further claims of a cell that does not answer.
pub async fn pass(directory: &Directory, cells: &Cells, before: Timestamp) -> Result<(), DirectoryError> {
    let (mut after, mut silent) = (Vec::new(), BTreeSet::new());
    loop {
        let view = directory.view().await?;
        let batch = read::unsettled(&view, &after, RECONCILE_BATCH)?;
        let Some(last) = batch.last() else { return Ok(()) };
        after = last.encode();
        let mut due = Vec::new();
        for thing in batch {
            let Unsettled::Bucket(name) = thing else { continue };
            let bucket = read::bucket(&view, &name)?.filter(|bucket| !bucket.committed && bucket.claimed <= before);
            due.extend(bucket.map(|bucket| (name, bucket)));
        }
        drop(view);
        for (name, bucket) in due {
            let owner = read::account(&directory.local_view(), bucket.account)?;
            // The owner exists: an account is forgotten only when it holds no name. A view without it is stale, and the next pass will have it.
            let Some(owner) = owner.filter(|owner| !silent.contains(&owner.cell)) else { continue };
            if let Err(error) = settle(directory, cells, &owner, name.clone(), bucket).await {
                tracing::warn!(bucket = name, %error, "failed to resolve a pending bucket name claim; will retry");
                silent.extend(error.silent_cell().cloned());
            }
        }
    }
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
        ClaimSettled::Absent => Command::ReleaseBucket { bucket, claim: held.claim },
    };
    directory.propose(command).await?;
    Ok(())
}
