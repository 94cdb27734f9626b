//! Backups, restores and repairs: their tasks, and the files in the backup target.

pub mod repository;
pub mod task;
