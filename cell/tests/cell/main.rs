//! In-process tests of a cell: its index, its operations, and its responses to bad input. They are built as one test
//! binary, because each additional binary would link all of RocksDB again.

pub mod apply;
mod bad_input;
mod index;
mod ops;
