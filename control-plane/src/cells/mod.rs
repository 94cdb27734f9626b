//! The lifecycle of cells: stamping, certification, replacement of nodes, and removal.

pub mod api;
pub mod apply;
pub mod controller;
pub(crate) mod copies;
pub mod endpoints;
mod read;
pub mod record;
pub mod rules;
