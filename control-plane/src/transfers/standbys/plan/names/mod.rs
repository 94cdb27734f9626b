//! Reconciles an account's bucket names and root access keys with the directory during a failover.
//!
//! Either side may be out of date: the standby may lack recent changes, and the directory may have been recovered from an old snapshot. Buckets and
//! keys are therefore removed from the standby only if they have a tombstone. All others are added to the directory.

use crate::{
    accounts::plan::lost_changes,
    cell_client::CellError,
    context::Context,
    directory::{
        DirectoryError,
        command::{
            Command, RecoveryStep,
            recovery::{AdoptedBucket, adopted},
        },
        format::V13,
        read,
        record::KeyState,
    },
    limits::ADOPTED_BUCKETS,
    transfers::standbys::command::StandbyCommand,
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, ClaimId, Epoch, Timestamp,
    api::cell::{ClaimSettled, SettleClaim},
};
use bulkhead_moves::{
    Link,
    call::{Call, Failure, Holdings},
};
use bulkhead_replica::{Reader, StoreError};
use futures::FutureExt as _;

/// The call that removes the deleted buckets and keys from the copy that began at epoch `began`.
pub(crate) async fn deleted(cx: &Context, copy: &Link, mut held: Holdings, began: Epoch) -> Result<Call, Failure> {
    // A bucket may have been empty at its deletion only because the account had lost the objects that this copy has.
    if lost_changes::has_lost_writes(cx, copy, began).boxed().await? {
        held.buckets.clear();
    }
    let call = async { Ok::<_, DirectoryError>(drop_call(&cx.directory.view().await?, held, began)?) };
    call.await.map_err(|error| Failure::Transient(error.to_string()))
}

fn drop_call(view: &dyn Reader, held: Holdings, began: Epoch) -> Result<Call, StoreError> {
    let account = held.account.account;
    let mut buckets = Vec::new();
    let mut keys = Vec::new();
    let is_written_off = read::account(view, account)?.is_none();
    for (name, claim) in held.buckets {
        // A rewind or a restore may have brought the bucket back, and this copy may be the last one with its objects.
        let is_recreated = if is_written_off {
            read::tombstones::lost_bucket_owner(view, &name)? == Some(account)
        } else {
            read::bucket(view, &name)?.is_some_and(|known| known.account == account)
        };
        if !is_recreated && read::tombstones::is_bucket_deleted(view, account, (&name, claim), began)? {
            buckets.push(name);
        }
    }
    for key in held.account.keys {
        let is_being_deleted = read::key(view, &key)?.is_some_and(|known| known.state == KeyState::Deleting);
        if is_being_deleted || read::tombstones::is_key_deleted(view, account, &key)? {
            keys.push(key);
        }
    }
    Ok(Call::Drop { buckets, keys })
}

/// Records the keys, buckets, limits and settings that the account's new cell has and the directory lacks.
pub(crate) async fn adopt(cx: &Context, cell: &CellId, held: &Holdings) -> Result<(), DirectoryError> {
    let (steps, conflicts) = adoption(&cx.directory.view().await?, cell, held)?;
    for step in steps {
        cx.directory.propose(Command::Recover(step)).await?;
    }
    for conflict in conflicts {
        tracing::error!(
            conflict,
            "a bucket is inaccessible after a failover because another account owns its name; its data is kept"
        );
        cx.trust.add_conflict(conflict);
    }
    Ok(())
}

/// The steps of [`adopt`], and the buckets whose names belong to other accounts.
fn adoption(view: &dyn Reader, cell: &CellId, held: &Holdings) -> Result<(Vec<RecoveryStep>, Vec<String>), StoreError> {
    let account = held.account.account;
    let epoch = held.account.epoch;
    let mut keys = Vec::new();
    let mut buckets = Vec::new();
    let mut conflicts = Vec::new();
    // The cell serves the account already, so something may have been deleted since it listed these.
    for key in &held.account.keys {
        if read::key(view, key)?.is_none() && !read::tombstones::is_key_deleted(view, account, key)? {
            keys.push(key.clone());
        }
    }
    for (name, claim) in &held.buckets {
        match read::bucket(view, name)? {
            Some(known) if known.account != account => conflicts.push(format!(
                "bucket {name} is claimed by both account {} and account {account} in cell {cell}",
                known.account
            )),
            Some(known) if known.claim == *claim => {}
            Some(_) | None if read::tombstones::is_bucket_deleted(view, account, (name, *claim), epoch)? => {}
            Some(_) | None => buckets.push(AdoptedBucket { bucket: name.clone(), account, claim: *claim }),
        }
    }
    let mut steps =
        vec![RecoveryStep::AdoptAccounts { cell: cell.clone(), accounts: vec![adopted(&held.account, keys)] }];
    steps.extend(buckets.chunks(ADOPTED_BUCKETS).map(|some| RecoveryStep::AdoptBuckets { buckets: some.to_vec() }));
    Ok((steps, conflicts))
}

/// Frees the bucket names and access keys that the cell lacks, of those up to the claim and time in `cutoff`.
pub async fn release(
    cx: &Context,
    target: &Link,
    held: Holdings,
    cutoff: (ClaimId, Timestamp),
) -> Result<(), CellError> {
    let account = target.account;
    let (keys, names) = lacking(cx, account, &held, cutoff).await?;
    for key in keys {
        cx.directory.propose(Command::BeginDeleteKey { account, key }).await?;
    }
    for (bucket, claim) in names {
        let question = SettleClaim { bucket: bucket.clone(), account, claim };
        if cx.cells.settle_claim(&target.cell, &question).await? == ClaimSettled::Absent {
            if cx.directory.replica().version() >= V13 {
                cx.directory.propose(StandbyCommand::ReserveName { bucket: bucket.clone(), claim }).await?;
            }
            cx.directory.propose(Command::ReleaseBucket { bucket, claim }).await?;
        }
    }
    Ok(())
}

type Lacking = (Vec<AccessKeyId>, Vec<(String, ClaimId)>);

/// Keys and names up to the cutoff that the cell does not have.
async fn lacking(
    cx: &Context,
    account: AccountId,
    held: &Holdings,
    (claims, began): (ClaimId, Timestamp),
) -> Result<Lacking, DirectoryError> {
    let view = cx.directory.view().await?;
    let mut keys = Vec::new();
    let mut names = Vec::new();
    let Some(known) = read::account(&view, account)? else {
        return Ok((keys, names));
    };
    for key in known.keys.into_iter().filter(|key| !held.account.keys.contains(key)) {
        if read::key(&view, &key)?.is_some_and(|known| known.state == KeyState::Active && known.created <= began) {
            keys.push(key);
        }
    }
    // Names are not indexed by account, so all are read only if some are missing.
    if known.buckets != held.buckets.len() as u64 {
        read::each_bucket(&view, |name, bucket| {
            let named = (name, bucket.claim);
            if bucket.account == account && bucket.claim <= claims && !held.buckets.contains(&named) {
                names.push(named);
            }
        })?;
    }
    Ok((keys, names))
}

#[cfg(test)]
mod tests;
