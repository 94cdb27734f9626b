//! `GET /admin/v1/lifecycle`: what the last pass of lifecycle rules did in each bucket.

use super::{Admin, error::AdminError};
use axum::{Json, extract::State};
use bulkhead_cell_index::{
    bookkeeping::{LifecyclePass, LifecycleReport, RuleReport},
    record::BucketId,
    view::IndexView,
};
use bulkhead_model::{
    NodeId, Timestamp,
    api::cell::{self, BucketLifecycle, CellLifecycle, RULES_PER_ANSWER, RuleOutcome},
};
use bulkhead_replica::{Reader, StoreError};

pub(super) async fn show(State(admin): State<Admin>) -> Result<Json<CellLifecycle>, AdminError> {
    Ok(Json(admin.query(|view| reports(view, RULES_PER_ANSWER)).await?))
}

/// The last pass, and the buckets with rules up to `max` rules.
fn reports<R: Reader>(view: &IndexView<R>, max: usize) -> Result<CellLifecycle, StoreError> {
    let mut answer = CellLifecycle { pass: pass(&view.lifecycle_pass()?), ..CellLifecycle::default() };
    let with_rules = view.buckets_with_lifecycle(BucketId(0))?;
    let mut rules = 0;
    for (at, id) in with_rules.iter().enumerate() {
        let Some(state) = view.bucket_state(*id)? else { continue };
        let report = view.lifecycle_report(*id)?;
        rules += report.as_ref().map_or(1, |report| report.rules.len().max(1));
        if rules > max {
            answer.left_out = (with_rules.len() - at) as u64;
            break;
        }
        let times = report.as_ref().map(|report| (report.began, report.ended));
        answer.buckets.push(BucketLifecycle {
            bucket: state.name,
            account: state.owner,
            began: times.map(|(began, _)| began),
            ended: times.map(|(_, ended)| ended),
            rules: report.map(|LifecycleReport { rules, .. }| rules).into_iter().flatten().map(outcome).collect(),
        });
    }
    Ok(answer)
}

/// `None` before the first pass.
fn pass(last: &LifecyclePass) -> Option<cell::LifecyclePass> {
    let LifecyclePass { began, node, reported, next } = *last;
    (began > Timestamp(0)).then(|| cell::LifecyclePass { began, node: NodeId(node), running: next.is_some(), reported })
}

fn outcome(report: RuleReport) -> RuleOutcome {
    let RuleReport { rule, examined, expired, freed_bytes, locked, left } = report;
    RuleOutcome { rule, examined, expired, freed_bytes, locked, left }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::{
        command::{BucketChange, Command},
        lifecycle::{Filter, Rule, TransitionMinimum},
        testing::{World, account},
    };

    fn with_rules(world: &mut World, name: &str, owner: u64) -> BucketId {
        let bucket = world.bucket(name, owner);
        let rule = Rule {
            id: "old".into(),
            is_enabled: true,
            filter: Filter::default(),
            expiration: None,
            noncurrent: None,
            abort_uploads_days: Some(1),
            transitions: Vec::new(),
        };
        let change = BucketChange::Lifecycle { rules: vec![rule], minimum: TransitionMinimum::All128K };
        world.must(Command::ChangeBucket { bucket, change });
        bucket
    }

    #[test]
    fn each_bucket_with_rules_is_shown_with_what_the_last_pass_did() {
        let mut world = World::new();
        assert_eq!(reports(&world.view(), 10).expect("memory"), CellLifecycle::default());
        let done = with_rules(&mut world, "done", 1);
        let next = with_rules(&mut world, "next", 2);
        world.bucket("without", 1);
        let rule = RuleReport { rule: "old".into(), examined: 9, expired: 4, freed_bytes: 70, locked: 3, left: 2 };
        let report = LifecycleReport { revision: 1, began: Timestamp(5), ended: Timestamp(8), rules: vec![rule] };
        let pass = LifecyclePass { began: Timestamp(4), node: 3, reported: Timestamp(0), next: Some(next) };
        world.must(Command::ReportLifecycle { pass, done: Some((done, report)) });

        let shown = reports(&world.view(), 10).expect("memory");
        let pass = shown.pass.expect("one has begun");
        assert_eq!((pass.began, pass.node, pass.running), (Timestamp(4), NodeId(3), true));
        let rule = RuleOutcome { rule: "old".into(), examined: 9, expired: 4, freed_bytes: 70, locked: 3, left: 2 };
        let bucket = |name: &str, owner, times: Option<(u64, u64)>, rules| BucketLifecycle {
            bucket: name.into(),
            account: account(owner),
            began: times.map(|(began, _)| Timestamp(began)),
            ended: times.map(|(_, ended)| Timestamp(ended)),
            rules,
        };
        assert_eq!(shown.buckets, [bucket("done", 1, Some((5, 8)), vec![rule]), bucket("next", 2, None, vec![])]);
        assert_eq!(shown.left_out, 0);
    }

    #[test]
    fn an_answer_that_is_cut_says_how_many_buckets_are_left_out() {
        let mut world = World::new();
        for name in ["one", "two", "three"] {
            with_rules(&mut world, name, 1);
        }
        let shown = reports(&world.view(), 2).expect("memory");
        assert_eq!((shown.buckets.len(), shown.left_out), (2, 1));
    }
}
