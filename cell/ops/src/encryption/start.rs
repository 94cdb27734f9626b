//! Checks at the start that a node has the keys that its data need. With a wrong one it would refuse every request, and might store secrets that no other
//! node can read.

use super::Keyring;
use bulkhead_cell_index::view::IndexView;

/// The reason why a running node is not ready, if it lacks a root key.
pub fn lacks(keyring: &Keyring, view: &IndexView) -> Option<String> {
    match view.root_keys() {
        Ok(needed) => {
            keyring.check(needed.as_ref()).err().map(|why| format!("a key to be added to the root keys file: {why}"))
        }
        Err(error) => Some(format!("the index to become readable: {error}")),
    }
}
