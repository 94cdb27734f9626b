//! The pages that a cell exports to a backup. Each is an ordinary page of a move, plus a catalogue of objects that can be read without knowing the
//! index format.

use crate::{
    call::{Blob, Exported, Proof, Receipt, if_sent},
    ticket::SealedKey,
};
use bulkhead_model::{ClaimId, Timestamp};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The prefix of the follower names that backups use.
pub const FOLLOWER: &str = "backup ";

/// The name under which a chain of backups follows an account's change feed.
pub fn follower(chain: &str) -> String {
    format!("{FOLLOWER}{chain}")
}

/// Seals the secrets in the pages of one chain of backups, so that another fleet can open them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupKey(pub [u8; 32]);

impl std::fmt::Debug for BackupKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BackupKey(<redacted>)")
    }
}

/// The next page of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPage {
    /// Its page lacks the inline bodies.
    pub exported: Exported,
    /// The account's digests after the page, if that is the last and they are complete.
    pub proof: Option<Proof>,
    /// Inline bodies by their origins.
    pub bodies: Vec<(u128, Bytes)>,
    /// All blobs that the page names.
    pub blobs: Vec<Blob>,
    pub catalogue: Catalogue,
    /// The blobs that other pages may reference too. Must stay the last field: older builds neither send nor read it.
    /// Without it, a backup only takes more space.
    #[serde(deserialize_with = "if_sent")]
    pub shared: BTreeSet<u128>,
}

/// The buckets and current objects in a page. Stored in backups as JSON: the format is frozen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalogue {
    pub buckets: Vec<Listed>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    pub name: String,
    /// Distinguishes the bucket from earlier buckets with the same name. `None` if it is deleted.
    pub claim: Option<ClaimId>,
    /// By key. `None` if the key has no current object.
    pub objects: Vec<(String, Option<Described>)>,
}

/// An object. Ids and bytes are in hex.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Described {
    pub size: u64,
    pub modified: Timestamp,
    pub etag: String,
    pub key: ObjectKey,
    /// The origin of its inline body, if it has one.
    pub body: Option<String>,
    pub blobs: Vec<DescribedBlob>,
    /// The index's record, with its headers and tags.
    pub record: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ObjectKey {
    /// The object is older than encryption at rest.
    None,
    /// The object's secret, from which its blob keys are derived, wrapped by the [`BackupKey`].
    Wrapped(String),
    /// Only its client has the key, or it was destroyed.
    Unknown,
    /// Like `Wrapped`, for an object that consists of `runs`: the position of a blob (`None` for zeros), an offset in its plain bytes, and a length.
    ///
    /// The runs are part of the key so that a reader that does not know them cannot decrypt the blobs, and then return their concatenation.
    Manifest { wrapped: String, runs: Vec<(Option<u32>, u64, u64)> },
}

/// A blob with the sizes that it has in the chunk store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DescribedBlob {
    pub id: String,
    /// The id under which it was encrypted.
    pub origin: String,
    pub len: u64,
    pub chunk_bytes: u32,
}

/// Makes an object of a backup the current version of its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreObject {
    pub bucket: String,
    pub key: String,
    pub object: Described,
    pub body: Option<Bytes>,
    /// The start of the restore. A key that was written or deleted since then is not changed.
    pub began: Timestamp,
    /// The `next` of the previous answer, or 0. Only cells interpret it.
    pub verified: u64,
    /// Opens [`Described::key`], in case the account has lost its own key. Must stay the last field: older builds neither send nor read it.
    #[serde(deserialize_with = "if_sent")]
    pub secrets: Option<SealedKey>,
}

/// Restores objects with their retention and legal holds. These are separate calls, because an older build would ignore
/// another field of [`RestoreObject`] and drop the locks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockCall {
    /// Fails unless the cell can restore locks into this bucket.
    Check { bucket: String },
    /// Returns [`ObjectRestore`]. An existing object counts as intact only if its locks cover those in the backup.
    Restore(Box<RestoreObject>),
}

/// The answer to [`RestoreObject`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectRestore {
    /// The object is being stored.
    Storing(Receipt),
    /// The cell has read `bytes` more of the data that it already has. With `next`, the caller repeats the call. Without, the current object has the same
    /// ETag, headers and tags, and is readable.
    Intact { next: Option<u64>, bytes: u64 },
    /// The object is not restored, for this reason.
    Skipped(String),
}

/// The id of a blob as backups have it.
pub fn hex_id(id: u128) -> String {
    format!("{id:032x}")
}

pub fn parse_id(text: &str) -> Option<u128> {
    u128::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::{decode, encode};

    #[test]
    fn builds_with_and_without_shared_blobs_read_each_others_pages() {
        let exported = Exported { page: None, position: Bytes::new(), is_last: true, is_busy: false };
        let old = (exported, None::<Proof>, vec![(1_u128, Bytes::new())], Vec::<Blob>::new(), Catalogue::default());
        let page: BackupPage = decode(&encode(&old)).expect("a page without the last field");
        assert!(page.shared.is_empty());
        let page = BackupPage { shared: [7].into(), ..page };
        assert_eq!(decode(&encode(&page)), Ok(old));
        assert_eq!(decode(&encode(&page)), Ok(page));
    }
}
