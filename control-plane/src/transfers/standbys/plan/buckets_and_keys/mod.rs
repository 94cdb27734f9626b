//! Reconciles an account's bucket names and root access keys with the directory during a failover.
//!
//! Either side may be out of date: the standby may lack recent changes, and the directory may have been recovered from
//! an old snapshot. Buckets and keys are therefore removed from the standby only if they have a tombstone. All others
//! are added to the directory.

use crate::{
    accounts::plan::{key_claims::KeyClaims, lost_changes},
    cell_client::CellError,
    context::Context,
    directory::{
        DirectoryError,
        command::{
            Command, RecoveryStep,
            recovery::{ImportedBucket, to_imported_account},
        },
        read,
        record::KeyState,
    },
    limits::RECOVERY_ENTRIES_PER_COMMAND,
    transfers::standbys::command::StandbyCommand,
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, ClaimId, Epoch, Timestamp,
    api::cell::{ClaimOutcome, RESOLVE_CLAIM, ResolveClaim},
};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{
    CellClient,
    call::{AccountInventory, Call, TransferFailure},
};
use futures::FutureExt as _;

/// Builds the call that removes the deleted buckets and access keys from the copy that started at `copy_epoch`.
pub(crate) async fn prepare_delete_call(
    cx: &Context,
    copy_client: &CellClient,
    mut inventory: AccountInventory,
    copy_epoch: Epoch,
) -> Result<Call, TransferFailure> {
    // Remove no buckets if this copy may have writes that the account has lost. A bucket may have appeared empty, and
    // so have been deleted, only because of that loss.
    if lost_changes::may_hold_lost_writes(cx, copy_client, copy_epoch).boxed().await? {
        inventory.buckets.clear();
    }
    let call = async {
        Ok::<_, DirectoryError>(build_delete_call(&cx.directory.linearizable_view().await?, inventory, copy_epoch)?)
    };
    call.await.map_err(|error| TransferFailure::Transient(error.to_string()))
}

fn build_delete_call(
    view: &dyn StateReader,
    inventory: AccountInventory,
    copy_epoch: Epoch,
) -> Result<Call, StoreError> {
    let account = inventory.account.account_id;
    let mut buckets = Vec::new();
    let mut keys = Vec::new();
    let is_written_off = read::account(view, account)?.is_none();
    for (name, claim) in inventory.buckets {
        // Keep a bucket that the account owns again despite its tombstone. A rewind or a restore may have brought it
        // back, and this copy may be the last one with its objects.
        let is_owned_by_account = if is_written_off {
            read::tombstones::reserved_bucket_name_owner(view, &name)? == Some(account)
        } else {
            read::bucket(view, &name)?.is_some_and(|record| record.account == account)
        };

        if !is_owned_by_account && read::tombstones::is_bucket_deleted(view, account, (&name, claim), copy_epoch)? {
            buckets.push(name);
        }
    }

    for key in inventory.account.keys {
        let is_being_deleted = read::access_key(view, &key)?.is_some_and(|record| record.state == KeyState::Deleting);
        if is_being_deleted || read::tombstones::is_key_deleted(view, account, &key)? {
            keys.push(key);
        }
    }

    Ok(Call::DeleteFromCopy { buckets, keys })
}

/// Records the access keys, buckets, limits and settings that exist in the account's new cell but are missing from the
/// directory.
pub(crate) async fn import_into_directory(
    cx: &Context,
    cell: &CellId,
    inventory: &AccountInventory,
) -> Result<(), DirectoryError> {
    let (steps, conflicts) = plan_import(&cx.directory.linearizable_view().await?, cell, inventory)?;
    for step in steps {
        cx.directory.propose(Command::Recover(step)).await?;
    }

    for conflict in conflicts {
        tracing::error!(
            conflict,
            "a bucket is inaccessible after a failover because another account owns its name; its data is kept"
        );
        cx.directory_verification.add_conflict(conflict);
    }

    Ok(())
}

