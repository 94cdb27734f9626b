//! Measures what a PUT, a GET and a page of a listing cost in the index, by number of objects. `make index` runs it.
//!
//! The index of one node, driven directly: store, options, batches and checkpoints are those of a node, but there is no network, no log and no other node.
//! Every size gets the same requests, for random keys.

use anyhow::{Context as _, ensure};
use bulkhead_cell_index::{
    apply::Index,
    command::{Command, Condition, Done, Envelope, Outcome, PutObject},
    feed::FeedCommand,
    format,
    list::ListQuery,
    record::{BlobId, BucketId, ContentHeaders, Etag, Layout, UploadEpoch},
    testing::{account, create_bucket, put_account},
    version::Marks,
    view::IndexView,
};
use bulkhead_cell_limits::{REPLAY_TICKS, REPLAYS_MAX};
use bulkhead_model::{Blueprint, NodeId, RequestId, Timestamp};
use bulkhead_replica::unreplicated::{BlocksRead, StoreMemory, Unreplicated};
use bulkhead_service::env::Rng;
use bytes::Bytes;
use clap::Parser;
use std::{path::PathBuf, sync::Arc};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures the index of a cell by number of objects.
#[derive(Debug, Parser)]
struct Arguments {
    /// Objects of the largest index; the smallest has 10,000
    #[arg(long, default_value_t = 2_000_000)]
    objects: u64,
    /// PUTs and GETs measured at each size; listed pages are a hundredth
    #[arg(long, default_value_t = 200_000)]
    requests: u64,
    /// Block cache of the store, MiB [default: that of the blueprint `dev`]
    #[arg(long)]
    cache: Option<usize>,
    /// Directory for the index, deleted afterwards [default: a temporary one]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Follow the account, to measure what its change feed and digest cost
    #[arg(long)]
    followed: bool,
}

const SMALLEST: u64 = 10_000;
const BUCKET: &str = "photos";
const BODY_BYTES: usize = 1 << 10;
const PAGE: usize = 1_000;
/// Commands that a node applies at once when 64 clients write.
const BATCH: u64 = 32;
/// The highest rate that a small cell accepts: the index also has the outcomes of the last [`REPLAY_TICKS`].
const PUTS_PER_TICK: u64 = REPLAYS_MAX / (REPLAY_TICKS + 2);

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let dir = match &arguments.dir {
        Some(dir) => tempfile::tempdir_in(dir)?,
        None => tempfile::tempdir()?,
    };
    let mut cell = Cell::open(dir.path(), arguments.cache)?;
    if arguments.followed {
        let follow = FeedCommand::Follow { account: account(0), follower: "bench".into() };
        cell.run(vec![Command::Feed(follow), Command::Feed(FeedCommand::Sum { bucket: cell.bucket })])?;
    }
    println!(
        "objects  new µs  PUT µs  GET µs  page of {PAGE} µs  KiB read by a PUT  by a GET  MiB of memory: cache, memtables, files"
    );
    let sizes = [1, 10, 100].map(|times| SMALLEST * times).into_iter().filter(|size| *size < arguments.objects);
    for objects in sizes.chain([arguments.objects]) {
        let new = measured(objects - cell.objects, |_| cell.fill(objects))?;
        let put = measured(arguments.requests, |requests| cell.overwrite(requests))?;
        let get = measured(arguments.requests, |requests| cell.get(requests))?;
        let page = measured(arguments.requests / 100, |pages| cell.list(pages))?;
        let StoreMemory { cache, memtables, files } = cell.state.memory()?;
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        println!(
            "{objects:7}  {:6.1}  {:6.1}  {:6.1}  {:15.0}  {:17.2}  {:8.2}  {:28.1}  {:9.1}  {:5.1}",
            new.micros,
            put.micros,
            get.micros,
            page.micros,
            put.kib,
            get.kib,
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
    micros: f64,
    /// Read from files because it was not in the cache, compressed.
    kib: f64,
}

fn measured(requests: u64, run: impl FnOnce(u64) -> anyhow::Result<()>) -> anyhow::Result<Cost> {
    let cpu = cpu_ms()?;
    let read = BlocksRead::by_this_thread();
    run(requests)?;
    let each = |all: u64| all as f64 / requests.max(1) as f64;
    Ok(Cost {
        micros: each(cpu_ms()? - cpu) * 1_000.0,
        kib: each(BlocksRead::by_this_thread().bytes - read.bytes) / 1_024.0,
    })
}

/// The CPU time of this process.
fn cpu_ms() -> anyhow::Result<u64> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let (_, behind_name) = stat.rsplit_once(')').context("the kernel shows the program's name in brackets")?;
    let ticks = behind_name.split_whitespace().skip(11).take(2).map(str::parse::<u64>);
    // The kernel counts in hundredths of a second.
    Ok(ticks.sum::<Result<u64, _>>()? * 10)
}

/// The index of one node, with one bucket.
struct Cell {
    state: Unreplicated,
    rng: Rng,
    bucket: BucketId,
    epoch: UploadEpoch,
    objects: u64,
    puts: u64,
}

