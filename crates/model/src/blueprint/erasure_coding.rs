//! The requirements that erasure coding places on a blueprint (the file that defines a cell).

use super::{Blueprint, BlueprintError, MIB, Redundancy};
use crate::{erasure::ErasureConfig, raw_space::RawSpaceBudget};

const CODING_DELAY_SECONDS_MAX: u64 = 365 * 24 * 60 * 60;

impl Blueprint {
    /// Returns the erasure coding parameters, or `None` for a cell that keeps three copies of everything.
    pub fn erasure_config(&self) -> Option<ErasureConfig> {
        match self.redundancy {
            Redundancy::Replicate { .. } => None,
            Redundancy::Erasure(erasure) => Some(erasure),
        }
    }

    /// Returns the raw disk capacity that copies and shards may use. Returns `None` for a replicated cell, whose raw
    /// bytes are proportional to its usage.
    pub fn raw_space_budget(&self) -> Option<RawSpaceBudget> {
        self.erasure_config().map(|erasure| RawSpaceBudget::new(erasure.scheme, self.capacity.bytes))
    }

    /// The number of data disks that a node needs to keep its shards of one chunk on different disks.
    pub fn disks_per_node_min(&self) -> u32 {
        let shards_per_az = self.erasure_config().map_or(1, |erasure| erasure.scheme.shards_per_az() as u32);
        shards_per_az.div_ceil(self.topology.nodes_per_az.max(1))
    }

    pub(super) fn validate_erasure(&self, erasure: ErasureConfig) -> Result<(), BlueprintError> {
        let ErasureConfig { scheme, coding_delay_seconds, blob_bytes_min } = erasure;
        let reason = "use [redundancy.replicate] for data that should never be coded";
        self.check_range(
            "redundancy.erasure.after_seconds",
            coding_delay_seconds,
            0,
            CODING_DELAY_SECONDS_MAX,
            reason,
        )?;

        let reason = "the parts of multipart uploads must be large enough to be coded";
        self.check_range("redundancy.erasure.blob_bytes_min", blob_bytes_min, 1, 5 * MIB, reason)?;
        let (disks, reason) = match self.machine {
            Some(_) => (1, "each shard needs its own disk, and a [machine] has one; raise topology.nodes_per_az"),
            None => (self.data_disk_count(), "each shard needs its own disk; add disks or nodes, or use replication"),
        };

        if disks >= self.disks_per_node_min() {
            return Ok(());
        }

        let actual = (disks * self.topology.nodes_per_az).to_string();
        let allowed = format!("at least {} for the scheme {scheme}", scheme.shards_per_az());
        Err(self.invalid_error("the number of data disks in each AZ", actual, allowed, reason))
    }
}
