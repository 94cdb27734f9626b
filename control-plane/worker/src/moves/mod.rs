//! The task that keeps the old copy of a moved account up to date.

pub mod task;
