//! Bounds that every blueprint (the file that defines a cell) must meet. Existing cells depend on them, so they can be
//! widened but never narrowed.

use super::{
    AccountQuota, Blueprint, BlueprintError, CAPACITY_BYTES_MAX, GIB, KIB, MIB, NODES_PER_AZ_MAX, Redundancy,
    SCRUB_SECONDS_MAX,
};

/// Formats a number, followed by its unit if `field` is a size.
pub(super) fn format_value(field: &str, number: u64) -> String {
    match field.contains("bytes") && number >= 1024 {
        true => format!("{number} ({})", crate::text::format_bytes(number)),
        false => number.to_string(),
    }
}

impl Blueprint {
    pub(super) fn validated(blueprint: Self) -> Result<Self, BlueprintError> {
        if blueprint == Self::standalone() {
            return Ok(blueprint);
        }

        blueprint.validate_topology_and_sizes()?;
        blueprint.validate_voters()?;
        blueprint.validate_hardware()?;
        blueprint.validate_isolation_and_intervals()?;
        blueprint.validate_limits()?;
        blueprint.validate_certification()?;
        if let Some(machine) = &blueprint.machine {
            machine.validate(&blueprint)?;
        }
        Ok(blueprint)
    }

    fn validate_topology_and_sizes(&self) -> Result<(), BlueprintError> {
        let azs = &self.topology.azs;
        let distinct_azs = azs.iter().collect::<std::collections::BTreeSet<_>>().len();
        self.check_range(
            "topology.azs",
            distinct_azs as u64,
            3,
            3,
            "a cell needs three distinct AZs to survive the loss of one",
        )?;

        self.check_range("the number of entries in topology.azs", azs.len() as u64, 3, 3, "list each AZ only once")?;
        self.check_range(
            "topology.nodes_per_az",
            self.topology.nodes_per_az.into(),
            1,
            NODES_PER_AZ_MAX.into(),
            "all nodes share one Raft group",
        )?;

        self.check_range(
            "slo.failed_per_million",
            self.slo.failures_per_million_max(),
            1,
            50_000,
            "alerts are based on this error budget",
        )?;

        self.validate_redundancy()?;
        let sizes = &self.sizes;
        let chunk_bytes = u64::from(sizes.chunk_bytes);
        self.check_range(
            "sizes.chunk_bytes",
            chunk_bytes,
            64 * KIB,
            16 * MIB,
            "a few chunks are buffered per request",
        )?;

        self.check_range(
            "sizes.inline_bytes_max",
            sizes.inline_bytes_max.into(),
            0,
            64 * KIB,
            "many inlined objects share a Raft batch",
        )?;

        self.check_range(
            "sizes.extent_bytes",
            sizes.extent_bytes,
            chunk_bytes * 4,
            4 * GIB,
            "an extent holds several chunks",
        )?;

        self.check_range(
            "sizes.index_cache_bytes",
            sizes.index_cache_bytes,
            MIB,
            64 * GIB,
            "RocksDB needs some cache",
        )?;

        self.check_range(
            "sizes.body_budget_bytes",
            sizes.body_budget_bytes,
            chunk_bytes * 8,
            64 * GIB,
            "the budget must cover several concurrent requests",
        )?;

        self.check_range(
            "sizes.checkpoint_log_bytes",
            sizes.checkpoint_log_bytes,
            MIB,
            16 * GIB,
            "a restart replays this much log",
        )?;

        self.check_range(
            "capacity.bytes",
            self.capacity.bytes,
            MIB,
            CAPACITY_BYTES_MAX,
            "cells have a limited size; add cells for more capacity",
        )?;

        self.check_range(
            "capacity.objects",
            self.capacity.objects,
            1,
            10_000_000_000,
            "every node stores the whole index",
        )?;

        self.check_range("capacity.accounts", self.capacity.accounts, 1, 1_000_000, "every node stores the whole index")
    }

    fn validate_redundancy(&self) -> Result<(), BlueprintError> {
        match self.redundancy {
            Redundancy::Replicate { copies } => {
                self.check_range("redundancy.replicate.copies", copies.into(), 3, 3, "each AZ stores one copy")
            }
            Redundancy::Erasure(erasure) => self.validate_erasure(erasure),
        }
    }

    fn validate_voters(&self) -> Result<(), BlueprintError> {
        let (allowed, reason) = match self.voter_count() {
            3 => return Ok(()),
            5 if self.topology.nodes_per_az > 1 => return Ok(()),
            5 => ("3", "five voters need at least two nodes in each AZ"),
            _ => ("3 or 5", "an even number tolerates no more failures, and more voters slow down every write"),
        };
        Err(self.invalid_error("topology.voters", self.voter_count().to_string(), allowed.into(), reason))
    }

