//! Types shared by all Bulkhead programs: ids, names, the blueprint, the routing table and API messages.
//!
//! This crate uses no I/O, clock or tokio. Code that needs them belongs in the crate that uses the type.

pub mod account_limits;
pub mod api;
pub mod backoff;
pub mod blueprint;
mod blueprint_sizes;
pub mod certification;
pub mod clock;
pub mod erasure;
pub mod error_text;
pub mod fence;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod headers;
pub mod ids;
pub mod inventory;
pub mod machine;
pub mod names;
pub mod network;
pub mod probe;
pub mod raw_space;
pub mod record;
pub mod rejection;
pub mod request_stats;
pub mod restrictions;
pub mod router_shards;
pub mod routing;
pub mod settings;
pub mod shuffle_sharding;
pub mod tagged;
pub mod text;
pub mod timestamp;
pub mod tombstone;
pub mod upgrade_floor;

pub use account_limits::{AccountLimits, EffectiveLimits, LimitKind};
pub use blueprint::Blueprint;
pub use ids::{AccessKeyId, AccountId, Az, CellId, ClaimId, Epoch, FleetId, HostName, NodeId, RequestId};
pub use network::IpNetwork;
pub use routing::RoutingTable;
pub use timestamp::Timestamp;
