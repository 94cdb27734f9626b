//! An open-loop load generator: requests arrive at the workload's rate, whether or not earlier ones have completed.
//!
//! The scheduler thread puts each request into its account's queue when it is due. The account's sessions send the
//! requests, and a recorder collects the results for the progress display and the report.
//!
//! Latency is measured from when a request was due, not from when it was sent: if a server stalls for a second, all
//! requests of that second show it (no coordinated omission). Nothing is retried, every response is counted, and every
//! byte that is read is compared with the data that was written.
//!
//! Requests go through a [`TrackedBucket`], which the clients of the fault drills use too.
//!
//! Loads that do not track the versions of their keys send each [`Request`] through a [`BucketClient`], either in a
//! closed loop ([`RequestLoop`]) or at equal intervals ([`FixedRateLoad`]).

mod account;
mod arrivals;
mod client;
mod engine;
mod open_loop;
mod progress;
mod recorder;
mod results;
mod scheduler;
mod sizes;
mod tracked_bucket;
mod verify;
mod workload;

pub use account::{BucketClient, LoadAccount, Request, RequestLoop, VerifiedOutcome};
pub use arrivals::ArrivalPattern;
pub use engine::{LoadEngine, LoadPhase};
pub use open_loop::{FixedRateLoad, ScheduledResult, StopOnDrop};
pub use progress::{ProgressDisplay, ProgressMode};
pub use results::{ClientStats, GroupResult, LatencyQuantiles, LoadReport, PhaseResult, RequestStats, TickResult};
pub use sizes::{ByteSize, SizeDistribution, choose_weighted};
pub use tracked_bucket::{CheckedOutcome, TrackedBucket};
pub use verify::VerifyReport;
pub use workload::{AccountGroup, KeyPopularity, RequestKind, WeightedOperation, Workload, WorkloadError};
