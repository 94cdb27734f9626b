//! Checks at startup that a node has the root keys that the cell's account keys need. With a wrong key, the node would
//! reject every request and might store secrets that no other node can read.

use super::Keyring;
use bulkhead_cell_index::view::IndexView;

/// Returns what the node is waiting for, as a phrase for its readiness status, if it lacks a required root key or
/// cannot read the index.
pub fn not_ready_reason(keyring: &Keyring, view: &IndexView) -> Option<String> {
    match view.root_keys() {
        Ok(required_keys) => keyring
            .check_required_root_keys(required_keys.as_ref())
            .err()
            .map(|error| format!("a key to be added to the root keys file: {error}")),
        Err(error) => Some(format!("the index to become readable: {error}")),
    }
}