impl Cell {
    fn open(dir: &std::path::Path, cache_mib: Option<usize>) -> anyhow::Result<Self> {
        let dev = Blueprint::parse(include_str!("../../blueprints/dev.toml"))?;
        let cache = cache_mib.map_or(usize::try_from(dev.sizes.index_cache_bytes)?, |mib| mib << 20);
        let capacity = bulkhead_model::blueprint::Capacity { bytes: u64::MAX, objects: u64::MAX, ..dev.capacity };
        let machine = Arc::new(Index::new(capacity));
        let state = Unreplicated::open(dir, machine, cache, Default::default(), dev.sizes.checkpoint_log_bytes)?;
        let bucket = BucketId(0);
        let epoch = UploadEpoch(0);
        let mut cell = Self { state, rng: Rng::from_seed(1), bucket, epoch, objects: 0, puts: 0 };
        let commands = vec![put_account(0, 1), Command::OpenEpoch { node: NodeId(1) }, create_bucket(BUCKET, 0, 1)];
        let done = cell.run(commands)?;
        let [Done::Ok, Done::EpochOpened { epoch }, Done::BucketCreated { bucket }] = done.as_slice() else {
            anyhow::bail!("account, epoch and bucket are made, not {done:?}")
        };
        cell.epoch = *epoch;
        cell.bucket = *bucket;
        Ok(cell)
    }

    /// Applies commands as one batch. An error if one is refused.
    fn run(&mut self, commands: Vec<Command>) -> anyhow::Result<Vec<Done>> {
        let envelope = |command| {
            let request = Some(RequestId(self.rng.u128()));
            let time = Timestamp(1_750_000_000_000 + self.puts);
            Bytes::from(format::encode(&Envelope { time, request, routed: None, cause: None, command }))
        };
        let commands: Vec<Bytes> = commands.into_iter().map(envelope).collect();
        let outcomes = self.state.apply(commands)?;
        let done = outcomes.iter().map(|outcome| anyhow::Ok(format::decode::<Outcome>(outcome)??));
        done.collect()
    }

    /// PUTs new objects until there are so many.
    fn fill(&mut self, objects: u64) -> anyhow::Result<()> {
        while self.objects < objects {
            let end = objects.min(self.objects + BATCH);
            self.put(self.objects..end)?;
            self.objects = end;
        }
        Ok(self.state.settle()?)
    }

    /// PUTs new versions of random objects. Includes the compactions that follow.
    fn overwrite(&mut self, requests: u64) -> anyhow::Result<()> {
        for _ in 0..requests / BATCH {
            let objects: Vec<u64> = (0..BATCH).map(|_| self.rng.below(self.objects)).collect();
            self.put(objects)?;
        }
        Ok(self.state.settle()?)
    }

    fn put(&mut self, objects: impl IntoIterator<Item = u64>) -> anyhow::Result<()> {
        let before = self.puts;
        let put = |object| {
            self.puts += 1;
            let mut body = vec![0; BODY_BYTES];
            body[..8].copy_from_slice(&self.puts.to_le_bytes());
            Command::PutObject(PutObject {
                bucket: self.bucket,
                key: key(object),
                condition: Condition::default(),
                len: BODY_BYTES as u64,
                etag: Etag { md5: self.rng.u128().to_le_bytes(), parts: None },
                checksum: None,
                headers: ContentHeaders { content_type: Some("binary/octet-stream".into()), ..Default::default() },
                layout: Layout::Inline(BlobId { epoch: self.epoch, number: self.puts }),
                body: Some(body.into()),
                marks: Marks::default(),
                encryption: None,
                assumes_no_default_key: false,
            })
        };
        let mut commands: Vec<Command> = objects.into_iter().map(put).collect();
        if before / PUTS_PER_TICK < self.puts / PUTS_PER_TICK {
            commands.push(Command::Tick { after: before / PUTS_PER_TICK });
        }
        self.run(commands).map(drop)
    }

    /// GETs random objects.
    fn get(&mut self, requests: u64) -> anyhow::Result<()> {
        for _ in 0..requests {
            let view = IndexView::new(self.state.view());
            let key = key(self.rng.below(self.objects));
            let bucket = view.bucket(BUCKET)?.context("the bucket exists")?;
            let object = view.object(bucket.id, &key)?.with_context(|| format!("{key} was acknowledged"))?;
            let Layout::Inline(blob) = object.layout else { anyhow::bail!("{key} was written into the index") };
            ensure!(view.inline_body(blob)?.len() == BODY_BYTES, "the body of {key} was cut");
        }
        Ok(())
    }

    /// Lists pages that begin anywhere.
    fn list(&mut self, pages: u64) -> anyhow::Result<()> {
        for _ in 0..pages {
            let after = key(self.rng.below(self.objects));
            let query = ListQuery { after: Some(&after), max_keys: PAGE, ..ListQuery::default() };
            IndexView::new(self.state.view()).list_objects(self.bucket, &query)?;
        }
        Ok(())
    }
}

/// An odd number without a pattern in its bits: its multiples are different, and in no order.
const SCATTER: u64 = 0x9E37_79B9_7F4A_7C15;

fn key(object: u64) -> String {
    format!("photos/{:016x}.jpg", object.wrapping_mul(SCATTER))
}
