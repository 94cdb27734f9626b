//! Tests of a cell in one process: its index, its calls, and its answers to bad input. One program, since each links all of RocksDB.

pub mod apply;
mod bad_input;
mod index;
mod ops;
