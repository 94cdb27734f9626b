//! `wipe`: stops a node under load, removes its data and replaces the node with one command. Prints the time until the cell has all copies
//! again, and what clients see before, during and after.

use super::{
    objects::{self, Objects},
    stage::{Since, Stage, said},
    traffic::{Sizes, Traffic, verify},
};
use crate::{
    faults::ClusterOptions,
    limits::{LOOK, WHOLE_TIMEOUT},
    settings::Service,
};
use anyhow::Context;
use bulkhead_api::ReplaceStep;
use bulkhead_loadtest::{
    clock,
    fleet::ListedProcess,
    limits::{RESTART_TIMEOUT, VERIFY_TIMEOUT},
    report::parse_size,
};
use bulkhead_model::NodeId;
use clap::{Args, ValueEnum};
use futures::future::try_join;
use std::{
    fmt,
    time::{Duration, Instant},
};

const LENGTHS: std::ops::RangeInclusive<u64> = 4 << 10..=16 << 20;

#[derive(Debug, Args)]
pub struct Wipe {
    #[command(flatten)]
    service: Service,
    /// The node to wipe
    #[arg(long, value_enum, default_value_t = Who::Leader)]
    who: Who,
    /// Total size of the objects that are written first; all must be copied to the new node
    #[arg(long, value_parser = parse_size, default_value = "512MiB")]
    size: u64,
    /// Clients that write, read, delete and list meanwhile
    #[arg(long, default_value_t = 4)]
    clients: u64,
    /// Seconds of load before and after the replacement
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Seed for object lengths and the clients' choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Who {
    Leader,
    Follower,
}

/// Times of the steps, since the node was stopped.
#[derive(Debug, Clone, Copy)]
struct Times {
    /// The data was removed and the command started.
    commanded: Duration,
    /// The cell has three voters again.
    voters: Duration,
    /// The command reported success.
    replaced: Duration,
    /// Every node has compared all chunks with the index, and none misses a copy.
    whole: Duration,
}

impl fmt::Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { commanded, voters, replaced, whole } = self;
        write!(
            f,
            "  data gone after {:.1} s; three voters after {:.1} s; `node replace` done after {:.1} s; no copy missing on any node, \
             after a full comparison, after {:.1} s",
            commanded.as_secs_f64(),
            voters.as_secs_f64(),
            replaced.as_secs_f64(),
            whole.as_secs_f64()
        )
    }
}

/// Runs the test.
///
/// # Errors
/// When anything acknowledged is lost or damaged, or copies stay missing.
pub async fn run(options: &Wipe) -> anyhow::Result<()> {
    let ground = ClusterOptions { small: true, brisk: true, ..ClusterOptions::default() };
    let room = options.size * 8 + (6 << 30);
    let mut stage = Stage::open(&options.service, ground, "wipe", options.seed, room).await?;
    stage.play(async |stage| scene(stage, options).await).await
}

