//! `bigobject`: uploads one large object in parts and downloads it in one stream, while sampling the memory of router
//! and nodes.

use super::peak_memory::{self, PeakMemoryMonitor};
use crate::{
    limits::{LARGE_OBJECT_RESIDENT_BYTES_MAX, PART_BYTES},
    service_under_test::ServiceOptions,
};
use bulkhead_loadtest::{
    client::WriteCondition,
    clock,
    closed_loop::{join_tasks, spawn_for_each},
    load::LoadAccount,
    report::{format_size, parse_size},
    workload::ObjectContent,
};
use clap::Args;
use std::time::Duration;

/// The request timeout. It is long, because the upload of a part may wait for the disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Args)]
pub struct BigObjectOptions {
    #[command(flatten)]
    service: ServiceOptions,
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

/// Uploads, downloads and verifies the object, and prints the times and memory use.
///
/// # Errors
/// Fails if an operation fails, a byte is wrong, or a router or node used more than 300 MiB of memory.
pub async fn run(options: &BigObjectOptions) -> anyhow::Result<()> {
    let service = options.service.connect_or_start().await?;
    let account = LoadAccount::with_new_bucket(&service.target, "bigobject").await?;
    let bucket = &account.bucket;
    let key = "one/large object";
    let content = ObjectContent::new(key, 1, options.size);
    let mut session = account.session().with_timeout(REQUEST_TIMEOUT);

    // This fails if no server runs on this machine. The error is returned only after the transfers, so that their rates
    // are still printed.
    let memory_monitor = PeakMemoryMonitor::start(&service.cluster).await;

    let started_at = clock::now();
    upload_object(options, &account, key, content).await?;
    print_rate("uploaded", options.size, clock::now() - started_at);
    let started_at = clock::now();
    let download = session.get(bucket, key).await.require_ok("reading the object")?;
    anyhow::ensure!(download.length == options.size, "the object has {} bytes", download.length);
    download.verify(content, 0).await.require_ok("reading the object")??;
    print_rate("downloaded and verified", options.size, clock::now() - started_at);

    let peak_memory_bytes = memory_monitor?.take_peaks();
    for (name, bytes) in &peak_memory_bytes {
        println!("{name}: at most {} MiB resident", bytes >> 20);
    }

    if !options.keep {
        session.delete(bucket, key).await.require_ok("deleting the object")?;
        session.delete_bucket(bucket).await.require_ok("deleting the bucket")?;
    }
    peak_memory::check_limit(&peak_memory_bytes, LARGE_OBJECT_RESIDENT_BYTES_MAX)
}

async fn upload_object(
    options: &BigObjectOptions,
    account: &LoadAccount,
    key: &str,
    content: ObjectContent,
) -> anyhow::Result<()> {
    let mut session = account.session().with_timeout(REQUEST_TIMEOUT);
    let upload = session.create_upload(&account.bucket, key, 1).await.require_ok("starting the upload")?;
    let new_uploader = |_| (account.session().with_timeout(REQUEST_TIMEOUT), upload.clone(), Vec::new());
    let uploaders = (0..options.parallel.max(1)).map(new_uploader).collect();
    let part_indexes = 0..content.len().div_ceil(PART_BYTES);
    let tasks = spawn_for_each(uploaders, part_indexes, move |(session, upload, parts), index| {
        Box::pin(async move {
            let range = index * PART_BYTES..((index + 1) * PART_BYTES).min(content.len());
            let part = session.upload_part(upload, u32::try_from(index + 1)?, content, range).await;
            parts.push(part.require_ok("uploading a part")?);
            Ok(())
        })
    });

    let mut parts: Vec<_> = join_tasks(tasks).await?.into_iter().flat_map(|(_, _, parts)| parts).collect();
    parts.sort_unstable_by_key(|part| part.number);
    session
        .complete_upload(&upload, &parts, &WriteCondition::Unconditional)
        .await
        .require_ok("completing the upload")?;
    println!("{} parts of {}", parts.len(), format_size(PART_BYTES));
    Ok(())
}

fn print_rate(action: &str, bytes: u64, elapsed: Duration) {
    let seconds = elapsed.as_secs_f64();
    println!(
        "{action} {} in {seconds:.1} s, {:.0} MiB/s",
        format_size(bytes),
        bytes as f64 / f64::from(1 << 20) / seconds
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_above_the_memory_limit_fails_the_run() {
        let check =
            |bytes| peak_memory::check_limit(&[("router-1".to_owned(), bytes)].into(), LARGE_OBJECT_RESIDENT_BYTES_MAX);
        assert!(check(LARGE_OBJECT_RESIDENT_BYTES_MAX).is_ok());
        assert!(check(LARGE_OBJECT_RESIDENT_BYTES_MAX + 1).is_err());
    }
}
