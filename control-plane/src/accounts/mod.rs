//! Accounts with their keys, users, limits and quotas, and their deletion.

pub mod api;
pub mod apply;
pub mod command;
pub mod controller;
pub mod plan;
mod read;
pub mod record;
