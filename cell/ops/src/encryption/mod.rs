//! Encryption at rest: root keys, unwrapped account keys, and the blob cipher. [`bulkhead_cell_index::encryption`]
//! defines their stored forms.
//!
//! Plaintext keys exist only in this module's types, which never print them. This module must not depend on the S3
//! operations or on chunk storage.

pub mod blocks;
mod keyring;
mod named_keys;
pub mod root_keys;
mod secret;
pub mod startup;
mod vault;

pub use keyring::{Keyring, UnwrappedAccountKey};
pub use secret::Secret;

use bulkhead_cell_index::encryption::RootKeyName;

/// Decryption failed, because the bytes were encrypted with another key or for another position in a blob, or have been
/// modified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the data cannot be decrypted with its key")]
pub struct DecryptionError;

/// Why a root key cannot wrap or unwrap an account's key. The messages are intended for operators.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RootKeyError {
    #[error("this node lacks the root key \"{0}\"")]
    Missing(RootKeyName),
    #[error("the root key \"{root}\" cannot be used: {reason}")]
    Unusable { root: RootKeyName, reason: String },
}
