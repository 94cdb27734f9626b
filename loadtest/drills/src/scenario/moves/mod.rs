//! `moves`: moves an account between two cells while its clients work, then with crashes at each step, undoes a move, and drains a cell.
//!
//! Every answer is checked, and every key is read after each part. Without faults the only error allowed is `503 SlowDown`.

mod chain;
mod drain;
mod faults;

use super::{
    pulse::Pulse,
    traffic::{Sizes, Traffic, verify},
};
use crate::{
    faults::ClusterOptions,
    limits::{LOOK, MOVE_NEIGHBOURS_MAX, MOVE_PAUSE_MAX, MOVE_TIMEOUT},
    settings::{Service, Site},
};
use anyhow::{Context as _, ensure};
use bulkhead_api::{AccountMove, MoveState, Moves};
use bulkhead_loadtest::{
    client::{Target, first_bucket},
    clock,
    limits::VERIFY_TIMEOUT,
};
use bulkhead_model::{AccountId, CellId};
use clap::Args;
use std::{sync::Arc, time::Duration};

const BUCKET: &str = "moving";
const CELLS: [&str; 2] = ["c1", "c2"];
const NEIGHBOUR_CLIENTS: u64 = 2;
const NEIGHBOUR_EVERY: Duration = Duration::from_millis(20);

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    pub service: Service,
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
struct Tenant<'s> {
    site: &'s Site,
    id: AccountId,
    cell: CellId,
    target: Arc<Target>,
    traffic: Traffic,
}

/// Runs all parts.
///
/// # Errors
/// When anything is lost, stale or doubled, a move does not end, or a figure is missed.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let site = options.service.open_on(ClusterOptions { ample: true, ..ClusterOptions::default() }).await?;
    let played = play(&site, options).await;
    if played.is_err() {
        let moves = site.cluster.command(&["account", "moves"]).await.unwrap_or_else(|error| format!("{error:#}"));
        eprintln!("{}\n{moves}", site.logs());
    }
    played
}

async fn play(site: &Site, options: &Options) -> anyhow::Result<()> {
    let account = site.account("moving").await?;
    first_bucket(&account.target, BUCKET).await?;
    let traffic = Traffic::start(&account.target, BUCKET, options.clients - 1, options.seed, Sizes::Small);
    let chain = chain::run(account.target.clone(), traffic.errors.clone());
    let mut tenant = Tenant { site, id: account.id, cell: account.cell, target: account.target, traffic };
    let parts = async {
        tenant.traffic.expect_flow(VERIFY_TIMEOUT).await?;
        let missed = measure(&mut tenant, options.moves).await?;
        undo(&mut tenant, Duration::from_secs(options.undo_after)).await?;
        let errors = tenant.traffic.errors.counts();
        println!("errors of the account's clients: {errors:?}");
        ensure!(errors.keys().all(|error| error == "503 SlowDown"), "clients got other errors than 503 SlowDown");
        for round in 0..options.faults {
            faults::round(&mut tenant, round).await.with_context(|| format!("round {round} of faults"))?;
        }
        drain::run(&tenant, options.drain).await?;
        Ok(missed)
    };
    let missed = tokio::select! {
        missed = parts => missed?,
        wrong = chain => return Err(wrong),
    };
    println!("{:?}", tenant.traffic.stop().await?);
    ensure!(options.any_speed || missed.is_empty(), "nothing was lost, but {}", missed.join(", and "));
    println!("moves passed");
    Ok(())
}

