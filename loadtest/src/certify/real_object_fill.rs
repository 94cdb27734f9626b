//! Fills the cell with real objects, and checks that the full cell is not slower. This runs only for the first cell
//! that is certified with a given blueprint and build.
//!
//! [`super::capacity`] fills the cell with simulated usage to test which requests a full cell rejects. Simulated usage
//! stores no data, so it cannot show how real objects affect performance.

use super::{criteria, load_phases::TENANTS_GROUP, run::CertificationRun, trace::PhaseTrace};
use crate::{
    client::{ListQuery, Outcome},
    clock,
    closed_loop::{join_tasks, spawn_for_each},
    limits::CELL_FILL_CONNECTIONS,
    load::{LoadAccount, LoadReport},
    workload::ObjectContent,
};
use anyhow::Context as _;
use bulkhead_api::certificate::Threshold;
use bulkhead_model::{api::cell::CellUsage, blueprint::Capacity, certification::Phase};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

/// The object size. It is small enough for objects to be stored inline in the index, of which every node holds a
/// complete copy.
const OBJECT_BYTES: u64 = 1 << 10;
/// The percentage of the free capacity to fill. The rest is left for the requests that are sent after the fill.
const FILL_PERCENT: u64 = 99;
/// The number of objects that are read back and compared.
const SAMPLE_OBJECTS: u64 = 1_000;
/// The minimum write rate at the end of the fill, as a percentage of the rate at its start.
const FINAL_RATE_PERCENT_MIN: u64 = 50;

/// Writes objects until the blueprint's capacity or the time limit is reached. Then lists them, reads a sample, and
/// runs the load that the blueprint declares on the full cell.
pub async fn run(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let time_limit = run.fill_time_limit;
    let account = run.tested_cell.create_account("filling").await?.to_load_account();
    let usage = run.tested_cell.leader().await?.admin_client.status().await?.usage;
    let target_objects = objects_that_fit(&run.tested_cell.blueprint.capacity, &usage);
    run.record_event(trace, format!("writing {target_objects} real objects, for at most {} s", time_limit.as_secs()));

    let writes_per_second = fill(&account, target_objects, time_limit).await?;
    let objects: u64 = writes_per_second.iter().sum();
    run.record_event(trace, format!("{objects} objects written in {} s", writes_per_second.len()));
    let (listed_count, wrong_objects) = list_and_verify_sample(&account, objects).await?;

    let report: LoadReport = run.run_main_load(trace, run.declared_rate(), run.phase_duration(Phase::CellFull)).await?;
    trace.stats.extend(criteria::stats_of_group(report.phases.first().context("a load has a phase")?, TENANTS_GROUP));
    let (first_rate, last_rate) = first_and_last_rates(&writes_per_second);
    for (name, value) in [
        ("real_objects", objects),
        ("real_objects_wanted", target_objects),
        ("filling_ms", writes_per_second.len() as u64 * 1_000),
        ("filling_limit_ms", time_limit.as_millis() as u64),
        ("first_writes_per_second", first_rate),
    ] {
        trace.stats.insert(name.into(), value);
    }

    for (name, value, threshold) in [
        ("last_writes_per_second", last_rate, Threshold::AtLeast(first_rate * FINAL_RATE_PERCENT_MIN / 100)),
        ("real_objects_listed", listed_count, Threshold::AtLeast(objects)),
        ("real_objects_wrong", wrong_objects, Threshold::AtMost(0)),
    ] {
        trace.add_stat_and_criterion(name, value, threshold);
    }

    run.require_latency_objectives(trace, 100);
    super::run::require_no_wrong_responses(trace, &report);
    Ok(())
}

/// Returns the number of objects that fit into the free capacity.
fn objects_that_fit(capacity: &Capacity, usage: &CellUsage) -> u64 {
    let objects = capacity.objects.saturating_sub(usage.objects);
    let bytes = capacity.bytes.saturating_sub(usage.bytes);
    objects.min(bytes / OBJECT_BYTES) * FILL_PERCENT / 100
}

