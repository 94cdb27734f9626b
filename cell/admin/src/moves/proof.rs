//! Computes an account's digests. Two cells with equal digests have the same metadata for the account. Pure.
//!
//! `apply` maintains bucket digests incrementally, so the cost does not depend on the number of objects. Secrets are hashed after decryption.

use super::error::MoveError;
use bulkhead_cell_index::{
    copy,
    digest::{self, Sum},
    encryption::AccountKey,
    feed::{self, RowChange},
    format,
    keys::{
        accounts, credentials, queues,
        tags::{AccountTag, Belongs, CredentialTag},
        undo,
    },
    record::{Account, BucketId},
    residence::{self, NOT_SERVED},
    seal::CellKey,
};
use bulkhead_model::AccountId;
use bulkhead_moves::call::{Digest, Proof};
use bulkhead_replica::{Reader, StoreError};

/// # Errors
/// When the digest of a bucket is not complete, or a secret does not open with `key`.
pub fn of(view: &dyn Reader, account: AccountId, key: &CellKey) -> Result<Proof, MoveError> {
    // The progress of a rewind does not move, so it could not finish elsewhere.
    if undo::rewinding(account).get(view)?.is_some() {
        return Err(MoveError::Rewinding);
    }
    at_any_time(view, account, key)
}

/// Like [`of`], but also allowed during a rewind. For accounts that are not moving.
///
/// # Errors
/// As [`of`].
pub fn at_any_time(view: &dyn Reader, account: AccountId, key: &CellKey) -> Result<Proof, MoveError> {
    let mut sum = Sum::default();
    let mut rows = 0;
    let mut add = |family, key: &[u8], value: &[u8]| {
        sum.add(digest::leaf(family, key, value));
        rows += 1;
    };
    add(accounts::FAMILY, &accounts::secret(account).key, &key.of_account(view, account)?);
    for RowChange { key, value, .. } in copy::account(view, account, &[Belongs::ToTenant], &[], usize::MAX)? {
        let value = value.unwrap_or_default();
        match AccountTag::of(&key) {
            Some(AccountTag::Secret) => {}
            Some(AccountTag::AccountKey) => add(accounts::FAMILY, &key, &format::decode::<AccountKey>(&value)?.id.0),
            Some(AccountTag::Record) => {
                add(accounts::FAMILY, &key, &format::encode(&Account { epoch: NOT_SERVED, ..format::decode(&value)? }));
            }
            Some(_) | None => add(accounts::FAMILY, &key, &value),
        }
    }
    for RowChange { key: row, value, .. } in copy::credentials(view, account)? {
        let value = value.unwrap_or_default();
        if CredentialTag::of(&row) == Some(CredentialTag::Credential) {
            let secret = key.open(&credentials::access_key(&row[1..])?, &format::decode(&value)?);
            add(credentials::FAMILY, &row, secret.map_err(|_| MoveError::Secrets)?.as_bytes());
        } else {
            add(credentials::FAMILY, &row, &value);
        }
    }
    let messages = queues::totals(account).get(view)?.unwrap_or_default();
    sum.add(messages.sum);
    rows += messages.messages;
    let of_bucket = |(name, bucket): (String, bulkhead_cell_index::record::Bucket)| match complete(view, bucket.id)? {
        Some(digest) => Ok((name, digest)),
        None => Err(MoveError::NoDigest(name)),
    };
    Ok(Proof {
        presence: residence::of(view, account)?.presence,
        account: Digest { rows, sum: sum.0 },
        buckets: copy::buckets(view, account)?.into_iter().map(of_bucket).collect::<Result<_, _>>()?,
    })
}

/// The account's buckets whose digests are not complete.
pub fn without_digest(view: &dyn Reader, account: AccountId) -> Result<Vec<BucketId>, StoreError> {
    let mut lacking = Vec::new();
    for (_, bucket) in copy::buckets(view, account)? {
        if complete(view, bucket.id)?.is_none() {
            lacking.push(bucket.id);
        }
    }
    Ok(lacking)
}

fn complete(view: &dyn Reader, bucket: BucketId) -> Result<Option<Digest>, StoreError> {
    let digest = feed::digest(view, bucket)?.filter(|digest| digest.to.is_none());
    Ok(digest.map(|digest| Digest { rows: digest.rows, sum: digest.sum.0 }))
}
