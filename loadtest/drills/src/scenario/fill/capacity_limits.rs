//! Checks that a cell accepts exactly the number of objects and bytes that its blueprint declares, even from concurrent
//! clients.

use super::{expect_rejected_as_full, write_until_full};
use crate::{
    faults::CapacityLimits,
    scenario::{fixture::ScenarioFixture, objects::ObjectSet},
};
use bulkhead_loadtest::client::Rejection;

const SMALL_OBJECT_BYTES: u64 = 1_000;
/// Not a divisor of the byte limit, so that some capacity remains after the last large object.
const LARGE_OBJECT_BYTES: u64 = (1 << 20) + 12_345;

fn is_storage_full_error(rejection: &Rejection) -> bool {
    rejection.status == 507 && rejection.code == "InsufficientStorage"
}

pub async fn run(fixture: &mut ScenarioFixture, limits: CapacityLimits) -> anyhow::Result<()> {
    test_object_limit(fixture, limits).await?;
    test_byte_limit(fixture, limits).await?;
    println!(
        "fill passed: maxima of {} objects and {} bytes, each met exactly by concurrent clients",
        limits.objects, limits.bytes
    );
    Ok(())
}

async fn test_object_limit(fixture: &mut ScenarioFixture, limits: CapacityLimits) -> anyhow::Result<()> {
    let bucket_location = fixture.bucket_location();
    let (mut objects, rejections) =
        write_until_full(bucket_location, "small", |_| SMALL_OBJECT_BYTES, is_storage_full_error).await?;
    println!("objects: {} acknowledged, then refused:{rejections}", objects.length_by_key.len());
    anyhow::ensure!(
        objects.length_by_key.len() as u64 == limits.objects,
        "{} objects were accepted, the maximum is {}",
        objects.length_by_key.len(),
        limits.objects
    );

    // Existing objects can be overwritten and read.
    let overwrite_lengths = vec![SMALL_OBJECT_BYTES; 3];
    let first_keys: Vec<_> = objects.length_by_key.keys().take(overwrite_lengths.len()).cloned().collect();
    anyhow::ensure!(
        first_keys.iter().zip(0..).all(|(key, index)| *key == format!("small/{index:06}")),
        "the first keys are taken"
    );

    objects.write(bucket_location, "small", &overwrite_lengths).await?;
    objects.read_and_verify(bucket_location).await?;
    // Each deleted object frees capacity for a new one.
    let keys_to_delete: Vec<_> =
        objects.length_by_key.iter().skip(5).take(10).map(|(key, length)| (key.clone(), *length)).collect();
    objects.delete(bucket_location, &keys_to_delete).await?;

    let (new_objects, _) =
        write_until_full(bucket_location, "more", |_| SMALL_OBJECT_BYTES, is_storage_full_error).await?;
    anyhow::ensure!(
        new_objects.length_by_key.len() == keys_to_delete.len(),
        "{} objects were accepted after {} deletions",
        new_objects.length_by_key.len(),
        keys_to_delete.len()
    );

    objects.length_by_key.extend(new_objects.length_by_key);
    objects.read_and_verify(bucket_location).await?;
    delete_all(fixture, &mut objects).await
}

async fn test_byte_limit(fixture: &mut ScenarioFixture, limits: CapacityLimits) -> anyhow::Result<()> {
    let bucket_location = fixture.bucket_location();
    let (mut objects, rejections) =
        write_until_full(bucket_location, "large", |_| LARGE_OBJECT_BYTES, is_storage_full_error).await?;
    let accepted_bytes: u64 = objects.length_by_key.values().sum();
    println!("bytes: {accepted_bytes} of {} acknowledged, then refused:{rejections}", limits.bytes);

    let remaining_bytes =
        limits.bytes.checked_sub(accepted_bytes).filter(|remaining_bytes| *remaining_bytes < LARGE_OBJECT_BYTES);
    let Some(remaining_bytes) = remaining_bytes else {
        anyhow::bail!("{accepted_bytes} bytes were accepted, the maximum is {}", limits.bytes)
    };

    // The limit is exact to the byte.
    expect_rejected_as_full(bucket_location, "one-too-many", remaining_bytes + 1, is_storage_full_error).await?;
    objects.write(bucket_location, "rest", &[remaining_bytes]).await?;
    expect_rejected_as_full(bucket_location, "one-more", 1, is_storage_full_error).await?;
    objects.read_and_verify(bucket_location).await?;

    // The capacity of deleted objects is available immediately.
    let keys_to_delete: Vec<_> =
        objects.length_by_key.iter().take(2).map(|(key, length)| (key.clone(), *length)).collect();
    objects.delete(bucket_location, &keys_to_delete).await?;
    objects.write(bucket_location, "new", &[keys_to_delete[0].1, keys_to_delete[1].1]).await?;
    expect_rejected_as_full(bucket_location, "one-more", 1, is_storage_full_error).await?;
    objects.read_and_verify(bucket_location).await?;
    delete_all(fixture, &mut objects).await
}

async fn delete_all(fixture: &ScenarioFixture, objects: &mut ObjectSet) -> anyhow::Result<()> {
    let keys: Vec<_> = objects.length_by_key.iter().map(|(key, length)| (key.clone(), *length)).collect();
    objects.delete(fixture.bucket_location(), &keys).await.map(|_| ())
}
