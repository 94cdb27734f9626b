//! Runs the same work on two S3 services alternately (A B B A), and computes the ratio with its confidence interval.
//!
//! The loops are closed: each client sends its next request after the last answer. The sides never run at the same time, with a pause
//! between windows for background work. Nothing is retried, errors are counted and shown, and every byte read is compared.

mod case;
mod run;
mod side;
mod stats;
mod work;

pub use case::{Axes, Case, Operation};
pub use run::{Compared, Window, compare, window};
pub use side::Side;
pub use stats::Ratio;

use std::time::Duration;

/// Parameters of the measuring windows.
#[derive(Debug, Clone, Copy)]
pub struct Windows {
    pub lasts: Duration,
    /// Repetitions of A B B A.
    pub rounds: u32,
    pub pause: Duration,
    /// Keys deleted per window.
    pub delete_keys: u64,
}
