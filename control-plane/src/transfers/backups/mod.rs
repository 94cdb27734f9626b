//! Backups of accounts, restores, drills (test restores), and the repair of chunks that a whole cell has lost.

pub(crate) mod api;
pub mod apply;
#[cfg(test)]
mod claim_tests;
pub mod command;
pub mod controller;
mod error;
#[cfg(test)]
mod expiry_tests;
pub(crate) mod plan;
pub mod read;
pub mod record;
pub mod rules;
#[cfg(test)]
mod temporary_cell_tests;
#[cfg(test)]
pub mod tests;
