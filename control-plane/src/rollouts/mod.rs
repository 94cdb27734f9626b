//! Rollouts of builds: upgrades in waves, and rollbacks.

pub mod api;
pub mod apply;
pub mod command;
pub mod controller;
pub mod endpoints;
pub mod known_answers;
mod plan;
pub mod rules;