    fn validate_isolation_and_intervals(&self) -> Result<(), BlueprintError> {
        if !self.isolation.enabled && self.name != "dev" {
            let reason = "only the dev blueprint can disable isolation";
            return Err(self.invalid_error("isolation.enabled", "false".into(), "true".into(), reason));
        }

        let background = &self.background;
        self.check_range(
            "background.grace_seconds",
            background.grace_seconds,
            10,
            30 * 24 * 60 * 60,
            "reads and copies in progress need time to finish before deleted data is freed",
        )?;

        self.check_range(
            "background.scrub_seconds",
            background.scrub_seconds,
            60,
            SCRUB_SECONDS_MAX,
            "damage must be found before a second copy fails",
        )?;

        self.check_range(
            "background.census_seconds",
            background.census_seconds,
            10,
            24 * 60 * 60,
            "the census must run regularly to find missing and orphaned chunks",
        )
    }

    fn validate_limits(&self) -> Result<(), BlueprintError> {
        let AccountQuota { bytes, objects } = self.account_quota;
        let reason = "a quota must fit within the cell's capacity";
        self.check_range("account_quota.bytes", bytes.unwrap_or(1), 1, self.capacity.bytes, reason)?;
        self.check_range("account_quota.objects", objects.unwrap_or(1), 1, self.capacity.objects, reason)?;

        let inline_bytes = self.capacity.inline_bytes.unwrap_or(0);
        self.check_range(
            "capacity.inline_bytes",
            inline_bytes,
            0,
            self.capacity.bytes,
            "inline bodies are part of capacity.bytes",
        )?;

        self.account_limits.validate().map_err(|error| BlueprintError::Invalid {
            name: self.name.clone(),
            field: error.limit.name(),
            actual: error.value.to_string(),
            allowed: format!("{} to {}", error.min, error.max),
            reason: error.reason,
        })
    }

    fn validate_certification(&self) -> Result<(), BlueprintError> {
        let capacity = &self.capacity;
        let slo = &self.slo;
        let reason = "cells have a limited size; add cells for more capacity";
        self.check_range("capacity.puts_per_second", capacity.puts_per_second, 0, 1_000_000, reason)?;
        self.check_range("capacity.gets_per_second", capacity.gets_per_second, 0, 10_000_000, reason)?;
        self.check_range("capacity.lists_per_second", capacity.lists_per_second, 0, 1_000_000, reason)?;
        self.check_range("capacity.bytes_per_second", capacity.bytes_per_second, 0, 1 << 40, reason)?;

        for (field, actual) in [
            ("slo.put_p99_ms", slo.put_p99_ms),
            ("slo.get_p99_ms", slo.get_p99_ms),
            ("slo.list_p99_ms", slo.list_p99_ms),
        ] {
            self.check_range(field, actual, 0, 60_000, "clients time out after about a minute")?;
        }

        let declared = [capacity.requests_per_second(), capacity.bytes_per_second, slo.put_p99_ms, slo.get_p99_ms];
        let declares_any = declared.into_iter().any(|value| value > 0);
        if declares_any && !self.is_certifiable() {
            let reason = "a cell that declares only some cannot be certified";
            let field = "the set of capacity.*_per_second and slo.*_p99_ms values";
            return Err(self.invalid_error(field, "incomplete".into(), "complete or omitted".into(), reason));
        }

        let bounds = self.certification.bounds();
        bounds
            .into_iter()
            .try_for_each(|bound| self.check_range(bound.name, bound.value, bound.min, bound.max, bound.reason))
    }

    pub(crate) fn check_range(
        &self,
        field: &'static str,
        actual: u64,
        min: u64,
        max: u64,
        reason: &'static str,
    ) -> Result<(), BlueprintError> {
        if (min..=max).contains(&actual) {
            return Ok(());
        }
        let format = |number| format_value(field, number);
        let allowed = if min == max { format(min) } else { format!("{} to {}", format(min), format(max)) };
        Err(self.invalid_error(field, format(actual), allowed, reason))
    }

    pub(crate) fn invalid_error(
        &self,
        field: &'static str,
        actual: String,
        allowed: String,
        reason: &'static str,
    ) -> BlueprintError {
        BlueprintError::Invalid { name: self.name.clone(), field, actual, allowed, reason }
    }
}
