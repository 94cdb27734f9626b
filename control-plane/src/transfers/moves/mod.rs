//! Moves of accounts between cells, drains, and the copies that moves leave behind.

pub mod api;
pub mod apply;
pub mod command;
pub mod controller;
pub(crate) mod plan;
pub mod read;
pub mod rules;
