//! Tests with groups of replicas in one process. They are one program, because each program links all of RocksDB.

mod catching_up;
mod cluster;
mod damage;
mod guarantees;
mod hung;
mod membership_changes;
mod partition;
mod quorum;
mod slots;
mod versions;
