//! The lifecycle of cells: stamping, certification, replacement of nodes, and removal.

pub mod api;
pub mod apply;
pub mod controller;
pub mod plan;
pub mod rules;
