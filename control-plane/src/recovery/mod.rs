//! Keeps the directory consistent with the cells: its identity, copies of it, and the comparison with the cells.
//!
//! Cells are the authority for what they hold. A lost directory is rebuilt from a copy and from the cells, or from the cells alone, and the highest epoch
//! of an account wins. Invariant: until every known cell has answered or is written off, the directory is [on hold](crate::directory::read::is_on_hold). The control plane then
//! deletes nothing, gives away no name, and resumes no operation.

pub mod api;
pub mod apply;
pub mod controller;
pub mod endpoints;
mod plan;
pub mod read;
pub mod rules;
pub mod snapshot;

pub use controller::Keeper;