/// Returns the number of writes in each second.
async fn fill(account: &LoadAccount, target_objects: u64, time_limit: Duration) -> anyhow::Result<Vec<u64>> {
    let started_at = clock::now();
    let writes_per_second = Arc::new(Mutex::new(Vec::<u64>::new()));
    let new_writer = |_| (account.session(), account.bucket.clone(), writes_per_second.clone());
    let writers = (0..CELL_FILL_CONNECTIONS).map(new_writer).collect();
    let object_numbers = (0..target_objects).take_while(move |_| clock::now() - started_at < time_limit);

    let tasks = spawn_for_each(writers, object_numbers, move |(session, bucket, writes_per_second), number| {
        Box::pin(async move {
            let (key, content) = key_and_content(number);
            session.ensure_object(bucket, &key, 1, content).await.require_ok(&format!("writing {key}"))?;

            // The clock is read under the lock, so the list only grows.
            let mut counts = writes_per_second.lock();
            let second = (clock::now() - started_at).as_secs() as usize;
            counts.resize(second + 1, 0);
            counts[second] += 1;
            anyhow::Ok(())
        })
    });

    join_tasks(tasks).await?;
    Ok(writes_per_second.lock().clone())
}

/// A multiplicative hash constant. It scatters consecutive numbers over the key space, as if the keys came from many
/// clients.
const KEY_HASH_MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;

fn key_and_content(number: u64) -> (String, ObjectContent) {
    let key = format!("real/{:016x}", number.wrapping_mul(KEY_HASH_MULTIPLIER));
    let content = ObjectContent::new(&key, 1, OBJECT_BYTES);
    (key, content)
}

/// Returns the number of listed objects, and the number of missing or corrupt objects in an evenly spread sample.
async fn list_and_verify_sample(account: &LoadAccount, object_count: u64) -> anyhow::Result<(u64, u64)> {
    let mut session = account.session();
    let query = ListQuery { bucket: &account.bucket, ..ListQuery::default() };
    let mut listed_count = 0;
    let mut continuation_token = None;
    loop {
        let page =
            session.list_page(&query, continuation_token.as_deref()).await.require_ok("listing the full cell")?;
        listed_count += page.objects.len() as u64;
        continuation_token = page.next_continuation_token;
        if continuation_token.is_none() {
            break;
        }
    }

    let mut wrong_objects = 0;
    for number in (0..object_count).step_by(usize::try_from(object_count / SAMPLE_OBJECTS)?.max(1)) {
        let (key, content) = key_and_content(number);
        let is_intact = match session.get(&account.bucket, &key).await {
            Outcome::Ok(download) => download.verify(content, 0).await.require_ok(&key)?.is_ok(),
            Outcome::Rejected(_) | Outcome::Unsent(_) | Outcome::Unknown(_) => false,
        };
        wrong_objects += u64::from(!is_intact);
    }

    Ok((listed_count, wrong_objects))
}

/// Returns the writes per second in the first and the last tenth of the time, ignoring the final partial second.
fn first_and_last_rates(per_second: &[u64]) -> (u64, u64) {
    let full_seconds = &per_second[..per_second.len().saturating_sub(1)];
    let tenth = full_seconds.len().div_ceil(10);
    let mean = |part: &[u64]| part.iter().sum::<u64>() / (part.len() as u64).max(1);
    (mean(&full_seconds[..tenth]), mean(&full_seconds[full_seconds.len() - tenth..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_rates_ignore_last_partial_second() {
        let declining_rates: Vec<u64> = (0..20).map(|second| 1_000 - second * 10).chain([3]).collect();
        assert_eq!(first_and_last_rates(&declining_rates), (995, 815));
        assert_eq!(first_and_last_rates(&[700, 5]), (700, 700));
        assert_eq!(first_and_last_rates(&[5]), (0, 0), "a run without a full second has no rates");
    }

    #[test]
    fn object_count_respects_free_bytes_and_free_objects() {
        let capacity = Capacity::storage_only(1 << 30, 1_000, 10);
        let usage = |bytes, objects| CellUsage { bytes, objects, ..CellUsage::default() };
        assert_eq!(objects_that_fit(&capacity, &usage(0, 0)), 990);
        assert_eq!(objects_that_fit(&capacity, &usage((1 << 30) - (100 << 10), 0)), 99);
        assert_eq!(objects_that_fit(&capacity, &usage(0, 2_000)), 0);
    }
}
