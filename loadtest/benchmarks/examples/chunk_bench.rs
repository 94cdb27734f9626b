//! Measures one node's chunk store on a real disk: chunks and MiB per second, latency, and syncs per chunk, at several
//! sizes and numbers of writers. A put is counted only once it is on stable storage.
//!
//! `cargo run --example chunk_bench -- --dir /some/disk`

use bulkhead_cell_chunks::{
    ChunkId, LocalStore, LocalStoreConfig,
    disk::{Disk, DiskFile, RealDisk},
    payload::{Chunk, Payload},
};
use bulkhead_loadtest::latency::LatencyHistogram;
use bulkhead_model::{AccountId, NodeId};
use bulkhead_service::Env;
use bytes::Bytes;
use clap::Parser;
use parking_lot::Mutex;
use std::{
    io::{self, IoSlice},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

#[derive(Parser)]
struct Arguments {
    /// Directory for the extent files. Its existing contents are deleted.
    #[arg(long)]
    dir: PathBuf,
    /// How long each measurement takes.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    #[arg(long, default_value_t = 1 << 30)]
    extent_bytes: u64,
    /// Chunk sizes in KiB.
    #[arg(long, value_delimiter = ',', default_value = "64,1024,4096")]
    sizes: Vec<u32>,
    #[arg(long, value_delimiter = ',', default_value = "1,16,64")]
    writers: Vec<usize>,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    println!(
        "{:>9} {:>8} {:>9} {:>9} {:>9} {:>9} {:>11}",
        "chunk", "writers", "put/s", "MiB/s", "p50 ms", "p99 ms", "syncs/put"
    );

    for &kib in &arguments.sizes {
        for &writers in &arguments.writers {
            measure(&arguments, kib << 10, writers).await?;
        }
    }

    Ok(())
}

async fn measure(arguments: &Arguments, chunk_bytes: u32, writers: usize) -> anyhow::Result<()> {
    if arguments.dir.exists() {
        std::fs::remove_dir_all(&arguments.dir)?;
    }

    let env = Env::system();
    let disk = Arc::new(CountingDisk { disk: RealDisk::open(&arguments.dir)?, syncs: Arc::default() });
    let config = LocalStoreConfig::new(NodeId(1), arguments.extent_bytes, chunk_bytes);
    let store = Arc::new(LocalStore::open(config, Arc::clone(&disk) as Arc<dyn Disk>, &env).await?);

    // A first put creates the extent file, so that its creation is not included in the measurement.
    put(&store, &env, u64::MAX, Bytes::from(vec![1; chunk_bytes as usize])).await?;
    disk.syncs.store(0, Ordering::Relaxed);

    let deadline = env.clock.now() + Duration::from_secs(arguments.seconds);
    let started_at = env.clock.now();
    let mut random_data = vec![0; chunk_bytes as usize];
    env.rng.fill(&mut random_data);

    let random_data = Bytes::from(random_data);
    let latencies = Mutex::new(LatencyHistogram::default());
    let write = async |writer: u64| {
        let mut blob_number = writer << 32;
        while env.clock.now() < deadline {
            let put_started_at = env.clock.now();
            put(&store, &env, blob_number, random_data.clone()).await?;
            latencies.lock().record(env.clock.now() - put_started_at);
            blob_number += 1;
        }
        anyhow::Ok(())
    };
    futures::future::try_join_all((0..writers as u64).map(write)).await?;

    let seconds = env.clock.now().duration_since(started_at).as_secs_f64();
    report(chunk_bytes, writers, seconds, &latencies.into_inner(), disk.syncs.load(Ordering::Relaxed));
    store.shutdown().await;
    std::fs::remove_dir_all(&arguments.dir)?;
    Ok(())
}

async fn put(store: &LocalStore, env: &Env, blob_number: u64, data: Bytes) -> anyhow::Result<()> {
    let id = ChunkId { blob: blob_number.into(), index: 0 };
    let chunk = Chunk { id, account: AccountId::new(AccountId::FIRST)?, payload: Payload::with_crcs(data) };
    Ok(store.put(chunk, env.clock.now() + Duration::from_secs(30)).await?)
}

fn report(chunk_bytes: u32, writers: usize, seconds: f64, latencies: &LatencyHistogram, syncs: u64) {
    let put_count = latencies.count() as f64;
    println!(
        "{:>6}KiB {writers:>8} {:>9.0} {:>9.1} {:>9.2} {:>9.2} {:>11.3}",
        chunk_bytes >> 10,
        put_count / seconds,
        put_count * f64::from(chunk_bytes) / seconds / f64::from(1 << 20),
        latencies.quantile_ms(0.5),
        latencies.quantile_ms(0.99),
        syncs as f64 / put_count,
    );
}

/// A disk that counts the syncs of its files.
struct CountingDisk {
    disk: RealDisk,
    syncs: Arc<AtomicU64>,
}

impl CountingDisk {
    fn wrap_file(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(CountingFile { file, syncs: Arc::clone(&self.syncs) })
    }
}

impl Disk for CountingDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap_file(self.disk.create(name, len)?))
    }

    fn open_for_reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap_file(self.disk.open_for_reuse(name, len)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap_file(self.disk.open(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }
}

struct CountingFile {
    file: Arc<dyn DiskFile>,
    syncs: Arc<AtomicU64>,
}

impl DiskFile for CountingFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn write_at(&self, buffers: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.file.write_at(buffers, offset)
    }

    fn read_at(&self, buffer: &mut Vec<u8>, len: usize, offset: u64) -> io::Result<()> {
        self.file.read_at(buffer, len, offset)
    }

    fn written_end_offset(&self) -> io::Result<u64> {
        self.file.written_end_offset()
    }

    fn sync(&self) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.file.sync()
    }

    fn evict_cached(&self, range: std::ops::Range<u64>) -> io::Result<()> {
        self.file.evict_cached(range)
    }

    fn allocate(&self, range: std::ops::Range<u64>) -> io::Result<()> {
        self.file.allocate(range)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }
}
