//! Checks that a cell accepts exactly the number of objects and bytes that its blueprint declares, even from concurrent
//! clients.

use super::Filler;
use crate::{faults::CapacityLimits, scenario::objects::ObjectSet};
use anyhow::ensure;
use bulkhead_loadtest::{
    client::{Outcome, Rejection},
    load::{LoadAccount, Request},
};

const SMALL_OBJECT_BYTES: u64 = 1_000;
/// Not a divisor of the byte limit, so that some capacity remains after the last large object.
const LARGE_OBJECT_BYTES: u64 = (1 << 20) + 12_345;

fn is_storage_full_error(rejection: &Rejection) -> bool {
    rejection.status == 507 && rejection.code == "InsufficientStorage"
}

pub async fn run(account: &LoadAccount, limits: CapacityLimits) -> anyhow::Result<()> {
    test_object_limit(account, limits).await?;
    test_byte_limit(account, limits).await?;
    println!(
        "fill passed: maxima of {} objects and {} bytes, each met exactly by concurrent clients",
        limits.objects, limits.bytes
    );
    Ok(())
}

async fn test_object_limit(account: &LoadAccount, limits: CapacityLimits) -> anyhow::Result<()> {
    let mut objects = ObjectSet::new(account);
    let filler = Filler::new(is_storage_full_error);
    let accepted = filler.write_until_full(&mut objects, "small", |_| SMALL_OBJECT_BYTES).await?;
    println!("objects: {accepted} acknowledged, then refused:{filler}");
    ensure!(accepted == limits.objects, "{accepted} objects were accepted, the maximum is {}", limits.objects);

    // Existing objects can be overwritten and read.
    let has_first_keys = objects.length_by_key.keys().zip(0..3).all(|(key, index)| *key == format!("small/{index:06}"));
    ensure!(has_first_keys, "the first keys are taken");
    objects.write("small", &[SMALL_OBJECT_BYTES; 3]).await?;
    objects.verify().await?;

    // Each deleted object frees capacity for a new one.
    let keys_to_delete: Vec<_> = objects.keys_and_lengths().into_iter().skip(5).take(10).collect();
    let deleted = objects.delete(&keys_to_delete).await?.objects;
    let accepted = filler.write_until_full(&mut objects, "more", |_| SMALL_OBJECT_BYTES).await?;
    ensure!(accepted == deleted, "{accepted} objects were accepted after {deleted} deletions");

    objects.verify().await?;
    objects.delete(&objects.keys_and_lengths()).await.map(drop)
}

async fn test_byte_limit(account: &LoadAccount, limits: CapacityLimits) -> anyhow::Result<()> {
    let mut objects = ObjectSet::new(account);
    let filler = Filler::new(is_storage_full_error);
    let accepted_bytes =
        filler.write_until_full(&mut objects, "large", |_| LARGE_OBJECT_BYTES).await? * LARGE_OBJECT_BYTES;
    println!("bytes: {accepted_bytes} of {} acknowledged, then refused:{filler}", limits.bytes);

    let remaining_bytes =
        limits.bytes.checked_sub(accepted_bytes).filter(|remaining_bytes| *remaining_bytes < LARGE_OBJECT_BYTES);
    let Some(remaining_bytes) = remaining_bytes else {
        anyhow::bail!("{accepted_bytes} bytes were accepted, the maximum is {}", limits.bytes)
    };

    // The limit is exact to the byte.
    expect_rejected_as_full(account, "one-too-many", remaining_bytes + 1).await?;
    objects.write("rest", &[remaining_bytes]).await?;
    expect_rejected_as_full(account, "one-more", 1).await?;
    objects.verify().await?;

    // The capacity of deleted objects is available immediately.
    let keys_to_delete: Vec<_> = objects.keys_and_lengths().into_iter().take(2).collect();
    objects.delete(&keys_to_delete).await?;
    objects.write("new", &[keys_to_delete[0].1, keys_to_delete[1].1]).await?;
    expect_rejected_as_full(account, "one-more", 1).await?;
    objects.verify().await?;
    objects.delete(&objects.keys_and_lengths()).await.map(drop)
}

/// Sends a single write, and fails unless it is rejected as full.
async fn expect_rejected_as_full(account: &LoadAccount, key: &str, bytes: u64) -> anyhow::Result<()> {
    match account.client().send(&Request::Put { key: key.to_owned(), bytes }).await {
        Outcome::Rejected(rejection) if is_storage_full_error(&rejection) => Ok(()),
        Outcome::Ok(_) => anyhow::bail!("{key}: {bytes} bytes were accepted beyond the maximum"),
        other => other.require_ok(key).map(drop),
    }
}
