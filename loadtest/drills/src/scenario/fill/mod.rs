//! `fill`: fills a cell to its declared maxima, and its disks to their reserve. Refusals must be clear, reads and deletes must work, and
//! writes must resume without an operator once there is room. No acknowledged object may be lost.

mod disk;
mod maxima;

use super::{
    objects::{Objects, Place, put},
    stage::Stage,
};
use crate::{
    faults::{CapacityLimits, ClusterOptions, disks_work_here},
    limits::{OBJECT_CLIENTS, OBJECT_TIMEOUT, REFUSALS_IN_A_ROW},
    settings::Service,
};
use bulkhead_loadtest::{
    client::{Outcome, PayloadHash, Refusal, Session},
    clock,
    limits::POLL,
    report::parse_size,
};
use clap::{Args, ValueEnum};
use futures::future::try_join_all;
use std::{
    collections::BTreeMap,
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

#[derive(Debug, Args)]
pub struct Fill {
    #[command(flatten)]
    service: Service,
    /// Run only this part
    #[arg(long, value_enum)]
    only: Option<Part>,
    /// Capacity of the cell in objects
    #[arg(long, default_value_t = 300)]
    objects: u64,
    /// Capacity of the cell in bytes
    #[arg(long, value_parser = parse_size, default_value = "48MiB")]
    bytes: u64,
    /// Size of each node's disk, including about 1.1 GiB that the node keeps free
    #[arg(long, value_parser = parse_size, default_value = "1792MiB")]
    disk: u64,
    /// Seed for object lengths and the choice of deleted objects
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Test only the capacity limits, with small values
    #[arg(long)]
    short: bool,
}

/// What the test fills.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// The objects and bytes that the blueprint declares
    Maxima,
    /// The nodes' disks (needs root)
    Disk,
}

/// The number of refusals by message.
#[derive(Debug, Default)]
pub struct Refusals(BTreeMap<String, u64>);

/// Runs both parts, each on its own cluster.
///
/// # Errors
/// When a refusal is not clear, a deletion is refused, writes do not resume, or an acknowledged object is missing.
pub async fn run(options: &Fill) -> anyhow::Result<()> {
    if options.only != Some(Part::Disk) {
        let max = if options.short {
            CapacityLimits { bytes: 8 << 20, objects: 40 }
        } else {
            CapacityLimits { bytes: options.bytes, objects: options.objects }
        };
        let ground = ClusterOptions { small: true, brisk: true, capacity: Some(max), ..ClusterOptions::default() };
        let room = max.bytes * 12;
        let mut stage = Stage::open(&options.service, ground, "fill", options.seed, room).await?;
        stage.play(async |stage| maxima::scene(stage, max).await).await?;
    }
    if options.only == Some(Part::Maxima) || options.short {
        return Ok(());
    }
    if let Err(error) = disks_work_here() {
        println!("SKIPPED: full disks: {error:#}");
        return Ok(());
    }
    let ground =
        ClusterOptions { small: true, brisk: true, disk_bytes: Some(options.disk), ..ClusterOptions::default() };
    let mut stage = Stage::open(&options.service, ground, "fill", options.seed, options.disk * 3).await?;
    stage.play(async |stage| disk::scene(stage).await).await
}

/// Whether a refusal reports that cell or disk is full.
type SaysFull = fn(&Refusal) -> bool;

/// Writes objects from several clients until each was refused as full several times in a row. Returns the acknowledged objects and the
/// refusals. `next` gives the length of the object with a number.
///
/// # Errors
/// When a write is refused as the client's fault, or is neither accepted nor refused as full for [`OBJECT_TIMEOUT`].
async fn until_full(
    place: Place<'_>,
    prefix: &str,
    next: impl Fn(u64) -> u64 + Copy,
    says_full: SaysFull,
) -> anyhow::Result<(Objects, Refusals)> {
    let numbers = AtomicU64::new(0);
    let clients = (0..OBJECT_CLIENTS).map(|_| async {
        let mut session = Session::new(place.target.clone(), PayloadHash::Unsigned);
        let mut held = Objects::default();
        let mut refusals = Refusals::default();
        let mut in_a_row = 0;
        while in_a_row < REFUSALS_IN_A_ROW {
            let number = numbers.fetch_add(1, Ordering::Relaxed);
            let key = format!("{prefix}/{number:06}");
            let length = next(number);
            if one(&mut session, place.bucket, (&key, length), says_full, &mut refusals).await? {
                held.held.insert(key, length);
                in_a_row = 0;
            } else {
                in_a_row += 1;
            }
        }
        anyhow::Ok((held, refusals))
    });
    let mut held = Objects::default();
    let mut refusals = Refusals::default();
    for (more, refused) in try_join_all(clients).await? {
        held.held.extend(more.held);
        refused.0.into_iter().for_each(|(what, count)| *refusals.0.entry(what).or_default() += count);
    }
    Ok((held, refusals))
}

/// Writes one object until it is acknowledged (`true`) or refused as full (`false`).
async fn one(
    session: &mut Session,
    bucket: &str,
    (key, length): (&str, u64),
    says_full: SaysFull,
    refusals: &mut Refusals,
) -> anyhow::Result<bool> {
    let deadline = clock::now() + OBJECT_TIMEOUT;
    loop {
        let why = match put(session, bucket, key, length).await {
            Outcome::Ok(()) => return Ok(true),
            Outcome::Refused(refusal) => {
                refusals.note(&refusal);
                if says_full(&refusal) {
                    return Ok(false);
                }
                anyhow::ensure!(!refusal.certain(), "{key}: refused with {refusal}");
                refusal.to_string()
            }
            Outcome::Unsent(why) => why,
            Outcome::Unknown(lost) => lost.to_string(),
        };
        anyhow::ensure!(
            clock::now() < deadline,
            "{key}: neither written nor refused as full in {OBJECT_TIMEOUT:?}: {why}"
        );
        tokio::time::sleep(POLL).await;
    }
}

/// Writes one object once. It must be refused as full.
async fn refused(place: Place<'_>, key: &str, length: u64, says_full: SaysFull) -> anyhow::Result<()> {
    let mut session = Session::new(place.target.clone(), PayloadHash::Unsigned);
    match put(&mut session, place.bucket, key, length).await {
        Outcome::Refused(refusal) if says_full(&refusal) => Ok(()),
        Outcome::Ok(()) => anyhow::bail!("{key}: {length} bytes were accepted beyond the maximum"),
        other => other.required(key),
    }
}

impl Refusals {
    fn note(&mut self, refusal: &Refusal) {
        *self.0.entry(refusal.to_string()).or_default() += 1;
    }
}

impl fmt::Display for Refusals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(what, count)| write!(f, "\n    {count} times \"{what}\""))
    }
}
