//! Bounds that every blueprint meets. Existing cells depend on them, so they can be widened but never narrowed.

use super::{
    AccountQuota, Blueprint, BlueprintError, CAPACITY_BYTES_MAX, GIB, KIB, MIB, NODES_PER_AZ_MAX, Redundancy,
    SCRUB_SECONDS_MAX,
};

/// A number, followed by its unit if the key `what` is a size.
pub(super) fn show(what: &str, number: u64) -> String {
    match what.contains("bytes") && number >= 1024 {
        true => format!("{number} ({})", crate::text::bytes(number)),
        false => number.to_string(),
    }
}

impl Blueprint {
    pub(super) fn checked(blueprint: Self) -> Result<Self, BlueprintError> {
        blueprint.validate()?;
        blueprint.validate_voters()?;
        blueprint.validate_hardware()?;
        blueprint.validate_background()?;
        blueprint.validate_limits()?;
        blueprint.validate_certification()?;
        if let Some(machine) = &blueprint.machine {
            machine.validate(&blueprint)?;
        }
        Ok(blueprint)
    }

    fn validate(&self) -> Result<(), BlueprintError> {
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
            NODES_PER_AZ_MAX.into(),
            "all nodes share one Raft group",
        )?;
        self.check(
            "slo.failed_per_million",
            self.slo.failures_allowed(),
            1,
            50_000,
            "alerts are based on this error budget",
        )?;
        self.validate_redundancy()?;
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
            CAPACITY_BYTES_MAX,
            "cells have a limited size; add cells for more capacity",
        )?;
        self.check("capacity.objects", self.capacity.objects, 1, 10_000_000_000, "every node stores the whole index")?;
        self.check("capacity.accounts", self.capacity.accounts, 1, 1_000_000, "every node stores the whole index")
    }

    fn validate_redundancy(&self) -> Result<(), BlueprintError> {
        match self.redundancy {
            Redundancy::Replicate { copies } => {
                self.check("redundancy.replicate.copies", copies.into(), 3, 3, "each AZ stores one copy")
            }
            Redundancy::Erasure(erasure) => self.validate_erasure(erasure),
        }
    }

    fn validate_voters(&self) -> Result<(), BlueprintError> {
        let (allowed, why) = match self.voters() {
            3 => return Ok(()),
            5 if self.topology.nodes_per_az > 1 => return Ok(()),
            5 => ("3", "five voters need at least two nodes in each AZ"),
            _ => ("3 or 5", "an even number tolerates no more failures, and more voters slow down every write"),
        };
        Err(self.invalid("topology.voters", self.voters().to_string(), allowed.into(), why))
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
            SCRUB_SECONDS_MAX,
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
        let AccountQuota { bytes, objects } = self.account_quota;
        let whole = "a quota must fit within the cell's capacity";
        self.check("account_quota.bytes", bytes.unwrap_or(1), 1, self.capacity.bytes, whole)?;
        self.check("account_quota.objects", objects.unwrap_or(1), 1, self.capacity.objects, whole)?;
        let inline = self.capacity.inline_bytes.unwrap_or(0);
        self.check(
            "capacity.inline_bytes",
            inline,
            0,
            self.capacity.bytes,
            "inline bodies are part of capacity.bytes",
        )?;
        self.account_limits.validate().map_err(|error| BlueprintError::Invalid {
            name: self.name.clone(),
            what: error.limit.name(),
            found: error.found.to_string(),
            allowed: format!("{} to {}", error.min, error.max),
            why: error.why,
        })
    }

    fn validate_certification(&self) -> Result<(), BlueprintError> {
        let capacity = &self.capacity;
        let slo = &self.slo;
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
        let show = |number| show(what, number);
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
