//! Backups of accounts, restores and drills, and the repair of chunks that a whole cell has lost.

pub(crate) mod api;
pub mod apply;
pub mod archive;
pub mod command;
pub mod controller;
pub mod endpoints;
pub(crate) mod plan;
pub mod read;
pub mod record;
pub mod task;
