//! Requests from a mover to a cell, and their responses. They are encoded with postcard and sent to `POST /admin/v1/accounts/{account}/move`.
//!
//! Every call is safe to retry. Add new variants only at the end, because cells running other builds decode these types.

use crate::{
    Order, Presence,
    backup::{BackupKey, Described},
    discard::DiscardProof,
    limits::{CHUNK_BYTES_AT_ONCE, CHUNKS_AT_ONCE},
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, ClaimId, Epoch, Timestamp, api::cell::HeldAccount, error_text::UNDECODABLE,
};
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

/// The cell in a name that [`follower`] has made; `None` for other followers.
pub fn cell_of(follower: &str) -> Option<CellId> {
    follower.strip_prefix("copy in ")?.parse().ok()
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// Returns [`Status`].
    Status,
    /// Changes the account's presence. Returns [`Status`].
    Order(Order, Terms),
    /// Keeps the account's change feed for a follower from now on, unless it is kept already.
    Follow {
        follower: String,
    },
    Unfollow {
        follower: String,
    },
    /// Adds more rows to the digests of the account's buckets. Returns whether all are complete.
    Sum,
    /// Returns [`Exported`]: what a copy at this position needs next.
    Export {
        follower: String,
        position: Bytes,
    },
    /// Returns [`Receipt`].
    Import {
        began: Epoch,
        step: u64,
        page: Bytes,
    },
    /// Returns [`Chunk`].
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
    /// Imports the page whose chunks this node has been given. Returns [`Status`].
    Commit {
        import: u64,
    },
    /// Returns a page with the account's record and keys, to check that the account could be moved back.
    Sample,
    /// Opens such a page and compares it with the account, without storing anything.
    Try {
        page: Bytes,
    },
    /// Holds back new uploads on this node for a moment, and waits for those that have begun.
    AwaitUploads {
        epoch: Epoch,
    },
    /// Returns [`Proof`].
    Prove,
    /// Reads the next batch of objects and parts. Returns the next position (`None` at the end) and the number of bytes read.
    Inspect {
        from: Option<Bytes>,
    },
    // The following calls require index format 13.
    /// Like `Follow`, but the follower is never forgotten. A follower of [`crate::backup::follower`] replaces earlier ones.
    Pin {
        follower: String,
    },
    /// Deletes a copy that has this step, without using up its epoch. Returns [`Status`].
    Forget {
        step: u64,
    },
    /// Like `Export`, and answers the digests too if the page is the last: `(Exported, Option<Proof>)`.
    ExportProven {
        follower: String,
        position: Bytes,
    },
    /// Returns [`Lag`].
    Lag {
        position: Bytes,
    },
    /// Stores a chunk that nothing references, and reads it back. Returns [`Chunk`].
    Canary(Chunk),
    /// Returns [`Holdings`].
    Holdings,
    /// Deletes buckets and access keys from a copy. Returns [`Status`].
    Drop {
        buckets: Vec<String>,
        keys: Vec<AccessKeyId>,
    },
    /// Returns [`Unsent`]: changes that a copy at this position lacks.
    Unsent {
        position: Bytes,
    },
    /// Returns [`crate::backup::BackupPage`]. The feed keeps what comes after `stored`.
    Back {
        follower: String,
        position: Bytes,
        stored: Bytes,
        key: BackupKey,
    },
    /// Like `Import`, for a page of a backup. Rows with one of the `lost` blobs are left out.
    Restore {
        began: Epoch,
        step: u64,
        page: Bytes,
        bodies: Vec<(u128, Bytes)>,
        lost: Vec<u128>,
        key: BackupKey,
    },
    /// Makes an object of a backup the current one, unless its key was written at `began` or later. Returns [`Receipt`].
    PutBack {
        bucket: String,
        key: String,
        object: Box<Described>,
        body: Option<Bytes>,
        began: Timestamp,
    },
    /// Fixes the region in the ARNs of the account's KMS keys, so that it survives a move. `Pin` does this too.
    KeepRegion,
    /// Returns the account's [`crate::replication::Queue`]s that have versions. For [`AccountId::PROBE`], and in older builds, returns those of all accounts.
    Queues,
    /// Returns the next versions of a queue: [`crate::replication::Queued`].
    Queued {
        queue: crate::replication::Queue,
        after: Bytes,
    },
    /// Stores a replica. Returns [`Receipt`].
    Deliver {
        replica: Bytes,
    },
    /// Records how the replication of versions has ended.
    Settle {
        bucket: u64,
        versions: Vec<crate::replication::Settled>,
    },
    /// Moves the account's undo log.
    Undo(crate::undo::UndoCall),
    Damage(crate::damage::DamageCall),
    /// The order `Activate` for a copy that may lack changes: see [`crate::Link::activate_outdated`]. Returns [`Status`].
    ActivateOutdated {
        began: Epoch,
        epoch: Epoch,
        terms: Terms,
    },
    /// Replaces `PutBack`. Returns [`crate::backup::ObjectRestore`].
    RestoreObject(Box<crate::backup::RestoreObject>),
    /// Like `Order`, with the proof for deleting a copy. From format 14 on, `Order` and `Forget` delete only provisional copies.
    ProvenOrder {
        order: Order,
        terms: Terms,
        proof: DiscardProof,
    },
    /// Like `Forget`, with the proof.
    ProvenForget {
        step: u64,
        proof: DiscardProof,
    },
    /// Returns false if the cell has a copy that [`DiscardProof::Provisional`] does not cover.
    IsProvisional,
    /// Keeps, lists, merges or reads versions that a failover left behind.
    Rescue(crate::rescue::Call),
    /// Replaces `ReadChunk` for a [flattened](Blob::FLATTENED) blob of a replica. Returns [`Chunk`].
    ReadFlattened {
        replica: Bytes,
        blob: u128,
        index: u32,
    },
    /// Like `AwaitUploads`, but only for uploads through cell endpoints. Returns whether any are still running.
    AwaitEndpointUploads {
        epoch: Epoch,
    },
    /// Like `Back`, with a key that the caller cannot open.
    BackSealed {
        follower: String,
        position: Bytes,
        stored: Bytes,
        key: crate::ticket::SealedKey,
    },
    /// The same for `Restore`.
    RestoreSealed {
        began: Epoch,
        step: u64,
        page: Bytes,
        bodies: Vec<(u128, Bytes)>,
        lost: Vec<u128>,
        key: crate::ticket::SealedKey,
    },
    ExportPages(crate::batch::ExportPages),
    Stage(crate::batch::Stage),
    ImportPages(crate::batch::ImportPages),
    /// Begins a new [series](crate::series) if the cell has this copy. Returns [`Status`].
    BeginSeries {
        began: Epoch,
    },
    /// Returns the next [`crate::replication::Sources`] of the cell, or none at the end.
    ReplicationSources {
        after: Option<AccountId>,
    },
    /// Revokes the tickets of the account's replication jobs. Returns the number for the next job, a `u64`.
    BeginReplication,
    /// Makes a standby that is complete at this step follow the account's new cell. Returns its `Status`.
    ChangeSource {
        step: u64,
        terms: Terms,
    },
    Locks(crate::backup::LockCall),
}

