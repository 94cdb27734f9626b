//! Replaces libc's `fsync`, to record which directory entries would survive a power cut.
#![expect(unsafe_code, reason = "a symbol of libc is replaced")]

use parking_lot::Mutex;
use std::{collections::BTreeSet, ffi::c_int, fs, path::PathBuf};

static SYNCED_ENTRIES: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// If `descriptor` refers to a directory, records that directory's entries as durable. The simulation's files are
/// temporary, so nothing is really synced.
#[unsafe(no_mangle)]
pub extern "C" fn fsync(descriptor: c_int) -> c_int {
    if let Ok(entries) = fs::read_link(format!("/proc/self/fd/{descriptor}")).and_then(fs::read_dir) {
        SYNCED_ENTRIES.lock().extend(entries.flatten().map(|entry| entry.path()));
    }
    0
}

/// Whether the file's directory has been synced since the file got this name.
pub fn is_entry_durable(file: &str) -> bool {
    fs::canonicalize(file).is_ok_and(|path| SYNCED_ENTRIES.lock().contains(&path))
}
