//! Determines the owner of a row: an account, either directly or through one of its buckets, or the cell.

use super::{
    accounts, blobs, buckets, credentials, garbage, inline, meta, mixed_records, objects, outbox, parse_utf8, parts,
    row_types::{AccountRowType, BucketRowType, CredentialRowType, RowCategory},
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
    const NAME_IN_ERRORS: &str = "a row's key";
    let rest = key.get(1..).unwrap_or_default();
    let unknown_row_type_error =
        || StoreError::Corrupt { subject: NAME_IN_ERRORS, reason: format!("family {} has no such tag", family.name) };
    let owned_by_bucket = |key| Ok(RowOwner::Bucket(BucketId(take_u64(NAME_IN_ERRORS, key)?.0)));

    match family {
        accounts::FAMILY => match AccountRowType::of(key).ok_or_else(unknown_row_type_error)?.category() {
            RowCategory::CellLocal => Ok(RowOwner::Cell),
            RowCategory::Tenant | RowCategory::Usage | RowCategory::Messages => {
                Ok(RowOwner::Account(accounts::parse_account(NAME_IN_ERRORS, rest.get(..8).unwrap_or(rest))?))
            }
        },
        credentials::FAMILY => match CredentialRowType::of(key).ok_or_else(unknown_row_type_error)?.category() {
            RowCategory::CellLocal => Ok(RowOwner::Cell),
            RowCategory::Tenant | RowCategory::Usage | RowCategory::Messages => {
                Ok(RowOwner::AccessKey(credentials::parse_access_key(rest)?))
            }
        },
        buckets::FAMILY => match BucketRowType::of(key).ok_or_else(unknown_row_type_error)? {
            BucketRowType::ByName => Ok(RowOwner::BucketByName(parse_utf8(NAME_IN_ERRORS, rest)?)),
            row_type if row_type.category() == RowCategory::CellLocal => Ok(RowOwner::Cell),
            _ => owned_by_bucket(rest),
        },
        versions::FAMILY if versions::parse_key(key)?.1 == versions::VersionRowKind::Pointer => Ok(RowOwner::Cell),
        objects::FAMILY | versions::FAMILY | uploads::FAMILY | parts::FAMILY => owned_by_bucket(key),
        blobs::FAMILY
        | garbage::FAMILY
        | inline::FAMILY
        | meta::FAMILY
        | outbox::FAMILY
        | mixed_records::MIXED_RECORDS_FAMILY => Ok(RowOwner::Cell),
        StateColumnFamily { name, .. } => {
            Err(StoreError::Corrupt { subject: NAME_IN_ERRORS, reason: format!("there is no family {name}") })
        }
    }
}
