//! In-process tests of a cell: its index, its operations, and its responses to bad input. They form one test binary,
//! because each binary links all of RocksDB.

pub mod apply;
mod bad_input;
mod index;
mod ops;
