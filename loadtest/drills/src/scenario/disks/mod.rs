//! `disks`: measures how throughput grows with a node's disks, and how a hung or lost disk affects tenants.
//!
//! The nodes throttle their disks to a known speed, so that the disks are the limit and not the processors.

mod cell;
mod failures;
mod throughput;

use super::targets::Targets;
use cell::SlowCell;
use clap::{Args, ValueEnum};
use std::time::Duration;

/// Disks of each node in the larger cell.
const MANY_DISKS: u32 = 6;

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

/// Runs the test on private clusters.
///
/// # Errors
/// When a target is missed, or a read returns wrong data.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    tokio::select! {
        measured = measure(options) => measured,
        _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted"),
    }
}

async fn measure(options: &Options) -> anyhow::Result<()> {
    let window = Duration::from_secs(options.seconds);
    let mut targets = Targets::default();
    println!("{}", cell::description());
    if options.only != Some(Part::Failures) {
        let cells = [SlowCell::start(1).await?, SlowCell::start(MANY_DISKS).await?];
        throughput::compare(&cells, options.rounds, window, &mut targets).await?;
    }
    if options.only != Some(Part::Throughput) {
        let cell = SlowCell::start(MANY_DISKS).await?;
        failures::measure(&cell, options.lost_mib << 20, window, &mut targets).await?;
    }
    targets.finish("disks")
}
