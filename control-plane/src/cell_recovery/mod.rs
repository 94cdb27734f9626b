//! Forms a cell again from its newest surviving index, after most of its voters have lost theirs.
//!
//! That index may lack recent changes, so the cell serves no account until it has been checked against the directory
//! and its copies. The progress is stored in the cell. See `docs/internals/adr/0048-cell-recovery.md`.

pub mod api;
pub mod controller;
pub mod endpoints;
mod plan;
