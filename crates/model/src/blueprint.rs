//! A blueprint: the file that defines a cell. All cells of a blueprint are identical, and no cell grows.
//!
//! [`Blueprint::hash`] identifies it: a cell remembers the hash it was stamped from.

use crate::{
    Az, Limits,
    api::control_plane::Quota,
    blueprint_sizes,
    certification::{Certification, Slo},
    machine::Machine,
    text::without_bom,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Why a blueprint is refused.
#[derive(Debug, thiserror::Error)]
pub enum BlueprintError {
    #[error("invalid blueprint: {0}")]
    Syntax(#[from] toml::de::Error),
    #[error("invalid blueprint JSON (generate it with `bulkhead blueprint canonical`): {0}")]
    Canonical(#[from] serde_json::Error),
    #[error("blueprint {name:?}: {what} is {found}, but must be {allowed}: {why}")]
    Invalid { name: String, what: &'static str, found: String, allowed: String, why: &'static str },
    #[error("invalid blueprint: {key} is {found:?}, which is {why}")]
    Size { key: String, found: String, why: &'static str },
}

/// A cell's shape, sizes and declared capacity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Blueprint {
    /// The file's name without `.toml`.
    pub name: String,
    pub topology: Topology,
    pub redundancy: Redundancy,
    pub sizes: Sizes,
    pub capacity: Capacity,
    #[serde(default)]
    pub background: Background,
    /// Omitted from the canonical form when it has its default, so that older blueprints keep their hashes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub isolation: Isolation,
    /// Default limits of an account. Omitted likewise.
    #[serde(default, skip_serializing_if = "is_default")]
    pub account_limits: Limits,
    /// Default quota of a new account. Omitted likewise.
    #[serde(default, skip_serializing_if = "is_default")]
    pub account_quota: AccountQuota,
    /// Latency objectives. Omitted likewise.
    #[serde(default, skip_serializing_if = "is_default")]
    pub slo: Slo,
    /// How a cell is certified before it takes tenants. Omitted likewise.
    #[serde(default, skip_serializing_if = "is_default")]
    pub certification: Certification,
    /// The cloud machine of a node. `None` for cells whose nodes are processes on one machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<Machine>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Which AZs, and how many nodes in each.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    /// Exactly three: a majority must survive the loss of any one.
    pub azs: Vec<Az>,
    pub nodes_per_az: u32,
}

/// How a chunk survives the loss of nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Redundancy {
    /// Whole copies, each in another AZ.
    Replicate { copies: u32 },
}

/// Sizes on one node, in bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sizes {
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

/// Declared capacity: what the cell holds, enforced when a write is applied, and the rates it serves, shown by its certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Capacity {
    /// Bytes of object data, before replication.
    pub bytes: u64,
    pub objects: u64,
    pub accounts: u64,
    /// All four rates hold at the same time, for all accounts together. 0 is not declared; a cell that declares none cannot be certified.
    #[serde(default, skip_serializing_if = "is_default")]
    pub puts_per_second: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub gets_per_second: u64,
    /// Pages of listings.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lists_per_second: u64,
    /// Bodies in both directions together.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bytes_per_second: u64,
}

impl Capacity {
    /// Storage capacity without declared rates.
    pub const fn holding(bytes: u64, objects: u64, accounts: u64) -> Self {
        Self {
            bytes,
            objects,
            accounts,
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

/// The default quota of a new account. Nothing is reserved for it, so all defaults together may exceed the cell's capacity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AccountQuota {
    /// `None` is [`ACCOUNT_QUOTA_PERCENT`] of the cell's capacity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Likewise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<u64>,
}

/// The default quota of an account in percent of the cell, where the blueprint has none: a few accounts must not fill a cell.
pub const ACCOUNT_QUOTA_PERCENT: u64 = 25;

impl AccountQuota {
    /// The quota in a cell of this capacity. A capacity of 0 is unknown and gives no default.
    pub fn of(self, bytes: u64, objects: u64) -> Quota {
        let part = |said: Option<u64>, of: u64| said.or((of > 0).then(|| (of * ACCOUNT_QUOTA_PERCENT / 100).max(1)));
        Quota { bytes: part(self.bytes, bytes), objects: part(self.objects, objects), buckets: None }
    }
}

/// Intervals of a node's background jobs, in seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Background {
    /// How long deleted and overwritten data is kept for requests that are still reading it.
    pub grace_seconds: u64,
    /// The time within which every chunk is read and verified.
    pub scrub_seconds: u64,
    /// The time between two censuses, which compare all chunks of a node with the index.
    pub census_seconds: u64,
}

/// Isolation between tenants. Switched off only to show that its tests then fail.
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

impl Default for Background {
    fn default() -> Self {
        Self { grace_seconds: 4 * 60 * 60, scrub_seconds: 7 * 24 * 60 * 60, census_seconds: 60 * 60 }
    }
}

impl Blueprint {
    /// Parses and validates a blueprint file. Sizes are numbers of bytes, or strings such as `"40TiB"`.
    ///
    /// # Errors
    /// [`BlueprintError`] names the first field that is wrong and what it may be.
    pub fn parse(text: &str) -> Result<Self, BlueprintError> {
        let mut table: toml::Table = text.parse()?;
        if blueprint_sizes::to_numbers(&mut table, "")? {
            return Self::checked(Self::deserialize(table)?);
        }
        // Deserializing the text itself gives errors with line numbers.
        Self::checked(toml::from_str(text)?)
    }

    /// Parses and validates the canonical form. It has the hash of the file that it came from.
    ///
    /// # Errors
    /// [`BlueprintError`], as for the file.
    pub fn parse_canonical(text: &str) -> Result<Self, BlueprintError> {
        Self::checked(serde_json::from_str(without_bom(text))?)
    }

    fn checked(blueprint: Self) -> Result<Self, BlueprintError> {
        blueprint.validate()?;
        blueprint.validate_background()?;
        blueprint.validate_limits()?;
        blueprint.validate_certification()?;
        if let Some(machine) = &blueprint.machine {
            machine.validate(&blueprint)?;
        }
        Ok(blueprint)
    }

    /// The text that is hashed: JSON without spaces, fields in the order of their declaration.
    pub fn canonical(&self) -> String {
        serde_json::to_string(self).expect("a blueprint has only string keys and plain values")
    }

    /// Hex SHA-256 of the canonical form: formatting and comments of the file do not change it.
    pub fn hash(&self) -> String {
        hex::encode(Sha256::digest(self.canonical()))
    }

    /// Whether it declares all rates and objectives, without which no cell can be certified.
    pub fn is_certifiable(&self) -> bool {
        let Capacity { puts_per_second, gets_per_second, lists_per_second, bytes_per_second, .. } = self.capacity;
        let Slo { put_p99_ms, get_p99_ms, list_p99_ms, .. } = self.slo;
        let rates = [puts_per_second, gets_per_second, lists_per_second, bytes_per_second];
        rates.into_iter().chain([put_p99_ms, get_p99_ms, list_p99_ms]).all(|figure| figure > 0)
    }

    /// The default quota of a new account.
    pub fn account_quota(&self) -> Quota {
        self.account_quota.of(self.capacity.bytes, self.capacity.objects)
    }

    /// Nodes in all AZs together.
    pub fn nodes(&self) -> u32 {
        self.topology.nodes_per_az * 3
    }

    fn validate(&self) -> Result<(), BlueprintError> {
        const KIB: u64 = 1 << 10;
        const MIB: u64 = 1 << 20;
        const GIB: u64 = 1 << 30;
        let azs = &self.topology.azs;
        let distinct = azs.iter().collect::<std::collections::BTreeSet<_>>().len();
        self.check(
            "topology.azs",
            distinct as u64,
            3,
            3,
            "a cell needs three distinct AZs to survive the loss of one",
        )?;
        self.check("the number of entries in topology.azs", azs.len() as u64, 3, 3, "list each AZ only once")?;
        self.check(
            "topology.nodes_per_az",
            self.topology.nodes_per_az.into(),
            1,
            16,
            "all nodes share one Raft group",
        )?;
        self.check(
            "slo.failed_per_million",
            self.slo.failures_allowed(),
            1,
            50_000,
            "alerts are based on this error budget",
        )?;
        let Redundancy::Replicate { copies } = self.redundancy;
        self.check("redundancy.replicate.copies", copies.into(), 3, 3, "each AZ stores one copy")?;
        let sizes = &self.sizes;
        let chunk = u64::from(sizes.chunk_bytes);
        self.check("sizes.chunk_bytes", chunk, 64 * KIB, 16 * MIB, "a few chunks are buffered per request")?;
        self.check(
            "sizes.inline_bytes_max",
            sizes.inline_bytes_max.into(),
            0,
            64 * KIB,
            "many inlined objects share a Raft batch",
        )?;
        self.check("sizes.extent_bytes", sizes.extent_bytes, chunk * 4, 4 * GIB, "an extent holds several chunks")?;
        self.check("sizes.index_cache_bytes", sizes.index_cache_bytes, MIB, 64 * GIB, "RocksDB needs some cache")?;
        self.check(
            "sizes.body_budget_bytes",
            sizes.body_budget_bytes,
            chunk * 8,
            64 * GIB,
            "the budget must cover several concurrent requests",
        )?;
        self.check(
            "sizes.checkpoint_log_bytes",
            sizes.checkpoint_log_bytes,
            MIB,
            16 * GIB,
            "a restart replays this much log",
        )?;
        self.check(
            "capacity.bytes",
            self.capacity.bytes,
            MIB,
            1 << 50,
            "cells have a limited size; add cells for more capacity",
        )?;
        self.check("capacity.objects", self.capacity.objects, 1, 10_000_000_000, "every node stores the whole index")?;
        self.check("capacity.accounts", self.capacity.accounts, 1, 1_000_000, "every node stores the whole index")
    }

    fn validate_background(&self) -> Result<(), BlueprintError> {
        if !self.isolation.enabled && self.name != "dev" {
            let why = "only the dev blueprint can disable isolation";
            return Err(self.invalid("isolation.enabled", "false".into(), "true".into(), why));
        }
        let background = &self.background;
        self.check(
            "background.grace_seconds",
            background.grace_seconds,
            10,
            30 * 24 * 60 * 60,
            "reads and copies in progress need time to finish before deleted data is freed",
        )?;
        self.check(
            "background.scrub_seconds",
            background.scrub_seconds,
            60,
            7 * 24 * 60 * 60,
            "damage must be found before a second copy fails",
        )?;
        self.check(
            "background.census_seconds",
            background.census_seconds,
            10,
            24 * 60 * 60,
            "the census must run regularly to find missing and orphaned chunks",
        )
    }

    fn validate_limits(&self) -> Result<(), BlueprintError> {
        let (AccountQuota { bytes, objects }, whole) =
            (self.account_quota, "a quota must fit within the cell's capacity");
        self.check("account_quota.bytes", bytes.unwrap_or(1), 1, self.capacity.bytes, whole)?;
        self.check("account_quota.objects", objects.unwrap_or(1), 1, self.capacity.objects, whole)?;
        self.account_limits.validate().map_err(|error| BlueprintError::Invalid {
            name: self.name.clone(),
            what: error.limit.name(),
            found: error.found.to_string(),
            allowed: format!("{} to {}", error.min, error.max),
            why: error.why,
        })
    }

    fn validate_certification(&self) -> Result<(), BlueprintError> {
        let (capacity, slo) = (&self.capacity, &self.slo);
        let rate = "cells have a limited size; add cells for more capacity";
        self.check("capacity.puts_per_second", capacity.puts_per_second, 0, 1_000_000, rate)?;
        self.check("capacity.gets_per_second", capacity.gets_per_second, 0, 10_000_000, rate)?;
        self.check("capacity.lists_per_second", capacity.lists_per_second, 0, 1_000_000, rate)?;
        self.check("capacity.bytes_per_second", capacity.bytes_per_second, 0, 1 << 40, rate)?;
        for (what, found) in [
            ("slo.put_p99_ms", slo.put_p99_ms),
            ("slo.get_p99_ms", slo.get_p99_ms),
            ("slo.list_p99_ms", slo.list_p99_ms),
        ] {
            self.check(what, found, 0, 60_000, "clients time out after about a minute")?;
        }
        let declared = [capacity.requests_per_second(), capacity.bytes_per_second, slo.put_p99_ms, slo.get_p99_ms];
        let declares = declared.into_iter().any(|figure| figure > 0);
        if declares && !self.is_certifiable() {
            let why = "a cell that declares only some cannot be certified";
            let what = "the set of capacity.*_per_second and slo.*_p99_ms values";
            return Err(self.invalid(what, "incomplete".into(), "complete or omitted".into(), why));
        }
        let bounds = self.certification.bounds();
        bounds.into_iter().try_for_each(|bound| self.check(bound.what, bound.found, bound.min, bound.max, bound.why))
    }

    pub(crate) fn check(
        &self,
        what: &'static str,
        found: u64,
        min: u64,
        max: u64,
        why: &'static str,
    ) -> Result<(), BlueprintError> {
        if (min..=max).contains(&found) {
            return Ok(());
        }
        let show = |number: u64| match what.contains("bytes") && number >= 1024 {
            true => format!("{number} ({})", crate::text::bytes(number)),
            false => number.to_string(),
        };
        let allowed = if min == max { show(min) } else { format!("{} to {}", show(min), show(max)) };
        Err(self.invalid(what, show(found), allowed, why))
    }

    pub(crate) fn invalid(
        &self,
        what: &'static str,
        found: String,
        allowed: String,
        why: &'static str,
    ) -> BlueprintError {
        BlueprintError::Invalid { name: self.name.clone(), what, found, allowed, why }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEV: &str = include_str!("../../../blueprints/dev.toml");

    #[test]
    fn the_dev_blueprint_is_valid() {
        let dev = Blueprint::parse(DEV).expect("valid");
        assert_eq!((dev.name.as_str(), dev.nodes()), ("dev", 3));
    }

    #[test]
    fn the_canonical_form_is_the_same_blueprint_with_the_same_hash() {
        for text in [DEV, include_str!("../../../blueprints/aws-small.toml")] {
            let blueprint = Blueprint::parse(text).expect("valid");
            let canonical = blueprint.canonical();
            let again = Blueprint::parse_canonical(&canonical).expect("its own form");
            assert_eq!((again.hash(), again), (hex::encode(Sha256::digest(canonical)), blueprint));
        }
        let error = Blueprint::parse_canonical("{}").expect_err("no blueprint").to_string();
        assert!(error.contains("missing field"), "{error}");
    }

    #[test]
    fn comments_do_not_change_the_hash_and_values_do() {
        let dev = Blueprint::parse(DEV).expect("valid");
        let commented = Blueprint::parse(&format!("# another comment\n{DEV}")).expect("valid");
        let mut other = dev.clone();
        other.capacity.objects += 1;
        assert_eq!(dev.hash(), commented.hash());
        assert_ne!(dev.hash(), other.hash());
    }

    #[test]
    fn a_blueprint_that_does_not_mention_what_is_new_hashes_as_before() {
        let dev = Blueprint::parse(DEV).expect("valid");
        let canonical = serde_json::to_value(&dev).expect("plain values");
        let fields: Vec<_> = canonical.as_object().expect("fields").keys().map(String::as_str).collect();
        for new in ["isolation", "account_limits", "account_quota"] {
            assert!(!fields.contains(&new), "{fields:?}");
        }
        let mut plain = dev.clone();
        plain.capacity = Capacity::holding(1 << 30, 10, 10);
        (plain.slo, plain.certification) = (Slo::default(), Certification::default());
        let canonical = serde_json::to_string(&plain).expect("plain values");
        assert!(
            !canonical.contains("slo") && !canonical.contains("certification") && !canonical.contains("per_second")
        );
        let mut other = dev.clone();
        other.account_limits.list_requests += 1;
        assert_ne!(dev.hash(), other.hash());
        other = dev.clone();
        other.isolation.enabled = false;
        assert_ne!(dev.hash(), other.hash());
        let written = toml::to_string(&other).expect("plain values");
        assert_eq!(Blueprint::parse(&written).expect("for tests"), other);
    }

    #[test]
    fn a_refusal_names_both_numbers_and_the_reason() {
        let text = DEV.replace("nodes_per_az = 1", "nodes_per_az = 17");
        let error = Blueprint::parse(&text).expect_err("too many nodes").to_string();
        assert_eq!(
            error,
            "blueprint \"dev\": topology.nodes_per_az is 17, but must be 1 to 16: all nodes share one Raft group"
        );
    }

    #[test]
    fn an_az_named_twice_is_refused() {
        let text = DEV.replace("az-b", "az-a");
        assert!(Blueprint::parse(&text).is_err());
    }

    #[test]
    fn only_a_cell_for_tests_may_be_without_isolation() {
        let off = format!("{DEV}\n[isolation]\nenabled = false\n");
        assert!(!Blueprint::parse(&off).expect("for tests").isolation.enabled);
        assert!(Blueprint::parse(DEV).expect("valid").isolation.enabled);
        assert!(Blueprint::parse(&off.replace("name = \"dev\"", "name = \"small\"")).is_err());
    }

    #[test]
    fn an_account_s_defaults_are_part_of_the_blueprint_and_checked() {
        let with = |text: &str| Blueprint::parse(&format!("{DEV}\n[account_limits]\n{text}\n"));
        assert_eq!(with("list_requests = 7").expect("valid").account_limits.list_requests, 7);
        let error = with("list_requests = 0").expect_err("nobody could list").to_string();
        assert!(error.contains("list_requests is 0, but must be 1 to 1000000"), "{error}");
        assert!(with("lists = 7").is_err());
    }

    #[test]
    fn a_new_account_gets_what_the_blueprint_says_or_a_quarter_of_the_cell() {
        let dev = Blueprint::parse(DEV).expect("valid");
        let (bytes, objects) = (dev.capacity.bytes, dev.capacity.objects);
        let quota = |bytes, objects| Quota { bytes: Some(bytes), objects: Some(objects), buckets: None };
        assert_eq!(dev.account_quota(), quota(bytes / 4, objects / 4));
        let with = |text: &str| Blueprint::parse(&format!("{DEV}\n[account_quota]\n{text}\n"));
        let said = with("bytes = 7").expect("valid");
        assert_eq!(said.account_quota(), quota(7, objects / 4));
        assert_eq!(Blueprint::parse_canonical(&said.canonical()).expect("its own form"), said);
        let error = with("objects = 2000001").expect_err("more than there are").to_string();
        assert!(error.contains("account_quota.objects is 2000001, but must be 1 to 2000000"), "{error}");
    }

    #[test]
    fn rates_and_objectives_are_declared_together_and_within_their_bounds() {
        let dev = Blueprint::parse(DEV).expect("valid");
        assert!(dev.is_certifiable());
        let half = DEV.replace("lists_per_second", "# ");
        let error = Blueprint::parse(&half).expect_err("no rate of listings").to_string();
        assert!(error.contains("a cell that declares only some cannot be certified"), "{error}");
        let mut other = dev.clone();
        other.certification.band_percent = 0;
        let error = Blueprint::parse(&toml::to_string(&other).expect("plain values")).expect_err("no band").to_string();
        assert!(error.contains("certification.band_percent is 0, but must be 1 to 100"), "{error}");
        other = dev.clone();
        other.certification.quick.hold_ms = 7;
        assert!(Blueprint::parse(&toml::to_string(&other).expect("plain values")).is_err());
        assert_ne!(dev.hash(), other.hash());
    }

    #[test]
    fn a_byte_order_mark_is_ignored() {
        let dev = Blueprint::parse(DEV).expect("valid");
        assert_eq!(Blueprint::parse(&format!("\u{feff}{DEV}")).expect("valid"), dev);
        assert_eq!(Blueprint::parse_canonical(&format!("\u{feff}{}", dev.canonical())).expect("valid"), dev);
    }

    #[test]
    fn unknown_fields_are_refused() {
        assert!(Blueprint::parse(&format!("colour = \"blue\"\n{DEV}")).is_err());
    }
}
