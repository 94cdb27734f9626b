//! `GET /admin/v1/lifecycle`: reports, for each bucket, the results of the last lifecycle pass (the cell's daily run of
//! all lifecycle rules).

use super::{AdminState, error::AdminError};
use bulkhead_cell_index::{
    bookkeeping::{LifecyclePass, LifecycleReport, LifecycleRuleReport},
    record::BucketId,
    view::IndexView,
};
use bulkhead_model::{
    NodeId, Timestamp,
    api::cell::{self, BucketLifecycle, CellLifecycle, RULES_PER_RESPONSE_MAX, RuleOutcome},
};
use bulkhead_raft_store::{StateReader, StoreError};

pub(super) async fn get_reports(admin: AdminState) -> Result<CellLifecycle, AdminError> {
    admin.run_linearizable_read(|view| build_lifecycle_report(view, RULES_PER_RESPONSE_MAX)).await
}

/// Returns the last lifecycle pass and the results for each bucket that has rules, with at most `max_rules` rules in
/// total.
fn build_lifecycle_report<R: StateReader>(view: &IndexView<R>, max_rules: usize) -> Result<CellLifecycle, StoreError> {
    let mut lifecycle = CellLifecycle { pass: to_api_pass(&view.lifecycle_pass()?), ..CellLifecycle::default() };
    let bucket_ids = view.buckets_with_lifecycle(BucketId(0))?;
    let mut rule_count = 0;
    for (index, id) in bucket_ids.iter().enumerate() {
        let Some(bucket_state) = view.bucket_state(*id)? else { continue };
        let report = view.lifecycle_report(*id)?;
        rule_count += report.as_ref().map_or(1, |report| report.rules.len().max(1));
        if rule_count > max_rules {
            lifecycle.omitted_buckets = (bucket_ids.len() - index) as u64;
            break;
        }

        let times = report.as_ref().map(|report| (report.started_at, report.finished_at));
        lifecycle.buckets.push(BucketLifecycle {
            bucket: bucket_state.name,
            account: bucket_state.owner,
            started_at: times.map(|(started_at, _)| started_at),
            finished_at: times.map(|(_, finished_at)| finished_at),
            rules: report
                .map(|LifecycleReport { rules, .. }| rules)
                .into_iter()
                .flatten()
                .map(to_rule_outcome)
                .collect(),
        });
    }

    Ok(lifecycle)
}

/// Converts the stored lifecycle pass to its API type. Returns `None` if no pass has started yet.
fn to_api_pass(last_pass: &LifecyclePass) -> Option<cell::LifecyclePass> {
    let LifecyclePass { started_at, node, reported_at, next_bucket } = *last_pass;
    (started_at > Timestamp(0)).then(|| cell::LifecyclePass {
        started_at,
        node: NodeId(node),
        running: next_bucket.is_some(),
        reported_at,
    })
}

fn to_rule_outcome(report: LifecycleRuleReport) -> RuleOutcome {
    let LifecycleRuleReport {
        rule_id: rule,
        examined_count: examined,
        expired_count: expired,
        freed_bytes,
        locked_count: locked,
        remaining_count: unconfirmed_deletions,
    } = report;
    RuleOutcome { rule, examined, expired, freed_bytes, locked, unconfirmed_deletions }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::{
        command::{BucketChange, Command},
        lifecycle::{LifecycleRule, TransitionMinSize},
    };
    use bulkhead_index_testing::{TestIndex, account};

    fn create_bucket_with_rules(test_index: &mut TestIndex, name: &str, owner: u64) -> BucketId {
        let bucket = test_index.create_bucket(name, owner);
        let rule = LifecycleRule { abort_uploads_after_days: Some(1), ..LifecycleRule::new("old".into()) };

        let change =
            BucketChange::Lifecycle { rules: vec![rule], transition_min_size: TransitionMinSize::AllClasses128K };
        test_index.run_ok(Command::ChangeBucket { bucket, change });
        bucket
    }

    #[test]
    fn buckets_with_rules_report_results_of_last_pass() {
        let mut test_index = TestIndex::new();
        assert_eq!(
            build_lifecycle_report(&test_index.view(), 10).expect("the in-memory index is readable"),
            CellLifecycle::default()
        );
        let processed_bucket = create_bucket_with_rules(&mut test_index, "done", 1);
        let next_bucket = create_bucket_with_rules(&mut test_index, "next", 2);
        test_index.create_bucket("without", 1);

        let rule = LifecycleRuleReport {
            rule_id: "old".into(),
            examined_count: 9,
            expired_count: 4,
            freed_bytes: 70,
            locked_count: 3,
            remaining_count: 2,
        };
        let report =
            LifecycleReport { revision: 1, started_at: Timestamp(5), finished_at: Timestamp(8), rules: vec![rule] };
        let pass = LifecyclePass {
            started_at: Timestamp(4),
            node: 3,
            reported_at: Timestamp(0),
            next_bucket: Some(next_bucket),
        };
        test_index.run_ok(Command::RecordLifecycleProgress { pass, bucket_report: Some((processed_bucket, report)) });

        let lifecycle = build_lifecycle_report(&test_index.view(), 10).expect("the in-memory index is readable");
        let pass = lifecycle.pass.expect("a pass has started");
        assert_eq!((pass.started_at, pass.node, pass.running), (Timestamp(4), NodeId(3), true));

        let rule = RuleOutcome {
            rule: "old".into(),
            examined: 9,
            expired: 4,
            freed_bytes: 70,
            locked: 3,
            unconfirmed_deletions: 2,
        };
        let bucket = |name: &str, owner, times: Option<(u64, u64)>, rules| BucketLifecycle {
            bucket: name.into(),
            account: account(owner),
            started_at: times.map(|(started_at, _)| Timestamp(started_at)),
            finished_at: times.map(|(_, finished_at)| Timestamp(finished_at)),
            rules,
        };

        assert_eq!(lifecycle.buckets, [bucket("done", 1, Some((5, 8)), vec![rule]), bucket("next", 2, None, vec![])]);
        assert_eq!(lifecycle.omitted_buckets, 0);
    }

    #[test]
    fn truncated_response_reports_omitted_bucket_count() {
        let mut test_index = TestIndex::new();
        for name in ["one", "two", "three"] {
            create_bucket_with_rules(&mut test_index, name, 1);
        }
        let lifecycle = build_lifecycle_report(&test_index.view(), 2).expect("the in-memory index is readable");
        assert_eq!((lifecycle.buckets.len(), lifecycle.omitted_buckets), (2, 1));
    }
}
