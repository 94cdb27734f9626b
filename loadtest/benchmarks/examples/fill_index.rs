//! Adds objects directly to the index of a stopped cell, which is many times faster than sending PUTs. It fills the
//! bucket that the `bulkhead-loadtest growth` benchmark uses.
//!
//! The commands that PUTs would propose are applied to the index of one node, which is then copied to the others. This
//! bypasses consensus, and an interrupted run leaves the nodes inconsistent. Use it only on a fleet that is deleted
//! after the measurement.

mod index_commands;

use anyhow::{Context as _, bail, ensure};
use bulkhead_cell::config::Config;
use bulkhead_cell_chunks::disk::RealDisk;
use bulkhead_cell_index::{
    command::{Command, CommandEnvelope, CommandResponse, PutObject, WriteCondition},
    record::{BlobId, BucketId, Etag, Layout, Object},
    view::IndexView,
};
use bulkhead_cell_ops::encryption::{
    Keyring, UnwrappedAccountKey,
    blocks::{BlobCipher, ChunkPosition},
};
use bulkhead_loadtest::workload::ObjectContent;
use bulkhead_raft_store::unreplicated::UnreplicatedStore;
use clap::Parser;
use md5::{Digest as _, Md5};
use std::{
    fs,
    path::{Path, PathBuf},
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of commands in one write to the index.
const COMMANDS_PER_BATCH: u64 = 500;
const OBJECTS_PER_PROGRESS_LINE: u64 = 1_000_000;

/// Adds objects to the bucket of `bulkhead-loadtest growth` in a stopped fleet. Only for fleets that are deleted
/// afterwards.
#[derive(Debug, Parser)]
struct Arguments {
    /// Directory of the account's cell, such as .bulkhead/cells/c1
    #[arg(long)]
    cell: PathBuf,
    /// Bucket that `growth` has already started to fill
    #[arg(long)]
    bucket: String,
    /// Number of objects that the bucket should contain afterwards
    #[arg(long)]
    objects: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let node_configs = load_node_configs(&arguments.cell)?;
    let (first_config, other_configs) =
        node_configs.split_first().context("--cell has no directory with a node's config.toml")?;
    ensure!(first_config.blueprint.name == "dev", "only a cell of the blueprint dev may be filled");

    let locks = node_configs.iter().map(|node_config| RealDisk::open(&node_config.file.data.join("chunks")));
    let _locks = locks.collect::<Result<Vec<_>, _>>().context("the fleet must be stopped: bulkhead dev down")?;
    fill(first_config, &arguments).await?;
    for other_config in other_configs {
        for subdirectory in ["index/state", "index/checkpoints"] {
            let destination = other_config.file.data.join(subdirectory);
            fs::remove_dir_all(&destination)?;
            let copy_status = std::process::Command::new("cp")
                .arg("-a")
                .arg(first_config.file.data.join(subdirectory))
                .arg(&destination)
                .status()?;
            ensure!(copy_status.success(), "{} was not copied", destination.display());
        }
    }

    rustix::fs::sync();
    println!(
        "The bucket has {0} objects. Start the fleet, and give `growth` the option --held {0}.",
        arguments.objects
    );
    Ok(())
}

fn load_node_configs(cell_dir: &Path) -> anyhow::Result<Vec<Config>> {
    let mut configs = Vec::new();
    for entry in fs::read_dir(cell_dir).with_context(|| format!("{} cannot be read", cell_dir.display()))? {
        let file = entry?.path().join("config.toml");
        if file.is_file() {
            configs.push(Config::load(&file)?);
        }
    }
    Ok(configs)
}

async fn fill(node_config: &Config, arguments: &Arguments) -> anyhow::Result<()> {
    let resource_limits = bulkhead_raft_store::ResourceLimits::from_blueprint(&node_config.blueprint);
    let mut store =
        index_commands::open(&node_config.file.data.join("index"), &node_config.blueprint, resource_limits)?;
    let bucket = BenchmarkBucket::find(node_config, IndexView::new(store.view()), &arguments.bucket).await?;
    ensure!(
        bucket.object_count <= arguments.objects,
        "--objects must be at least {}, which the bucket has",
        bucket.object_count
    );

    let [CommandResponse::UploadEpochOpened { epoch }] =
        apply(&mut store, [Command::OpenUploadEpoch { node: node_config.file.node }])?[..]
    else {
        bail!("no upload epoch was opened")
    };

    for batch_start in (bucket.object_count..arguments.objects).step_by(COMMANDS_PER_BATCH as usize) {
        let batch_end = arguments.objects.min(batch_start + COMMANDS_PER_BATCH);
        apply(&mut store, (batch_start..batch_end).map(|number| bucket.put_command(BlobId { epoch, number })))?;
        if batch_start / OBJECTS_PER_PROGRESS_LINE < batch_end / OBJECTS_PER_PROGRESS_LINE {
            println!("{batch_end} objects");
        }
    }

    store.flush_and_compact()?;
    // Write a final checkpoint. A lagging node is sent the last checkpoint, so that checkpoint must contain all of the
    // new objects.
    Ok(store.checkpoint()?)
}

/// Applies commands as one batch. Fails if any command is rejected.
fn apply(
    store: &mut UnreplicatedStore,
    commands: impl IntoIterator<Item = Command>,
) -> anyhow::Result<Vec<CommandResponse>> {
    let last_command_time = IndexView::new(store.view()).last_command_time()?;
    index_commands::apply(store, commands.into_iter().map(|command| CommandEnvelope::new(last_command_time, command)))
}

struct BenchmarkBucket {
    id: BucketId,
    object_count: u64,
    /// An object that a real PUT created. The new objects copy its size, headers and kind of encryption.
    template_object: Object,
    account_key: UnwrappedAccountKey,
}

impl BenchmarkBucket {
    async fn find(node_config: &Config, view: IndexView, name: &str) -> anyhow::Result<Self> {
        let bucket = view.bucket(name)?.with_context(|| format!("this cell has no bucket {name}"))?;
        let template_object =
            view.object(bucket.id, &generate_object(0, 0).0)?.context("`growth` has not filled this bucket")?;
        ensure!(
            matches!(template_object.layout, Layout::Inline(_)),
            "the objects must be small enough to lie in the index"
        );

        let object_count = view.bucket_usage(bucket.id)?.context("the bucket has no usage")?.objects;
        let wrapped_key = view.account_key(bucket.owner)?.context("the account has no key")?;
        let account_key = Keyring::from_cell_key(node_config.cell_key.original_bytes())
            .unwrap_account_key(bucket.owner, &wrapped_key)
            .await?;
        Ok(Self { id: bucket.id, object_count, template_object, account_key })
    }

    /// Builds a PUT command for one object. `blob.number` also serves as the object's number, from which its key and
    /// body are generated.
    fn put_command(&self, blob: BlobId) -> Command {
        let Object { len, headers, attributes, encryption, .. } = self.template_object.clone();
        let (key, plaintext) = generate_object(blob.number, len as usize);
        Command::PutObject(PutObject {
            bucket: self.id,
            key,
            condition: WriteCondition::default(),
            len,
            etag: Etag { md5: Md5::digest(&plaintext).into(), part_count: None },
            checksum: None,
            headers,
            layout: Layout::Inline(blob),
            body: Some(
                BlobCipher::new(&self.account_key.secret, blob)
                    .encrypt(ChunkPosition::only_chunk(len as u32), &plaintext)
                    .into(),
            ),
            attributes,
            encryption,
            assumes_no_default_kms_key: false,
        })
    }
}

/// Returns the key and the body that `bulkhead-loadtest growth` generates for an object number. Its GETs fail if the
/// two differ.
fn generate_object(number: u64, len: usize) -> (String, Vec<u8>) {
    const HASH_MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;
    let key = format!("objects/{:016x}", number.wrapping_mul(HASH_MULTIPLIER));
    let mut body = vec![0; len];
    ObjectContent::new(&key, 1, len as u64).fill(0, &mut body);
    (key, body)
}
