//! Applies the commands that claim, commit and release bucket names. The rules are in [`super::rules`].

#[cfg(test)]
mod tests;

use super::rules::{self, ClaimDecision};
use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        keys::{self, PendingItem},
        read,
        record::BucketRecord,
    },
    limits::BUCKET_CLAIMS_PER_ACCOUNT_MAX,
};
use bulkhead_model::{AccountId, ClaimId, routing::RoutingChange};
use bulkhead_raft_store::StoreError;

/// Claims a free name for an account. If the account has the name already, returns the existing claim.
pub fn claim(changes: &mut ChangeSet<'_>, name: String, id: AccountId) -> ApplyResult {
    let mut account = changes.require_active_account(id)?;
    let holder = read::bucket(changes.view, &name)?.map(|bucket| bucket.holder());
    match rules::evaluate_claim(holder, id) {
        ClaimDecision::AlreadyOwned(claim) => Ok(CommandResult::BucketClaimed { claim }),
        ClaimDecision::Taken => Err(Rejection::BucketTaken.into()),
        ClaimDecision::Granted if account.bucket_count >= BUCKET_CLAIMS_PER_ACCOUNT_MAX => {
            let bucket_count = account.bucket_count;
            let max = BUCKET_CLAIMS_PER_ACCOUNT_MAX;
            Err(Rejection::TooManyBuckets { account: id, buckets: bucket_count, max }.into())
        }
        ClaimDecision::Granted => {
            if read::tombstones::reserved_bucket_name_owner(changes.view, &name)?.is_some() {
                changes.delete(keys::META, keys::reserved_bucket_name(&name));
            }

            changes.meta.last_claim.0 += 1;
            let claim = changes.meta.last_claim;
            changes.put_bucket(
                &name,
                &BucketRecord { account: id, claim, committed: false, claimed_at: changes.command_time() },
            );
            changes.mark_pending(&PendingItem::BucketClaim(name.clone()));
            changes.publish_routing_change(&RoutingChange::Bucket { bucket: name, account: id });
            account.bucket_count += 1;
            changes.put_account_without_audit(id, &account);
            changes.meta.bucket_count += 1;
            Ok(CommandResult::BucketClaimed { claim })
        }
    }
}

/// Records that the cell has created the bucket. Does nothing if `claim` is not the name's current claim.
pub fn commit(changes: &mut ChangeSet<'_>, name: String, claim: ClaimId) -> ApplyResult {
    let Some(bucket) = bucket_with_claim(changes, &name, claim)? else { return Ok(CommandResult::Ok) };
    if !bucket.committed {
        changes.put_bucket(&name, &BucketRecord { committed: true, ..bucket });
        changes.clear_pending(&PendingItem::BucketClaim(name));
    }
    Ok(CommandResult::Ok)
}

/// Frees a name. Does nothing if `claim` is not the name's current claim.
pub fn release(changes: &mut ChangeSet<'_>, name: String, claim: ClaimId) -> ApplyResult {
    let Some(bucket) = bucket_with_claim(changes, &name, claim)? else { return Ok(CommandResult::Ok) };
    if let Some(mut account) = read::account(changes.view, bucket.account)? {
        account.bucket_count = account.bucket_count.saturating_sub(1);
        changes.put_account_without_audit(bucket.account, &account);
    }
    remove_name_record(changes, name);
    Ok(CommandResult::Ok)
}

/// Removes the record of a bucket name and notifies the routers. The owner's bucket count is not changed.
pub fn remove_name_record(changes: &mut ChangeSet<'_>, name: String) {
    changes.delete(keys::BUCKETS, name.as_str().into());
    changes.clear_pending(&PendingItem::BucketClaim(name.clone()));
    changes.publish_routing_change(&RoutingChange::BucketRemoved { bucket: name });
    changes.meta.bucket_count = changes.meta.bucket_count.saturating_sub(1);
}

fn bucket_with_claim(changes: &ChangeSet<'_>, name: &str, claim: ClaimId) -> Result<Option<BucketRecord>, StoreError> {
    Ok(read::bucket(changes.view, name)?.filter(|bucket| rules::is_current_claim(Some(bucket.holder()), claim)))
}
