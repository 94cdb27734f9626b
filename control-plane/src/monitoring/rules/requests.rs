//! Detects an outage of any cause from the failure rate of tenants' requests.

use super::{DetectedProblem, outage};
use crate::limits::{OUTAGE_FAILED_REQUESTS_MIN, OUTAGE_FAILURE_PERCENT, OUTAGE_INTERVALS};
use bulkhead_api::health::ProblemKind;
use bulkhead_model::{
    CellId,
    api::cell::{RequestCounts, RequestGroup},
};
use std::collections::{BTreeMap, BTreeSet};

/// The S3 error code with which a full cell refuses a request.
const CELL_FULL_CODE: &str = "InsufficientStorage";

const REQUEST_GROUP_NAMES: [(RequestGroup, &str); 3] =
    [(RequestGroup::Reads, "reads"), (RequestGroup::Uploads, "uploads"), (RequestGroup::Others, "other requests")];

/// Reports persistent request failures in a cell. `counts` has the numbers of total and failed requests in each recent
/// time interval, from every ready node of the cell.
pub fn request_failure_problem(cell: &CellId, counts: &[&RequestCounts]) -> Option<DetectedProblem> {
    let failures: Vec<_> =
        REQUEST_GROUP_NAMES.into_iter().filter_map(|(group, name)| describe_failures(group, name, counts)).collect();
    if failures.is_empty() {
        return None;
    }
    let tenant_impact = "requests within the accounts' limits fail";
    let remediation = format!("check the other problems, `bulkhead fleet` and `bulkhead cell load {cell}`");
    Some(outage(ProblemKind::RequestsFailing, &format!("cell {cell}"), failures.join("; "), tenant_impact, remediation))
}

/// Returns whether the cell has refused an upload for lack of storage in one of the last intervals that had uploads.
pub fn is_refusing_uploads(counts: &[RequestCounts]) -> bool {
    let uploads = || counts.iter().filter(|counts| counts.group == RequestGroup::Uploads);
    let intervals: BTreeSet<_> = uploads().map(|counts| counts.interval_number).collect();
    let first_interval = intervals.into_iter().rev().take(OUTAGE_INTERVALS).min().unwrap_or(0);
    uploads().any(|counts| counts.interval_number >= first_interval && is_refused_as_full(counts))
}

/// Stops counting the refusals as failures, for a cell that is already reported as full.
pub fn ignore_refusals_of_full_cell(counts: &mut [RequestCounts]) {
    for refused in counts.iter_mut().filter(|counts| is_refused_as_full(counts)) {
        refused.failed = 0;
        refused.error = None;
    }
}

fn is_refused_as_full(counts: &RequestCounts) -> bool {
    let s3_code = counts.error.as_deref();
    s3_code == Some(CELL_FULL_CODE)
}

fn describe_failures(group: RequestGroup, name: &str, counts: &[&RequestCounts]) -> Option<String> {
    let mut intervals = BTreeMap::<u64, Vec<&RequestCounts>>::new();
    for node_counts in counts.iter().filter(|counts| counts.group == group) {
        intervals.entry(node_counts.interval_number).or_default().push(node_counts);
    }

    let latest_intervals: Vec<_> = intervals.into_values().rev().take(OUTAGE_INTERVALS).collect();
    let count_failed = |counts: &[&RequestCounts]| counts.iter().map(|counts| counts.failed).sum::<u64>();
    let count_total = |counts: &[&RequestCounts]| counts.iter().map(|counts| counts.total).sum::<u64>();
    if latest_intervals
        .iter()
        .any(|interval| count_failed(interval) * 100 < count_total(interval) * OUTAGE_FAILURE_PERCENT)
    {
        return None;
    }

    let recent_counts = latest_intervals.concat();
    let error = recent_counts
        .iter()
        .find_map(|counts| counts.error.as_ref())
        .filter(|_| count_failed(&recent_counts) >= OUTAGE_FAILED_REQUESTS_MIN)?;

    Some(format!(
        "{} of the last {} {name} failed ({error})",
        count_failed(&recent_counts),
        count_total(&recent_counts)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_that_persist_are_an_outage() {
        let cell = "c1".parse().expect("a valid name");
        let reads =
            RequestCounts { group: RequestGroup::Reads, interval_number: 3, total: 9_000, failed: 0, error: None };
        for (case, uploads, expected) in [
            ("no uploads", &[][..], false),
            ("one failure", &[(1, 1, 1)], false),
            ("the only uploads fail", &[(1, 3, 3)], true),
            ("an election", &[(1, 0, 100), (2, 30, 100), (3, 30, 100)], false),
            ("a lasting fault", &[(0, 0, 100), (1, 5, 100), (2, 30, 100), (3, 30, 100)], true),
            ("a recovery", &[(1, 100, 100), (2, 100, 100), (3, 0, 1)], false),
            ("the other nodes serve nearly everything", &[(1, 3, 3), (1, 0, 100)], false),
        ] {
            let upload_counts = |&(interval, failed, total)| {
                let error = Some("InsufficientStorage".into());
                RequestCounts { group: RequestGroup::Uploads, interval_number: interval, total, failed, error }
            };
            let uploads: Vec<_> = uploads.iter().map(upload_counts).collect();
            let counts: Vec<_> = uploads.iter().chain([&reads]).collect();
            assert_eq!(request_failure_problem(&cell, &counts).is_some(), expected, "{case}");
        }
    }
}