impl Call {
    /// Whether every build that supports moves knows this call. The other calls were added with standbys and backups.
    pub fn is_of_moves(&self) -> bool {
        match self {
            Self::Status
            | Self::Order(..)
            | Self::Follow { .. }
            | Self::Unfollow { .. }
            | Self::Sum
            | Self::Export { .. }
            | Self::Import { .. }
            | Self::ReadChunk { .. }
            | Self::WriteChunk { .. }
            | Self::Commit { .. }
            | Self::ExportPages(_)
            | Self::Stage(_)
            | Self::ImportPages(_)
            | Self::Sample
            | Self::Try { .. }
            | Self::AwaitUploads { .. }
            | Self::AwaitEndpointUploads { .. }
            | Self::Prove
            // Its status tells whether the cell can move undo logs.
            | Self::Undo(_)
            | Self::ProvenOrder { .. }
            | Self::ProvenForget { .. }
            | Self::IsProvisional
            | Self::BeginSeries { .. }
            | Self::Damage(crate::damage::DamageCall::Inspect { .. })
            | Self::Inspect { .. } => true,
            Self::Pin { .. }
            | Self::Forget { .. }
            | Self::ChangeSource { .. }
| Self::ExportProven { .. }
            | Self::Lag { .. }
            | Self::Canary(_)
            | Self::Damage(_)
            | Self::Holdings
            | Self::Drop { .. }
            | Self::Unsent { .. }
            | Self::Rescue(_)
            | Self::Back { .. }
            | Self::Restore { .. }
            | Self::BackSealed { .. }
            | Self::RestoreSealed { .. }
            | Self::PutBack { .. }
            | Self::RestoreObject(_)
            | Self::Locks(_)
            | Self::KeepRegion
            | Self::Queues
            | Self::BeginReplication
            | Self::ReplicationSources { .. }
            | Self::Queued { .. }
            | Self::Deliver { .. }
            | Self::ReadFlattened { .. }
            | Self::ActivateOutdated { .. }
            | Self::Settle { .. } => false,
        }
    }
}

/// How far a copy is behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    /// Entries of the feed that it lacks.
    pub changes: u64,
    /// When the oldest of them was made.
    pub oldest: Option<Timestamp>,
}

