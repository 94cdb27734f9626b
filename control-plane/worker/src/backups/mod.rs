//! The worker tasks for backups, restores and repairs of damaged objects, and the files in the backup target.

pub mod repository;
pub mod task;
