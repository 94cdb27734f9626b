//! Admission control: what a request costs, when its turn comes, and how much may be executed at once.
//!
//! ```text
//!  access ──► enter ────────► room within the limit? ──yes──► executed, holding its cost ──► answer: given back
//!                                  │ no                              │    ▲
//!                                  ▼                                 ▼    │
//!                             FairQueue ──its turn──►          client slow, or next chunk:
//!                                  │                            gives back, waits for a turn
//!                                  └─too old, deadline, full──► 503 SlowDown
//! ```
//!
//! Knows no storage and no HTTP; of S3 only the list of calls.

mod adaptive;
mod admission;
mod admitted;
mod codel;
pub mod cost;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod poison;
mod queue;
pub mod rates;
mod top;

pub use admission::{Admission, AdmissionError, AdmissionRequest, HeldUnits, Load};
pub use admitted::AdmittedRequest;
pub use queue::Priority;
pub use top::Tally;
