//! Admission control: the cost of a request, the order in which requests are admitted, and how much work may execute at
//! once.
//!
//! - If a request fits within the concurrency limit, it executes, and its cost counts against the limit until it
//!   responds.
//! - Otherwise it waits in the `FairQueue`.
//! - If its client is slow, or it continues with its next chunk, it releases its share of the limit and queues again.
//! - If it causes more work than was known in advance, the following requests of its account cost more.
//! - If it waits too long, passes its deadline or finds the queue full, it is rejected with `503 SlowDown`.
//!
//! This crate must not know about storage or HTTP. Its only knowledge of S3 is the list of calls.

mod admission;
mod admitted;
mod busy_share;
mod codel;
mod concurrency_limit;
pub mod cost;
mod debts;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod quarantine;
mod queue;
pub mod rates;
mod top_accounts;

pub use admission::{AdmissionError, AdmissionGate, AdmissionLoad, AdmissionPermit, AdmissionRequest};
pub use admitted::AdmittedRequest;
pub use queue::Priority;
pub use top_accounts::AccountAdmissionStats;
