//! `fill`: fills a cell to its declared capacity limits, and fills its disks until only the space that nodes always
//! keep free is left. Rejected writes must say that storage is full, reads and deletes must work, and writes must
//! resume without an operator once space is free. No acknowledged object may be lost.

mod capacity_limits;
mod disk;

use super::{
    fixture::ScenarioFixture,
    objects::{BucketLocation, ObjectSet, put},
};
use crate::{
    faults::{CapacityLimits, ClusterOptions, check_disks_supported},
    limits::{CONSECUTIVE_WRITES_TO_CONFIRM_STATE, OBJECT_CLIENT_COUNT, OBJECT_OPERATION_TIMEOUT},
    service_under_test::ServiceOptions,
};
use bulkhead_loadtest::{
    client::{Outcome, PayloadSigning, Rejection, Session},
    clock,
    limits::POLL_INTERVAL,
    report::parse_size,
};
use clap::{Args, ValueEnum};
use futures::future::try_join_all;
use std::{
    collections::BTreeMap,
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

#[derive(Debug, Args)]
pub struct FillOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Run only this part
    #[arg(long, value_enum)]
    only: Option<Part>,
    /// Capacity of the cell in objects
    #[arg(long, default_value_t = 300)]
    objects: u64,
    /// Capacity of the cell in bytes
    #[arg(long, value_parser = parse_size, default_value = "48MiB")]
    bytes: u64,
    /// Size of each node's disk, including about 1.1 GiB that the node keeps free
    #[arg(long, value_parser = parse_size, default_value = "1792MiB")]
    disk: u64,
    /// Seed for object lengths and the choice of deleted objects
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Test only the capacity limits, with small values
    #[arg(long)]
    short: bool,
}

/// What the test fills.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// The objects and bytes that the blueprint declares
    Maxima,
    /// The nodes' disks (needs root)
    Disk,
}

/// The number of rejected requests for each error message.
#[derive(Debug, Default)]
pub struct RejectionCounts(BTreeMap<String, u64>);

/// Runs the capacity limit test and the full disk test, each on its own cluster.
///
/// # Errors
/// Fails if a rejection does not say that storage is full, a deletion is rejected, writes do not resume, or an
/// acknowledged object is missing.
pub async fn run(options: &FillOptions) -> anyhow::Result<()> {
    if options.only != Some(Part::Disk) {
        let limits = if options.short {
            CapacityLimits { bytes: 8 << 20, objects: 40 }
        } else {
            CapacityLimits { bytes: options.bytes, objects: options.objects }
        };

        let cluster_options = ClusterOptions {
            small_logs_and_extents: true,
            fast_background_jobs: true,
            capacity: Some(limits),
            ..ClusterOptions::default()
        };

        let required_bytes = limits.bytes * 12;
        let mut fixture =
            ScenarioFixture::start(&options.service, cluster_options, "fill", options.seed, required_bytes).await?;
        fixture.run_with_diagnostics(async |fixture| capacity_limits::run(fixture, limits).await).await?;
    }

    if options.only == Some(Part::Maxima) || options.short {
        return Ok(());
    }

    if let Err(error) = check_disks_supported() {
        println!("SKIPPED: full disks: {error:#}");
        return Ok(());
    }

    let cluster_options = ClusterOptions {
        small_logs_and_extents: true,
        fast_background_jobs: true,
        disk_bytes: Some(options.disk),
        ..ClusterOptions::default()
    };

    let mut fixture =
        ScenarioFixture::start(&options.service, cluster_options, "fill", options.seed, options.disk * 3).await?;
    fixture.run_with_diagnostics(async |fixture| disk::run(fixture).await).await
}

/// Returns whether a rejection reports that the cell or disk is full.
type StorageFullPredicate = fn(&Rejection) -> bool;

