//! The index's records of accounts that move between cells: their presence here, and the pages that are imported into a copy.
//!
//! The record of an account that the cell does not serve has epoch 0, which no router sends. So the check of the epoch needs no other row.

use super::{
    feed::{Feed, RowChange},
    format::V14,
    keys::{
        self,
        tags::{AccountTag, BucketTag},
    },
    record::{BlobId, Bucket, BucketId},
};
use bulkhead_model::{AccountId, ClaimId, Epoch, Timestamp};
use bulkhead_moves::{
    Order, Presence,
    call::Terms,
    discard::{DiscardProof, RESTORE_FOLLOWER},
};
use bulkhead_replica::{Reader, StoreError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The epoch of an account that the cell does not serve.
pub const NOT_SERVED: Epoch = Epoch(0);

/// An account that has taken part in a move. The row outlives the account, so that late orders are refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Residence {
    pub presence: Presence,
    /// Pages that the copy has imported.
    pub step: u64,
    pub position: Position,
    /// Claims on bucket names up to this one create no buckets: the cell that served the account before may have released them.
    pub claims: ClaimId,
    /// The first entry of the account's feed since the cell serves it.
    pub served_from: u64,
    /// Since when the account's usage is counted, if that began in another cell.
    pub metered_since: Option<Timestamp>,
}

impl Residence {
    /// Whether a copy with this feed never became complete, or was made from a backup.
    pub fn is_provisional(&self, feed: Option<&Feed>) -> bool {
        let is_restored = feed.is_some_and(|feed| feed.followers.iter().any(|known| known.name == RESTORE_FOLLOWER));
        is_restored || self.position.scan != Scan::Done
    }

    /// The residence of an account as its record implies it, if it has no row of its own. The record's epoch counts while the cell serves it.
    pub fn of(stored: Option<Self>, epoch: Option<Epoch>) -> Self {
        let served = epoch.map(|epoch| Presence::Serving { epoch });
        match stored {
            Some(stored) if stored.presence.is_withheld() => stored,
            Some(stored) => Self { presence: served.unwrap_or(stored.presence), ..stored },
            None => Self {
                presence: served.unwrap_or(Presence::Absent { after: NOT_SERVED }),
                step: 0,
                position: Position::default(),
                claims: ClaimId(0),
                served_from: 0,
                metered_since: None,
            },
        }
    }
}

pub fn of(view: &dyn Reader, account: AccountId) -> Result<Residence, StoreError> {
    let epoch = keys::accounts::record(account).get(view)?.map(|record| record.epoch);
    Ok(Residence::of(keys::meta::residence(account).get(view)?, epoch))
}

/// Whether the cell has rows of an account that it must neither serve nor change.
pub fn is_withheld(view: &dyn Reader, account: AccountId) -> Result<bool, StoreError> {
    Ok(keys::meta::residence(account).get(view)?.is_some_and(|residence| residence.presence.is_withheld()))
}

/// How far a copy has read the account in its source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The next entry of the feed, and the next row in it. `None` before the first page.
    pub feed: Option<(u64, u32)>,
    pub scan: Scan,
}

/// The walk through everything that an account has. Each part names the last row that was read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scan {
    #[default]
    NotBegun,
    Account {
        after: Bytes,
    },
    AccessKeys {
        after: Bytes,
    },
    /// The bucket of this name, or else the next one. `after` is a family and a key.
    Bucket {
        name: String,
        after: Option<(u8, Bytes)>,
    },
    Done,
}

