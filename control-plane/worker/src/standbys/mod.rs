//! The tasks of standbys and failovers.

pub mod task;
