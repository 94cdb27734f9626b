//! `rewind`: a script overwrites and deletes three objects in ten, and one command takes the account back. Every object is then compared, byte for byte.

use super::{
    objects::{Objects, Place},
    stage::Stage,
};
use crate::{faults::ClusterOptions, limits::RESTORE_TIMEOUT, settings::Service};
use anyhow::{Context, ensure};
use bulkhead_loadtest::clock;
use bulkhead_model::api::cell::{RewindStatus, UndoLog};
use clap::Args;
use std::time::Duration;
use time::format_description::well_known::Rfc3339;

const CLIENTS: usize = 64;
const DAMAGED_PERCENT: u32 = 30;
/// One object in so many lies in the chunk store, the others in the index.
const LARGE_ONE_IN: usize = 100;
const LENGTHS: [u64; 2] = [100, 20_000];
/// Objects that a neighbour writes and reads in one round.
const ROUND_OBJECTS: usize = 100;

#[derive(Debug, Args)]
pub struct Rewind {
    #[command(flatten)]
    service: Service,
    /// Number of objects
    #[arg(long, default_value_t = 1_000_000)]
    objects: usize,
    /// Seed for the choice of damaged objects
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Runs the test.
///
/// # Errors
/// When an object does not come back, or one of the neighbour is wrong.
pub async fn run(options: &Rewind) -> anyhow::Result<()> {
    let room = options.objects as u64 * 4_096;
    let mut stage = Stage::open(&options.service, ClusterOptions::default(), "restore", options.seed, room).await?;
    stage.play(async |stage| scene(stage, options.objects).await).await
}

async fn scene(stage: &mut Stage, count: usize) -> anyhow::Result<()> {
    // First: new accounts go to the emptier cell.
    let neighbour = super::neighbour(&stage.site, &stage.cell).await?;
    let neighbour = Place { target: &neighbour.0, bucket: &neighbour.1 };
    let lengths: Vec<u64> = (0..count).map(|at| LENGTHS[usize::from(at % LARGE_ONE_IN == 0)]).collect();
    let mut good = Objects { clients: Some(CLIENTS), ..Objects::default() };
    println!("written: {}", good.write(stage.place(), "object", &lengths).await?);
    let at = clock::wall().format(&Rfc3339)?;

    let damaged = good.some(DAMAGED_PERCENT, &mut stage.dice);
    let (overwritten, deleted) = damaged.split_at(damaged.len() / 2);
    let mut bad = good.clone();
    let overwritten: Vec<_> = overwritten.iter().map(|(key, length)| (key.clone(), length + 1)).collect();
    println!("overwritten: {}", bad.replace(stage.place(), overwritten).await?);
    println!("deleted: {}", bad.delete(stage.place(), deleted).await?);
    let log = undo_log(stage).await?;
    println!("the undo log keeps {} bytes in {} records", log.bytes, log.records);

    let before = round(neighbour).await?;
    let mut slowest = Duration::ZERO;
    stage.cluster.command(&["account", "rewind", &stage.account.to_string(), "--at", &at, "--wait", "0"]).await?;
    let deadline = clock::now() + RESTORE_TIMEOUT;
    let (RewindStatus { began, counts, .. }, ended) = loop {
        slowest = slowest.max(round(neighbour).await?);
        let rewind = undo_log(stage).await?.rewind.context("the cell knows no restore")?;
        if let Some(ended) = rewind.ended {
            break (rewind, ended);
        }
        ensure!(clock::now() < deadline, "the restore does not end");
    };
    println!(
        "rewound: {} of {} objects in {:.1} s",
        counts.restored,
        counts.compared,
        (ended.0 - began.0) as f64 / 1e3
    );
    println!("a neighbour's {ROUND_OBJECTS} writes and reads: {before:.0?} before, {slowest:.0?} at most meanwhile");
    ensure!((counts.restored, counts.deleted, counts.failed) == (damaged.len() as u64, 0, 0), "{counts:?}");
    println!("compared: {}", good.read(stage.place()).await?);
    Ok(())
}

async fn undo_log(stage: &Stage) -> anyhow::Result<UndoLog> {
    let said = stage.cluster.command(&["--json", "account", "undo-log", &stage.account.to_string()]).await?;
    Ok(serde_json::from_str(&said)?)
}

async fn round(place: Place<'_>) -> anyhow::Result<Duration> {
    let began = clock::now();
    let mut objects = Objects::default();
    objects.write(place, "object", &[LENGTHS[0]; ROUND_OBJECTS]).await?;
    objects.read(place).await?;
    Ok(clock::now() - began)
}
