//! Recovers a cell after most of its Raft voters have lost their copy of the index (the cell's metadata database), by
//! forming a new Raft group from the newest surviving copy.
//!
//! The surviving index may lack recent changes, so each account is checked against the control plane's records and the
//! account's other copies before it is served. The progress is stored in the cell. See
//! `docs/internals/adr/0048-recover-a-cell-from-its-newest-surviving-log.md`.

pub mod api;
pub mod apply;
pub mod command;
pub mod controller;
mod plan;