/// The part of a move that happens in this cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveCommand {
    Order {
        account: AccountId,
        order: Order,
        terms: Terms,
    },
    /// Follows the account from now on, unless this follower does so already.
    Follow {
        account: AccountId,
        follower: String,
    },
    /// Does nothing if the copy has this step already.
    Import {
        account: AccountId,
        began: Epoch,
        step: u64,
        page: Box<Page>,
    },
    /// Does only what every command does: deletes some rows of discarded buckets. Also deletes entries of feeds that nobody needs.
    Sweep,
    // From here on: format 13.
    /// Like `Follow`, but the follower is never forgotten, however long it is silent.
    Pin {
        account: AccountId,
        follower: String,
    },
    /// Deletes a copy that has this step. Unlike the order `Discard`, it lets a copy begin again at the same epoch.
    Forget {
        account: AccountId,
        step: u64,
    },
    /// Records the account's [`KeyRegion`], unless it has one or is not served here.
    KeepRegion {
        account: AccountId,
        region: String,
    },
    // From here on: format 14.
    /// Like `Order`, but deletes a copy only if the proof covers it.
    ProvenOrder {
        account: AccountId,
        order: Order,
        terms: Terms,
        proof: DiscardProof,
    },
    /// The same for `Forget`.
    ProvenForget {
        account: AccountId,
        step: u64,
        proof: DiscardProof,
    },
    /// Like `Import`, but rows may reference any live, encrypted blob of the account, and later pages can find the new blobs by their origins.
    /// Refused if such a blob has been released meanwhile.
    ImportShared {
        account: AccountId,
        began: Epoch,
        step: u64,
        page: Box<Page>,
    },
    /// Does nothing if the cell has a private key already.
    CreatePrivateKey(PrivateKey),
    /// Like `ImportShared`, but refused unless the copy is at the preceding step and at `from`. A copy that is rebuilt repeats its steps.
    ImportOnto {
        account: AccountId,
        began: Epoch,
        step: u64,
        from: Box<Position>,
        page: Box<Page>,
    },
    /// Skips to the first step of a new [series](bulkhead_moves::series), if the cell has this copy.
    BeginSeries {
        account: AccountId,
        began: Epoch,
    },
    // From here on: format 15.
    /// Makes a standby that has this step continue at entry `served_from` of the feed in the account's new cell.
    ChangeSource {
        account: AccountId,
        step: u64,
        follower: String,
        served_from: u64,
    },
}

/// The region in the ARNs of an account's named keys, which policies and buckets have stored. Only an account that may leave its region has this row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRegion(pub String);

/// Rows of an account as they were in one state of the source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The position of the copy after this page.
    pub position: Position,
    /// The time of the source's index.
    pub time: Timestamp,
    pub metered_since: Timestamp,
    /// The source's last bucket id. The target gives out higher ones, so that ids in the account's usage stay unique.
    pub last_bucket: u64,
    /// Rows of the account itself, and of its access keys.
    pub rows: Vec<RowChange>,
    pub buckets: Vec<BucketPage>,
    /// The bodies of the page's inline objects.
    pub bodies: Vec<(BlobId, Bytes)>,
}

impl Page {
    /// The format that each row needs. Older builds refuse even the deletion of a row whose tag they do not know.
    pub fn formats(&self) -> impl Iterator<Item = u8> {
        let rows = self.rows.iter().chain(self.buckets.iter().flat_map(|bucket| &bucket.rows));
        rows.filter_map(|RowChange { family, key, value }| {
            let has_new_tag = (*family == keys::accounts::FAMILY.index
                && AccountTag::of(key).is_some_and(AccountTag::is_of_queues))
                || (*family == keys::buckets::FAMILY.index
                    && matches!(BucketTag::of(key), Some(BucketTag::Notifications | BucketTag::Deduplication)));
            value.as_ref().and_then(|value| value.first().copied()).max(has_new_tag.then_some(V14))
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketPage {
    pub name: String,
    /// `None` if the account has no bucket of this name.
    pub head: Option<BucketHead>,
    /// Settings, objects, versions, uploads and parts, with the source's bucket id in their keys.
    pub rows: Vec<RowChange>,
}

/// A bucket, and its counters that do not follow from its rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketHead {
    pub bucket: Bucket,
    pub last_version: u64,
    pub last_lifecycle: u64,
    /// See [`super::bookkeeping::BucketState::metered_as`].
    pub metered_as: BucketId,
    /// The bucket's usage until a time: bytes times milliseconds.
    pub held: (u128, Timestamp),
}

/// The secret from which an account's sessions and upload ids are made, sealed with the cell's key. Only an account that came from another cell has this row.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountSecret(pub Vec<u8>);

impl std::fmt::Debug for AccountSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AccountSecret(<redacted>)")
    }
}

/// The cell's X25519 key for transfers, sealed with the cell key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateKey(pub Vec<u8>);

impl std::fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PrivateKey(<redacted>)")
    }
}
