//! The worker tasks that update standbys and copy unsent writes after failovers.

pub mod task;
