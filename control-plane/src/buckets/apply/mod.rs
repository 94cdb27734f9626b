//! Bucket names: claimed, committed, released. The rules are in [`super::rules`].

#[cfg(test)]
mod tests;

use super::rules::{self, Verdict};
use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal},
        keys::{self, Unsettled},
        read,
        record::Bucket,
    },
    limits::CLAIMS_PER_ACCOUNT_MAX,
};
use bulkhead_model::{AccountId, ClaimId, routing::Change};
use bulkhead_replica::StoreError;

/// Claims a free name for an account. If the account has the name already, returns the existing claim.
pub fn claim(set: &mut ChangeSet<'_>, name: String, id: AccountId) -> Decision {
    let mut account = set.require_active_account(id)?;
    let held = read::bucket(set.view, &name)?.map(|bucket| bucket.held());
    match rules::claim(held, id) {
        Verdict::Repeated(claim) => Ok(Done::Claimed { claim }),
        Verdict::Taken => Err(Refusal::BucketTaken.into()),
        Verdict::Granted if account.buckets >= CLAIMS_PER_ACCOUNT_MAX => {
            let buckets = account.buckets;
            let max = CLAIMS_PER_ACCOUNT_MAX;
            Err(Refusal::TooManyBuckets { account: id, buckets, max }.into())
        }
        Verdict::Granted => {
            if read::tombstones::lost_bucket_owner(set.view, &name)?.is_some() {
                set.delete(keys::META, keys::reserved_name(&name));
            }
            set.meta.last_claim.0 += 1;
            let claim = set.meta.last_claim;
            set.put_bucket(&name, &Bucket { account: id, claim, committed: false, claimed: set.time() });
            set.unsettled(&Unsettled::Bucket(name.clone()));
            set.publish(&Change::Bucket { bucket: name, account: id });
            account.buckets += 1;
            set.count_buckets(id, &account);
            set.meta.buckets += 1;
            Ok(Done::Claimed { claim })
        }
    }
}

/// Records that the cell has the bucket. A message about an earlier claim changes nothing.
pub fn commit(set: &mut ChangeSet<'_>, name: String, claim: ClaimId) -> Decision {
    let Some(bucket) = current(set, &name, claim)? else { return Ok(Done::Ok) };
    if !bucket.committed {
        set.put_bucket(&name, &Bucket { committed: true, ..bucket });
        set.settled(&Unsettled::Bucket(name));
    }
    Ok(Done::Ok)
}

/// Frees a name. A message about an earlier claim changes nothing.
pub fn release(set: &mut ChangeSet<'_>, name: String, claim: ClaimId) -> Decision {
    let Some(bucket) = current(set, &name, claim)? else { return Ok(Done::Ok) };
    if let Some(mut account) = read::account(set.view, bucket.account)? {
        account.buckets = account.buckets.saturating_sub(1);
        set.count_buckets(bucket.account, &account);
    }
    free(set, name);
    Ok(Done::Ok)
}

/// Removes a name, and tells routers.
pub fn free(set: &mut ChangeSet<'_>, name: String) {
    set.delete_bucket(&name);
    set.settled(&Unsettled::Bucket(name.clone()));
    set.publish(&Change::BucketGone { bucket: name });
    set.meta.buckets = set.meta.buckets.saturating_sub(1);
}

fn current(set: &ChangeSet<'_>, name: &str, claim: ClaimId) -> Result<Option<Bucket>, StoreError> {
    Ok(read::bucket(set.view, name)?.filter(|bucket| rules::concerns(Some(bucket.held()), claim)))
}
