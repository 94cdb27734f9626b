//! Measures one node's chunk store on a real disk: chunks and MiB per second, latency, and syncs per chunk, at several
//! sizes and numbers of writers. A put is counted only once it is on stable storage.
//!
//! `cargo run --example chunk_bench -- --dir /some/disk`

use anyhow::ensure;
use bulkhead_cell_chunks::{
    ChunkId, LocalStore, LocalStoreConfig,
    disk::RealDisk,
    payload::{Chunk, Payload},
};
use bulkhead_loadtest::closed_loop::{LoadWorker, OperationResult, RunTiming, WindowStats, run_closed_loop};
use bulkhead_model::{AccountId, NodeId};
use bulkhead_service::Env;
use bytes::Bytes;
use clap::Parser;
use std::{path::PathBuf, sync::Arc, time::Duration};

#[derive(Parser)]
struct Arguments {
    /// Directory for the extent files. Its existing contents are deleted.
    #[arg(long)]
    dir: PathBuf,
    /// How long each measurement takes. It is limited because the store counts only its recent syncs.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=45))]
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
    let config = LocalStoreConfig::new(NodeId(1), arguments.extent_bytes, chunk_bytes);
    let store = Arc::new(LocalStore::open(config, Arc::new(RealDisk::open(&arguments.dir)?), &env).await?);
    let mut data = vec![0; chunk_bytes as usize];
    env.rng.fill(&mut data);

    let data = Bytes::from(data);
    let account = AccountId::new(AccountId::FIRST)?;
    let new_writer = |number: usize| Writer {
        store: Arc::clone(&store),
        env: env.clone(),
        account,
        data: data.clone(),
        blob_number: (number as u128) << 32,
    };

    // A first put creates the extent file, so that its creation is not included in the measurement.
    let first_error = new_writer(writers).run_operation().await.error;
    ensure!(first_error.is_none(), "the first put failed: {first_error:?}");
    store.reset_latencies();

    let timing = RunTiming { ramp_up: Duration::ZERO, measuring_window: Duration::from_secs(arguments.seconds) };
    let mut syncs = 0;
    let count_syncs = || syncs = store.stats().sync_latency.sample_count;
    let stats = run_closed_loop((0..writers).map(new_writer).collect(), timing, count_syncs).await.with_all_errors();
    ensure!(stats.errors.is_empty(), "puts failed: {:?}", stats.errors);

    report(chunk_bytes, writers, &stats, syncs);
    store.shutdown().await;
    std::fs::remove_dir_all(&arguments.dir)?;
    Ok(())
}

struct Writer {
    store: Arc<LocalStore>,
    env: Env,
    account: AccountId,
    data: Bytes,
    blob_number: u128,
}

impl LoadWorker for Writer {
    async fn run_operation(&mut self) -> OperationResult {
        self.blob_number += 1;
        let id = ChunkId { blob: self.blob_number, index: 0 };
        let chunk = Chunk { id, account: self.account, payload: Payload::with_crcs(self.data.clone()) };
        let result = self.store.put(chunk, self.env.clock.now() + Duration::from_secs(30)).await;
        OperationResult { bytes: self.data.len() as u64, error: result.err().map(|error| error.to_string()) }
    }
}

fn report(chunk_bytes: u32, writers: usize, stats: &WindowStats, syncs: u64) {
    println!(
        "{:>6}KiB {writers:>8} {:>9.0} {:>9.1} {:>9.2} {:>9.2} {:>11.3}",
        chunk_bytes >> 10,
        stats.per_second(),
        stats.bytes as f64 / stats.seconds / f64::from(1 << 20),
        stats.latency.quantile_ms(0.5),
        stats.latency.quantile_ms(0.99),
        syncs as f64 / stats.successful_operations as f64,
    );
}
