//! Checks that the index accepts a sustained rate of PUTs. `make write-rate` runs it.
//!
//! Every PUT is applied to the RocksDB of one node, without a Raft log or network. Time is simulated, so the result
//! shows only that none of the index's limits rejects writes at this rate. It does not show that this machine reaches
//! the rate.

mod index_commands;

use anyhow::{Context as _, bail, ensure};
use bulkhead_cell_index::{
    command::{Command, CommandEnvelope, CommandResponse},
    format, keys,
};
use bulkhead_cell_limits::{OUTCOME_RETENTION_TICKS, TICK_INTERVAL, TICK_POLL_INTERVAL};
use bulkhead_index_testing::{START_TIME, TestIndex, create_bucket, put_account};
use bulkhead_model::{Blueprint, NodeId, RequestId, Timestamp};
use bulkhead_raft_store::{ResourceLimits, unreplicated::UnreplicatedStore};
use bulkhead_service::env::{Clock, Rng};
use clap::Parser;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Applies PUTs to an index in simulated time, and fails if one is rejected.
#[derive(Debug, Parser)]
struct Arguments {
    /// PUTs per simulated second, which the blueprint also declares
    #[arg(long, default_value_t = 20_000)]
    rate: u64,
    /// Simulated minutes
    #[arg(long, default_value_t = 20)]
    minutes: u64,
}

/// The PUTs repeatedly overwrite this many small objects. Most of the index therefore consists of the outcomes that it
/// stores to answer retried writes, which is what the benchmark tests.
const OBJECTS: u64 = 10_000;
const COMMANDS_PER_BATCH: usize = 200;
const CACHE_BYTES: u64 = 512 << 20;

struct Node {
    store: UnreplicatedStore,
    rng: Rng,
}

impl Node {
    fn apply(
        &mut self,
        simulated_second: u64,
        commands: impl IntoIterator<Item = Command>,
    ) -> anyhow::Result<Vec<CommandResponse>> {
        let proposed_at = Timestamp(START_TIME.0 + simulated_second * 1_000);
        let envelopes = commands.into_iter().map(|command| {
            let request_id = matches!(command, Command::PutObject(_)).then(|| RequestId(self.rng.u128()));
            CommandEnvelope { request_id, ..CommandEnvelope::new(proposed_at, command) }
        });
        index_commands::apply(&mut self.store, envelopes)
            .with_context(|| format!("a write was refused after {simulated_second} simulated seconds"))
    }
}

fn main() -> anyhow::Result<()> {
    let Arguments { rate, minutes } = Arguments::parse();
    let mut blueprint = Blueprint::parse(include_str!("../../../blueprints/aws-small.toml"))?;
    blueprint.capacity.puts_per_second = rate;
    blueprint.sizes.index_cache_bytes = CACHE_BYTES;

    let dir = tempfile::tempdir()?;
    let mut store = index_commands::open(dir.path(), &blueprint, ResourceLimits::from_blueprint(&blueprint))?;
    store.apply([UnreplicatedStore::raise_version_command(format::NEWEST_FORMAT)])?;

    let mut node = Node { store, rng: Rng::from_seed(1) };
    let outcomes =
        node.apply(0, [put_account(1, 1), Command::OpenUploadEpoch { node: NodeId(1) }, create_bucket("b", 1, 1)])?;
    let [_, CommandResponse::UploadEpochOpened { epoch }, CommandResponse::BucketCreated { bucket }] = outcomes[..]
    else {
        bail!("unexpected outcomes of the setup: {outcomes:?}")
    };
    let mut command_builder = TestIndex::new();
    command_builder.upload_epoch = epoch;

    let started_at = Clock::system().now();
    let tick_seconds = (TICK_INTERVAL + TICK_POLL_INTERVAL).as_secs();
    println!("minute      PUTs  recorded outcomes  real seconds");
    for simulated_second in 1..=minutes * 60 {
        for batch_start in (0..rate).step_by(COMMANDS_PER_BATCH) {
            let keys = (batch_start..rate).take(COMMANDS_PER_BATCH).map(|number| (number % OBJECTS).to_string());
            node.apply(
                simulated_second,
                keys.map(|key| Command::PutObject(command_builder.build_inline_put(bucket, &key, 1, 16))),
            )?;
        }

        if simulated_second % tick_seconds == 0 {
            node.apply(simulated_second, [Command::Tick { previous_tick: simulated_second / tick_seconds - 1 }])?;
        }

        if simulated_second % 60 == 0 {
            let recorded_outcomes =
                keys::meta::cell_state().get(&node.store.view())?.context("the index is empty")?.recorded_outcome_count;
            println!(
                "{:6}  {:8}  {recorded_outcomes:17}  {:12}",
                simulated_second / 60,
                simulated_second * rate,
                started_at.elapsed().as_secs()
            );

            ensure!(
                recorded_outcomes <= rate * tick_seconds * (OUTCOME_RETENTION_TICKS + 1),
                "outcomes do not expire fast enough"
            );
        }
    }

    println!("All PUTs were accepted.");
    Ok(())
}
