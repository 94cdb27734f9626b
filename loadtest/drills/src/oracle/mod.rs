//! A consistency checker (test oracle): decides whether a store's reads and listings are correct, given everything that
//! was written.
//!
//! A write with an unknown outcome may take effect at any time until a read has observed it. This module does not
//! depend on HTTP or on the store's implementation.

pub mod ledger;
#[cfg(test)]
mod property_tests;
pub mod register;

pub use ledger::{OperationCounts, WriteLedger};
pub use register::{ReadResult, WriteId};
