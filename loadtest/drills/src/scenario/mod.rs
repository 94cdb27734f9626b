//! The fault tests and benchmarks, one module each.

pub mod bench;
pub mod bigobject;
pub mod chaos;
pub mod coding;
pub mod compare;
pub mod corrupt;
pub mod crash;
pub mod deleted_keys;
pub mod disks;
pub mod events;
pub mod fault_rounds;
pub mod fill;
mod fixture;
pub mod graynode;
pub mod growth;
pub mod listing;
pub mod load;
pub mod moves;
pub mod neighbours;
pub mod null;
mod objects;
pub mod overload;
pub mod partition;
mod peak_memory;
mod performance_targets;
pub mod powercut;
mod probe_clients;
pub mod racers;
pub mod reclaim;
pub mod rejection;
pub mod rewind;
pub mod runbooks;
pub mod sickcell;
pub mod slowclients;
pub mod standalone;
mod traffic;
pub mod warp;
pub mod wipe;

use crate::service_under_test::ServiceUnderTest;
use bulkhead_loadtest::{
    client::{S3Target, create_first_bucket},
    clock,
    limits::ACCOUNT_CREATION_ATTEMPTS_MAX,
};
use bulkhead_model::CellId;
use std::sync::Arc;

/// Creates a bucket whose name is `prefix` and a timestamp, and returns the name.
async fn create_unique_bucket(target: &Arc<S3Target>, prefix: &str) -> anyhow::Result<String> {
    let bucket = format!("{prefix}-{}", clock::unix_millis());
    create_first_bucket(target, &bucket).await?;
    Ok(bucket)
}

/// Creates another account in `cell`, with a bucket. Returns the account's endpoint and credentials, and the bucket's
/// name.
async fn create_neighbour_account(
    service: &ServiceUnderTest,
    cell: &CellId,
) -> anyhow::Result<(Arc<S3Target>, String)> {
    for number in 0..ACCOUNT_CREATION_ATTEMPTS_MAX {
        let (target, assigned_cell) = service.new_account_target_and_cell(&format!("quiet-{number}")).await?;
        if assigned_cell == *cell {
            let bucket = create_unique_bucket(&target, "quiet").await?;
            return Ok((target, bucket));
        }
    }
    anyhow::bail!("none of {ACCOUNT_CREATION_ATTEMPTS_MAX} accounts was placed in cell {cell}")
}
