//! Replaces the fleet's secrets while it runs. The directory records the step, the hosts write their files and have
//! their processes reload them, and the next step starts when all hosts have reported that.

pub mod api;
pub mod apply;
pub mod command;
pub mod controller;
pub mod plan;
pub mod saved_key;
