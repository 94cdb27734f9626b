//! Runs the same workload on two S3 services, A and B, alternately in the order A, B, B, A. Computes the ratio of their
//! rates with its confidence interval.
//!
//! The load is closed-loop: each client sends its next request after the previous response. The services are never
//! loaded at the same time, and a pause between measurement windows lets background work finish. Nothing is retried,
//! errors are counted and reported, and every byte read is verified.

mod case;
mod client;
mod run;
mod service;
mod stats;

pub use case::{BenchmarkCase, CaseMatrix, Operation};
pub use run::{Comparison, WindowResult, compare, measure_window};
pub use service::ComparedService;
pub use stats::RateRatio;

use std::time::Duration;

/// The parameters of the measurement windows. In each window, one service is loaded and measured.
#[derive(Debug, Clone, Copy)]
pub struct WindowOptions {
    pub duration: Duration,
    /// The number of rounds. Each round measures four windows, on the services A, B, B and A.
    pub rounds: u32,
    pub pause: Duration,
    /// The number of keys that each window of the DELETE benchmark deletes.
    pub deletes_per_window: u64,
}
