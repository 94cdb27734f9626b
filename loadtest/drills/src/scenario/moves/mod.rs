//! `moves`: moves an account between two cells under load, first without faults and then with crashes at each step.
//! Also undoes a move and drains a cell. Measures the effect on one other account (a *neighbour*) in each cell.
//!
//! Every response is checked, and every key is read after each part of the test. Without faults, the only error allowed
//! is `503 SlowDown`.

mod conditional_writer;
mod drain;
mod faults;

use super::{
    probe_clients::ProbeClients,
    runner::{Fixture, Scenario, run_round},
    traffic::{TrafficClients, TrafficProfile},
};
use crate::{
    faults::ClusterOptions,
    limits::{MOVE_NEIGHBOUR_P99_RATIO_MAX, MOVE_PAUSE_MAX, MOVE_TIMEOUT, STATUS_POLL_INTERVAL},
    service_under_test::ServiceOptions,
};
use anyhow::{Context as _, ensure};
use bulkhead_api::{AccountMove, MoveState};
use bulkhead_loadtest::{clock, load::LoadAccount};
use bulkhead_model::CellId;
use clap::Args;
use std::{cell::RefCell, time::Duration};

const CELLS: [&str; 2] = ["c1", "c2"];
const NEIGHBOUR_CLIENTS: u64 = 2;
const NEIGHBOUR_REQUEST_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    pub service: ServiceOptions,
    /// Number of clients using the moved account; one sends conditional writes and multipart uploads
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(2..=256))]
    pub clients: u64,
    /// Number of moves without faults; these alternate between copying everything and reusing the kept copy
    #[arg(long, default_value_t = 50)]
    pub moves: usize,
    /// Number of moves with crashes; 45 covers every combination of step and crashed processes
    #[arg(long, default_value_t = 45)]
    pub faults: usize,
    /// Seconds of writes at the target before a move is undone
    #[arg(long, default_value_t = 60)]
    pub undo_after: u64,
    /// Accounts in the cell that is drained and retired at the end
    #[arg(long, default_value_t = 50)]
    pub drain: usize,
    /// Report pauses and latencies without enforcing limits
    #[arg(long)]
    pub any_speed: bool,
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// The account that moves, and its clients.
struct MovingAccount<'f> {
    fixture: &'f Fixture,
    current_cell: RefCell<CellId>,
    traffic: TrafficClients,
}

/// Runs all parts of the test.
///
/// # Errors
/// Fails if a write is lost, stale or applied twice, a move does not finish, or a performance target is missed.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let cluster_options = ClusterOptions { high_request_capacity: true, ..ClusterOptions::default() };
    let drill = async |fixture: &mut Fixture| {
        let result = run_parts(fixture, options).await;
        if result.is_err() {
            eprintln!(
                "{}",
                fixture.cluster.run_cli(&["account", "moves"]).await.unwrap_or_else(|error| format!("{error:#}"))
            );
        }
        result
    };
    Scenario::new("moving", cluster_options, options.seed).run(&options.service, drill).await
}

async fn run_parts(fixture: &Fixture, options: &Options) -> anyhow::Result<()> {
    let traffic =
        TrafficClients::start(&fixture.account, options.clients - 1, options.seed, TrafficProfile::MostlySmall);
    let conditional_writer = conditional_writer::run(&fixture.account, traffic.errors.clone());
    let moving_account = MovingAccount { fixture, current_cell: fixture.cell.clone().into(), traffic };

    let all_test_parts = async {
        moving_account.traffic.wait_for_writes().await?;
        let missed_performance_targets = measure_moves(&moving_account, options.moves).await?;
        test_undoing_a_move(&moving_account, Duration::from_secs(options.undo_after)).await?;

        let errors = moving_account.traffic.errors.counts();
        println!("errors of the account's clients: {errors:?}");
        ensure!(errors.keys().all(|error| error == "503 SlowDown"), "clients got other errors than 503 SlowDown");
        for round in 0..options.faults {
            run_round(
                u32::try_from(round)?,
                &moving_account.traffic,
                faults::crash_during_move(&moving_account, round),
            )
            .await?;
        }

        drain::run(&moving_account, options.drain).await?;
        Ok(missed_performance_targets)
    };

    let missed_performance_targets = tokio::select! {
        missed_performance_targets = all_test_parts => missed_performance_targets?,
        error = conditional_writer => return Err(error),
    };

    println!("{}", moving_account.traffic.stop().await?);
    ensure!(
        options.any_speed || missed_performance_targets.is_empty(),
        "nothing was lost, but {}",
        missed_performance_targets.join(", and ")
    );
    println!("moves passed");
    Ok(())
}

