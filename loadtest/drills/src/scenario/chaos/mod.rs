//! `chaos`: kills and stops processes while clients write, read and list through the router, then compares every
//! acknowledged object byte for byte.
//!
//! The test has its own account, and kills only processes that `bulkhead node list` reports. It fails at the first
//! response that a correct store cannot give, or if writes pause for too long after one node is killed.

mod fault;

use super::traffic::{TrafficClients, TrafficProfile, verify};
use crate::{
    limits::MACHINE_FREE_BYTES_MIN,
    oracle::OperationCounts,
    service_under_test::{ServiceOptions, ServiceUnderTest},
};
use anyhow::Context;
use bulkhead_loadtest::{limits::AVAILABILITY_TIMEOUT, machine};
use clap::Args;
use fault::ChaosFault;
use std::time::Duration;

#[derive(Debug, Args)]
pub struct ChaosOptions {
    #[command(flatten)]
    pub service: ServiceOptions,
    /// Number of rounds; each injects every fault once
    #[arg(long, default_value_t = 3)]
    pub rounds: u32,
    /// One round, with short pauses
    #[arg(long)]
    pub short: bool,
    /// Maximum time in seconds that writes may stall after a node is killed
    #[arg(long, default_value_t = 3)]
    pub pause_max: u64,
    /// Clients that write, read, delete and list
    #[arg(long, default_value_t = 6)]
    pub clients: u64,
    /// Seed for the clients' choices
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// Results of a chaos test.
#[derive(Debug, Default)]
struct ChaosResult {
    rounds: u32,
    write_pauses: Vec<(ChaosFault, Duration)>,
    objects_verified: u64,
    bytes_verified: u64,
    absent_keys: u64,
}

/// Runs the chaos test and prints what it verified.
///
/// # Errors
/// Fails if a response was wrong, data was lost, or writes paused for too long.
pub async fn run(options: &ChaosOptions) -> anyhow::Result<()> {
    let service = options.service.connect_or_start().await?;
    let Err(error) = run_rounds(options, &service).await else { return Ok(()) };

    // The clients write as fast as they can, so the space that they need is not known in advance.
    match machine::check_free_space(service.cluster.data_dir(), MACHINE_FREE_BYTES_MIN) {
        Ok(()) => Err(error),
        Err(shortage) => Err(error.context(format!("the disk may have filled up: {shortage}"))),
    }
}

async fn run_rounds(options: &ChaosOptions, service: &ServiceUnderTest) -> anyhow::Result<()> {
    let cluster = service.cluster.clone();
    let (target, cell) = service.new_account_target_and_cell("drill").await?;
    let bucket = super::create_unique_bucket(&target, "drill").await?;
    println!("chaos test in cell {cell}, bucket {bucket}, seed {}", options.seed);

    let (rounds, downtime) =
        if options.short { (1, Duration::from_secs(2)) } else { (options.rounds, Duration::from_secs(5)) };
    let write_pause_max = Duration::from_secs(options.pause_max);
    let injector = fault::FaultInjector { cluster, cell, downtime };
    let traffic = TrafficClients::start(&target, &bucket, options.clients, options.seed, TrafficProfile::WideSizeRange);
    let mut result = ChaosResult::default();

    for round in 1..=rounds {
        for fault in ChaosFault::ROUND_SEQUENCE {
            traffic.wait_for_writes(AVAILABILITY_TIMEOUT).await.with_context(|| format!("before {fault}"))?;
            let write_pause =
                injector.inject(fault, &traffic).await.with_context(|| format!("round {round}, {fault}"))?;
            println!(
                "round {round}: {fault}: longest pause between acknowledged writes {:.2} s",
                write_pause.as_secs_f64()
            );

            result.write_pauses.push((fault, write_pause));
            anyhow::ensure!(
                !fault.is_subject_to_write_pause_limit() || write_pause <= write_pause_max,
                "writes paused for {write_pause:?}"
            );
            traffic.check_no_violations()?;
        }

        let verify_stats =
            verify::verify_all_keys(&traffic, &target, &bucket).await.with_context(|| format!("round {round}"))?;
        println!("round {round}: {} objects, {} bytes equal", verify_stats.objects, verify_stats.bytes);
        result.objects_verified += verify_stats.objects;
        result.bytes_verified += verify_stats.bytes;
        result.absent_keys += verify_stats.absent_keys;
        result.rounds = round;
    }

    let operation_counts = traffic.stop().await?;
    result.print(&operation_counts);
    Ok(())
}

impl ChaosResult {
    fn print(&self, operation_counts: &OperationCounts) {
        let longest_pause = |is_included: fn(&ChaosFault) -> bool| {
            self.write_pauses
                .iter()
                .filter(|(fault, _)| is_included(fault))
                .map(|(_, write_pause)| *write_pause)
                .max()
                .unwrap_or_default()
        };

        println!("chaos test passed: {} rounds, {} faults", self.rounds, self.write_pauses.len());
        println!(
            "  acknowledged: {} puts, {} deletes; unknown: {}; refused or never sent: {}",
            operation_counts.puts_acknowledged,
            operation_counts.deletes_acknowledged,
            operation_counts.writes_with_unknown_outcome,
            operation_counts.writes_rejected
        );

        println!(
            "  checked under load: {} reads, {} listings; none stale, none lost",
            operation_counts.reads_checked, operation_counts.listings_checked
        );

        println!(
            "  verified at rest: {} objects ({} bytes) equal byte for byte, {} keys correctly absent",
            self.objects_verified, self.bytes_verified, self.absent_keys
        );

        println!(
            "  longest pause of writes after a leader's death {:.2} s, after any one node's {:.2} s",
            longest_pause(ChaosFault::kills_only_leader).as_secs_f64(),
            longest_pause(ChaosFault::is_subject_to_write_pause_limit).as_secs_f64()
        );

        println!();
    }
}
