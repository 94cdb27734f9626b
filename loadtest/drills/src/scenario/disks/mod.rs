//! `disks`: measures how throughput grows with the number of disks per node, and how a hung or lost disk affects
//! tenants.
//!
//! The nodes throttle their disks to a known speed, so that the disks and not the CPUs are the bottleneck.

mod failures;
mod throttled_cell;
mod throughput;

use super::performance_targets::PerformanceTargets;
use clap::{Args, ValueEnum};
use std::time::Duration;
use throttled_cell::ThrottledCell;

/// Disks of each node in the larger cell.
const LARGE_CELL_DISKS_PER_NODE: u32 = 6;

#[derive(Debug, Args)]
pub struct Options {
    /// Run only one part of the test
    #[arg(long, value_enum)]
    only: Option<Part>,
    /// Number of throughput measurements of each cell
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Seconds for each measurement
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// MiB of data on each of the 18 disks when one is lost
    #[arg(long, default_value_t = 96, value_parser = clap::value_parser!(u64).range(1..=1024))]
    lost_mib: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Compare nodes with one disk and with six.
    Throughput,
    /// Hang a disk, then lose one.
    Failures,
}

/// Runs the test on temporary clusters.
///
/// # Errors
/// Fails if a performance target is missed, or a read returns wrong data.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let window_duration = Duration::from_secs(options.seconds);
    let mut performance_targets = PerformanceTargets::default();
    println!("{}", throttled_cell::setup_description());
    if options.only != Some(Part::Failures) {
        let cells = [ThrottledCell::start(1).await?, ThrottledCell::start(LARGE_CELL_DISKS_PER_NODE).await?];
        throughput::compare(&cells, options.rounds, window_duration, &mut performance_targets).await?;
    }

    if options.only != Some(Part::Throughput) {
        let cell = ThrottledCell::start(LARGE_CELL_DISKS_PER_NODE).await?;
        failures::measure(&cell, options.lost_mib << 20, window_duration, &mut performance_targets).await?;
    }
    performance_targets.ensure_all_met("disks")
}
