//! A blueprint: the file that defines a cell. All cells of a blueprint are identical, and no cell grows.
//!
//! [`Blueprint::hash`] identifies a blueprint. Each cell records the hash of the blueprint from which it was created.

pub mod derived_limits;
mod erasure_coding;
pub mod feasibility;
pub mod hardware;
pub mod sizing;
pub mod standalone;
#[cfg(test)]
mod tests;
mod validate;

use crate::{
    Az, EffectiveLimits,
    api::control_plane::Quota,
    blueprint_sizes,
    certification::{Certification, Slo},
    erasure::ErasureConfig,
    machine::Machine,
    text::without_bom,
};
use hardware::Hardware;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

pub const NODES_PER_AZ_MAX: u32 = 16;
pub const CAPACITY_BYTES_MAX: u64 = 1 << 50;
pub const SCRUB_SECONDS_MAX: u64 = 30 * 24 * 60 * 60;
/// The blueprints for development. Their cells hold no real data, and allow test features.
pub const DEV_BLUEPRINTS: [&str; 2] = ["dev", "dev-coded"];

/// The reason why a blueprint is rejected.
#[derive(Debug, thiserror::Error)]
pub enum BlueprintError {
    #[error("invalid blueprint: {0}")]
    Syntax(#[from] toml::de::Error),
    #[error("invalid blueprint JSON (generate it with `bulkhead blueprint canonical`): {0}")]
    InvalidCanonicalJson(#[from] serde_json::Error),
    #[error("blueprint {name:?}: {field} is {actual}, but must be {allowed}: {reason}")]
    Invalid { name: String, field: &'static str, actual: String, allowed: String, reason: &'static str },
    #[error("invalid blueprint: {key} is {actual:?}, which is {reason}")]
    InvalidSize { key: String, actual: String, reason: &'static str },
}

/// The definition of a cell: its topology, sizes and declared capacity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Blueprint {
    /// The file's name without `.toml`.
    pub name: String,
    pub topology: Topology,
    pub redundancy: Redundancy,
    pub sizes: NodeSizes,
    pub capacity: Capacity,
    #[serde(default)]
    pub background: BackgroundIntervals,
    /// Omitted from the canonical form when it has its default, so that older blueprints keep their hashes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub isolation: Isolation,
    /// The default limits of an account. Omitted from the canonical form when it has its default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub account_limits: EffectiveLimits,
    /// The default quota of a new account. Omitted from the canonical form when it has its default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub account_quota: AccountQuota,
    /// The latency objectives. Omitted from the canonical form when it has its default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub slo: Slo,
    /// How a cell is certified (load-tested) before it accepts tenants. Omitted from the canonical form when it has its
    /// default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub certification: Certification,
    /// The hardware of each node. Omitted from the canonical form when it has its default.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hardware: Hardware,
    /// The cloud machine of a node. `None` for cells whose nodes are processes on one machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<Machine>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The cell's AZs, and the number of nodes in each.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    /// Exactly three, because a majority must survive the loss of any one. Only [`Blueprint::standalone`] has one.
    pub azs: Vec<Az>,
    pub nodes_per_az: u32,
    /// Three or five; see [`Blueprint::voter_count`] for the default. The other nodes are learners.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<u32>,
}

/// How a chunk survives the loss of nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Redundancy {
    /// Whole copies, each in another AZ.
    Replicate { copies: u32 },
    /// Three copies at first, which are later replaced by data and parity shards.
    Erasure(ErasureConfig),
}

/// Sizes on one node, in bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSizes {
    /// One chunk of an object's data.
    pub chunk_bytes: u32,
    /// Objects up to this size live in the index.
    pub inline_bytes_max: u32,
    /// One extent file of the chunk store.
    pub extent_bytes: u64,
    /// RocksDB's block cache.
    pub index_cache_bytes: u64,
    /// Memory for all request bodies in flight on one node.
    pub body_budget_bytes: u64,
    /// Raft log bytes after which a checkpoint is taken and the log purged.
    pub checkpoint_log_bytes: u64,
}

/// The declared capacity: the storage limits, which are enforced when a write is applied, and the request rates, which
/// certification verifies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Capacity {
    /// Bytes of object data, before replication or coding.
    pub bytes: u64,
    pub objects: u64,
    pub accounts: u64,
    /// Bytes of bodies in the index, beyond which small bodies are stored as chunks. `None` is unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inline_bytes: Option<u64>,
    /// The cell sustains all four rates at the same time, for all accounts together. 0 means not declared; a cell that
    /// declares no rates cannot be certified.
    #[serde(default, skip_serializing_if = "is_default")]
    pub puts_per_second: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub gets_per_second: u64,
    /// The rate of list requests, each of which returns one page.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lists_per_second: u64,
    /// The total throughput of request and response bodies.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bytes_per_second: u64,
}

