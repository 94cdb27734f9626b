//! A consistency checker: decides whether a store's reads and listings are correct, given everything that was written.
//!
//! A write with an unknown outcome may take effect at any time until a read has observed it. This module does not
//! depend on HTTP or on the store's implementation.

pub mod ledger;
pub mod register;
#[cfg(test)]
mod soundness;

pub use ledger::{OperationCounts, WriteLedger};
pub use register::{ReadResult, WriteId, WriteOutcome};
