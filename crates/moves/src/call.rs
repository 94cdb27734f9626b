//! The calls of a mover to a cell, and their answers: postcard, sent to `POST /admin/v1/accounts/{account}/move`.
//!
//! Every call may be repeated. Cells of another build read these, so variants are only added at the end.

use crate::{Order, Standing};
use bulkhead_model::{AccountId, CellId, ClaimId, Epoch};
use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;

/// The path of all calls about an account.
pub fn path(account: AccountId) -> String {
    format!("/admin/v1/accounts/{account}/move")
}

/// The name under which the copy in a cell follows an account's change feed.
pub fn follower(cell: &CellId) -> String {
    format!("copy in {cell}")
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// Answers [`Status`].
    Status,
    /// Changes the account's standing. Answers [`Status`].
    Order(Order, Terms),
    /// Keeps the account's change feed for a follower from now on, unless it is kept already.
    Follow {
        follower: String,
    },
    Unfollow {
        follower: String,
    },
    /// Adds more rows to the digests of the account's buckets. Answers whether all are complete.
    Sum,
    /// Answers [`Exported`]: what a copy at this position needs next.
    Export {
        follower: String,
        position: Bytes,
    },
    /// Answers [`Receipt`].
    Import {
        began: Epoch,
        step: u64,
        page: Bytes,
    },
    /// Answers [`Chunk`].
    ReadChunk {
        blob: u128,
        index: u32,
        len: u32,
    },
    /// Stores a chunk of the `blob`th blob that a [`Receipt::Needs`] of this node lists.
    WriteChunk {
        import: u64,
        blob: u32,
        index: u32,
        chunk: Chunk,
    },
    /// Imports the page whose chunks this node has been given. Answers [`Status`].
    Commit {
        import: u64,
    },
    /// Answers a page with the account's record and its keys, to try the way back.
    Sample,
    /// Opens such a page and compares it with the account, without storing anything.
    Try {
        page: Bytes,
    },
    /// Holds back new uploads on this node for a moment, and waits for those that have begun.
    AwaitUploads {
        epoch: Epoch,
    },
    /// Answers [`Proof`].
    Prove,
    /// Reads the bytes of some more objects and parts. Answers where to go on, or nothing at the end, and how many bytes it has read.
    Inspect {
        from: Option<Bytes>,
    },
}

/// The details of an [`Order`]. Sent through the logs of cells: the format is frozen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// With `Prepare`: the source's name as a follower, for the way back.
    pub follower: String,
    /// With `Activate`: claims on bucket names up to this one create no more buckets. The source may have released them.
    pub claims: ClaimId,
    /// With `Keep`: the entry of the target's feed from which on the kept copy follows.
    pub served_from: u64,
}

/// An account in one cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub standing: Standing,
    /// Pages that the copy has imported.
    pub step: u64,
    /// How far the copy is. Only cells read this.
    pub position: Bytes,
    /// The entry of the source's feed that the copy needs next; `None` before its first page.
    pub read_to: Option<u64>,
    /// The number of the next entry of the account's feed here; 0 without a feed.
    pub feed_end: u64,
    /// The first entry of that feed since the account arrived.
    pub served_from: u64,
    pub objects: u64,
    pub bytes: u64,
    /// Tenants keep this node busy.
    pub is_busy: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exported {
    /// `None` when the copy has everything.
    pub page: Option<Bytes>,
    /// The position of the copy after the page.
    pub position: Bytes,
    /// With this page the copy has everything that the source had when it was asked.
    pub is_last: bool,
    pub is_busy: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Receipt {
    /// The page is imported, or another one was in its place.
    Imported(Status),
    /// The node waits for the chunks of these blobs, and then for [`Call::Commit`].
    Needs { import: u64, blobs: Vec<Blob> },
}

/// A blob of the source, with the sizes that it has in the chunk store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blob {
    pub id: u128,
    pub len: u64,
    pub chunk_bytes: u32,
}

impl Blob {
    /// The index and the length of each chunk.
    pub fn chunks(self) -> impl Iterator<Item = (u32, u32)> {
        let most = self.chunk_bytes.max(1);
        let len = move |start: u64| u32::try_from(self.len - start).map_or(most, |rest| rest.min(most));
        (0..).zip((0..self.len).step_by(most as usize).map(len))
    }
}

/// A chunk as it is stored: encrypted, if its object is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    pub bytes: Bytes,
    /// Guards the bytes on their way.
    pub checksum: u64,
}

/// Digests of all that an account has in a cell, from one state of its index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    pub standing: Standing,
    /// The digest of everything but buckets.
    pub account: Digest,
    pub buckets: BTreeMap<String, Digest>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    pub rows: u64,
    pub sum: [u64; 4],
}

impl Proof {
    /// The first difference between an account and its copy.
    pub fn difference(&self, copy: &Self) -> Option<String> {
        let rows = |digest: Option<&Digest>| digest.map_or(0, |digest| digest.rows);
        let differs = |what: &str, own, other| {
            let (here, there) = (rows(own), rows(other));
            (own != other).then(|| format!("the digests of {what} differ, with {here} rows and {there} in the copy"))
        };
        differs("the account's settings, users and keys", Some(&self.account), Some(&copy.account)).or_else(|| {
            let mut names = self.buckets.keys().chain(copy.buckets.keys());
            names.find_map(|name| differs(&format!("bucket {name}"), self.buckets.get(name), copy.buckets.get(name)))
        })
    }
}

/// Why a call or a step of a move failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    /// Another try may succeed.
    #[error("{0}")]
    Transient(String),
    /// The move cannot go on.
    #[error("{0}")]
    Permanent(String),
}

impl Failure {
    /// Names the cell that the failure comes from.
    pub fn of(self, cell: &CellId) -> Self {
        match self {
            Self::Transient(why) => Self::Transient(format!("cell {cell}: {why}")),
            Self::Permanent(why) => Self::Permanent(format!("cell {cell}: {why}")),
        }
    }
}

pub fn encode(message: &impl Serialize) -> Bytes {
    postcard::to_extend(message, Vec::new()).expect("plain data, and a vector takes all of it").into()
}

/// # Errors
/// When the bytes are no such message, as when they come from a newer build.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    postcard::from_bytes(bytes)
        .map_err(|error| Failure::Permanent(format!("a message of the move cannot be read: {error}")))
}
