//! The steps of a cell's recovery that read the directory or call cells.

pub mod accounts;
mod copies;
pub mod expelled;
mod source;
pub mod survivors;
