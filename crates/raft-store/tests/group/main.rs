//! Tests with groups of replicas in one process. They are one program, because each program links all of RocksDB.

mod catching_up;
mod cluster;
mod damage;
mod guarantees;
mod hung;
mod partition;
mod quorum;
mod replacing;
mod slots;
mod versions;