async fn scene(stage: &mut Stage, options: &Wipe) -> anyhow::Result<()> {
    let lengths = objects::lengths(LENGTHS, options.size, &mut stage.dice);
    let mut held = Objects::default();
    let written = held.write(stage.place(), "still", &lengths).await?;
    println!("written: {written}");
    stage.until_whole(Since { scrubbed: false, ..Since::now() }, |_| {}).await?;
    let traffic = Traffic::start(&stage.target, &stage.bucket, options.clients, options.seed, Sizes::Served);
    let window = Duration::from_secs(options.seconds);
    traffic.expect_flow(VERIFY_TIMEOUT).await?;
    traffic.pulse.take();
    tokio::time::sleep(window).await;
    let before = traffic.pulse.take();

    let victim = choose(stage, options.who).await?;
    traffic.acks.mark(clock::now());
    let times = wipe(stage, &victim).await?;
    let silence = traffic.acks.longest_silence(clock::now());
    let during = traffic.pulse.take();
    traffic.check()?;

    traffic.acks.mark(clock::now());
    tokio::time::sleep(window).await;
    let silence_after = traffic.acks.longest_silence(clock::now());
    let after = traffic.pulse.take();
    let moving = verify::all(&traffic, &stage.target, &stage.bucket).await?;
    let summary = traffic.stop().await?;
    let still = held.read(stage.place()).await?;
    println!("wipe passed: {} ({:?}) wiped under load, seed {}\n{times}", victim.name, options.who, options.seed);
    for (name, phase) in [("before", &before), ("during", &during), ("after", &after)] {
        println!("{}", phase.lines(name));
    }
    println!(
        "  longest pause of writes: {:.2} s during the replacement; in the {} s after it {:.2} s",
        silence.as_secs_f64(),
        options.seconds,
        silence_after.as_secs_f64()
    );
    println!(
        "  acknowledged: {} puts, {} deletes; unknown: {}; refused or never sent: {}; {} reads and {} listings checked",
        summary.puts_acknowledged,
        summary.deletes_acknowledged,
        summary.writes_unknown,
        summary.writes_refused,
        summary.reads_checked,
        summary.listings_checked
    );
    let objects = moving.objects;
    let mib = moving.bytes >> 20;
    println!("  verified: of the clients {objects} objects ({mib} MiB); of those written first {still}");
    Ok(())
}

async fn choose(stage: &Stage, who: Who) -> anyhow::Result<ListedProcess> {
    let leader = stage.cluster.wait_for_leader(&stage.cell, RESTART_TIMEOUT).await?;
    match who {
        Who::Leader => Ok(leader),
        Who::Follower => {
            let others = stage.nodes().await?.into_iter().find(|row| row.name != leader.name);
            others.context("the cell has no follower")
        }
    }
}

/// Stops the node, removes its data and replaces it.
async fn wipe(stage: &Stage, victim: &ListedProcess) -> anyhow::Result<Times> {
    let number = victim.node.context("the node has no number")?;
    let data = victim.data()?;
    let begun = clock::now();
    stage.cluster.stop(&victim.name).await?;
    std::fs::remove_dir_all(&data).with_context(|| format!("removing {}", data.display()))?;
    let commanded = since(begun);
    let replace = async {
        stage.cluster.replace(&stage.cell, number, WHOLE_TIMEOUT).await?;
        anyhow::Ok(since(begun))
    };
    let (replaced, voters) = try_join(replace, until_voters(stage, number, begun)).await?;
    let (storage, _) = stage.until_whole(Since { scrubbed: false, ..Since::now() }, |_| {}).await?;
    let whole = since(begun);
    let copies: u64 = said(&storage).map(|node| node.repaired_copies).sum();
    let mib: u64 = said(&storage).map(|node| node.repaired_bytes >> 20).sum();
    println!("{}: {copies} copies ({mib} MiB) restored", victim.name);
    Ok(Times { commanded, voters, replaced, whole })
}

/// Waits until the new node votes instead of `old`.
async fn until_voters(stage: &Stage, old: NodeId, begun: Instant) -> anyhow::Result<Duration> {
    let mut seen = false;
    loop {
        let cell = stage.cluster.show(&stage.cell).await.map(|shown| shown.cell);
        if let Ok(cell) = cell {
            let left = !cell.nodes.iter().any(|node| node.node == old);
            match cell.replacement.map(|replacement| replacement.step) {
                Some(ReplaceStep::Joining | ReplaceStep::Swapping) => seen = true,
                Some(ReplaceStep::Repairing) => return Ok(since(begun)),
                None if seen || left => return Ok(since(begun)),
                None => {}
            }
        }
        let waited = since(begun);
        anyhow::ensure!(waited < WHOLE_TIMEOUT, "there are not three voters after {waited:?}");
        tokio::time::sleep(LOOK).await;
    }
}

fn since(begun: Instant) -> Duration {
    clock::now().saturating_duration_since(begun)
}
