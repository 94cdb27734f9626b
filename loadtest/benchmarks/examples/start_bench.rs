//! Measures the startup time and memory of a node's chunk store with many chunks. `make start-time` runs it.
//!
//! The extents are sparse files with real headers and footers. Chunk payloads are omitted, because the store does not
//! read them at startup.

use anyhow::{Context as _, ensure};
use bulkhead_cell_chunks::{
    ChunkDirectories, ChunkId, DiskFactory, LocalStore, LocalStoreConfig,
    disk::{DiskSpeed, IoSimulator, RealDisk, SlowDisk},
    extent::ExtentId,
    format::{ExtentHeader, FooterEntry, PAGE_BYTES, RecordHeader, encode_footer, record_bytes},
};
use bulkhead_loadtest::machine;
use bulkhead_model::{AccountId, NodeId};
use bulkhead_service::Env;
use clap::Parser;
use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const CONFIG: LocalStoreConfig = LocalStoreConfig::new(NodeId(1), 1 << 30, 1 << 20);
const CHUNKS_PER_EXTENT: u32 = 1_016;

/// Measures the start time and memory of a chunk store.
#[derive(Debug, Parser)]
struct Arguments {
    /// Chunks on the node, rounded up to whole extents
    #[arg(long, default_value_t = 20_000_000)]
    chunks: u32,
    /// Disks of the node
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=64))]
    disks: u32,
    /// Seek time of each disk
    #[arg(long, default_value_t = 10)]
    seek_ms: u64,
    /// Transfer rate of each disk
    #[arg(long, default_value_t = 180_000_000)]
    bytes_per_second: u64,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let Arguments { chunks, disks, seek_ms, bytes_per_second } = Arguments::parse();
    let root = tempfile::tempdir()?;
    let env = Env::system();
    let mut dirs: Vec<PathBuf> = (0..disks).map(|disk| root.path().join(disk.to_string())).collect();
    dirs.iter().try_for_each(fs::create_dir)?;

    let extent_count = chunks.div_ceil(CHUNKS_PER_EXTENT);
    for (extent, dir) in (0..extent_count).zip(dirs.iter().cycle()) {
        write_extent(dir, extent)?;
    }

    let directories =
        ChunkDirectories { first_dir: dirs.remove(0), additional_dirs: dirs, first_dir_accepts_writes: true };
    let disk_factory =
        slow_disk_factory(DiskSpeed { bytes_per_second, seek_time: Duration::from_millis(seek_ms) }, env.clone());
    let resident_bytes = || machine::resident_bytes(std::process::id()).context("cannot read the memory use");
    let memory_before = resident_bytes()?;
    let started_at = env.clock.now();
    let store = LocalStore::open_disks(CONFIG, directories, disk_factory, &env).await?;
    let elapsed = env.clock.now() - started_at;
    let memory_bytes = resident_bytes()?.saturating_sub(memory_before);

    let chunks = u64::from(extent_count) * u64::from(CHUNKS_PER_EXTENT);
    ensure!(chunks > 0 && (0..chunks).all(|number| store.has_chunk(chunk_id(number))), "the store lacks some chunks");
    println!("{chunks} chunks in {extent_count} extents on {disks} disks");
    println!("start: {elapsed:.1?}, or {:.1?} for each extent of a disk", elapsed / extent_count.div_ceil(disks));
    println!("memory: {} MiB, or {} bytes for each chunk", memory_bytes >> 20, memory_bytes / chunks);
    store.shutdown().await;
    Ok(())
}

/// Returns the id of the chunk with this number. The ids imitate three nodes that accept uploads in rotation, each
/// numbering its blobs in ascending order.
fn chunk_id(number: u64) -> ChunkId {
    ChunkId { blob: (u128::from(number % 3) << 64) | u128::from(number / 3), index: 0 }
}

fn write_extent(dir: &Path, extent: u32) -> anyhow::Result<()> {
    let account = AccountId::new(AccountId::FIRST)?;
    let chunk_count = u64::from(CHUNKS_PER_EXTENT);
    let offset = |record_index| PAGE_BYTES + record_index * record_bytes(CONFIG.chunk_bytes);
    let entry = |record_index| {
        let id = chunk_id(u64::from(extent) * chunk_count + record_index);
        let header = RecordHeader { id, account, len: CONFIG.chunk_bytes, crc_table_checksum: 0 };
        FooterEntry { header, offset: offset(record_index) }
    };

    let entries: Vec<_> = (0..chunk_count).map(entry).collect();
    let nonce = u64::from(extent);
    let file = File::create(dir.join(ExtentId(extent).to_string()))?;
    file.write_all_at(&ExtentHeader { node: CONFIG.node, extent_id: extent, nonce }.encode(), 0)?;
    Ok(file.write_all_at(&encode_footer(&entries, nonce, offset(chunk_count)), offset(chunk_count))?)
}

fn slow_disk_factory(speed: DiskSpeed, env: Env) -> DiskFactory {
    Arc::new(move |dir| {
        let io_simulator = IoSimulator::new(&env);
        io_simulator.set_speed(Some(speed));
        Arc::new(SlowDisk::new(Arc::new(RealDisk::open(dir).expect("the directory was just created")), io_simulator))
    })
}
