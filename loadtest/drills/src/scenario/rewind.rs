//! `rewind`: overwrites or deletes 30% of an account's objects, and rewinds the account to the earlier time with one
//! command. Every object is then compared byte for byte.

use super::{
    objects::ObjectSet,
    runner::{Fixture, Scenario},
};
use crate::{faults::ClusterOptions, limits::REWIND_TIMEOUT, service_under_test::ServiceOptions};
use anyhow::{Context, ensure};
use bulkhead_loadtest::{clock, load::LoadAccount};
use bulkhead_model::api::cell::{RewindStatus, UndoLogStatus};
use clap::Args;
use std::time::Duration;
use time::format_description::well_known::Rfc3339;

const CLIENTS: usize = 64;
const CHANGED_PERCENT: u32 = 30;
/// A rewind may keep a change that was made this soon after its time, as docs/operators/rewind.md states. The time and
/// the cell's timestamps are rounded to milliseconds.
const REWIND_TIME_TOLERANCE: Duration = Duration::from_millis(3);
/// One in this many objects is stored in the chunk store. The others are stored in the index.
const OBJECTS_PER_LARGE_OBJECT: usize = 100;
const SMALL_AND_LARGE_BYTES: [u64; 2] = [100, 20_000];
/// The number of objects that the neighbour (another account in the same cell) writes and reads in each timed round.
const NEIGHBOUR_OBJECTS_PER_ROUND: usize = 100;

#[derive(Debug, Args)]
pub struct RewindOptions {
    #[command(flatten)]
    service: ServiceOptions,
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
/// Fails if an object is not restored, or an object of the neighbouring account is wrong.
pub async fn run(options: &RewindOptions) -> anyhow::Result<()> {
    let scenario = Scenario::new("restore", ClusterOptions::default(), options.seed)
        .requiring_bytes(options.objects as u64 * 4_096);
    scenario.run(&options.service, async |fixture| run_scenario(fixture, options.objects).await).await
}

async fn run_scenario(fixture: &mut Fixture, object_count: usize) -> anyhow::Result<()> {
    let neighbour = &fixture.create_neighbour().await?;
    let lengths: Vec<u64> = (0..object_count)
        .map(|index| SMALL_AND_LARGE_BYTES[usize::from(index % OBJECTS_PER_LARGE_OBJECT == 0)])
        .collect();
    let mut original_objects = ObjectSet { client_count: CLIENTS, ..ObjectSet::new(&fixture.account) };
    println!("written: {}", original_objects.write("object", &lengths).await?);
    let rewind_time = clock::wall_time().format(&Rfc3339)?;
    tokio::time::sleep(REWIND_TIME_TOLERANCE).await;

    let changed_keys = original_objects.random_subset(CHANGED_PERCENT, &mut fixture.rng);
    let (overwritten, deleted) = changed_keys.split_at(changed_keys.len() / 2);
    let mut changed_objects = original_objects.clone();
    let overwritten: Vec<_> = overwritten.iter().map(|(key, length)| (key.clone(), length + 1)).collect();
    println!("overwritten: {}", changed_objects.write_keys(overwritten).await?);
    println!("deleted: {}", changed_objects.delete(deleted).await?);
    let undo_log = undo_log_status(fixture).await?;
    println!("the undo log keeps {} bytes in {} records", undo_log.bytes, undo_log.records);

    let baseline = measure_write_and_read_time(neighbour).await?;
    let mut slowest_neighbour_round = Duration::ZERO;
    fixture.account_command(&["rewind"], &["--at", &rewind_time, "--wait", "0"]).await?;

    let deadline = clock::now() + REWIND_TIMEOUT;
    let (RewindStatus { started_at, counts, .. }, finished_at) = loop {
        slowest_neighbour_round = slowest_neighbour_round.max(measure_write_and_read_time(neighbour).await?);
        let rewind = undo_log_status(fixture).await?.rewind.context("the cell knows no restore")?;
        if let Some(finished_at) = rewind.finished_at {
            break (rewind, finished_at);
        }
        ensure!(clock::now() < deadline, "the restore does not end");
    };

    println!(
        "rewound: {} of {} objects in {:.1} s",
        counts.restored,
        counts.compared,
        (finished_at.0 - started_at.0) as f64 / 1e3
    );

    println!(
        "a neighbour's {NEIGHBOUR_OBJECTS_PER_ROUND} writes and reads: {baseline:.0?} before, \
         {slowest_neighbour_round:.0?} at most meanwhile"
    );
    ensure!((counts.restored, counts.deleted, counts.failed) == (changed_keys.len() as u64, 0, 0), "{counts:?}");
    println!("compared: {}", original_objects.verify().await?);
    Ok(())
}

async fn undo_log_status(fixture: &Fixture) -> anyhow::Result<UndoLogStatus> {
    Ok(serde_json::from_str(&fixture.account_command(&["undo-log"], &["--json"]).await?)?)
}

async fn measure_write_and_read_time(account: &LoadAccount) -> anyhow::Result<Duration> {
    let started_at = clock::now();
    let mut objects = ObjectSet::new(account);
    objects.write("object", &[SMALL_AND_LARGE_BYTES[0]; NEIGHBOUR_OBJECTS_PER_ROUND]).await?;
    objects.verify().await?;
    Ok(clock::now() - started_at)
}
