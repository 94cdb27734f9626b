//! Fills the cell with real objects, and checks that it is not slower then. Done once for each kind of cell: the first with its blueprint and build.
//!
//! Ballast ([`super::room`]) shows what a full cell refuses. It has no data, so it does not show what objects cost.

use super::{judge, loads::TENANTS, record::PhaseTrace, run::Run, subject::Made};
use crate::{
    client::{ListQuery, Outcome, PayloadHash, Session},
    clock,
    limits::FILLING_CONNECTIONS,
    load::Report,
    workload::Content,
};
use anyhow::Context as _;
use bulkhead_api::certificate::Threshold;
use bulkhead_model::{api::cell::CellUsage, blueprint::Capacity, certification::Phase};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// Small enough to be stored in the index, of which every node has all.
const OBJECT_BYTES: u64 = 1 << 10;
/// Percent of the free capacity that is used. The rest is for the loads that run in the full cell.
const USED_PERCENT: u64 = 99;
/// Objects that are read and compared.
const READ: u64 = 1_000;
/// Writes per second at the end of the filling, at least so many percent of those at its beginning.
const PACE_PERCENT: u64 = 50;

/// The objects, and how fast they were written.
struct Filled {
    objects: u64,
    /// Writes in each second.
    per_second: Vec<u64>,
}

/// Writes objects until the declared capacity is reached or the time is over. Then lists them, reads some, and runs the declared load beside them.
pub async fn run(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let limit = run.filling;
    let account = run.subject.account("filling").await?;
    let usage = run.subject.leader().await?.admin.status().await?.usage;
    let wanted = room(&run.subject.blueprint.capacity, &usage);
    run.event(trace, format!("writing {wanted} real objects, for at most {} s", limit.as_secs()));
    let filled = fill(&account, wanted, limit).await?;
    run.event(trace, format!("{} objects written in {} s", filled.objects, filled.per_second.len()));
    let (listed, wrong) = check(&account, filled.objects).await?;

    let report: Report = run.load(trace, run.declared(), run.lasts(Phase::Full)).await?;
    trace.figures.extend(judge::figures(report.phases.first().context("a load has a phase")?, TENANTS));
    let (first, last) = pace(&filled.per_second);
    for (name, found) in [
        ("real_objects", filled.objects),
        ("real_objects_wanted", wanted),
        ("filling_ms", filled.per_second.len() as u64 * 1_000),
        ("filling_limit_ms", limit.as_millis() as u64),
        ("first_writes_per_second", first),
    ] {
        trace.figures.insert(name.into(), found);
    }
    for (name, found, threshold) in [
        ("last_writes_per_second", last, Threshold::AtLeast(first * PACE_PERCENT / 100)),
        ("real_objects_listed", listed, Threshold::AtLeast(filled.objects)),
        ("real_objects_wrong", wrong, Threshold::AtMost(0)),
    ] {
        trace.record(name, found, threshold);
    }
    run.require_objectives(trace, 100);
    super::run::sound(trace, &report);
    Ok(())
}

/// The number of objects that fit in.
fn room(capacity: &Capacity, usage: &CellUsage) -> u64 {
    let objects = capacity.objects.saturating_sub(usage.objects);
    let bytes = capacity.bytes.saturating_sub(usage.bytes);
    objects.min(bytes / OBJECT_BYTES) * USED_PERCENT / 100
}

async fn fill(account: &Made, wanted: u64, limit: Duration) -> anyhow::Result<Filled> {
    let began = clock::now();
    let next = Arc::new(AtomicU64::new(0));
    let mut writers = JoinSet::new();
    for _ in 0..FILLING_CONNECTIONS {
        writers.spawn(write(account.clone(), next.clone(), wanted, (began, limit)));
    }
    let mut filled = Filled { objects: 0, per_second: Vec::new() };
    while let Some(ended) = writers.join_next().await {
        for (second, count) in ended??.into_iter().enumerate() {
            filled.per_second.resize(filled.per_second.len().max(second + 1), 0);
            filled.per_second[second] += count;
            filled.objects += count;
        }
    }
    Ok(filled)
}

/// Writes the next object again and again. Returns the number of writes in each second.
async fn write(
    account: Made,
    next: Arc<AtomicU64>,
    wanted: u64,
    (began, limit): (Instant, Duration),
) -> anyhow::Result<Vec<u64>> {
    let mut session = Session::new(account.target.clone(), PayloadHash::Unsigned);
    let mut per_second = Vec::new();
    while clock::now() - began < limit {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= wanted {
            break;
        }
        let (key, content) = object(number);
        session.prepare(&account.bucket, &key, 1, content).await.required(&format!("writing {key}"))?;
        let second = (clock::now() - began).as_secs() as usize;
        per_second.resize(per_second.len().max(second + 1), 0);
        per_second[second] += 1;
    }
    Ok(per_second)
}

/// An odd number without a pattern in its bits: keys come in no order, as from many clients.
const SCATTER: u64 = 0x9E37_79B9_7F4A_7C15;

fn object(number: u64) -> (String, Content) {
    let key = format!("real/{:016x}", number.wrapping_mul(SCATTER));
    let content = Content::of(&key, 1, OBJECT_BYTES);
    (key, content)
}

/// The number of objects in a listing, and of those with wrong bytes or none, among some that are spread over all.
async fn check(account: &Made, objects: u64) -> anyhow::Result<(u64, u64)> {
    let mut session = Session::new(account.target.clone(), PayloadHash::Unsigned);
    let query = ListQuery { bucket: &account.bucket, ..ListQuery::default() };
    let mut listed = 0;
    let mut token = None;
    loop {
        let page = session.list_page(&query, token.as_deref()).await.required("listing the full cell")?;
        listed += page.objects.len() as u64;
        token = page.next;
        if token.is_none() {
            break;
        }
    }
    let mut wrong = 0;
    for number in (0..objects).step_by(usize::try_from(objects / READ)?.max(1)) {
        let (key, content) = object(number);
        let read = match session.get(&account.bucket, &key).await {
            Outcome::Ok(download) => download.verify(content, 0).await.required(&key)?.is_ok(),
            Outcome::Refused(_) | Outcome::Unsent(_) | Outcome::Unknown(_) => false,
        };
        wrong += u64::from(!read);
    }
    Ok((listed, wrong))
}

/// Writes per second in the first and in the last tenth of the time, without the last second, which is not whole.
fn pace(per_second: &[u64]) -> (u64, u64) {
    let whole = &per_second[..per_second.len().saturating_sub(1)];
    let tenth = whole.len().div_ceil(10);
    let mean = |part: &[u64]| part.iter().sum::<u64>() / (part.len() as u64).max(1);
    (mean(&whole[..tenth]), mean(&whole[whole.len() - tenth..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_is_that_of_whole_seconds() {
        let slowing: Vec<u64> = (0..20).map(|second| 1_000 - second * 10).chain([3]).collect();
        assert_eq!(pace(&slowing), (995, 815));
        assert_eq!(pace(&[700, 5]), (700, 700));
        assert_eq!(pace(&[5]), (0, 0), "nothing is known");
    }

    #[test]
    fn objects_fill_what_is_free_of_bytes_and_of_objects() {
        let capacity = Capacity::holding(1 << 30, 1_000, 10);
        let used = |bytes, objects| CellUsage { bytes, objects, ..CellUsage::default() };
        assert_eq!(room(&capacity, &used(0, 0)), 990);
        assert_eq!(room(&capacity, &used((1 << 30) - (100 << 10), 0)), 99);
        assert_eq!(room(&capacity, &used(0, 2_000)), 0);
    }
}
