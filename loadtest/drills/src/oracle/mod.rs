//! Decides whether a store's reads and listings are correct, given everything that was written.
//!
//! A write of unknown outcome stays possible until a read has seen it. Knows nothing of HTTP or of the store's operation.

pub mod ledger;
pub mod register;
#[cfg(test)]
mod soundness;

pub use ledger::{Ledger, Summary};
pub use register::{Fate, Seen, WriteId};