/// Writes objects from several clients until each client has been rejected as full several times in a row. Returns the
/// acknowledged objects and the rejections. `object_length` maps an object's number to its length.
///
/// # Errors
/// Fails if a write is rejected as a client error, or is neither accepted nor rejected as full within
/// [`OBJECT_OPERATION_TIMEOUT`].
async fn write_until_full(
    bucket_location: BucketLocation<'_>,
    prefix: &str,
    object_length: impl Fn(u64) -> u64 + Copy,
    is_storage_full_error: StorageFullPredicate,
) -> anyhow::Result<(ObjectSet, RejectionCounts)> {
    let next_number = AtomicU64::new(0);
    let clients = (0..OBJECT_CLIENT_COUNT).map(|_| async {
        let mut session = Session::new(bucket_location.target.clone(), PayloadSigning::Unsigned);
        let mut objects = ObjectSet::default();
        let mut rejections = RejectionCounts::default();
        let mut consecutive_rejections = 0;
        while consecutive_rejections < CONSECUTIVE_WRITES_TO_CONFIRM_STATE {
            let number = next_number.fetch_add(1, Ordering::Relaxed);
            let key = format!("{prefix}/{number:06}");
            let length = object_length(number);
            if write_unless_full(
                &mut session,
                bucket_location.bucket,
                (&key, length),
                is_storage_full_error,
                &mut rejections,
            )
            .await?
            {
                objects.length_by_key.insert(key, length);
                consecutive_rejections = 0;
            } else {
                consecutive_rejections += 1;
            }
        }

        anyhow::Ok((objects, rejections))
    });

    let mut objects = ObjectSet::default();
    let mut rejections = RejectionCounts::default();
    for (client_objects, client_rejections) in try_join_all(clients).await? {
        objects.length_by_key.extend(client_objects.length_by_key);
        client_rejections.0.into_iter().for_each(|(message, count)| *rejections.0.entry(message).or_default() += count);
    }
    Ok((objects, rejections))
}

/// Retries the write of one object until it is acknowledged (`true`) or rejected as full (`false`).
async fn write_unless_full(
    session: &mut Session,
    bucket: &str,
    (key, length): (&str, u64),
    is_storage_full_error: StorageFullPredicate,
    rejections: &mut RejectionCounts,
) -> anyhow::Result<bool> {
    let deadline = clock::now() + OBJECT_OPERATION_TIMEOUT;
    loop {
        let reason = match put(session, bucket, key, length).await {
            Outcome::Ok(()) => return Ok(true),
            Outcome::Rejected(rejection) => {
                rejections.record(&rejection);
                if is_storage_full_error(&rejection) {
                    return Ok(false);
                }
                anyhow::ensure!(!rejection.had_no_effect(), "{key}: refused with {rejection}");
                rejection.to_string()
            }
            Outcome::Unsent(reason) => reason,
            Outcome::Unknown(response_error) => response_error.to_string(),
        };

        anyhow::ensure!(
            clock::now() < deadline,
            "{key}: neither written nor refused as full in {OBJECT_OPERATION_TIMEOUT:?}: {reason}"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sends a single write, and fails unless it is rejected as full.
async fn expect_rejected_as_full(
    bucket_location: BucketLocation<'_>,
    key: &str,
    length: u64,
    is_storage_full_error: StorageFullPredicate,
) -> anyhow::Result<()> {
    let mut session = Session::new(bucket_location.target.clone(), PayloadSigning::Unsigned);
    match put(&mut session, bucket_location.bucket, key, length).await {
        Outcome::Rejected(rejection) if is_storage_full_error(&rejection) => Ok(()),
        Outcome::Ok(()) => anyhow::bail!("{key}: {length} bytes were accepted beyond the maximum"),
        other => other.require_ok(key),
    }
}

impl RejectionCounts {
    fn record(&mut self, rejection: &Rejection) {
        *self.0.entry(rejection.to_string()).or_default() += 1;
    }
}

impl fmt::Display for RejectionCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(message, count)| write!(f, "\n    {count} times \"{message}\""))
    }
}
