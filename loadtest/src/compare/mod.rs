//! Runs the same work on two S3 services, called sides A and B, alternately (A B B A). Computes the ratio of their
//! rates with its confidence interval.
//!
//! The load is closed-loop: each client sends its next request after the previous response. The sides never run at the
//! same time, and a pause between measurement windows lets background work finish. Nothing is retried, errors are
//! counted and reported, and every byte read is verified.

mod case;
mod run;
mod side;
mod stats;
mod work;

pub use case::{BenchmarkCase, CaseMatrix, Operation};
pub use run::{Comparison, WindowResult, compare, measure_window};
pub use side::ComparedService;
pub use stats::RateRatio;

use std::time::Duration;

/// Parameters of the measuring windows.
#[derive(Debug, Clone, Copy)]
pub struct WindowOptions {
    pub duration: Duration,
    /// Repetitions of A B B A.
    pub rounds: u32,
    pub pause: Duration,
    /// Keys deleted per window.
    pub deletes_per_window: u64,
}
