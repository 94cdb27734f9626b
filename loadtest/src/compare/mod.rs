//! Runs the same workload on two S3 services, A and B, alternately in the order A, B, B, A. Computes the ratio of their
//! rates with its confidence interval.
//!
//! The load is closed-loop: each client sends its next request after the previous response. The services are never
//! loaded at the same time, and a pause between measurement windows lets background work finish. Nothing is retried,
//! errors are counted and reported, and every byte read is verified.
//!
//! [`measure_fairness`] uses the same clients to measure how one account of a service affects another.

mod case;
mod fairness;
mod requests;
mod run;
mod stats;

pub use case::{BenchmarkCase, CaseMatrix, Operation};
pub use fairness::{BusyResult, Fairness, QuietResult, measure_fairness};
pub use run::{Comparison, WindowResult, compare, measure_window, prepare};
pub use stats::RateRatio;

use crate::{closed_loop::RunTiming, limits::COMPARE_RAMP_UP_MAX, load::LoadAccount, resource_meter::ResourceMeter};
use std::time::Duration;

/// An S3 service, with the bucket to use and the server processes whose resource usage is measured.
#[derive(Debug, Clone)]
pub struct ComparedService {
    pub name: String,
    pub account: LoadAccount,
    pub meter: ResourceMeter,
}

/// The parameters of the measurement windows. In each window, one service is loaded and measured.
#[derive(Debug, Clone, Copy)]
pub struct WindowOptions {
    pub duration: Duration,
    /// The number of rounds. Each round of a comparison measures four windows, on the services A, B, B and A.
    pub rounds: u32,
    pub pause: Duration,
    /// The number of keys that each window of the DELETE benchmark deletes. `None` deletes keys for `duration`.
    pub deletes_per_window: Option<u64>,
}

impl WindowOptions {
    fn timing(self) -> RunTiming {
        RunTiming { ramp_up: (self.duration / 4).min(COMPARE_RAMP_UP_MAX), measuring_window: self.duration }
    }
}