/// Moves the account back and forth. Each move is followed by an idle period of the same length. Returns the missed
/// performance targets.
async fn measure_moves(moving_account: &MovingAccount<'_>, move_count: usize) -> anyhow::Result<Vec<String>> {
    let MovingAccount { fixture, traffic, .. } = moving_account;
    let mut neighbours = Vec::new();
    for cell in CELLS {
        let neighbour = fixture.service.create_account("neighbour").await?;
        if neighbour.cell.as_str() != cell {
            fixture.cluster.run_cli(&["account", "move", &neighbour.id.to_string(), "--to", cell]).await?;
        }
        let account = LoadAccount::with_new_bucket(&neighbour.target, "neighbour").await?;
        neighbours.push(ProbeClients::start(&account, NEIGHBOUR_CLIENTS, NEIGHBOUR_REQUEST_INTERVAL));
    }

    let mut write_pauses = Vec::new();
    let mut write_pauses_including_idle_period = Vec::new();
    let mut move_periods = Vec::new();
    let mut idle_periods = Vec::new();
    for number in 0..move_count {
        if number > 0 && number % 2 == 0 {
            fixture.account_command(&["moves", "release"], &["--yes"]).await?;
            // Empty the account's undo log by disabling and re-enabling it. Otherwise each full copy would include all
            // objects overwritten so far, and take longer than the one before.
            for days in ["0", "default"] {
                fixture.account_command(&["undo-log"], &["--days", days]).await?;
            }
        }

        let started_at = clock::now();
        traffic.write_acks.reset(started_at);
        moving_account.start_move().await?;

        let finished_move = moving_account.wait_for_move().await?;
        let finished_at = clock::now();
        let pause = traffic.write_acks.longest_pause(clock::now());
        println!(
            "move {number}: {:.1?}; no write for {pause:.0?}; the mover says {:?} ms",
            finished_at - started_at,
            finished_move.pause_ms
        );

        traffic.wait_for_writes().await?;
        tokio::time::sleep(finished_at - started_at).await;
        write_pauses.push(pause);
        write_pauses_including_idle_period.push(traffic.write_acks.longest_pause(clock::now()));
        move_periods.push(started_at..finished_at);
        idle_periods.push(finished_at..clock::now());
    }

    let p99_pause = percentile(&mut write_pauses, 99);
    let mut missed_performance_targets = Vec::new();
    let median_pause = percentile(&mut write_pauses, 50);
    let p99_pause_including_idle = percentile(&mut write_pauses_including_idle_period, 99);
    println!(
        "{move_count} moves: longest pause of writes p50 {median_pause:.0?}, p99 {p99_pause:.0?}; between moves p99 \
         {p99_pause_including_idle:.0?}"
    );

    missed_performance_targets
        .extend((p99_pause > MOVE_PAUSE_MAX).then(|| format!("the pause is {p99_pause:.0?}, not {MOVE_PAUSE_MAX:?}")));
    for (cell, probe_clients) in CELLS.into_iter().zip(neighbours) {
        let during_moves = probe_clients.stats_within(&move_periods);
        let between_moves = probe_clients.stats_within(&idle_periods);
        let p99_ratio = during_moves.p99.as_secs_f64() / between_moves.p99.as_secs_f64();
        println!(
            "neighbour in {cell}: p99 {p99_ratio:.2} times\n  during moves: {during_moves}\n  between them: \
             {between_moves}"
        );

        ensure!(during_moves.errors.keys().all(|error| error == "503 SlowDown"), "a neighbour got errors");
        missed_performance_targets.extend(
            (p99_ratio > MOVE_NEIGHBOUR_P99_RATIO_MAX)
                .then(|| format!("the p99 in {cell} is {p99_ratio:.2} times as high")),
        );
        probe_clients.stop().await?;
    }

    traffic.verify().await?;
    Ok(missed_performance_targets)
}

fn percentile(durations: &mut [Duration], percent: usize) -> Duration {
    durations.sort_unstable();
    durations.get((durations.len() * percent).div_ceil(100).saturating_sub(1)).copied().unwrap_or_default()
}

async fn test_undoing_a_move(moving_account: &MovingAccount<'_>, delay: Duration) -> anyhow::Result<()> {
    let MovingAccount { fixture, traffic, .. } = moving_account;
    moving_account.start_move().await?;
    moving_account.wait_for_move().await?;
    traffic.wait_for_writes().await?;
    tokio::time::sleep(delay).await;

    let writes = traffic.write_acks.count_since_reset();
    let started_at = clock::now();
    fixture.account_command(&["moves", "undo"], &["--wait=0"]).await?;
    moving_account.wait_for_move().await?;
    println!("undone in {:.1?}, after {writes} writes in {delay:?} at the target", clock::now() - started_at);
    traffic.verify().await.map(drop)
}

impl MovingAccount<'_> {
    fn cell(&self) -> CellId {
        self.current_cell.borrow().clone()
    }

    /// Returns the cell that the account is not in.
    fn other_cell(&self) -> &'static str {
        CELLS[usize::from(self.cell().as_str() == CELLS[0])]
    }

    async fn start_move(&self) -> anyhow::Result<()> {
        self.fixture.account_command(&["move"], &["--to", self.other_cell(), "--wait=0"]).await.map(drop)
    }

    /// Waits until the account has moved to the other cell.
    async fn wait_for_move(&self) -> anyhow::Result<AccountMove> {
        let deadline = clock::now() + MOVE_TIMEOUT;
        loop {
            self.traffic.check_no_violations()?;
            match self.fixture.account_move(&self.cell()).await {
                Ok(Some(finished_move)) if finished_move.state == MoveState::Done => {
                    self.current_cell.replace(finished_move.to.clone().context("it has moved to no cell")?);
                    return Ok(finished_move);
                }
                Ok(Some(failed_move)) if failed_move.state == MoveState::Failed => {
                    anyhow::bail!("the move failed: {failed_move:?}")
                }
                other => ensure!(clock::now() < deadline, "the move has not ended after {MOVE_TIMEOUT:?}: {other:?}"),
            }

            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
    }
}
