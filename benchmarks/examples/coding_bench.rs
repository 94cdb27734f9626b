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
use bulkhead_model::erasure::Scheme;
use bulkhead_service::env::Rng;
use std::hint::black_box;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// More than the CPU's caches hold.
const DATA_BYTES: usize = 256 << 20;
const PASSES: usize = 4;
const ID: ChunkId = ChunkId { blob: 1, index: 0 };

fn main() -> Result<()> {
    let mut data = vec![0_u8; DATA_BYTES];
    Rng::from_seed(1).fill(&mut data);
    println!(
        "MB per second of CPU time\n{:<18}{:>10}{:>10}{:>24}",
        "scheme", "chunk KiB", "code", "decode without an AZ"
    );
    for scheme in Scheme::ALL {
        for len in [512_u32 << 10, 4 << 20] {
            let coding = rate(|| {
                for chunk in data.chunks(len as usize) {
                    black_box(encode_verified(ID, scheme, chunk)?);
                }
                Ok(())
            })?;
            let stripes: Vec<_> = data.chunks(len as usize).map(|chunk| encode(ID, scheme, chunk)).collect();
            let decoding = rate(|| {
                for shards in &stripes {
                    let left = shards.iter().enumerate().filter(|(number, _)| !number.is_multiple_of(3));
                    black_box(decode(ID, scheme, len, left.take(scheme.data()))?);
                }
                Ok(())
            })?;
            println!("{scheme:<18}{:>10}{coding:>10.0}{decoding:>24.0}", len >> 10);
        }
    }
    Ok(())
}

/// Megabytes per second of CPU time, if each pass processes all data.
fn rate(pass: impl Fn() -> Result<()>) -> Result<f64> {
    let before = cpu_nanoseconds()?;
    (0..PASSES).try_for_each(|_| pass())?;
    Ok((DATA_BYTES * PASSES) as f64 * 1e3 / (cpu_nanoseconds()? - before))
}

fn cpu_nanoseconds() -> Result<f64> {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").context("cannot read the CPU time")?;
    Ok(statistics.split(' ').next().unwrap_or_default().parse()?)
}