/// Moves the account by turns with rests of the same length. Returns the figures that are missed.
async fn measure(tenant: &mut Tenant<'_>, moves: usize) -> anyhow::Result<Vec<String>> {
    let mut neighbours = Vec::new();
    for cell in CELLS {
        let account = tenant.site.account("neighbour").await?;
        let bucket = format!("neighbour-{cell}");
        if account.cell.as_str() != cell {
            tenant.site.cluster.command(&["account", "move", &account.id.to_string(), "--to", cell]).await?;
        }
        first_bucket(&account.target, &bucket).await?;
        neighbours.push(Pulse::start(&account.target, &bucket, NEIGHBOUR_CLIENTS, NEIGHBOUR_EVERY));
    }
    let mut pauses = Vec::new();
    let mut gaps = Vec::new();
    let mut moving = Vec::new();
    let mut resting = Vec::new();
    for number in 0..moves {
        if number > 0 && number % 2 == 0 {
            tenant.site.cluster.command(&["account", "moves", "release", &tenant.id.to_string(), "--yes"]).await?;
            // Otherwise each full copy would carry the overwritten objects of the whole run, and take longer than the one before.
            for days in ["0", "default"] {
                tenant.site.cluster.command(&["account", "undo-log", &tenant.id.to_string(), "--days", days]).await?;
            }
        }
        let begun = clock::now();
        tenant.traffic.acks.mark(begun);
        tenant.begin().await?;
        let done = tenant.arrival().await?;
        let ended = clock::now();
        let pause = tenant.traffic.acks.longest_silence(clock::now());
        println!(
            "move {number}: {:.1?}; no write for {pause:.0?}; the mover says {:?} ms",
            ended - begun,
            done.pause_ms
        );
        tenant.traffic.expect_flow(VERIFY_TIMEOUT).await?;
        tokio::time::sleep(ended - begun).await;
        pauses.push(pause);
        gaps.push(tenant.traffic.acks.longest_silence(clock::now()));
        moving.push(begun..ended);
        resting.push(ended..clock::now());
    }
    let pause = percentile(&mut pauses, 99);
    let mut missed = Vec::new();
    let median = percentile(&mut pauses, 50);
    let gap = percentile(&mut gaps, 99);
    println!("{moves} moves: longest pause of writes p50 {median:.0?}, p99 {pause:.0?}; between moves p99 {gap:.0?}");
    missed.extend((pause > MOVE_PAUSE_MAX).then(|| format!("the pause is {pause:.0?}, not {MOVE_PAUSE_MAX:?}")));
    for (cell, pulse) in CELLS.into_iter().zip(neighbours) {
        let during = pulse.within(&moving);
        let between = pulse.within(&resting);
        let times = during.p99.as_secs_f64() / between.p99.as_secs_f64();
        println!("neighbour in {cell}: p99 {times:.2} times\n  during moves: {during}\n  between them: {between}");
        ensure!(during.errors.keys().all(|error| error == "503 SlowDown"), "a neighbour got errors");
        missed.extend((times > MOVE_NEIGHBOURS_MAX).then(|| format!("the p99 in {cell} is {times:.2} times as high")));
        pulse.stop().await?;
    }
    tenant.verify().await?;
    Ok(missed)
}

fn percentile(all: &mut [Duration], percent: usize) -> Duration {
    all.sort_unstable();
    all.get((all.len() * percent).div_ceil(100).saturating_sub(1)).copied().unwrap_or_default()
}

async fn undo(tenant: &mut Tenant<'_>, after: Duration) -> anyhow::Result<()> {
    tenant.begin().await?;
    tenant.arrival().await?;
    tenant.traffic.expect_flow(VERIFY_TIMEOUT).await?;
    tokio::time::sleep(after).await;
    let writes = tenant.traffic.acks.since_mark();
    let begun = clock::now();
    tenant.site.cluster.command(&["account", "moves", "undo", &tenant.id.to_string(), "--wait=0"]).await?;
    tenant.arrival().await?;
    println!("undone in {:.1?}, after {writes} writes in {after:?} at the target", clock::now() - begun);
    tenant.verify().await
}

impl Tenant<'_> {
    /// The cell that the account is not in.
    fn other(&self) -> &'static str {
        CELLS[usize::from(self.cell.as_str() == CELLS[0])]
    }

    async fn begin(&self) -> anyhow::Result<()> {
        let arguments = ["account", "move", &self.id.to_string(), "--to", self.other(), "--wait=0"];
        self.site.cluster.command(&arguments).await.map(drop)
    }

    /// Waits until the account has moved to the other cell.
    async fn arrival(&mut self) -> anyhow::Result<AccountMove> {
        let deadline = clock::now() + MOVE_TIMEOUT;
        loop {
            self.traffic.check()?;
            let all = self.site.cluster.command(&["account", "moves", "--json"]).await;
            let all = all.and_then(|text| Ok(serde_json::from_str::<Moves>(&text)?.moves));
            let own = all.map(|all| all.into_iter().find(|one| one.account_id == self.id && one.from == self.cell));
            match own {
                Ok(Some(done)) if done.state == MoveState::Done => {
                    self.cell = done.to.clone().context("it has moved to no cell")?;
                    return Ok(done);
                }
                Ok(Some(failed)) if failed.state == MoveState::Failed => anyhow::bail!("the move failed: {failed:?}"),
                other => ensure!(clock::now() < deadline, "the move has not ended after {MOVE_TIMEOUT:?}: {other:?}"),
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    async fn verify(&self) -> anyhow::Result<()> {
        self.traffic.check()?;
        verify::all(&self.traffic, &self.target, BUCKET).await.map(drop)
    }
}
