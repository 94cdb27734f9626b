//! Refuses new blueprints that promise more than the code or the declared hardware can do.
//!
//! Parsing does not apply these checks, so a blueprint that an existing cell uses always opens.

use super::{Blueprint, BlueprintError, hardware::Disks, validate::show};

/// The highest rate at which the index is tested.
pub const PUTS_PER_SECOND_MAX: u64 = 20_000;
pub const OBJECTS_MAX: u64 = 400_000_000;
/// An index of this size takes half an hour to copy at 10 Gbit/s.
pub const INDEX_BYTES_MAX: u64 = 2 << 40;
/// Extents of one node: half of the open files that the systemd units allow.
const EXTENTS_MAX: u64 = 500_000;
/// Random accesses of the index and the log for one write.
const INDEX_SEEKS_PER_PUT: u64 = 2;

impl Blueprint {
    /// Checks that a cell could keep the blueprint's promises. Only certification shows that it does.
    ///
    /// # Errors
    /// [`BlueprintError::Invalid`] with the first figure that is out of reach, the reason and the remedy.
    pub fn check_feasible(&self) -> Result<(), BlueprintError> {
        Self::checked(self.clone())?.check_code_limits()?;
        if self.machine.is_some() && (self.data_disks() > 1 || self.has_index_disk()) {
            let why = "Terraform gives each node one volume; remove [machine] to use your own servers";
            return Err(self.invalid("hardware", "several disks".into(), "one disk".into(), why));
        }
        if let Some(found) = self.hardware.index_disk_bytes {
            let why = "a node holds two copies of the index while it catches up; lower capacity.objects or \
                       capacity.inline_bytes";
            self.at_least("hardware.index_disk_bytes", found, self.index_space(), why)?;
        }
        if let Some(found) = self.hardware.network_bytes_per_second {
            let why = "two AZs must carry the declared traffic; lower capacity.bytes_per_second or add nodes";
            self.at_least("hardware.network_bytes_per_second", found, self.network_bytes_per_second(), why)?;
        }
        self.disks().map_or(Ok(()), |disks| self.check_disks(disks))
    }

    fn check_code_limits(&self) -> Result<(), BlueprintError> {
        let why = "one thread on each node applies all writes of a cell; add cells for a higher rate";
        self.check("capacity.puts_per_second", self.capacity.puts_per_second, 0, PUTS_PER_SECOND_MAX, why)?;
        let why = "every node stores and regularly scans the whole index; add cells for more objects";
        self.check("capacity.objects", self.capacity.objects, 1, OBJECTS_MAX, why)?;
        let why = "a new node must copy the whole index; limit the bodies in it with capacity.inline_bytes";
        self.check("the largest index in bytes", self.index_bytes(), 0, INDEX_BYTES_MAX, why)?;
        let why = "a node keeps every extent file open, and can have 500,000; use larger extents or add nodes";
        self.at_least("sizes.extent_bytes", self.sizes.extent_bytes, self.data_space() / EXTENTS_MAX, why)
    }

    fn check_disks(&self, disks: Disks) -> Result<(), BlueprintError> {
        let count = u64::from(disks.count);
        let why = "data may fill at most 85% of a disk; lower capacity.bytes, or add disks or nodes";
        self.at_least("hardware.disks.bytes", disks.bytes, self.data_space().div_ceil(count), why)?;
        if !self.has_index_disk() {
            let why = "the index must fit on one disk; lower capacity.objects or capacity.inline_bytes";
            self.at_least("hardware.disks.bytes", disks.bytes, self.index_space(), why)?;
            let most = 1000_u64.checked_div(INDEX_SEEKS_PER_PUT * disks.seek_ms).unwrap_or(u64::MAX);
            let why = "the index is on a spinning disk; add a flash disk and set hardware.index_disk_bytes";
            self.check("capacity.puts_per_second", self.capacity.puts_per_second, 0, most, why)?;
        }
        let percent = (self.disk_load(disks) * 100.0).ceil();
        if percent > 100.0 {
            let why = "the disks of two AZs must serve the declared rates; lower the rates, or add disks or nodes";
            return Err(self.invalid("the load on the disks", format!("{percent}%"), "at most 100%".into(), why));
        }
        let pass = self.node_chunk_bytes() / count / self.chunk_bytes_per_second(disks).max(1);
        let why = "scrubbing would take more than half of each disk's time; allow up to 30 days, or add disks";
        self.at_least("background.scrub_seconds", self.background.scrub_seconds, 2 * pass, why)
    }

    fn at_least(&self, what: &'static str, found: u64, min: u64, why: &'static str) -> Result<(), BlueprintError> {
        if found >= min {
            return Ok(());
        }
        Err(self.invalid(what, show(what, found), format!("at least {}", show(what, min)), why))
    }
}
