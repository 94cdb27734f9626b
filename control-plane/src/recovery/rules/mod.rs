//! Compares the directory with the contents of the cells. Performs no I/O.

pub mod compare;
pub mod ownership;
pub mod rollback_detection;
