//! Rollouts of builds: upgrades in waves, and rollbacks.

pub mod api;
pub mod apply;
pub mod command;
pub mod controller;
mod plan;
pub mod rules;
mod standalone;
pub mod synthetic_load;
