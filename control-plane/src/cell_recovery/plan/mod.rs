//! The steps of a recovery that read the directory or call cells.

pub mod accounts;
mod copies;
pub mod expelled;
pub mod survivors;
