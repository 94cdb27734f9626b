//! The routing table: in memory, on disk, and kept up to date from the control plane.

mod durable;
mod fleet;
pub mod lookup;
mod saved;
mod sync;
mod table;

pub use fleet::{FleetMembership, FleetMembershipError};
pub use saved::{SavedTableError, load, save};
pub use sync::TableSync;
pub use table::{Destination, OlderTableError, OnPublish, SharedRoutingTable};
