//! The control plane. Each feature, such as accounts or cells, has one folder; `ARCHITECTURE.md` describes the layout.
//!
//! Tenants' reads and writes do not depend on the control plane. Workers transfer the data of moves, standbys,
//! replication and backups without decrypting objects. The directory never stores a secret in the clear.

pub mod access;
pub mod accounts;
pub mod acme;
pub mod audit_backup;
pub mod buckets;
pub mod cell_client;
pub mod cell_recovery;
pub mod cells;
pub mod certificate_authority;
pub mod certificate_requests;
pub mod certification;
pub mod config;
pub mod context;
pub mod declarations;
pub mod delegations;
pub mod directory;
mod directory_time;
pub mod dispatch;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod host_config;
pub mod hosts;
pub mod http;
pub mod limits;
pub mod machine;
pub mod membership;
pub mod monitoring;
pub mod node;
pub mod operations;
pub mod placement;
pub mod program;
pub mod provision;
pub mod recovery;
pub mod rewind;
pub mod rollouts;
pub mod rotation;
pub mod routing;
pub mod secrets;
pub mod server;
pub mod settings;
pub mod transfers;
mod upgrade;

pub use bulkhead_s3_client as s3;
pub use bulkhead_worker::backups::repository as backup_repository;

#[cfg(test)]
mod testing;
