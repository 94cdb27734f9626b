//! Counts the work of passes, for progress bars and summaries.

use parking_lot::Mutex;
use serde::Serialize;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Totals {
    /// The keys in the source.
    pub keys: u64,
    /// The versions in the source, without delete markers.
    pub versions: u64,
    pub delete_markers: u64,
    /// The size of `versions`.
    pub bytes: u64,
    /// The versions that have a retention or a legal hold in the source.
    pub locked_versions: u64,
    /// The versions and delete markers that were added to the destination.
    pub copied_versions: u64,
    pub copied_bytes: u64,
    /// The size of the versions that did not need to be copied.
    pub kept_bytes: u64,
    /// The versions whose tags or locks were changed in the destination.
    pub updated_versions: u64,
    /// The versions and delete markers that were deleted from the destination.
    pub deleted_versions: u64,
    /// The versions that cannot be imported.
    pub skipped_versions: u64,
    /// The bytes that were read from the source, including those of unfinished and repeated transfers.
    pub transferred_bytes: u64,
}

/// The running totals of one or more passes. A key is counted when its work is finished.
#[derive(Debug, Default)]
pub struct Progress(Mutex<Totals>);

impl Progress {
    pub fn totals(&self) -> Totals {
        *self.0.lock()
    }

    pub(super) fn update(&self, change: impl Fn(&mut Totals)) {
        change(&mut self.0.lock());
    }
}
