//! Rejects new blueprints (files that define a cell) that declare more capacity than the software or the declared
//! hardware can deliver.
//!
//! Parsing does not apply these checks, so the blueprint of an existing cell can always be loaded.

use super::{Blueprint, BlueprintError, hardware::Disks, validate::format_value};

/// The highest rate of PUTs at which the index is tested.
pub const PUTS_PER_SECOND_MAX: u64 = 20_000;
pub const OBJECTS_MAX: u64 = 400_000_000;
/// An index of this size takes half an hour to copy at 10 Gbit/s.
pub const INDEX_BYTES_MAX: u64 = 2 << 40;
/// The maximum number of extent files on one node. It is half of the open file limit in the systemd units.
const EXTENTS_MAX: u64 = 500_000;
/// The number of random disk accesses that one write causes in the index and the Raft log.
const INDEX_SEEKS_PER_PUT: u64 = 2;

impl Blueprint {
    /// Checks that a cell could deliver the blueprint's declared capacity. Only certification shows that it does.
    ///
    /// # Errors
    /// Returns [`BlueprintError::Invalid`] with the first value that cannot be achieved, the reason and the remedy.
    pub fn check_feasible(&self) -> Result<(), BlueprintError> {
        if self.is_standalone() {
            let reason = "only `bulkhead server` creates a cell with one copy";
            return Err(self.invalid_error("redundancy.replicate.copies", "1".into(), "3".into(), reason));
        }

        Self::validated(self.clone())?.check_software_limits()?;
        if self.machine.is_some() && (self.data_disk_count() > 1 || self.has_index_disk()) {
            let reason = "Terraform gives each node one volume; remove [machine] to use your own servers";
            return Err(self.invalid_error("hardware", "several disks".into(), "one disk".into(), reason));
        }

        if let Some(actual) = self.hardware.index_disk_bytes {
            let reason = "a node holds two copies of the index while it catches up; lower capacity.objects or \
                capacity.inline_bytes";
            self.check_at_least("hardware.index_disk_bytes", actual, self.index_space_bytes(), reason)?;
        }

        if let Some(actual) = self.hardware.network_bytes_per_second {
            let reason = "two AZs must carry the declared traffic; lower capacity.bytes_per_second or add nodes";
            self.check_at_least("hardware.network_bytes_per_second", actual, self.required_network_rate(), reason)?;
        }
        self.disks().map_or(Ok(()), |disks| self.check_disks(disks))
    }

    fn check_software_limits(&self) -> Result<(), BlueprintError> {
        let reason = "one thread on each node applies all writes of a cell; add cells for a higher rate";
        self.check_range("capacity.puts_per_second", self.capacity.puts_per_second, 0, PUTS_PER_SECOND_MAX, reason)?;
        let reason = "every node stores and regularly scans the whole index; add cells for more objects";
        self.check_range("capacity.objects", self.capacity.objects, 1, OBJECTS_MAX, reason)?;
        let reason = "a new node must copy the whole index; limit the bodies in it with capacity.inline_bytes";
        self.check_range("the largest index in bytes", self.index_bytes(), 0, INDEX_BYTES_MAX, reason)?;
        let reason = "a node keeps every extent file open, and can have 500,000; use larger extents or add nodes";
        self.check_at_least(
            "sizes.extent_bytes",
            self.sizes.extent_bytes,
            self.data_space_bytes() / EXTENTS_MAX,
            reason,
        )
    }

    fn check_disks(&self, disks: Disks) -> Result<(), BlueprintError> {
        let count = u64::from(disks.count);
        let reason = "data may fill at most 85% of a disk; lower capacity.bytes, or add disks or nodes";
        self.check_at_least("hardware.disks.bytes", disks.bytes, self.data_space_bytes().div_ceil(count), reason)?;
        if !self.has_index_disk() {
            let reason = "the index must fit on one disk; lower capacity.objects or capacity.inline_bytes";
            self.check_at_least("hardware.disks.bytes", disks.bytes, self.index_space_bytes(), reason)?;
            let max_puts_per_second = 1000_u64.checked_div(INDEX_SEEKS_PER_PUT * disks.seek_ms).unwrap_or(u64::MAX);
            let reason = "the index is on a spinning disk; add a flash disk and set hardware.index_disk_bytes";
            self.check_range(
                "capacity.puts_per_second",
                self.capacity.puts_per_second,
                0,
                max_puts_per_second,
                reason,
            )?;
        }

        let percent = (self.disk_utilization(disks) * 100.0).ceil();
        if percent > 100.0 {
            let reason = "the disks of two AZs must serve the declared rates; lower the rates, or add disks or nodes";
            return Err(self.invalid_error(
                "the load on the disks",
                format!("{percent}%"),
                "at most 100%".into(),
                reason,
            ));
        }

        let scrub_pass_seconds = self.node_chunk_bytes() / count / self.disk_rate_with_seeks(disks).max(1);
        let reason = "scrubbing would take more than half of each disk's time; allow up to 30 days, or add disks";
        self.check_at_least("background.scrub_seconds", self.background.scrub_seconds, 2 * scrub_pass_seconds, reason)
    }

    fn check_at_least(
        &self,
        field: &'static str,
        actual: u64,
        min: u64,
        reason: &'static str,
    ) -> Result<(), BlueprintError> {
        if actual >= min {
            return Ok(());
        }

        Err(self.invalid_error(
            field,
            format_value(field, actual),
            format!("at least {}", format_value(field, min)),
            reason,
        ))
    }
}
