//! Compares the directory with what the cells hold. Pure.

pub mod behind;
pub mod compare;
pub mod residence;
