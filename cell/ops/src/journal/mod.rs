//! A node's request journals on its local disk: [`changes`] for operators, and [`access`] logs that await delivery to
//! tenants' buckets.
//!
//! An entry is written when its request finishes, so it survives a process crash, and is synced within seconds.
//! Journals are not replicated.

pub mod access;
pub mod changes;
pub mod files;

use access::AccessLogs;
use changes::ChangeJournal;
use std::path::Path;

pub struct Journals {
    pub change_journal: ChangeJournal,
    pub access_logs: AccessLogs,
}

impl Journals {
    /// Creates the journals in subdirectories of the node's data directory.
    pub fn new(data_dir: &Path, cell_key: &[u8; 32]) -> Self {
        Self {
            change_journal: ChangeJournal::new(data_dir.join("changes"), cell_key),
            access_logs: AccessLogs::new(data_dir.join("access-logs")),
        }
    }
}
