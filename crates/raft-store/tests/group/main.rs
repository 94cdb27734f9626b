//! Tests that run Raft groups in one process. They form a single test binary, because each binary links all of RocksDB.

mod catching_up;
mod cluster;
mod damage;
mod floor;
mod guarantees;
mod hung;
mod membership_changes;
mod partition;
mod quorum;
mod read_leases;
mod slots;
mod sole_node;
mod versions;
