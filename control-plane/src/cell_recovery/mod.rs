//! Forms a cell again from its newest surviving index, after most of its voters have lost theirs.
//!
//! The surviving index may lack recent changes, so each account is checked against the directory and its copies
//! before it is served. The progress is stored in the cell. See `docs/internals/adr/0048-recover-a-cell-from-its-newest-surviving-log.md`.

pub mod api;
pub mod apply;
pub mod command;
pub mod controller;
pub mod endpoints;
mod plan;
