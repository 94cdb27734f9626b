//! The drills and benchmarks, one module each.

pub mod bench;
pub mod bigobject;
pub mod chaos;
pub mod coding;
pub mod compare;
pub mod corrupt;
pub mod crash;
pub mod disks;
pub mod events;
pub mod fill;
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
mod peaks;
pub mod powercut;
mod pulse;
pub mod racers;
pub mod reclaim;
pub mod refusal;
pub mod rewind;
pub mod rounds;
pub mod runbooks;
pub mod sickcell;
pub mod slowclients;
mod stage;
mod targets;
mod traffic;
pub mod warp;
pub mod wipe;

use crate::settings::Site;
use bulkhead_loadtest::{
    client::{Target, first_bucket},
    clock,
    limits::ACCOUNTS_TRIED,
};
use bulkhead_model::CellId;
use std::sync::Arc;

/// Creates a bucket whose name is `prefix` and a timestamp, and returns the name.
async fn new_bucket(target: &Arc<Target>, prefix: &str) -> anyhow::Result<String> {
    let bucket = format!("{prefix}-{}", clock::stamp());
    first_bucket(target, &bucket).await?;
    Ok(bucket)
}

/// Creates another account in the cell, with a bucket.
async fn neighbour(site: &Site, cell: &CellId) -> anyhow::Result<(Arc<Target>, String)> {
    for number in 0..ACCOUNTS_TRIED {
        let (target, found) = site.new_account(&format!("quiet-{number}")).await?;
        if found == *cell {
            let bucket = new_bucket(&target, "quiet").await?;
            return Ok((target, bucket));
        }
    }
    anyhow::bail!("none of {ACCOUNTS_TRIED} accounts was placed in cell {cell}")
}
