//! Measures what a PUT, a GET and a page of a listing cost in the index, by number of objects. `make index` runs it.
//!
//! The benchmark drives the index of one node directly. The store, options, batches and checkpoints are those of a real
//! node, but there is no network, no Raft log and no other node. The same number of requests, for random keys, is
//! measured at each index size.

mod index_commands;

use anyhow::{Context as _, ensure};
use bulkhead_cell_index::{
    command::{Command, CommandEnvelope, CommandResponse, PutObject},
    feed::FeedCommand,
    list::ListQuery,
    record::{BlobId, BucketId, ContentHeaders, Etag, Layout, UploadEpoch},
    view::IndexView,
};
use bulkhead_cell_limits::{LEGACY_OUTCOMES_MAX, OUTCOME_RETENTION_TICKS};
use bulkhead_index_testing::{account, build_put, create_bucket, put_account};
use bulkhead_loadtest::machine;
use bulkhead_model::{Blueprint, NodeId, RequestId, Timestamp};
use bulkhead_raft_store::unreplicated::{BlocksRead, StoreMemoryUsage, UnreplicatedStore};
use bulkhead_service::env::Rng;
use clap::Parser;
use std::path::PathBuf;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures the index of a cell by number of objects.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of objects in the largest index; the smallest has 10,000
    #[arg(long, default_value_t = 2_000_000)]
    objects: u64,
    /// Number of PUTs and GETs measured at each size; 1% as many listing pages are measured
    #[arg(long, default_value_t = 200_000)]
    requests: u64,
    /// Block cache of the store, MiB [default: that of the blueprint `dev`]
    #[arg(long)]
    cache: Option<u64>,
    /// Directory for the index, deleted afterwards [default: a temporary one]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Enable the account's change feed and digest, to measure their cost
    #[arg(long)]
    followed: bool,
}

const SMALLEST_INDEX_OBJECTS: u64 = 10_000;
const BUCKET: &str = "photos";
const BODY_BYTES: usize = 1 << 10;
const KEYS_PER_PAGE: usize = 1_000;
/// The number of commands that a node applies at once when 64 clients write.
const COMMANDS_PER_BATCH: u64 = 32;
/// The number of PUTs between two ticks at the highest rate that a small cell accepts. A tick is a command, proposed
/// once a minute, that expires old recorded outcomes. The index stores the outcome of each PUT for
/// [`OUTCOME_RETENTION_TICKS`] ticks, so this rate affects the size of the index.
const PUTS_PER_TICK: u64 = LEGACY_OUTCOMES_MAX / (OUTCOME_RETENTION_TICKS + 2);

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let dir = match &arguments.dir {
        Some(dir) => tempfile::tempdir_in(dir)?,
        None => tempfile::tempdir()?,
    };

    let mut index = BenchIndex::open(dir.path(), arguments.cache)?;
    if arguments.followed {
        let add_feed_consumer = FeedCommand::AddConsumer { account: account(0), consumer: "bench".into() };
        index.apply(vec![
            Command::Feed(add_feed_consumer),
            Command::Feed(FeedCommand::HashNextDigestBatch { bucket: index.bucket }),
        ])?;
    }

    println!(
        "objects  new µs  PUT µs  GET µs  page of {KEYS_PER_PAGE} µs  KiB read by a PUT  by a GET  MiB of memory: \
         cache, memtables, files"
    );

    let sizes =
        [1, 10, 100].map(|factor| SMALLEST_INDEX_OBJECTS * factor).into_iter().filter(|size| *size < arguments.objects);
    for objects in sizes.chain([arguments.objects]) {
        let insert_cost = measure_cost(objects - index.object_count, |_| index.fill(objects))?;
        let put_cost = measure_cost(arguments.requests, |requests| index.overwrite(requests))?;
        let get_cost = measure_cost(arguments.requests, |requests| index.get(requests))?;
        let page_cost = measure_cost(arguments.requests / 100, |pages| index.list(pages))?;
        let StoreMemoryUsage { cache_bytes: cache, memtable_bytes: memtables, open_file_bytes: files } =
            index.store.memory_usage()?;
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);

        println!(
            "{objects:7}  {:6.1}  {:6.1}  {:6.1}  {:15.0}  {:17.2}  {:8.2}  {:28.1}  {:9.1}  {:5.1}",
            insert_cost.cpu_micros,
            put_cost.cpu_micros,
            get_cost.cpu_micros,
            page_cost.cpu_micros,
            put_cost.read_kib,
            get_cost.read_kib,
            mib(cache),
            mib(memtables),
            mib(files),
        );
    }

    Ok(())
}

/// The cost of one request.
struct Cost {
    /// CPU time of all threads.
    cpu_micros: f64,
    /// Compressed KiB that were read from files because of cache misses.
    read_kib: f64,
}

fn measure_cost(requests: u64, run: impl FnOnce(u64) -> anyhow::Result<()>) -> anyhow::Result<Cost> {
    let cpu_before_ms = process_cpu_time_ms()?;
    let read_before = BlocksRead::by_this_thread();
    run(requests)?;
    let per_request = |total: u64| total as f64 / requests.max(1) as f64;
    Ok(Cost {
        cpu_micros: per_request(process_cpu_time_ms()? - cpu_before_ms) * 1_000.0,
        read_kib: per_request(BlocksRead::by_this_thread().bytes - read_before.bytes) / 1_024.0,
    })
}

