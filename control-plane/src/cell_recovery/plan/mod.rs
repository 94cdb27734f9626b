//! The steps of a recovery that read the directory or call cells.

pub mod accounts;
pub mod survivors;
