//! Compares the directory with what the cells hold. Pure.

pub mod compare;
pub mod residence;
