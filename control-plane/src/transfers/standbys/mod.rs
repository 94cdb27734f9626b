//! Standbys (continuously updated copies of accounts in other regions), and failovers to them.

pub mod api;
pub mod apply;
pub mod command;
pub mod controller;
pub(crate) mod plan;
pub(crate) mod read;
pub mod record;
