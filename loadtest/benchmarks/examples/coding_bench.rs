//! Measures erasure coding on one core, with all checksums and verification but without disks or the network.
//!
//! ```text
//! cargo run --example coding_bench
//! ```

use anyhow::{Context as _, Result};
use bulkhead_cell_chunks::{
    ChunkId,
    erasure::{decode, encode, encode_verified},
};
use bulkhead_model::erasure::ErasureScheme;
use bulkhead_service::env::Rng;
use std::hint::black_box;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The size of the input. It exceeds the CPU's caches, so that the measurement includes memory access.
const DATA_BYTES: usize = 256 << 20;
const PASSES: usize = 4;
const CHUNK_ID: ChunkId = ChunkId { blob: 1, index: 0 };

fn main() -> Result<()> {
    let mut data = vec![0_u8; DATA_BYTES];
    Rng::from_seed(1).fill(&mut data);
    println!(
        "MB per second of CPU time\n{:<18}{:>10}{:>10}{:>24}",
        "scheme", "chunk KiB", "code", "decode without an AZ"
    );

    for scheme in ErasureScheme::ALL {
        for chunk_bytes in [512_u32 << 10, 4 << 20] {
            let encode_rate = measure_rate(|| {
                for chunk in data.chunks(chunk_bytes as usize) {
                    black_box(encode_verified(CHUNK_ID, scheme, chunk)?);
                }
                Ok(())
            })?;

            let stripes: Vec<_> =
                data.chunks(chunk_bytes as usize).map(|chunk| encode(CHUNK_ID, scheme, chunk)).collect();
            let decode_rate = measure_rate(|| {
                for shards in &stripes {
                    let surviving_shards =
                        shards.iter().enumerate().filter(|(shard_index, _)| !shard_index.is_multiple_of(3));
                    black_box(decode(CHUNK_ID, scheme, chunk_bytes, surviving_shards.take(scheme.data_shards()))?);
                }
                Ok(())
            })?;

            println!("{scheme:<18}{:>10}{encode_rate:>10.0}{decode_rate:>24.0}", chunk_bytes >> 10);
        }
    }

    Ok(())
}

/// Returns the throughput in megabytes per second of CPU time. Each pass must process all of the data.
fn measure_rate(run_pass: impl Fn() -> Result<()>) -> Result<f64> {
    let cpu_before_ns = thread_cpu_time_ns()?;
    (0..PASSES).try_for_each(|_| run_pass())?;
    Ok((DATA_BYTES * PASSES) as f64 * 1e3 / (thread_cpu_time_ns()? - cpu_before_ns))
}

fn thread_cpu_time_ns() -> Result<f64> {
    let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").context("cannot read the CPU time")?;
    Ok(schedstat.split(' ').next().unwrap_or_default().parse()?)
}
