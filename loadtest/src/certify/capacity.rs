//! The certification phases that test the cell's capacity limits, and verify all data that the run has written.

use super::{real_object_fill, run::CertificationRun, trace::PhaseTrace};
use crate::{
    client::{Outcome, Rejection},
    load::{LoadAccount, Request, VerifyReport},
};
use bulkhead_api::certificate::Threshold;
use bulkhead_model::api::{cell::SET_SIMULATED_USAGE, faults::SimulatedUsage};
use std::time::Duration;

/// The capacity that is left free in the cell while its limits are tested. Simulated usage, which the cell counts
/// against its limits although no data is stored, fills the rest.
const FREE_OBJECTS: u64 = 20;
const FREE_BYTES: u64 = 200 << 10;
/// The size of each object; [`FREE_BYTES`] is a multiple of it.
const OBJECT_BYTES: u64 = 20 << 10;
/// The number of writes beyond the limit, each of which must be rejected.
const WRITES_OVER_LIMIT: u64 = 5;
/// Objects that are deleted from the full cell, which must then accept as many new ones.
const OBJECTS_TO_DELETE: u64 = 3;

/// The results of writing to a cell until it is full.
#[derive(Debug, Default, PartialEq, Eq)]
struct FillResult {
    /// Accepted writes.
    accepted: u64,
    rejected: u64,
    /// Errors other than the one for a full cell.
    unexpected_errors: Vec<String>,
    /// Accepted writes after the deletions.
    accepted_after_delete: u64,
}

/// Fills the cell with real objects, if enabled, and then with simulated usage until little capacity remains. The cell
/// must accept exactly that remainder, then reject writes as full, and then accept as many new objects as are deleted.
pub async fn test_full_cell(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    if run.fill_time_limit > Duration::ZERO {
        real_object_fill::run(run, trace).await?;
    }

    let account = run.tested_cell.create_account("full").await?.to_load_account();
    let capacity = run.tested_cell.blueprint.capacity.clone();
    for (limit_name, objects_that_fit) in [("objects", FREE_OBJECTS), ("bytes", FREE_BYTES / OBJECT_BYTES)] {
        // Queries the leader, because followers may not have applied the last acknowledged writes yet.
        let usage = run.tested_cell.leader().await?.admin_client.status().await?.usage;
        let simulated_usage = if limit_name == "objects" {
            SimulatedUsage { objects: capacity.objects.saturating_sub(usage.objects + objects_that_fit), bytes: 0 }
        } else {
            SimulatedUsage { bytes: capacity.bytes.saturating_sub(usage.bytes + FREE_BYTES), objects: 0 }
        };

        run.tested_cell.call_any_node(async |admin| admin.call(SET_SIMULATED_USAGE, &simulated_usage).await).await?;
        run.record_event(trace, format!("{limit_name} limited to room for {objects_that_fit} more objects"));
        let fill_result = write_past_limit(&account, limit_name, objects_that_fit).await;
        run.tested_cell
            .call_any_node(async |admin| admin.call(SET_SIMULATED_USAGE, &SimulatedUsage::default()).await)
            .await?;
        run.record_event(trace, "limit lifted");

        let fill_result = fill_result?;
        for error in &fill_result.unexpected_errors {
            trace.notes.push(format!("neither accepted nor refused as full: {error}"));
        }

        for (name, value, threshold) in [
            ("taken", fill_result.accepted, Threshold::AtLeast(objects_that_fit)),
            ("taken_beyond", fill_result.accepted.saturating_sub(objects_that_fit), Threshold::AtMost(0)),
            ("unclear_refusals", fill_result.unexpected_errors.len() as u64, Threshold::AtMost(0)),
            ("taken_after_deletion", fill_result.accepted_after_delete, Threshold::AtLeast(OBJECTS_TO_DELETE)),
        ] {
            trace.add_stat_and_criterion(&format!("{limit_name}_{name}"), value, threshold);
        }
    }

    Ok(())
}

async fn write_past_limit(
    account: &LoadAccount,
    limit_name: &str,
    objects_that_fit: u64,
) -> anyhow::Result<FillResult> {
    let mut client = account.client();
    let mut fill_result = FillResult::default();
    let object_key = |number: u64| format!("{limit_name}/{number:04}");
    let put = |key| Request::Put { key, bytes: OBJECT_BYTES };
    for number in 0..objects_that_fit + WRITES_OVER_LIMIT {
        if fill_result.record(client.send(&put(object_key(number))).await.map(drop)) {
            fill_result.accepted += 1;
        }
    }

    for number in 0..OBJECTS_TO_DELETE.min(fill_result.accepted) {
        client.send(&Request::Delete { key: object_key(number) }).await.require_ok("deleting from a full cell")??;
    }

    for number in 0..OBJECTS_TO_DELETE {
        if fill_result.record(client.send(&put(format!("again-{}", object_key(number)))).await.map(drop)) {
            fill_result.accepted_after_delete += 1;
        }
    }

    Ok(fill_result)
}

impl FillResult {
    /// Counts the outcome of a write. Returns whether it was accepted.
    fn record(&mut self, outcome: Outcome<()>) -> bool {
        match outcome {
            Outcome::Ok(()) => return true,
            Outcome::Rejected(rejection) if is_cell_full(&rejection) => self.rejected += 1,
            Outcome::Rejected(rejection) => self.unexpected_errors.push(rejection.to_string()),
            Outcome::Unsent(reason) => self.unexpected_errors.push(reason),
            Outcome::Unknown(error) => self.unexpected_errors.push(error.to_string()),
        }
        false
    }
}

fn is_cell_full(rejection: &Rejection) -> bool {
    rejection.status == 507 && rejection.code == "InsufficientStorage"
}

/// Reads every key that was written, and checks that it has the acknowledged content.
pub async fn verify_all_keys(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let mut total = VerifyReport::default();
    for engine in std::iter::once(&run.main).chain(&run.phase_engines) {
        let report = engine.verify().await?;
        total.add(&report);
        trace.notes.extend(report.failure_examples);
    }

    for (name, value) in [
        ("keys", total.keys),
        ("bytes", total.bytes),
        ("keys_absent", total.absent),
        ("keys_with_unknown_writes", total.with_unknown_writes),
    ] {
        trace.stats.insert(name.into(), value);
    }

    trace.add_stat_and_criterion("keys_wrong", total.wrong, Threshold::AtMost(0));
    trace.add_stat_and_criterion("keys_unreadable", total.unreadable, Threshold::AtMost(0));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_507_insufficient_storage_counts_as_cell_full() {
        let rejection = |status, code: &str| Rejection {
            status,
            code: code.into(),
            message: String::new(),
            retry_after_seconds: None,
            not_executed: false,
        };

        let mut fill_result = FillResult::default();
        assert!(fill_result.record(Outcome::Ok(())));
        assert!(!fill_result.record(Outcome::Rejected(rejection(507, "InsufficientStorage"))));
        assert!(!fill_result.record(Outcome::Rejected(rejection(500, "InternalError"))));
        assert!(!fill_result.record(Outcome::Rejected(rejection(503, "SlowDown"))));
        assert_eq!((fill_result.rejected, fill_result.unexpected_errors.len()), (1, 2));
    }
}
