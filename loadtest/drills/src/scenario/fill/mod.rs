//! `fill`: fills a cell to its declared capacity limits, and fills its disks until only the space that nodes always
//! keep free is left. Rejected writes must say that storage is full, reads and deletes must work, and writes must
//! resume without an operator once space is free. No acknowledged object may be lost.

mod capacity_limits;
mod disk;

use super::{
    objects::{ObjectSet, send_with_retries},
    runner::Scenario,
};
use crate::{
    faults::{CapacityLimits, ClusterOptions, check_disks_supported},
    limits::CONSECUTIVE_WRITES_TO_CONFIRM_STATE,
    service_under_test::ServiceOptions,
};
use bulkhead_loadtest::{
    client::Rejection,
    load::{BucketClient, Request},
    report::parse_size,
};
use clap::{Args, ValueEnum};
use futures::future::try_join_all;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt,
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

        let cluster_options = ClusterOptions { capacity: Some(limits), ..ClusterOptions::small_and_fast() };
        let scenario = Scenario::new("fill", cluster_options, options.seed).requiring_bytes(limits.bytes * 12);
        scenario.run(&options.service, async |fixture| capacity_limits::run(&fixture.account, limits).await).await?;
    }

    if options.only == Some(Part::Maxima) || options.short {
        return Ok(());
    }

    if let Err(error) = check_disks_supported() {
        println!("SKIPPED: full disks: {error:#}");
        return Ok(());
    }

    let cluster_options = ClusterOptions { disk_bytes: Some(options.disk), ..ClusterOptions::small_and_fast() };
    let scenario = Scenario::new("fill", cluster_options, options.seed).requiring_bytes(options.disk * 3);
    scenario.run(&options.service, disk::run).await
}

/// Writes objects that may be rejected because storage is full. Displays the rejections that it has received.
struct Filler {
    /// Returns whether a rejection reports that the cell or disk is full.
    is_storage_full_error: fn(&Rejection) -> bool,
    rejections_by_message: RefCell<BTreeMap<String, u64>>,
}

impl Filler {
    fn new(is_storage_full_error: fn(&Rejection) -> bool) -> Self {
        Self { is_storage_full_error, rejections_by_message: RefCell::default() }
    }

    /// Adds objects from several clients until each client has been rejected as full several times in a row. Returns
    /// the number of acknowledged objects. `object_length` maps an object's number to its length.
    async fn write_until_full(
        &self,
        objects: &mut ObjectSet,
        prefix: &str,
        object_length: fn(u64) -> u64,
    ) -> anyhow::Result<u64> {
        let next_number = Cell::new(0);
        let clients = (0..objects.client_count).map(|_| async {
            let mut client = objects.account.client();
            let mut written = Vec::new();
            let mut consecutive_rejections = 0;
            while consecutive_rejections < CONSECUTIVE_WRITES_TO_CONFIRM_STATE {
                let number = next_number.replace(next_number.get() + 1);
                let key = format!("{prefix}/{number:06}");
                if self.write_unless_full(&mut client, &key, object_length(number)).await? {
                    written.push((key, object_length(number)));
                    consecutive_rejections = 0;
                } else {
                    consecutive_rejections += 1;
                }
            }
            anyhow::Ok(written)
        });

        let written = try_join_all(clients).await?.concat();
        let written_count = written.len() as u64;
        objects.length_by_key.extend(written);
        Ok(written_count)
    }

    /// Retries the write of one object until it is acknowledged (`true`) or rejected as full (`false`).
    async fn write_unless_full(&self, client: &mut BucketClient, key: &str, bytes: u64) -> anyhow::Result<bool> {
        let is_full = |rejection: &Rejection| {
            *self.rejections_by_message.borrow_mut().entry(rejection.to_string()).or_default() += 1;
            (self.is_storage_full_error)(rejection)
        };
        send_with_retries(client, &Request::Put { key: key.to_owned(), bytes }, is_full).await
    }
}

impl fmt::Display for Filler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rejections = self.rejections_by_message.borrow();
        rejections.iter().try_for_each(|(message, count)| write!(f, "\n    {count} times \"{message}\""))
    }
}
