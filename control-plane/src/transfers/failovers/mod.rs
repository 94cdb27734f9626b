//! Chooses among the copies and backups of an account. `super::standbys` then carries out the failover.

pub mod api;
