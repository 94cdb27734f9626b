//! Resolves bucket names that were claimed but never confirmed: queries the cell, then commits the claim or releases
//! the name.

use crate::{
    accounts::plan::bucket_claims,
    context::{
        Context,
        per_cell_controller::{CellSteps, PerCellController},
    },
    directory::{DirectoryError, keys::PendingItem, read, record::BucketRecord},
    limits::PENDING_CLAIM_TIMEOUT,
};
use futures::FutureExt as _;
use std::collections::BTreeMap;

/// The background job that resolves pending claims of bucket names. The first round after a leader election resolves
/// all of them, and later rounds resolve those that have timed out.
pub struct ClaimReconciler {
    cx: Context,
    is_first_round: bool,
}

impl ClaimReconciler {
    pub fn new(cx: Context) -> Self {
        Self { cx, is_first_round: false }
    }
}

impl PerCellController for ClaimReconciler {
    const NAME: &'static str = "bucket names";

    fn plan_round(&mut self) -> Result<CellSteps, DirectoryError> {
        let now = self.cx.env.clock.wall_time();
        let cutoff = if std::mem::take(&mut self.is_first_round) { now } else { now.minus(PENDING_CLAIM_TIMEOUT) };
        let pending_items = self.cx.directory.local_pending_items()?;
        let view = self.cx.directory.local_view();
        let mut claims_by_cell = BTreeMap::<_, Vec<_>>::new();

        for item in pending_items {
            if let PendingItem::BucketClaim(name) = item
                && let Some(bucket) =
                    read::bucket(&view, &name)?.filter(|bucket| !bucket.committed && bucket.claimed_at <= cutoff)
                && let Some(owner) = read::account(&view, bucket.account)?
            {
                claims_by_cell.entry(owner.cell).or_default().push((name, bucket));
            }
        }

        Ok(claims_by_cell
            .into_iter()
            .map(|(cell, claims)| (cell, resolve_claims(self.cx.clone(), claims).boxed()))
            .collect())
    }

    fn start_term(&mut self) {
        self.is_first_round = true;
    }
}

/// Resolves the claims of one cell. Failures are retried in a later round, as are all remaining claims if the cell does
/// not respond.
async fn resolve_claims(cx: Context, claims: Vec<(String, BucketRecord)>) -> Result<(), DirectoryError> {
    for (name, bucket) in claims {
        let Some(owner) = read::account(&cx.directory.local_view(), bucket.account)? else { continue };
        if let Err(error) = bucket_claims::resolve(&cx.directory, &cx.cell_admin, &owner, name.clone(), bucket).await {
            tracing::warn!(bucket = name, %error, "failed to resolve a pending bucket name claim; will retry");
            if error.unresponsive_cell().is_some() {
                break;
            }
        }
    }

    Ok(())
}
