//! An open-loop load generator: requests arrive at the workload's rate, whether or not earlier ones have been answered.
//!
//! ```text
//!  workload ──► clock thread ── due ──► queue of an account ──► its sessions ──► recorder ──► view, report
//! ```
//! Latency is measured from when a request was due, not from when it was sent: if a server stalls for a second, all requests of that second
//! show it (no coordinated omission). Nothing is retried, every answer is counted, and every byte that is read is compared with what was
//! written.

mod arrivals;
mod client;
mod engine;
mod fill;
mod keys;
mod recorder;
mod results;
mod scheduler;
mod sizes;
mod verify;
mod view;
mod workload;

pub use arrivals::Arrivals;
pub use engine::{Account, Engine, Phase};
pub use results::{ClientFigures, GroupResult, KindResult, PhaseResult, Quantiles, Report, SecondResult};
pub use sizes::{Size, Sizes};
pub use verify::Verified;
pub use view::{Mode, View};
pub use workload::{Group, Kind, Operation, Popularity, Workload, WorkloadError};
