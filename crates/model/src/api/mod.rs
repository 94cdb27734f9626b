//! Request and response types of Bulkhead's own HTTP APIs, one file per server. All are JSON; unknown fields are
//! rejected.

pub mod access;
pub mod audit;
pub mod cell;
pub mod control_plane;
pub mod custom_keys;
pub mod declarations;
pub mod delegations;
pub mod endpoint;
pub mod error;
pub mod faults;
pub mod import;
pub mod typed_endpoint;
pub mod usage;
