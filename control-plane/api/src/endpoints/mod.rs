//! The control plane's API calls, by subject. The server registers a handler for each, and its clients call them.

pub mod access;
pub mod accounts;
pub mod acme;
pub mod audit_backup;
pub mod backups;
pub mod buckets;
pub mod cell_recovery;
pub mod cells;
pub mod declarations;
pub mod delegations;
pub mod host_config;
pub mod hosts;
pub mod membership;
pub mod monitoring;
pub mod moves;
pub mod operations;
pub mod placement;
pub mod recovery;
pub mod rewind;
pub mod rollouts;
pub mod rotation;
pub mod routing;
pub mod settings;
pub mod standbys;
pub mod workers;
