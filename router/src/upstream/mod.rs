//! The router's view of the cells: their nodes, the health of each node, and the choice of a node for each attempt.

pub mod attempt;
pub mod balance;
pub mod body;
pub mod breaker;
pub mod cell;
pub mod header_filter;
pub mod health;
mod health_check;
pub mod latency;
pub mod local_node;
pub mod node;
pub mod node_comparison;
pub mod pool;
pub mod quota;
mod readiness;
pub mod retry;
pub mod shared_breaker;
pub mod throttle;

pub use cell::UpstreamCell;
pub use node::UpstreamNode;
pub use pool::Upstreams;
