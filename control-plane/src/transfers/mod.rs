//! Everything that carries an account's data out of its cell.

pub mod backups;
pub mod moves;
pub mod replication;
pub mod standbys;
