//! Checks the claims of bucket names against the account's cell.
//!
//! The cell fences a claim (rejects any later use of it) before it responds with `BucketAbsent`, so the name can be
//! released even if the request that was creating the bucket continues later.

use crate::{
    cell_client::{CellAdminClient, CellError},
    directory::{
        Directory, DirectoryError,
        command::Command,
        read,
        record::{Account, BucketRecord},
    },
};
use bulkhead_model::{
    AccountId,
    api::cell::{ClaimOutcome, RESOLVE_CLAIM, ResolveClaim},
    tombstone::DeletedResource,
};

/// Commits a claim if the cell has the bucket, and releases the name if it does not.
pub async fn resolve(
    directory: &Directory,
    cell_admin: &CellAdminClient,
    owner: &Account,
    bucket: String,
    record: BucketRecord,
) -> Result<(), CellError> {
    let request = ResolveClaim { bucket: bucket.clone(), account: record.account, claim: record.claim };
    let outcome = cell_admin.call(&owner.cell, RESOLVE_CLAIM, &request).await?;
    // Discard the response if the account has moved in the meantime (its epoch has changed), because its previous cell
    // no longer has its buckets.
    let current_owner =
        read::account(&directory.linearizable_view().await?, record.account).map_err(DirectoryError::from)?;
    if current_owner.is_none_or(|current_owner| current_owner.epoch != owner.epoch) {
        return Ok(());
    }

    let command = match outcome {
        ClaimOutcome::BucketExists => Command::CommitBucket { bucket, claim: record.claim },
        ClaimOutcome::BucketAbsent => {
            // The bucket may have existed and just been deleted. Import its tombstone (deletion record) from the cell,
            // or a failover would bring the bucket back.
            let deleted_bucket = DeletedResource::Bucket { name: bucket.clone(), claim: record.claim };
            let mut tombstones = cell_admin.stored_tombstones(&owner.cell).await?;
            tombstones.retain(|tombstone| tombstone.account == record.account && tombstone.resource == deleted_bucket);
            directory.add_tombstones(tombstones).await?;
            Command::ReleaseBucket { bucket, claim: record.claim }
        }
    };

    directory.propose(command).await?;
    Ok(())
}

/// Resolves all claims of an account, including committed ones. This scans the names of the whole fleet, because the
/// directory cannot look them up by account.
pub async fn resolve_all(
    directory: &Directory,
    cell_admin: &CellAdminClient,
    account: AccountId,
    owner: &Account,
) -> Result<(), CellError> {
    let view = directory.linearizable_view().await?;
    let find_claims = move || {
        let mut claims = Vec::new();
        read::for_each_bucket(&view, |name, bucket| {
            claims.extend((bucket.account == account).then_some((name, bucket)))
        })?;
        Ok(claims)
    };

    for (name, bucket) in directory.read_blocking(find_claims).await.map_err(DirectoryError::from)? {
        resolve(directory, cell_admin, owner, name, bucket).await?;
    }
    Ok(())
}
