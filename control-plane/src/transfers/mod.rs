//! Operations that copy an account's data out of its cell: moves, standbys, backups and bucket replication.

pub mod backups;
pub mod failovers;
pub mod moves;
pub mod replication;
pub mod standbys;
pub mod workers;