/// The CPU time of this process.
fn process_cpu_time_ms() -> anyhow::Result<u64> {
    Ok(machine::process_stats(std::process::id()).context("cannot read the CPU time")?.cpu_millis)
}

/// The index of one node, with one bucket.
struct BenchIndex {
    store: UnreplicatedStore,
    rng: Rng,
    bucket: BucketId,
    upload_epoch: UploadEpoch,
    object_count: u64,
    put_count: u64,
}

impl BenchIndex {
    fn open(dir: &std::path::Path, cache_mib: Option<u64>) -> anyhow::Result<Self> {
        let mut blueprint = Blueprint::parse(include_str!("../../../blueprints/dev.toml"))?;
        blueprint.sizes.index_cache_bytes = cache_mib.map_or(blueprint.sizes.index_cache_bytes, |mib| mib << 20);
        blueprint.capacity.bytes = u64::MAX;
        blueprint.capacity.objects = u64::MAX;
        let store = index_commands::open(dir, &blueprint, Default::default())?;

        let bucket = BucketId(0);
        let upload_epoch = UploadEpoch(0);
        let mut index = Self { store, rng: Rng::from_seed(1), bucket, upload_epoch, object_count: 0, put_count: 0 };
        let commands =
            vec![put_account(0, 1), Command::OpenUploadEpoch { node: NodeId(1) }, create_bucket(BUCKET, 0, 1)];
        let outcomes = index.apply(commands)?;

        let [_, CommandResponse::UploadEpochOpened { epoch }, CommandResponse::BucketCreated { bucket }] = outcomes[..]
        else {
            anyhow::bail!("unexpected outcomes of the setup: {outcomes:?}")
        };

        index.upload_epoch = epoch;
        index.bucket = bucket;
        Ok(index)
    }

    /// Applies commands as one batch. Fails if any command is rejected.
    fn apply(&mut self, commands: Vec<Command>) -> anyhow::Result<Vec<CommandResponse>> {
        let proposed_at = Timestamp(1_750_000_000_000 + self.put_count);
        let envelope = |command| CommandEnvelope {
            request_id: Some(RequestId(self.rng.u128())),
            ..CommandEnvelope::new(proposed_at, command)
        };
        index_commands::apply(&mut self.store, commands.into_iter().map(envelope))
    }

    /// PUTs new objects until the bucket contains `objects` objects.
    fn fill(&mut self, objects: u64) -> anyhow::Result<()> {
        while self.object_count < objects {
            let end = objects.min(self.object_count + COMMANDS_PER_BATCH);
            self.put(self.object_count..end)?;
            self.object_count = end;
        }
        Ok(self.store.flush_and_compact()?)
    }

    /// PUTs new versions of random objects. Includes the compactions that follow.
    fn overwrite(&mut self, requests: u64) -> anyhow::Result<()> {
        for _ in 0..requests / COMMANDS_PER_BATCH {
            let object_numbers: Vec<u64> = (0..COMMANDS_PER_BATCH).map(|_| self.rng.below(self.object_count)).collect();
            self.put(object_numbers)?;
        }
        Ok(self.store.flush_and_compact()?)
    }

    fn put(&mut self, object_numbers: impl IntoIterator<Item = u64>) -> anyhow::Result<()> {
        let puts_before = self.put_count;
        let put = |object_number| {
            self.put_count += 1;
            let mut body = vec![0; BODY_BYTES];
            body[..8].copy_from_slice(&self.put_count.to_le_bytes());
            let layout = Layout::Inline(BlobId { epoch: self.upload_epoch, number: self.put_count });
            Command::PutObject(PutObject {
                etag: Etag { md5: self.rng.u128().to_le_bytes(), part_count: None },
                headers: ContentHeaders { content_type: Some("binary/octet-stream".into()), ..Default::default() },
                ..build_put(self.bucket, &key(object_number), 0, BODY_BYTES as u64, layout, Some(body.into()))
            })
        };

        let mut commands: Vec<Command> = object_numbers.into_iter().map(put).collect();
        if puts_before / PUTS_PER_TICK < self.put_count / PUTS_PER_TICK {
            commands.push(Command::Tick { previous_tick: puts_before / PUTS_PER_TICK });
        }
        self.apply(commands).map(drop)
    }

    /// GETs random objects.
    fn get(&mut self, requests: u64) -> anyhow::Result<()> {
        for _ in 0..requests {
            let view = IndexView::new(self.store.view());
            let key = key(self.rng.below(self.object_count));
            let bucket = view.bucket(BUCKET)?.context("the bucket exists")?;
            let object = view.object(bucket.id, &key)?.with_context(|| format!("{key} was acknowledged"))?;
            let Layout::Inline(blob) = object.layout else { anyhow::bail!("{key} was written into the index") };
            ensure!(view.inline_body(blob)?.len() == BODY_BYTES, "the body of {key} was cut");
        }

        Ok(())
    }

    /// Lists pages that start at random keys.
    fn list(&mut self, pages: u64) -> anyhow::Result<()> {
        for _ in 0..pages {
            let after = key(self.rng.below(self.object_count));
            let query = ListQuery { after: Some(&after), max_keys: KEYS_PER_PAGE, ..ListQuery::default() };
            IndexView::new(self.store.view()).list_objects(self.bucket, &query)?;
        }
        Ok(())
    }
}

/// An odd multiplier with irregular bits, so that its multiples are distinct and appear unordered.
const HASH_MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

fn key(object_number: u64) -> String {
    format!("photos/{:016x}.jpg", object_number.wrapping_mul(HASH_MULTIPLIER))
}
