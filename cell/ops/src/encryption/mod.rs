//! Encryption at rest: root keys, the opened keys of accounts, and the cipher of blobs. [`bulkhead_cell_index::encryption`] has what is stored of them.
//!
//! Keys are in the clear only in this module's types, which never print them. Must not know calls or chunks.

pub mod blocks;
mod keyring;
mod named;
pub mod roots;
mod secret;
pub mod start;
mod vault;

pub use keyring::{Keyring, OpenKey};
pub use secret::Secret;

use bulkhead_cell_index::encryption::RootKeyName;

/// The bytes were not encrypted with this key for this place, or were changed since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the data cannot be decrypted with its key")]
pub struct NotAuthentic;

/// Why a root key cannot wrap or unwrap an account's key. The texts are for operators.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("this node lacks the root key \"{0}\"")]
    Lacking(RootKeyName),
    #[error("the root key \"{root}\" cannot be used: {why}")]
    Unusable { root: RootKeyName, why: String },
}
