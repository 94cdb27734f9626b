//! `standalone`: kills a standalone server or cuts its power, under load and while it starts. The server must start
//! again without help, and every acknowledged object must survive.

use super::{
    powercut::format_losses,
    runner::run_round,
    traffic::{TrafficClients, TrafficProfile},
};
use crate::{
    faults::{ServerOptions, StandaloneServer},
    limits::{FAULT_DELAY_MAX, STANDALONE_CLIENT_COUNT},
    powercut,
};
use anyhow::Context as _;
use clap::Args;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::time::Duration;

#[derive(Debug, Args)]
pub struct StandaloneOptions {
    /// Also lose the data that was not synced to disk
    #[arg(long)]
    power_cuts: bool,
    /// Number of faults under load
    #[arg(long, default_value_t = 20)]
    rounds: u32,
    /// Number of further servers whose first start is interrupted; each then has one fault under load
    #[arg(long, default_value_t = 10)]
    first_starts: u32,
    /// Seed for the clients' choices and for the faults
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Runs the rounds.
///
/// # Errors
/// Fails if an acknowledged write is lost, stale or damaged, or a server exits by itself or does not start.
pub async fn run(options: &StandaloneOptions) -> anyhow::Result<()> {
    let StandaloneOptions { power_cuts, rounds, first_starts, seed } = *options;
    if power_cuts {
        powercut::check_supported().context("power cuts need /dev/fuse and the right to mount")?;
    }

    let mut rng = StdRng::seed_from_u64(seed);
    let mut first_start_duration = Duration::ZERO;
    for number in 0..=first_starts {
        let power_cut_seed = power_cuts.then(|| rng.random());
        let mut server = StandaloneServer::new(ServerOptions { power_cut_seed, ..ServerOptions::default() })?;
        let result = async {
            if number == 0 {
                first_start_duration = server.start().await?;
                return run_rounds(&mut server, rounds, &mut rng).await;
            }

            // Each server is interrupted in a different part of the start, so that a few servers cover all of it.
            let fraction = (f64::from(number) - rng.random::<f64>()) / f64::from(first_starts);
            interrupt_start(&mut server, first_start_duration.mul_f64(fraction)).await?;
            server.start().await?;
            run_rounds(&mut server, 1, &mut rng).await
        }
        .await;

        result.with_context(|| format!("server {number}")).inspect_err(|_| eprintln!("{}", server.log_tail()))?;
    }

    println!("standalone passed: {rounds} rounds, {first_starts} interrupted first starts, seed {seed}");
    Ok(())
}

async fn run_rounds(server: &mut StandaloneServer, round_count: u32, rng: &mut StdRng) -> anyhow::Result<()> {
    let account = server.account()?;
    let traffic = TrafficClients::start(&account, STANDALONE_CLIENT_COUNT, rng.random(), TrafficProfile::MostlySmall);
    let mut restart_duration = Duration::ZERO;

    for round in 1..=round_count {
        let crash = async {
            crash_after(server, rng.random_range(Duration::ZERO..FAULT_DELAY_MAX), "under load").await?;
            if round.is_multiple_of(2) {
                interrupt_start(server, restart_duration.mul_f64(rng.random())).await?;
            }
            restart_duration = server.start().await?;
            Ok(format!("ready after {restart_duration:.1?}"))
        };
        run_round(round, &traffic, crash).await?;
    }

    traffic.stop().await.map(drop)
}

async fn interrupt_start(server: &mut StandaloneServer, delay: Duration) -> anyhow::Result<()> {
    server.spawn()?;
    crash_after(server, delay, "of a start").await
}

async fn crash_after(server: &mut StandaloneServer, delay: Duration, phase: &str) -> anyhow::Result<()> {
    tokio::time::sleep(delay).await;
    match server.crash().await? {
        Some(losses) => println!("power cut after {} ms {phase}: {}", delay.as_millis(), format_losses(&losses)),
        None => println!("kill -9 after {} ms {phase}", delay.as_millis()),
    }

    Ok(())
}
