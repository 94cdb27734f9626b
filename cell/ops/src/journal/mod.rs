//! A node's journals of requests, on its own disk: [`changes`] for operators, and [`access`] logs on their way to tenants' buckets.
//!
//! An entry is written as its request ends, so it survives a crash of the process, and is synced within seconds. Journals are not replicated.

pub mod access;
pub mod changes;
pub mod files;

use access::AccessLogs;
use changes::Changes;
use std::path::Path;

pub struct Journals {
    pub changes: Changes,
    pub access: AccessLogs,
}

impl Journals {
    /// The journals below a node's data directory.
    pub fn new(data: &Path, cell_key: &[u8; 32]) -> Self {
        Self {
            changes: Changes::new(data.join("changes"), cell_key),
            access: AccessLogs::new(data.join("access-logs")),
        }
    }
}
