//! The cells as the router sees them: their nodes, the health of each, and the choice of a node for each try.

pub mod account;
pub mod attempt;
pub mod balance;
pub mod body;
pub mod breaker;
pub mod cell;
pub mod compared;
pub mod guard;
pub mod head;
pub mod health;
mod judge;
pub mod latency;
pub mod local;
pub mod node;
pub mod pool;
pub mod retry;
pub mod throttle;

pub use cell::Cell;
pub use node::Node;
pub use pool::Upstreams;