impl Capacity {
    /// Storage capacity without declared rates.
    pub const fn storage_only(bytes: u64, objects: u64, accounts: u64) -> Self {
        Self {
            bytes,
            objects,
            accounts,
            inline_bytes: None,
            puts_per_second: 0,
            gets_per_second: 0,
            lists_per_second: 0,
            bytes_per_second: 0,
        }
    }

    /// Requests of all kinds together, per second.
    pub fn requests_per_second(&self) -> u64 {
        self.puts_per_second + self.gets_per_second + self.lists_per_second
    }
}

/// The default quota of a new account. Nothing is reserved for it, so all defaults together may exceed the cell's
/// capacity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AccountQuota {
    /// `None` means [`ACCOUNT_QUOTA_PERCENT`] of the cell's capacity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// `None` means [`ACCOUNT_QUOTA_PERCENT`] of the cell's capacity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<u64>,
}

/// The default quota of an account as a percentage of the cell, if the blueprint sets none. It keeps a few accounts
/// from filling a cell.
pub const ACCOUNT_QUOTA_PERCENT: u64 = 25;

impl AccountQuota {
    /// The quota in a cell of this capacity. A capacity of 0 is unknown and gives no default.
    pub fn for_capacity(self, bytes: u64, objects: u64) -> Quota {
        let resolve = |configured: Option<u64>, capacity: u64| {
            configured.or((capacity > 0).then(|| (capacity * ACCOUNT_QUOTA_PERCENT / 100).max(1)))
        };
        Quota { bytes: resolve(self.bytes, bytes), objects: resolve(self.objects, objects), buckets: None }
    }
}

/// Intervals of a node's background jobs, in seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BackgroundIntervals {
    /// How long deleted and overwritten data is kept for requests that are still reading it.
    pub grace_seconds: u64,
    /// The time within which every chunk is read and verified.
    pub scrub_seconds: u64,
    /// The time between two censuses, which compare all chunks of a node with the index.
    pub census_seconds: u64,
}

/// Isolation between tenants. It is disabled only to check that the isolation tests then fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Isolation {
    /// Fair queueing by account, and a limit of concurrent requests.
    pub enabled: bool,
}

impl Default for Isolation {
    fn default() -> Self {
        Self { enabled: true }
    }
}

impl Default for BackgroundIntervals {
    fn default() -> Self {
        Self { grace_seconds: 4 * 60 * 60, scrub_seconds: 7 * 24 * 60 * 60, census_seconds: 60 * 60 }
    }
}

impl Blueprint {
    /// Parses and validates a blueprint file. Sizes are numbers of bytes, or strings such as `"40TiB"`.
    ///
    /// # Errors
    /// Returns a [`BlueprintError`] with the first invalid field and its allowed values.
    pub fn parse(text: &str) -> Result<Self, BlueprintError> {
        let mut table: toml::Table = text.parse()?;
        if blueprint_sizes::convert_sizes_to_numbers(&mut table, "")? {
            return Self::validated(Self::deserialize(table)?);
        }
        // No size was converted, so deserialize the original text, which gives errors with line numbers.
        Self::validated(toml::from_str(text)?)
    }

    /// Parses and validates the canonical JSON form. The result has the same hash as the TOML file from which that form
    /// was generated.
    ///
    /// # Errors
    /// Returns a [`BlueprintError`], as [`Blueprint::parse`] does.
    pub fn parse_canonical(text: &str) -> Result<Self, BlueprintError> {
        Self::validated(serde_json::from_str(without_bom(text))?)
    }

    /// The text that is hashed: JSON without spaces, fields in the order of their declaration.
    pub fn canonical_json(&self) -> String {
        serde_json::to_string(self).expect("a blueprint has only string keys and plain values")
    }

    /// Hex SHA-256 of the canonical form: formatting and comments of the file do not change it.
    pub fn hash(&self) -> String {
        hex::encode(Sha256::digest(self.canonical_json()))
    }

    /// Whether the blueprint declares all rates and objectives, which certification requires.
    pub fn is_certifiable(&self) -> bool {
        let Capacity { puts_per_second, gets_per_second, lists_per_second, bytes_per_second, .. } = self.capacity;
        let Slo { put_p99_ms, get_p99_ms, list_p99_ms, .. } = self.slo;
        let rates = [puts_per_second, gets_per_second, lists_per_second, bytes_per_second];
        rates.into_iter().chain([put_p99_ms, get_p99_ms, list_p99_ms]).all(|value| value > 0)
    }

    /// The default quota of a new account. A standalone cell has none.
    pub fn account_quota(&self) -> Quota {
        if self.is_standalone() {
            return Quota::default();
        }
        self.account_quota.for_capacity(self.capacity.bytes, self.capacity.objects)
    }

    /// Whether it is one of [`DEV_BLUEPRINTS`].
    pub fn is_dev(&self) -> bool {
        DEV_BLUEPRINTS.contains(&self.name.as_str())
    }

    /// Returns the total number of nodes in all AZs.
    pub fn node_count(&self) -> u32 {
        self.topology.nodes_per_az * if self.is_standalone() { 1 } else { 3 }
    }
}
