//! Backups, restores and repairs: their tasks, and the files in the backup target.

pub mod archive;
pub mod task;
