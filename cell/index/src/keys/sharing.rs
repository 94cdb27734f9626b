//! Shared blobs and the fingerprint index, in the family `replays`. Each cell has its own.
//!
//! | key | value |
//! |---|---|
//! | `20`, blob | [`SharedBlob`] |
//! | `21`, account, origin | the blob, if it has another id in this cell |
//! | `22`, account, fingerprint prefix | the pack that was last indexed under the prefix |
//! | `23`, account | [`Savings`], if there are any |
//! | `24`, bucket id | the same for a bucket |
//! | `25`, blob | [`Ancestry`], if the blob has replaced another |

use super::{Row, blobs, replays::FAMILY};
use crate::{
    record::{BlobId, BucketId},
    relocation::Ancestry,
    sharing::{Savings, SharedBlob},
};
use bulkhead_model::AccountId;

pub const BLOBS: [u8; 1] = [0x20];
pub const ORIGINS: [u8; 1] = [0x21];
pub const HINTS: [u8; 1] = [0x22];
pub const ACCOUNT_SAVINGS: [u8; 1] = [0x23];
pub const BUCKET_SAVINGS: [u8; 1] = [0x24];
const ANCESTRIES: [u8; 1] = [0x25];

pub fn blob(blob: BlobId) -> Row<SharedBlob> {
    Row::new(FAMILY, [&BLOBS[..], &blobs::bytes(blob)].concat())
}

pub fn ancestry(blob: BlobId) -> Row<Ancestry> {
    Row::new(FAMILY, [&ANCESTRIES[..], &blobs::bytes(blob)].concat())
}

pub fn origin(account: AccountId, origin: BlobId) -> Row<BlobId> {
    Row::new(FAMILY, [&tagged(ORIGINS, account.value())[..], &blobs::bytes(origin)].concat())
}

pub fn hint(account: AccountId, prefix: u64) -> Row<BlobId> {
    Row::new(FAMILY, [&hints(account)[..], &prefix.to_be_bytes()].concat())
}

/// Prefix of the keys of [`hint`].
pub fn hints(account: AccountId) -> Vec<u8> {
    tagged(HINTS, account.value())
}

pub fn account_savings(account: AccountId) -> Row<Savings> {
    Row::new(FAMILY, tagged(ACCOUNT_SAVINGS, account.value()))
}

pub fn bucket_savings(bucket: BucketId) -> Row<Savings> {
    Row::new(FAMILY, tagged(BUCKET_SAVINGS, bucket.0))
}

fn tagged(tag: [u8; 1], number: u64) -> Vec<u8> {
    [&tag[..], &number.to_be_bytes()].concat()
}
