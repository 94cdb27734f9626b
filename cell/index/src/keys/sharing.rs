//! Row keys for deduplication, in the shared column family (stored under the name `replays`): shared blobs, and the
//! index from content fingerprints to packs (blobs of deduplicated data). These rows are local to the cell.
//!
//! | key | value |
//! |---|---|
//! | `20`, blob | [`SharedBlob`] |
//! | `21`, account, id under which a blob was encrypted | the blob's id in this cell, if that differs |
//! | `22`, account, fingerprint prefix | the pack that was last indexed under the prefix |
//! | `23`, account | the account's [`DedupSavings`], if there are any |
//! | `24`, bucket id | the bucket's [`DedupSavings`], if there are any |
//! | `25`, blob | [`BlobAncestry`], if the blob has replaced another |

use super::{Row, blobs, mixed_records::MIXED_RECORDS_FAMILY};
use crate::{
    record::{BlobId, BucketId},
    relocation::BlobAncestry,
    sharing::{DedupSavings, SharedBlob},
};
use bulkhead_model::AccountId;

pub const BLOB_PREFIX: [u8; 1] = [0x20];
pub const ORIGIN_PREFIX: [u8; 1] = [0x21];
pub const FINGERPRINT_PREFIX: [u8; 1] = [0x22];
pub const ACCOUNT_SAVINGS_PREFIX: [u8; 1] = [0x23];
pub const BUCKET_SAVINGS_PREFIX: [u8; 1] = [0x24];
const ANCESTRY_PREFIX: [u8; 1] = [0x25];

pub fn shared_blob(blob: BlobId) -> Row<SharedBlob> {
    Row::new(MIXED_RECORDS_FAMILY, [&BLOB_PREFIX[..], &blobs::encode_id(blob)].concat())
}

pub fn ancestry(blob: BlobId) -> Row<BlobAncestry> {
    Row::new(MIXED_RECORDS_FAMILY, [&ANCESTRY_PREFIX[..], &blobs::encode_id(blob)].concat())
}

pub fn blob_by_origin(account: AccountId, origin_blob_id: BlobId) -> Row<BlobId> {
    Row::new(
        MIXED_RECORDS_FAMILY,
        [&key_with_row_type(ORIGIN_PREFIX, account.value())[..], &blobs::encode_id(origin_blob_id)].concat(),
    )
}

pub fn pack_by_fingerprint(account: AccountId, fingerprint_prefix: u64) -> Row<BlobId> {
    Row::new(MIXED_RECORDS_FAMILY, [&fingerprint_index_prefix(account)[..], &fingerprint_prefix.to_be_bytes()].concat())
}

/// Prefix of the keys of an account's [`pack_by_fingerprint`] rows.
pub fn fingerprint_index_prefix(account: AccountId) -> Vec<u8> {
    key_with_row_type(FINGERPRINT_PREFIX, account.value())
}

pub fn account_savings(account: AccountId) -> Row<DedupSavings> {
    Row::new(MIXED_RECORDS_FAMILY, key_with_row_type(ACCOUNT_SAVINGS_PREFIX, account.value()))
}

pub fn bucket_savings(bucket: BucketId) -> Row<DedupSavings> {
    Row::new(MIXED_RECORDS_FAMILY, key_with_row_type(BUCKET_SAVINGS_PREFIX, bucket.0))
}

fn key_with_row_type(row_type: [u8; 1], number: u64) -> Vec<u8> {
    [&row_type[..], &number.to_be_bytes()].concat()
}
