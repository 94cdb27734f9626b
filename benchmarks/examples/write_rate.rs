//! Checks that the index accepts a sustained rate of PUTs. `make write-rate` runs it.
//!
//! Every PUT is applied to the RocksDB of one node, without log or network. Time is simulated, so the result shows that
//! no limit refuses the rate, and not that this machine reaches it.

use anyhow::{Context as _, bail, ensure};
use bulkhead_cell_index::{
    apply::Index,
    command::{Command, Done, Envelope, Outcome},
    format, keys,
    testing::{START, World, create_bucket, put_account},
};
use bulkhead_cell_limits::{REPLAY_TICKS, TICK, TICK_LOOK};
use bulkhead_model::{Blueprint, NodeId, RequestId, Timestamp};
use bulkhead_replica::{Resources, unreplicated::Unreplicated};
use bulkhead_service::env::{Clock, Rng};
use clap::Parser;
use std::sync::Arc;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Applies PUTs to an index in simulated time, and fails if one is refused.
#[derive(Debug, Parser)]
struct Arguments {
    /// PUTs per simulated second, which the blueprint also declares
    #[arg(long, default_value_t = 20_000)]
    rate: u64,
    /// Simulated minutes
    #[arg(long, default_value_t = 20)]
    minutes: u64,
}

/// The PUTs overwrite this many small objects, so that most of the index consists of recorded outcomes.
const OBJECTS: u64 = 10_000;
const BATCH: usize = 200;
const CACHE_BYTES: usize = 512 << 20;

struct Node {
    state: Unreplicated,
    rng: Rng,
}

impl Node {
    fn apply(&mut self, second: u64, commands: impl IntoIterator<Item = Command>) -> anyhow::Result<Vec<Done>> {
        let time = Timestamp(START.0 + second * 1_000);
        let outcomes = self.state.apply(commands.into_iter().map(|command| {
            let request = matches!(command, Command::PutObject(_)).then(|| RequestId(self.rng.u128()));
            format::encode(&Envelope { time, request, routed: None, cause: None, command }).into()
        }))?;
        let refused = || format!("a write was refused after {second} simulated seconds");
        outcomes.iter().map(|outcome| format::decode::<Outcome>(outcome)?.with_context(refused)).collect()
    }
}

fn main() -> anyhow::Result<()> {
    let Arguments { rate, minutes } = Arguments::parse();
    let mut blueprint = Blueprint::parse(include_str!("../../blueprints/aws-small.toml"))?;
    blueprint.capacity.puts_per_second = rate;
    let dir = tempfile::tempdir()?;
    let resources = Resources::of(&blueprint);
    let index = Arc::new(Index::new(blueprint.capacity));
    let mut state =
        Unreplicated::open(dir.path(), index, CACHE_BYTES, resources, blueprint.sizes.checkpoint_log_bytes)?;
    state.apply([Unreplicated::raise_version(format::NEWEST)])?;
    let mut node = Node { state, rng: Rng::from_seed(1) };
    let done = node.apply(0, [put_account(1, 1), Command::OpenEpoch { node: NodeId(1) }, create_bucket("b", 1, 1)])?;
    let [_, Done::EpochOpened { epoch }, Done::BucketCreated { bucket }] = done[..] else {
        bail!("unexpected outcomes of the setup: {done:?}")
    };
    let mut commands = World::new();
    commands.epoch = epoch;

    let started = Clock::system().now();
    let tick_seconds = (TICK + TICK_LOOK).as_secs();
    println!("minute      PUTs  recorded outcomes  real seconds");
    for second in 1..=minutes * 60 {
        for first in (0..rate).step_by(BATCH) {
            let keys = (first..rate).take(BATCH).map(|number| (number % OBJECTS).to_string());
            node.apply(second, keys.map(|key| Command::PutObject(commands.small(bucket, &key, 1, 16))))?;
        }
        if second % tick_seconds == 0 {
            node.apply(second, [Command::Tick { after: second / tick_seconds - 1 }])?;
        }
        if second % 60 == 0 {
            let recorded = keys::meta::cell().get(&node.state.view())?.context("the index is empty")?.replays;
            println!("{:6}  {:8}  {recorded:17}  {:12}", second / 60, second * rate, started.elapsed().as_secs());
            ensure!(recorded <= rate * tick_seconds * (REPLAY_TICKS + 1), "outcomes do not expire fast enough");
        }
    }
    println!("All PUTs were accepted.");
    Ok(())
}
