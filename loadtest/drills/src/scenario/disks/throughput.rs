//! Saturates a cell with one disk per node and a cell with six, alternately, with the same number of clients per disk.

use super::{
    Targets,
    cell::{DISK_BYTES_PER_SECOND, OBJECT_BYTES, SEEK_MS, SlowCell, busy_disks, mib},
};
use bulkhead_loadtest::{
    client::{Outcome, PayloadHash, Put, Session},
    driver::{Done, Pace, WRONG_BYTES, Worker, closed_loop},
    load::Account,
    workload::Content,
};
use futures::future::try_join_all;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{sync::Arc, time::Duration};

/// Six disks must be at least this many times as fast as one.
const FACTOR_MIN: f64 = 5.0;
/// One disk must reach this share of its possible rate, because a slow baseline would inflate the factor.
const BASELINE_SHARE_MIN: f64 = 0.8;
const RAMP_UP: Duration = Duration::from_secs(2);
/// For each disk of a node. A write uses a disk of all three nodes and a read only one, so the queues are equally long.
const WRITERS_PER_DISK: u32 = 9;
const READERS_PER_DISK: u32 = 27;
const KEYS_PER_DISK: u32 = 100;

#[derive(Debug, Clone, Copy)]
enum Operation {
    Write,
    Read,
}

impl Operation {
    /// The highest throughput of three nodes with one disk each, in MiB/s.
    fn possible_rate(self) -> f64 {
        let object = mib(OBJECT_BYTES as f64);
        let disk = mib(DISK_BYTES_PER_SECOND as f64);
        match self {
            Self::Write => disk,
            Self::Read => 3.0 * object / (object / disk + SEEK_MS as f64 / 1_000.0),
        }
    }
}

pub(super) async fn compare(
    cells: &[SlowCell; 2],
    rounds: u32,
    window: Duration,
    targets: &mut Targets,
) -> anyhow::Result<()> {
    let accounts = [fill(&cells[0]).await?, fill(&cells[1]).await?];
    for operation in [Operation::Read, Operation::Write] {
        let mut rates = [0.0; 2];
        for _ in 0..rounds {
            for ((cell, account), rate) in cells.iter().zip(&accounts).zip(&mut rates) {
                *rate += saturate(cell, account, operation, window).await? / f64::from(rounds);
            }
        }
        let [one, six] = rates;
        let possible = operation.possible_rate();
        let factor = six / one;
        let result = format!("{operation:?}: {one:.2} of {possible:.2} MiB/s possible with one disk");
        targets.check(one >= possible * BASELINE_SHARE_MIN, result);
        let result = format!("{operation:?}: {six:.2} MiB/s with six disks, {factor:.2} times as much");
        targets.check(factor.is_finite() && factor >= FACTOR_MIN, format!("{result} (target {FACTOR_MIN})"));
    }
    Ok(())
}

/// Creates an account with the objects that are read.
async fn fill(cell: &SlowCell) -> anyhow::Result<Account> {
    let account = cell.subject.account("throughput").await?.account();
    let write_part = async |part: u32| {
        let mut session = Session::new(account.target.clone(), PayloadHash::Unsigned);
        for key in (part * KEYS_PER_DISK..(part + 1) * KEYS_PER_DISK).map(stored_key) {
            session.prepare(&account.bucket, &key, 1, Content::of(&key, 1, OBJECT_BYTES)).await.required(&key)?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..cell.disks).map(&write_part)).await?;
    Ok(account)
}

fn stored_key(number: u32) -> String {
    format!("stored/{number}")
}

/// Returns the throughput in MiB/s.
async fn saturate(cell: &SlowCell, account: &Account, operation: Operation, window: Duration) -> anyhow::Result<f64> {
    cell.throttle().await?;
    let per_disk = match operation {
        Operation::Write => WRITERS_PER_DISK,
        Operation::Read => READERS_PER_DISK,
    };
    let nodes = &cell.subject.nodes;
    let clients = (0..per_disk * cell.disks).zip(nodes.iter().cycle()).map(|(number, node)| Client {
        session: Session::new(Arc::new(account.target.at(node.s3)), PayloadHash::Unsigned),
        bucket: account.bucket.clone(),
        operation,
        keys: KEYS_PER_DISK * cell.disks,
        rng: StdRng::seed_from_u64(number.into()),
    });
    let load = closed_loop(clients.collect(), Pace { ramp_up: RAMP_UP, window }, || ());
    let (sample, busy) = busy_disks(&nodes[0], load).await?;
    let rate = mib(sample.bytes as f64) / sample.seconds;
    println!("       {operation:?}: {rate:.2} MiB/s, with {busy:.1} of a node's {} disks busy", cell.disks);
    for (error, count) in &sample.errors {
        anyhow::ensure!(!error.starts_with(WRONG_BYTES), "{error}");
        println!("       {count} times {error}");
    }
    Ok(rate)
}

struct Client {
    session: Session,
    bucket: String,
    operation: Operation,
    keys: u32,
    rng: StdRng,
}

impl Worker for Client {
    async fn step(&mut self) -> Done {
        match self.operation {
            Operation::Write => {
                let key = format!("written/{}", self.rng.random::<u64>());
                let put = Put::generated(&self.bucket, &key, 1, OBJECT_BYTES);
                self.session.put(&put).await.map(|_| Ok(OBJECT_BYTES)).into()
            }
            Operation::Read => {
                let key = stored_key(self.rng.random_range(0..self.keys));
                match self.session.get(&self.bucket, &key).await {
                    Outcome::Ok(download) => download.verify(Content::of(&key, 1, OBJECT_BYTES), 0).await.into(),
                    failed => failed.map(|_| Ok(0)).into(),
                }
            }
        }
    }
}
