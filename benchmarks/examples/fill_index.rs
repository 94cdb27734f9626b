//! Adds objects to the bucket of `bulkhead-loadtest growth` while its fleet is stopped, many times faster than PUTs do.
//!
//! The commands that PUTs would propose are applied to the index of one node, which is then copied to the others. That bypasses consensus, and an
//! interrupted run leaves the nodes different. So it is only for a fleet that is deleted after the measurement.

use anyhow::{Context as _, bail, ensure};
use bulkhead_cell::config::Config;
use bulkhead_cell_chunks::disk::RealDisk;
use bulkhead_cell_index::{
    apply::Index,
    command::{Command, Condition, Done, Envelope, Outcome, PutObject},
    format,
    record::{BlobId, BucketId, Etag, Layout, Object},
    view::IndexView,
};
use bulkhead_cell_ops::encryption::{
    Keyring, OpenKey,
    blocks::{BlobCipher, ChunkPlace},
};
use bulkhead_replica::unreplicated::Unreplicated;
use clap::Parser;
use md5::{Digest as _, Md5};
use sha2::Sha256;
use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Commands in one write to the index.
const BATCH: u64 = 500;
const OBJECTS_PER_REPORT: u64 = 1_000_000;

/// Adds objects to the bucket of `bulkhead-loadtest growth` in a stopped fleet. Only for fleets that are deleted afterwards.
#[derive(Debug, Parser)]
struct Arguments {
    /// Directory of the account's cell, such as .bulkhead/cells/c1
    #[arg(long)]
    cell: PathBuf,
    /// The bucket that `growth` has begun to fill
    #[arg(long)]
    bucket: String,
    /// Objects that it has afterwards
    #[arg(long)]
    objects: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let nodes = nodes(&arguments.cell)?;
    let (first, others) = nodes.split_first().context("--cell has no directory with a node's config.toml")?;
    ensure!(first.blueprint.name == "dev", "only a cell of the blueprint dev may be filled");
    let locks = nodes.iter().map(|node| RealDisk::open(&node.file.data.join("chunks")));
    let _locks = locks.collect::<Result<Vec<_>, _>>().context("the fleet must be stopped: bulkhead dev down")?;
    fill(first, &arguments).await?;
    for other in others {
        for part in ["index/state", "index/checkpoints"] {
            let to = other.file.data.join(part);
            fs::remove_dir_all(&to)?;
            let copied =
                std::process::Command::new("cp").arg("-a").arg(first.file.data.join(part)).arg(&to).status()?;
            ensure!(copied.success(), "{} was not copied", to.display());
        }
    }
    rustix::fs::sync();
    println!(
        "The bucket has {0} objects. Start the fleet, and give `growth` the option --held {0}.",
        arguments.objects
    );
    Ok(())
}

fn nodes(cell: &Path) -> anyhow::Result<Vec<Config>> {
    let mut nodes = Vec::new();
    for entry in fs::read_dir(cell).with_context(|| format!("{} cannot be read", cell.display()))? {
        let file = entry?.path().join("config.toml");
        if file.is_file() {
            nodes.push(Config::load(&file)?);
        }
    }
    Ok(nodes)
}

async fn fill(node: &Config, arguments: &Arguments) -> anyhow::Result<()> {
    let sizes = &node.blueprint.sizes;
    let machine = Arc::new(Index::new(node.blueprint.capacity.clone()).with_erasure(node.blueprint.erasure()));
    let cache = usize::try_from(sizes.index_cache_bytes)?;
    let resources = bulkhead_replica::Resources::of(&node.blueprint);
    let mut state =
        Unreplicated::open(&node.file.data.join("index"), machine, cache, resources, sizes.checkpoint_log_bytes)?;
    let bucket = Bucket::find(node, IndexView::new(state.view()), &arguments.bucket).await?;
    ensure!(bucket.held <= arguments.objects, "--objects must be at least {}, which the bucket has", bucket.held);
    let [Done::EpochOpened { epoch }] = apply(&mut state, [Command::OpenEpoch { node: node.file.node }])?[..] else {
        bail!("no upload epoch was opened")
    };
    for first in (bucket.held..arguments.objects).step_by(BATCH as usize) {
        let end = arguments.objects.min(first + BATCH);
        apply(&mut state, (first..end).map(|number| bucket.put(BlobId { epoch, number })))?;
        if first / OBJECTS_PER_REPORT < end / OBJECTS_PER_REPORT {
            println!("{end} objects");
        }
    }
    state.settle()?;
    // A node that lags would be sent the last checkpoint, so it must have all objects.
    Ok(state.checkpoint()?)
}

/// Applies commands as one batch. An error if one is refused.
fn apply(state: &mut Unreplicated, commands: impl IntoIterator<Item = Command>) -> anyhow::Result<Vec<Done>> {
    let time = IndexView::new(state.view()).time()?;
    let encode = |command| format::encode(&Envelope { time, request: None, routed: None, cause: None, command }).into();
    let outcomes = state.apply(commands.into_iter().map(encode))?;
    outcomes.iter().map(|outcome| Ok(format::decode::<Outcome>(outcome)??)).collect()
}

struct Bucket {
    id: BucketId,
    held: u64,
    /// An object that a PUT has made. The new ones get its size, headers and kind of encryption.
    sample: Object,
    key: OpenKey,
}

impl Bucket {
    async fn find(node: &Config, view: IndexView, name: &str) -> anyhow::Result<Self> {
        let bucket = view.bucket(name)?.with_context(|| format!("this cell has no bucket {name}"))?;
        let sample = view.object(bucket.id, &object(0, 0).0)?.context("`growth` has not filled this bucket")?;
        ensure!(matches!(sample.layout, Layout::Inline(_)), "the objects must be small enough to lie in the index");
        let held = view.bucket_usage(bucket.id)?.context("the bucket has no usage")?.objects;
        let wrapped = view.account_key(bucket.owner)?.context("the account has no key")?;
        let key = Keyring::of_cell_key(node.cell_key).open(bucket.owner, &wrapped).await?;
        Ok(Self { id: bucket.id, held, sample, key })
    }

    /// Puts the object that has the blob's number.
    fn put(&self, blob: BlobId) -> Command {
        let Object { len, headers, marks, encryption, .. } = self.sample.clone();
        let (key, plain) = object(blob.number, len as usize);
        Command::PutObject(PutObject {
            bucket: self.id,
            key,
            condition: Condition::default(),
            len,
            etag: Etag { md5: Md5::digest(&plain).into(), parts: None },
            checksum: None,
            headers,
            layout: Layout::Inline(blob),
            body: Some(BlobCipher::new(&self.key.secret, blob).encrypt(ChunkPlace::only(len as u32), &plain).into()),
            marks,
            encryption,
            assumes_no_default_key: false,
        })
    }
}

/// The key and the bytes that `growth` gives an object. A cell must not depend on the load test, so this repeats its formula; its GETs fail if the two differ.
fn object(number: u64, len: usize) -> (String, Vec<u8>) {
    const SCATTER: u64 = 0x9E37_79B9_7F4A_7C15;
    let key = format!("objects/{:016x}", number.wrapping_mul(SCATTER));
    let digest = Sha256::new().chain_update(1_u64.to_le_bytes()).chain_update(&key).finalize();
    let seed = u64::from_le_bytes(std::array::from_fn(|at| digest[at]));
    let split_mix = |index: u64| {
        let mut z = seed.wrapping_add(index.wrapping_mul(SCATTER));
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)).to_le_bytes()
    };
    (key, (0..).flat_map(split_mix).take(len).collect())
}
