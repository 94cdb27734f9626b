//! The routing table: in memory, on disk, and kept up to date from the control plane.

mod atomic_file;
mod fleet_membership;
pub mod route_lookup;
mod saved_table;
mod sync;
mod table;

pub use fleet_membership::{FleetMembership, FleetMembershipError};
pub use saved_table::{SavedTableError, load, save};
pub use sync::TableSync;
pub use table::{Destination, OlderTableError, OnPublish, SharedRoutingTable};
