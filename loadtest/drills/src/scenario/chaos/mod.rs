//! `chaos`: kills and stops processes while clients write, read and list through the router, then compares every acknowledged object byte
//! for byte.
//!
//! The chaos test has its own account and kills only processes that `bulkhead node list` names. It fails at the first answer that a correct
//! store cannot give, and when writes pause too long after the death of one node.

mod blow;

use super::traffic::{Sizes, Traffic, verify};
use crate::{oracle::Summary, settings::Service};
use anyhow::Context;
use blow::ChaosFault;
use bulkhead_loadtest::limits::VERIFY_TIMEOUT;
use clap::Args;
use std::time::Duration;

#[derive(Debug, Args)]
pub struct Chaos {
    #[command(flatten)]
    pub service: Service,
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
    blows: Vec<(ChaosFault, Duration)>,
    objects_verified: u64,
    bytes_verified: u64,
    keys_without_object: u64,
}

/// Runs the chaos test and prints what it verified.
///
/// # Errors
/// When an answer was wrong, data was lost, or writes paused for too long.
pub async fn run(options: &Chaos) -> anyhow::Result<()> {
    let site = options.service.open().await?;
    let cluster = site.cluster.clone();
    let (target, cell) = site.new_account("drill").await?;
    let bucket = super::new_bucket(&target, "drill").await?;
    println!("chaos test in cell {cell}, bucket {bucket}, seed {}", options.seed);
    let (rounds, hold) =
        if options.short { (1, Duration::from_secs(2)) } else { (options.rounds, Duration::from_secs(5)) };
    let pause_max = Duration::from_secs(options.pause_max);
    let field = blow::Field { cluster, cell, hold };
    let traffic = Traffic::start(&target, &bucket, options.clients, options.seed, Sizes::Wide);
    let mut tale = ChaosResult::default();
    for round in 1..=rounds {
        for blow in ChaosFault::ROUND {
            traffic.expect_flow(VERIFY_TIMEOUT).await.with_context(|| format!("before {blow}"))?;
            let silence = field.deal(blow, &traffic).await.with_context(|| format!("round {round}, {blow}"))?;
            println!("round {round}: {blow}: longest pause between acknowledged writes {:.2} s", silence.as_secs_f64());
            tale.blows.push((blow, silence));
            anyhow::ensure!(!blow.bounds_silence() || silence <= pause_max, "writes paused for {silence:?}");
            traffic.check()?;
        }
        let verified = verify::all(&traffic, &target, &bucket).await.with_context(|| format!("round {round}"))?;
        println!("round {round}: {} objects, {} bytes equal", verified.objects, verified.bytes);
        tale.objects_verified += verified.objects;
        tale.bytes_verified += verified.bytes;
        tale.keys_without_object += verified.absent;
        tale.rounds = round;
    }
    let summary = traffic.stop().await?;
    tale.print(&summary);
    Ok(())
}

impl ChaosResult {
    fn print(&self, summary: &Summary) {
        let longest = |kind: fn(&ChaosFault) -> bool| {
            self.blows.iter().filter(|(blow, _)| kind(blow)).map(|(_, silence)| *silence).max().unwrap_or_default()
        };
        println!("chaos test passed: {} rounds, {} faults", self.rounds, self.blows.len());
        println!(
            "  acknowledged: {} puts, {} deletes; unknown: {}; refused or never sent: {}",
            summary.puts_acknowledged, summary.deletes_acknowledged, summary.writes_unknown, summary.writes_refused
        );
        println!(
            "  checked under load: {} reads, {} listings; none stale, none lost",
            summary.reads_checked, summary.listings_checked
        );
        println!(
            "  verified at rest: {} objects ({} bytes) equal byte for byte, {} keys correctly absent",
            self.objects_verified, self.bytes_verified, self.keys_without_object
        );
        println!(
            "  longest pause of writes after a leader's death {:.2} s, after any one node's {:.2} s",
            longest(ChaosFault::hits_leader).as_secs_f64(),
            longest(ChaosFault::bounds_silence).as_secs_f64()
        );
        println!();
    }
}
