//! The built-in blueprint of a standalone server's cell, which has one node and keeps one copy.
//!
//! Every standalone server has recorded this blueprint's hash, so its values must never change.

use super::{BackgroundIntervals, Blueprint, CAPACITY_BYTES_MAX, Capacity, GIB, MIB, NodeSizes, Redundancy, Topology};
use crate::EffectiveLimits;

/// The name of the standalone blueprint, and of its only AZ.
pub const STANDALONE_NAME: &str = "standalone";
const ONE_COPY: Redundancy = Redundancy::Replicate { copies: 1 };

impl Blueprint {
    /// Returns the only valid blueprint with fewer than three AZs and copies. Its capacity is beyond any disk, so that
    /// the index does not depend on the size of the disk. The node rejects writes when its disk is full.
    pub fn standalone() -> Self {
        let az = STANDALONE_NAME.parse().expect("the AZ name is valid");
        let sizes = NodeSizes {
            chunk_bytes: 1 << 20,
            inline_bytes_max: 16 << 10,
            // The node uses smaller extents on a small disk.
            extent_bytes: 256 * MIB,
            index_cache_bytes: 64 * MIB,
            body_budget_bytes: 256 * MIB,
            checkpoint_log_bytes: 16 * MIB,
        };

        // With a limit, the index counts its inline bodies. The node derives a lower limit from its free space.
        let capacity = Capacity {
            inline_bytes: Some(1024 * GIB),
            ..Capacity::storage_only(CAPACITY_BYTES_MAX, 400_000_000, 10_000)
        };

        Self {
            name: STANDALONE_NAME.to_owned(),
            topology: Topology { azs: vec![az], nodes_per_az: 1, voters: Some(1) },
            redundancy: ONE_COPY,
            sizes,
            capacity,
            background: BackgroundIntervals { grace_seconds: 60, scrub_seconds: 7 * 24 * 60 * 60, census_seconds: 600 },
            isolation: Default::default(),
            account_limits: EffectiveLimits::unlimited(),
            account_quota: Default::default(),
            slo: Default::default(),
            certification: Default::default(),
            hardware: Default::default(),
            machine: None,
        }
    }

    /// Whether this is the [standalone blueprint](Self::standalone), and not an ordinary one with the same name.
    pub fn is_standalone(&self) -> bool {
        self.redundancy == ONE_COPY && self.name == STANDALONE_NAME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The blueprint as existing standalone servers have stored it.
    const STORED_TOML: &str = r#"
name = "standalone"
topology = { azs = ["standalone"], nodes_per_az = 1, voters = 1 }
redundancy.replicate.copies = 1
background = { grace_seconds = 60, scrub_seconds = 604800, census_seconds = 600 }

[sizes]
chunk_bytes = 1048576
inline_bytes_max = 16384
extent_bytes = 268435456
index_cache_bytes = 67108864
body_budget_bytes = 268435456
checkpoint_log_bytes = 16777216

[capacity]
bytes = 1125899906842624
objects = 400000000
accounts = 10000
inline_bytes = 1099511627776

[account_limits]
read_requests = 1000000
write_requests = 1000000
list_requests = 1000000
delete_requests = 1000000
bytes_in = 1099511627776
bytes_out = 1099511627776
concurrent_requests = 100000
weight = 100
"#;

    #[test]
    fn standalone_blueprint_is_unchanged_and_round_trips() {
        let standalone = Blueprint::standalone();
        let text = toml::to_string(&standalone).expect("the blueprint can be serialized");
        assert_eq!(Blueprint::parse(STORED_TOML).expect("valid"), standalone);
        assert_eq!(Blueprint::parse(&text).expect("valid"), standalone);
        assert_eq!(Blueprint::parse_canonical(&standalone.canonical_json()).expect("valid"), standalone);
    }

    #[test]
    fn standalone_blueprint_has_one_node_and_no_quota() {
        let standalone = Blueprint::standalone();
        assert_eq!((standalone.node_count(), standalone.voter_count()), (1, 1));
        assert!(standalone.is_standalone() && standalone.account_quota().is_default());
        assert!(!standalone.is_dev() && !standalone.is_certifiable());
        assert!(standalone.memory_bytes() > 0 && standalone.disk_space_bytes() > 0, "the estimates do not overflow");
        assert!(standalone.check_feasible().is_err(), "operators cannot create a cell from it");
    }

    #[test]
    fn no_other_blueprint_may_have_one_copy() {
        for (old, new) in [
            ("name = \"standalone\"", "name = \"mine\""),
            ("nodes_per_az = 1", "nodes_per_az = 2"),
            ("grace_seconds = 60", "grace_seconds = 61"),
            ("[\"standalone\"], nodes_per_az = 1, voters = 1", "[\"az-a\", \"az-b\", \"az-c\"], nodes_per_az = 1"),
        ] {
            assert!(Blueprint::parse(&STORED_TOML.replace(old, new)).is_err(), "{new}");
        }
    }

    #[test]
    fn three_copy_blueprint_with_the_same_name_is_not_standalone() {
        let text = include_str!("../../../../blueprints/dev.toml").replace("\"dev\"", "\"standalone\"");
        let blueprint = Blueprint::parse(&text).expect("valid");
        assert_eq!((blueprint.name.as_str(), blueprint.is_standalone()), (STANDALONE_NAME, false));
    }
}
