//! A cell accepts exactly the number of objects and bytes that it declares, also from concurrent clients.

use super::{refused, until_full};
use crate::{
    faults::CapacityLimits,
    scenario::{objects::Objects, stage::Stage},
};
use bulkhead_loadtest::client::Refusal;

const SMALL_BYTES: u64 = 1_000;
/// Not a divisor of the maximum, so that a rest remains.
const LARGE_BYTES: u64 = (1 << 20) + 12_345;

fn says_full(refusal: &Refusal) -> bool {
    refusal.status == 507 && refusal.code == "InsufficientStorage"
}

pub async fn scene(stage: &mut Stage, max: CapacityLimits) -> anyhow::Result<()> {
    objects(stage, max).await?;
    bytes(stage, max).await?;
    println!(
        "fill passed: maxima of {} objects and {} bytes, each met exactly by concurrent clients",
        max.objects, max.bytes
    );
    Ok(())
}

async fn objects(stage: &mut Stage, max: CapacityLimits) -> anyhow::Result<()> {
    let place = stage.place();
    let (mut held, refusals) = until_full(place, "small", |_| SMALL_BYTES, says_full).await?;
    println!("objects: {} acknowledged, then refused:{refusals}", held.held.len());
    anyhow::ensure!(
        held.held.len() as u64 == max.objects,
        "{} objects were accepted, the maximum is {}",
        held.held.len(),
        max.objects
    );
    // Existing objects can be overwritten and read.
    let again = vec![SMALL_BYTES; 3];
    let some: Vec<_> = held.held.keys().take(again.len()).cloned().collect();
    anyhow::ensure!(some.iter().zip(0..).all(|(key, at)| *key == format!("small/{at:06}")), "the first keys are taken");
    held.write(place, "small", &again).await?;
    held.read(place).await?;
    // Each deleted object makes room for a new one.
    let gone: Vec<_> = held.held.iter().skip(5).take(10).map(|(key, length)| (key.clone(), *length)).collect();
    held.delete(place, &gone).await?;
    let (more, _) = until_full(place, "more", |_| SMALL_BYTES, says_full).await?;
    anyhow::ensure!(
        more.held.len() == gone.len(),
        "{} objects were accepted after {} deletions",
        more.held.len(),
        gone.len()
    );
    held.held.extend(more.held);
    held.read(place).await?;
    clear(stage, &mut held).await
}

async fn bytes(stage: &mut Stage, max: CapacityLimits) -> anyhow::Result<()> {
    let place = stage.place();
    let (mut held, refusals) = until_full(place, "large", |_| LARGE_BYTES, says_full).await?;
    let taken: u64 = held.held.values().sum();
    println!("bytes: {taken} of {} acknowledged, then refused:{refusals}", max.bytes);
    let left = max.bytes.checked_sub(taken).filter(|left| *left < LARGE_BYTES);
    let Some(left) = left else { anyhow::bail!("{taken} bytes were accepted, the maximum is {}", max.bytes) };
    // The limit is exact to the byte.
    refused(place, "one-too-many", left + 1, says_full).await?;
    held.write(place, "rest", &[left]).await?;
    refused(place, "one-more", 1, says_full).await?;
    held.read(place).await?;
    // Deleted capacity is available at once.
    let gone: Vec<_> = held.held.iter().take(2).map(|(key, length)| (key.clone(), *length)).collect();
    held.delete(place, &gone).await?;
    held.write(place, "new", &[gone[0].1, gone[1].1]).await?;
    refused(place, "one-more", 1, says_full).await?;
    held.read(place).await?;
    clear(stage, &mut held).await
}

async fn clear(stage: &Stage, held: &mut Objects) -> anyhow::Result<()> {
    let all: Vec<_> = held.held.iter().map(|(key, length)| (key.clone(), *length)).collect();
    held.delete(stage.place(), &all).await.map(|_| ())
}
