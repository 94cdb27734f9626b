//! Version ids as text: 32 hex digits, `null`, or the id that an imported version had in another service.

use bulkhead_cell_index::version::ClientVersionId;

pub fn format(version: ClientVersionId) -> String {
    version.to_string()
}

/// Parses a version id. Returns `None` for any text that [`format()`] cannot produce.
pub fn parse(text: &str) -> Option<ClientVersionId> {
    ClientVersionId::parse(text)
}