/// Returns the directory commands that [`import_into_directory`] must propose, and conflict messages for the buckets
/// whose names belong to other accounts.
fn plan_import(
    view: &dyn StateReader,
    cell: &CellId,
    inventory: &AccountInventory,
) -> Result<(Vec<RecoveryStep>, Vec<String>), StoreError> {
    let account = inventory.account.account_id;
    let epoch = inventory.account.epoch;
    let mut keys = Vec::new();
    let mut buckets = Vec::new();
    let mut conflicts = Vec::new();

    // Check tombstones again, because the cell already serves the account, and a key or bucket may have been deleted
    // since the cell listed it.
    for key in &inventory.account.keys {
        if read::access_key(view, key)?.is_none() && !read::tombstones::is_key_deleted(view, account, key)? {
            keys.push(key.clone());
        }
    }

    for (name, claim) in &inventory.buckets {
        match read::bucket(view, name)? {
            Some(record) if record.account != account => conflicts.push(format!(
                "bucket {name} is claimed by both account {} and account {account} in cell {cell}",
                record.account
            )),
            Some(record) if record.claim == *claim => {}
            Some(_) | None if read::tombstones::is_bucket_deleted(view, account, (name, *claim), epoch)? => {}
            Some(_) | None => buckets.push(ImportedBucket { bucket: name.clone(), account, claim: *claim }),
        }
    }

    let mut steps = vec![RecoveryStep::ImportAccounts {
        cell: cell.clone(),
        accounts: vec![to_imported_account(&inventory.account, keys)],
    }];

    steps.extend(
        buckets
            .chunks(RECOVERY_ENTRIES_PER_COMMAND)
            .map(|batch| RecoveryStep::ImportBuckets { buckets: batch.to_vec() }),
    );
    Ok((steps, conflicts))
}

/// Removes from the directory the bucket names and access keys that the cell `target` does not have. `cutoff` is the
/// last claim id and the time at the start of the failover. Buckets and keys that were created after it are kept.
/// Also claims the ids of the custom keys that `target` has, if the directory lacks them.
pub async fn release_missing_names_and_keys(
    cx: &Context,
    target: &CellClient,
    inventory: AccountInventory,
    cutoff: (ClaimId, Timestamp),
) -> Result<(), CellError> {
    let account = target.account;
    let (keys, names) = find_missing_keys_and_buckets(cx, account, &inventory, cutoff).await?;
    for key in keys {
        cx.directory.propose(Command::BeginDeleteKey { account, key }).await?;
    }

    for (bucket, claim) in names {
        let request = ResolveClaim { bucket: bucket.clone(), account, claim };
        if cx.cell_admin.call(&target.cell, RESOLVE_CLAIM, &request).await? == ClaimOutcome::BucketAbsent {
            cx.directory.propose(StandbyCommand::ReserveLostBucketName { bucket: bucket.clone(), claim }).await?;
            cx.directory.propose(Command::ReleaseBucket { bucket, claim }).await?;
        }
    }

    for conflict in KeyClaims::new(cx).restore_for_account(&target.cell, account).boxed().await? {
        cx.directory_verification.add_conflict(conflict);
    }
    Ok(())
}

type MissingKeysAndBuckets = (Vec<AccessKeyId>, Vec<(String, ClaimId)>);

/// Returns the account's access keys and bucket names that the directory has but `inventory` lacks. Omits buckets with
/// a claim after `last_claim`, and keys created after `cutoff_time`.
async fn find_missing_keys_and_buckets(
    cx: &Context,
    account: AccountId,
    inventory: &AccountInventory,
    (last_claim, cutoff_time): (ClaimId, Timestamp),
) -> Result<MissingKeysAndBuckets, DirectoryError> {
    let view = cx.directory.linearizable_view().await?;
    let mut keys = Vec::new();
    let mut names = Vec::new();
    let Some(account_record) = read::account(&view, account)? else {
        return Ok((keys, names));
    };

    for key in account_record.keys.into_iter().filter(|key| !inventory.account.keys.contains(key)) {
        if read::access_key(&view, &key)?
            .is_some_and(|record| record.state == KeyState::Active && record.created_at <= cutoff_time)
        {
            keys.push(key);
        }
    }

    // Scan all bucket names only if the directory and the cell count different numbers of buckets, because the
    // directory cannot look up names by account.
    if account_record.bucket_count != inventory.buckets.len() as u64 {
        read::for_each_bucket(&view, |name, bucket| {
            let name_and_claim = (name, bucket.claim);
            if bucket.account == account && bucket.claim <= last_claim && !inventory.buckets.contains(&name_and_claim) {
                names.push(name_and_claim);
            }
        })?;
    }

    Ok((keys, names))
}

#[cfg(test)]
mod tests;
