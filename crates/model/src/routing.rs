//! The routing table, which maps accounts to cells, and buckets and access keys to accounts.
//!
//! The control plane publishes it as a full [`RoutingTable`] and as a feed of [`RoutingChange`]s. A router that applies
//! every change up to version *v* has exactly the table that the control plane had at *v*. The table contains no
//! secrets.
//!
//! The table can have a million accounts and is cloned whenever a new version is published, so clones share unchanged
//! data ([`packed`]). JSON is used for display and for small tables. Routers fetch and save the [`binary`] form.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

pub mod binary;
mod entry;
pub mod packed;

pub use entry::MalformedTable;

use crate::{AccessKeyId, AccountId, Az, CellId, Epoch, NodeId};
use packed::{Edits, PackedMap};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{collections::BTreeMap, net::SocketAddr};

/// The cell that serves an account. `epoch` grows with every move, so that a cell can recognise a router with an old
/// table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Home")]
pub struct AccountRoute {
    pub cell: CellId,
    pub epoch: Epoch,
}

/// One node of a cell, as a router sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRoute {
    pub node: NodeId,
    pub az: Az,
    /// Its S3 address.
    #[serde(rename = "s3")]
    pub s3_address: SocketAddr,
}

/// One change of the table. Applying it more than once has no further effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[schemars(rename = "Change")]
pub enum RoutingChange {
    Cell {
        cell: CellId,
        nodes: Vec<NodeRoute>,
    },
    #[serde(rename = "cell_gone")]
    CellRemoved {
        cell: CellId,
    },
    Account {
        account: AccountId,
        #[serde(rename = "home")]
        route: AccountRoute,
    },
    #[serde(rename = "account_gone")]
    AccountRemoved {
        account: AccountId,
    },
    Bucket {
        bucket: String,
        account: AccountId,
    },
    #[serde(rename = "bucket_gone")]
    BucketRemoved {
        bucket: String,
    },
    Key {
        key: AccessKeyId,
        account: AccountId,
    },
    #[serde(rename = "key_gone")]
    KeyRemoved {
        key: AccessKeyId,
    },
}

/// A change and the version of the table that includes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Versioned")]
pub struct VersionedChange {
    pub version: u64,
    pub change: RoutingChange,
}

/// The whole table at one version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RoutingTable {
    /// Increases with each change. The empty table has version 0.
    pub version: u64,
    pub cells: BTreeMap<CellId, Vec<NodeRoute>>,
    pub accounts: PackedMap<AccountId, AccountRoute>,
    pub buckets: PackedMap<String, AccountId>,
    /// Generated root keys by their ids, and custom keys by their [routing ids](AccessKeyId::routing_id).
    pub keys: PackedMap<AccessKeyId, AccountId>,
}

/// Lets a router check its routing table, and bring it up to date, without fetching the control plane's full table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TableDigest {
    pub version: u64,
    /// The digest of the table's entries at that version, in hex.
    pub digest: String,
    /// The changes after the caller's version that the control plane still has. Some may be missing.
    pub changes: Vec<VersionedChange>,
}

impl TableDigest {
    /// Applies the changes to `local`. Returns the result if its digest matches that of the control plane's table.
    pub fn apply_and_verify(self, local: &RoutingTable) -> Option<RoutingTable> {
        let mut table = local.clone();
        table.apply_all(self.changes);
        table.version = self.version;
        (table.digest() == self.digest).then_some(table)
    }
}

impl RoutingTable {
    /// A digest of all entries. The version is left out, because it jumps whenever the control plane restarts.
    pub fn digest(&self) -> String {
        let map_digests = [self.accounts.digest(), self.buckets.digest(), self.keys.digest()];
        let cells = serde_json::to_vec(&self.cells).expect("cells have string keys and plain values");
        hex::encode(Sha256::new_with_prefix(map_digests.concat()).chain_update(cells).finalize())
    }

    /// Applies one change of the feed. Changes at or below the table's version are already in it and are skipped.
    pub fn apply(&mut self, change: VersionedChange) {
        self.apply_all([change]);
    }

    /// Applies changes of the feed in order. One call with many changes costs much less than one call for each.
    pub fn apply_all(&mut self, changes: impl IntoIterator<Item = VersionedChange>) {
        let mut accounts = Edits::default();
        let mut buckets = Edits::default();
        let mut keys = Edits::default();
        for VersionedChange { version, change } in changes {
            if version <= self.version {
                continue;
            }

            self.version = version;
            match change {
                RoutingChange::Cell { cell, nodes } => drop(self.cells.insert(cell, nodes)),
                RoutingChange::CellRemoved { cell } => drop(self.cells.remove(&cell)),
                RoutingChange::Account { account, route } => accounts.put(&account, &route),
                RoutingChange::AccountRemoved { account } => accounts.remove(&account),
                RoutingChange::Bucket { bucket, account } => buckets.put(&bucket, &account),
                RoutingChange::BucketRemoved { bucket } => buckets.remove(&bucket),
                RoutingChange::Key { key, account } => keys.put(&key, &account),
                RoutingChange::KeyRemoved { key } => keys.remove(&key),
            }
        }

        self.accounts.apply_edits(accounts);
        self.buckets.apply_edits(buckets);
        self.keys.apply_edits(keys);
    }

    /// The total number of entries of all kinds.
    pub fn len(&self) -> usize {
        self.cells.len() + self.accounts.len() + self.buckets.len() + self.keys.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of memory for accounts, buckets and keys.
    pub fn memory_bytes(&self) -> usize {
        self.accounts.memory_bytes() + self.buckets.memory_bytes() + self.keys.memory_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    fn bucket_change(version: u64, n: u64) -> VersionedChange {
        VersionedChange { version, change: RoutingChange::Bucket { bucket: "b".into(), account: account(n) } }
    }

    #[test]
    fn already_applied_change_is_skipped() {
        let mut table = RoutingTable::default();
        table.apply(bucket_change(2, 2));
        table.apply(bucket_change(1, 1));
        assert_eq!((table.version, table.buckets.get("b")), (2, Some(account(2))));
    }

    #[test]
    fn table_round_trips_through_json() {
        let mut table = RoutingTable::default();
        table.apply(bucket_change(1, 1));
        table.apply(VersionedChange {
            version: 2,
            change: RoutingChange::Cell {
                cell: "c1".parse().expect("label"),
                nodes: vec![NodeRoute {
                    node: NodeId(1),
                    az: "az-a".parse().expect("label"),
                    s3_address: "127.0.0.1:9000".parse().expect("address"),
                }],
            },
        });

        let json = serde_json::to_string(&table).expect("serializable");
        assert_eq!(serde_json::from_str::<RoutingTable>(&json).expect("the JSON is a valid table"), table);
    }
}
