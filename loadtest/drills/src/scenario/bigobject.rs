//! `bigobject`: uploads one large object in parts and downloads it in one stream, while sampling the memory of router and nodes.

use super::peaks::{self, Peaks};
use crate::{
    limits::{PART_BYTES, RESIDENT_BYTES_MAX},
    settings::Service,
};
use bulkhead_loadtest::{
    client::{Condition, Part, PayloadHash, Session, Target, Upload},
    clock,
    driver::join_tasks,
    report::{parse_size, size},
    workload::Content,
};
use clap::Args;
use std::{sync::Arc, time::Duration};
use tokio::task::JoinSet;

/// Long, because a part may wait for the disk.
const PART_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Args)]
pub struct BigObject {
    #[command(flatten)]
    service: Service,
    /// The object's size
    #[arg(long, value_parser = parse_size, default_value = "4GiB")]
    size: u64,
    /// Number of parts to upload concurrently
    #[arg(long, default_value_t = 4)]
    parallel: u64,
    /// Keep the object and its bucket
    #[arg(long)]
    keep: bool,
}

/// Uploads, downloads and checks the object, and prints times and memory.
///
/// # Errors
/// When anything fails, a byte is wrong, or a router or node held more than 300 MiB.
pub async fn run(big: &BigObject) -> anyhow::Result<()> {
    let site = big.service.open().await?;
    let target = site.target.clone();
    let bucket = format!("bigobject-{}", clock::stamp());
    let key = "one/large object";
    let content = Content::of(key, 1, big.size);
    let mut session = Session::new(target.clone(), PayloadHash::Unsigned).with_timeout(PART_TIMEOUT);
    super::first_bucket(&target, &bucket).await?;
    // Without local servers the run fails, but only after it has printed the transfer rates.
    let watcher = Peaks::watch(&site.cluster).await;

    let begun = clock::now();
    upload(big, &target, &bucket, key, content).await?;
    print_rate("uploaded", big.size, clock::now() - begun);
    let begun = clock::now();
    let download = session.get(&bucket, key).await.required("reading the object")?;
    anyhow::ensure!(download.length == big.size, "the object has {} bytes", download.length);
    download.verify(content, 0).await.required("reading the object")??;
    print_rate("downloaded and verified", big.size, clock::now() - begun);

    let peaks = watcher?.take();
    for (name, bytes) in &peaks {
        println!("{name}: at most {} MiB resident", bytes >> 20);
    }
    if !big.keep {
        session.delete(&bucket, key).await.required("deleting the object")?;
        session.delete_bucket(&bucket).await.required("deleting the bucket")?;
    }
    peaks::check(&peaks, RESIDENT_BYTES_MAX)
}

async fn upload(
    big: &BigObject,
    target: &Arc<Target>,
    bucket: &str,
    key: &str,
    content: Content,
) -> anyhow::Result<()> {
    let mut session = Session::new(target.clone(), PayloadHash::Unsigned).with_timeout(PART_TIMEOUT);
    let upload = session.create_upload(bucket, key, 1).await.required("starting the upload")?;
    let count = content.len().div_ceil(PART_BYTES);
    let mut tasks = JoinSet::new();
    for worker in 0..big.parallel.max(1) {
        let numbers = (worker..count).step_by(big.parallel.max(1) as usize).collect::<Vec<_>>();
        tasks.spawn(upload_parts(target.clone(), upload.clone(), content, numbers));
    }
    let mut parts = join_tasks(tasks).await?.concat();
    parts.sort_unstable_by_key(|part| part.number);
    session.complete_upload(&upload, &parts, &Condition::Always).await.required("completing the upload")?;
    println!("{} parts of {}", parts.len(), size(PART_BYTES));
    Ok(())
}

async fn upload_parts(
    target: Arc<Target>,
    upload: Upload,
    content: Content,
    numbers: Vec<u64>,
) -> anyhow::Result<Vec<Part>> {
    let mut session = Session::new(target, PayloadHash::Unsigned).with_timeout(PART_TIMEOUT);
    let mut parts = Vec::with_capacity(numbers.len());
    for number in numbers {
        let range = number * PART_BYTES..((number + 1) * PART_BYTES).min(content.len());
        let part = session.upload_part(&upload, u32::try_from(number + 1)?, content, range).await;
        parts.push(part.required("uploading a part")?);
    }
    Ok(parts)
}

fn print_rate(what: &str, bytes: u64, took: Duration) {
    let seconds = took.as_secs_f64();
    println!("{what} {} in {seconds:.1} s, {:.0} MiB/s", size(bytes), bytes as f64 / f64::from(1 << 20) / seconds);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_above_the_bound_fails_the_run() {
        let check = |bytes| peaks::check(&[("router-1".to_owned(), bytes)].into(), RESIDENT_BYTES_MAX);
        assert!(check(RESIDENT_BYTES_MAX).is_ok());
        assert!(check(RESIDENT_BYTES_MAX + 1).is_err());
    }
}
