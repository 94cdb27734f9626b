//! Determines the owner of a row: an account, either directly or through one of its buckets, or the cell.

use super::{
    accounts, blobs, buckets, credentials, garbage, inline, meta, objects, outbox, parse_utf8, parts,
    recorded_outcomes,
    row_types::{AccountTag, BucketTag, CredentialTag, RowCategory},
    take_u64, uploads, versions,
};
use crate::record::BucketId;
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// The entity that a row belongs to. All of an account's data is in rows whose owner is not `Cell`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowOwner {
    Account(AccountId),
    AccessKey(AccessKeyId),
    /// The row by which a bucket is looked up by name.
    BucketByName(String),
    /// Settings, objects, versions, uploads and parts of a bucket.
    Bucket(BucketId),
    /// Rows that are local to the cell: counters, indexes of other rows, bucket name claims, blobs and outbox messages.
    Cell,
}

/// Returns the owner of the row with this key.
///
/// # Errors
/// Fails if the key is not valid for this family.
pub fn owner_from_key(family: StateColumnFamily, key: &[u8]) -> Result<RowOwner, StoreError> {
    const DESCRIPTION: &str = "a row's key";
    let rest = key.get(1..).unwrap_or_default();
    let unknown_tag_error =
        || StoreError::Corrupt { subject: DESCRIPTION, reason: format!("family {} has no such tag", family.name) };
    let owned_by_bucket = |key| Ok(RowOwner::Bucket(BucketId(take_u64(DESCRIPTION, key)?.0)));

    match family {
        accounts::FAMILY => match AccountTag::of(key).ok_or_else(unknown_tag_error)?.belongs() {
            RowCategory::CellLocal => Ok(RowOwner::Cell),
            RowCategory::Tenant | RowCategory::Usage | RowCategory::Messages => {
                Ok(RowOwner::Account(accounts::parse_account(DESCRIPTION, rest.get(..8).unwrap_or(rest))?))
            }
        },
        credentials::FAMILY => match CredentialTag::of(key).ok_or_else(unknown_tag_error)?.belongs() {
            RowCategory::CellLocal => Ok(RowOwner::Cell),
            RowCategory::Tenant | RowCategory::Usage | RowCategory::Messages => {
                Ok(RowOwner::AccessKey(credentials::parse_access_key(rest)?))
            }
        },
        buckets::FAMILY => match BucketTag::of(key).ok_or_else(unknown_tag_error)? {
            BucketTag::ByName => Ok(RowOwner::BucketByName(parse_utf8(DESCRIPTION, rest)?)),
            kind if kind.belongs() == RowCategory::CellLocal => Ok(RowOwner::Cell),
            _ => owned_by_bucket(rest),
        },
        versions::FAMILY if versions::parse_key(key)?.1 == versions::VersionRowKind::NullVersion => Ok(RowOwner::Cell),
        objects::FAMILY | versions::FAMILY | uploads::FAMILY | parts::FAMILY => owned_by_bucket(key),
        blobs::FAMILY
        | garbage::FAMILY
        | inline::FAMILY
        | meta::FAMILY
        | outbox::FAMILY
        | recorded_outcomes::SHARED_FAMILY => Ok(RowOwner::Cell),
        StateColumnFamily { name, .. } => {
            Err(StoreError::Corrupt { subject: DESCRIPTION, reason: format!("there is no family {name}") })
        }
    }
}