/// The records of an account or copy that also exist in the directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    pub account: HeldAccount,
    pub buckets: Vec<(String, ClaimId)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unsent {
    pub changes: Vec<bulkhead_model::api::control_plane::UnsentChange>,
    /// Where to continue; `None` at the end.
    pub next: Option<Bytes>,
}

/// The details of an [`Order`]. Sent through the logs of cells: the format is frozen.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// For `Prepare`: the follower name with which the source keeps its copy up to date after the move.
    pub follower: String,
    /// For `Activate`: bucket name claims up to this one are invalid, because the source may have released them.
    pub claims: ClaimId,
    /// For `Keep`: the first entry of the target's feed that the kept copy needs.
    pub served_from: u64,
}

/// An account in one cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub presence: Presence,
    /// Pages that the copy has imported.
    pub step: u64,
    /// The copy's position. Opaque outside cells.
    pub position: Bytes,
    /// The entry of the source's feed that the copy needs next; `None` before its first page.
    pub read_to: Option<u64>,
    /// The number of the next entry of the account's feed here; 0 without a feed.
    pub feed_end: u64,
    /// The first entry of that feed since the account arrived.
    pub served_from: u64,
    pub objects: u64,
    pub bytes: u64,
    /// Tenants keep this node busy, or their requests are slow.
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
    /// The page or object was stored, or another page was already imported for this step.
    Imported(Status),
    /// The node waits for the chunks of these blobs, and then for [`Call::Commit`].
    Needs { import: u64, blobs: Vec<Blob> },
}

/// A blob of the source, with the sizes that it has in the chunk store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Blob {
    pub id: u128,
    pub len: u64,
    pub chunk_bytes: u32,
}

impl Blob {
    /// Ids from this one on belong to no stored blob. The source assembles their chunks from the blobs that one object shares with others.
    pub const FLATTENED: u128 = u128::MAX << 64;

    /// How many chunks of these blobs may be in transit at once.
    pub fn at_once(blobs: &[Self]) -> usize {
        let largest = blobs.iter().map(|blob| blob.len.min(blob.chunk_bytes.into())).max().unwrap_or(0);
        let fitting = usize::try_from(CHUNK_BYTES_AT_ONCE / largest.max(1)).unwrap_or(usize::MAX);
        fitting.clamp(*CHUNKS_AT_ONCE.start(), *CHUNKS_AT_ONCE.end())
    }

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
    /// Detects corruption in transit.
    pub checksum: u64,
}

impl Chunk {
    pub fn new(bytes: Bytes) -> Self {
        Self { checksum: xxhash_rust::xxh3::xxh3_64(&bytes), bytes }
    }

    pub fn is_whole(&self) -> bool {
        self.checksum == xxhash_rust::xxh3::xxh3_64(&self.bytes)
    }
}

/// Digests of all that an account has in a cell, from one state of its index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// Backups store this field by name.
    #[serde(rename = "standing")]
    pub presence: Presence,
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
    /// The buckets whose digests differ in the copy.
    pub fn other_buckets<'p>(&'p self, copy: &'p Self) -> std::collections::BTreeSet<&'p str> {
        let names = self.buckets.keys().chain(copy.buckets.keys());
        names.filter(|name| self.buckets.get(*name) != copy.buckets.get(*name)).map(String::as_str).collect()
    }

    /// The first difference between an account and its copy.
    pub fn difference(&self, copy: &Self) -> Option<String> {
        let rows = |digest: Option<&Digest>| digest.map_or(0, |digest| digest.rows);
        let differs = |what: &str, own, other| {
            let here = rows(own);
            let there = rows(other);
            (own != other)
                .then(|| format!("the checksums of {what} differ (rows: {here} in the original, {there} in the copy)"))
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
    /// A retry may succeed.
    #[error("{0}")]
    Transient(String),
    /// Retrying will not help.
    #[error("{0}")]
    Permanent(String),
}

/// Part of the permanent failure of an import that is too large for a coded cell. The existing copy remains valid.
pub const NO_RAW_SPACE: &str = "not enough raw space";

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
    // `to_extend` would copy a chunk byte by byte when an unoptimised crate calls this function.
    postcard::to_stdvec(message).expect("plain data, and a vector takes all of it").into()
}

/// Decodes a last field that older builds do not send. Postcard reports its absence as an error.
pub(crate) fn if_sent<'de, D: serde::Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    T::deserialize(from).or_else(|_| Ok(T::default()))
}

/// # Errors
/// When the bytes are no such message, as when they come from a newer build.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    postcard::from_bytes(bytes)
        .map_err(|error| Failure::Permanent(format!("{UNDECODABLE} because it is malformed: {error}")))
}
