//! Works out which access a change withdraws, and which older grants that affects.

use super::{
    attributes::OF_RESOURCE,
    inherited::Source,
    predecessors,
    statements::{ANY, allows_part_of, canonical, differences, includes, intersection, parse},
};
use bulkhead_model::{
    Timestamp,
    restrictions::{Restrictions, Subject},
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// How many statements of one request can replace a statement that was removed earlier.
const REPLACEMENTS_MAX: usize = 4;

/// The subjects to impose (true) or lift when the grants and denials `before` are replaced with those `after`.
pub fn between(before: &BTreeSet<Subject>, after: &BTreeSet<Subject>) -> Vec<(Subject, bool)> {
    let mut remaining = BTreeMap::<_, Vec<_>>::new();
    for subject in after {
        if let Subject::Grant { scope, what } = subject {
            remaining.entry(scope).or_default().push((what, parse(what)));
        }
    }

    let added = after.difference(before);
    let mut changes = Vec::new();
    for subject in added {
        changes.push((subject.clone(), matches!(subject, Subject::Denial { .. } | Subject::Hint { .. })));
        if let Subject::Grant { scope, what } = subject {
            changes.push((remainder(scope, what, NOTHING), false));
        }
    }

    // A denial that an identity keeps through another policy or group must hold even if that one is lost.
    let mut identities = BTreeSet::new();
    for subject in before.symmetric_difference(after) {
        if let Subject::Denial { scope, .. } = subject {
            identities.extend(Source::identity_in(scope));
        }
    }
    let is_moved =
        |subject: &&Subject| matches!(subject, Subject::Denial { scope, .. } if identities.contains(&scope[..]));
    changes.extend(before.intersection(after).filter(is_moved).map(|subject| (subject.clone(), true)));

    for removed in before.difference(after) {
        let Subject::Grant { scope, what: withdrawn } = removed else {
            changes.push((removed.clone(), false));
            continue;
        };
        let grant = parse(withdrawn);
        let others = || remaining.get(scope).into_iter().flatten();
        // Widening a statement withdraws nothing. If an older one covers it, another cell may remove that one.
        let is_new = |what: &str| !before.contains(&Subject::Grant { scope: scope.clone(), what: what.into() });
        if others().any(|(what, other)| includes(other, &grant) && is_new(what)) {
            continue;
        }

        changes.push((removed.clone(), true));
        let parts = others().filter(|(_, other)| {
            includes(&grant, other) || includes(other, &grant) || !intersection(other, &grant).is_empty()
        });
        let mut parts: Vec<_> = parts.map(|(what, _)| what.as_str()).collect();
        if parts.is_empty() && grant.is_object() {
            parts.push(NOTHING);
        }
        // Any new statement may allow the same buckets and topics to send.
        if grant.is_object() && (scope.starts_with("queue ") || scope.starts_with("topic ")) {
            parts.extend(
                others().filter(|(what, other)| other.is_object() && is_new(what)).map(|(what, _)| what.as_str()),
            );
        }
        changes.extend(BTreeSet::from_iter(parts).into_iter().map(|what| (remainder(scope, withdrawn, what), true)));
    }
    changes
}

/// Imposes (true) or lifts the subjects. A new statement becomes a remainder of those that were removed entirely,
/// because deleting a policy and setting another is a way to edit it.
pub fn record(record: &mut Restrictions, changes: &[(Subject, bool)], now: Timestamp) {
    let mut added = BTreeMap::<_, Vec<_>>::new();
    for (subject, is_imposed) in changes {
        record.set(subject.clone(), *is_imposed, now);
        if let (Subject::Denial { scope, what }, false) = (subject, is_imposed)
            && scope.ends_with(OF_RESOURCE)
        {
            record.lift(Subject::Hint { scope: scope.clone(), what: what.clone() });
        }
        if let (Subject::Grant { scope, what }, false) = (subject, is_imposed) {
            added.entry(scope).or_default().push((what, parse(what)));
        }
    }

    let mut replaced = Vec::new();
    for (subject, _) in record.entries() {
        if let Subject::Remainder { scope, withdrawn, what } = subject
            && let Some(added) = added.get(scope).filter(|_| what == NOTHING)
        {
            let grant = parse(withdrawn);
            let parts =
                added.iter().filter(|(_, other)| !intersection(&grant, other).is_empty()).take(REPLACEMENTS_MAX);
            let parts = parts.filter(|_| is_latest_removal(record, scope, withdrawn));
            replaced.extend(parts.map(|(what, _)| (subject.clone(), remainder(scope, withdrawn, what))));
        }
    }
    for (nothing, part) in replaced {
        record.lift(nothing);
        record.impose(part, now);
    }

    // A grant that is not a statement is exempt from earlier withdrawals of all grants of its kind.
    let mut exemptions = Vec::new();
    for subject in record.imposed() {
        if let Subject::Grant { scope, what: wildcard } = subject
            && let Some(added) = added.get(scope).filter(|_| wildcard.starts_with(ANY) && !scope.ends_with(OF_RESOURCE))
        {
            let covered = added.iter().filter(|(_, grant)| includes(&parse(wildcard), grant));
            exemptions.extend(covered.map(|(what, _)| remainder(scope, wildcard, what)));
        }
    }
    exemptions.into_iter().for_each(|part| record.impose(part, now));
}

/// Whether a statement is withdrawn, and none of its remainders is. Otherwise the record would grow quadratically.
fn is_latest_removal(record: &Restrictions, of: &str, statement: &str) -> bool {
    let is_withdrawn =
        |what: &str| record.is_imposed(&Subject::Grant { scope: of.into(), what: what.into() }) == Some(true);
    is_withdrawn(statement)
        && !record.imposed().any(|subject| {
            matches!(subject, Subject::Remainder { scope, withdrawn, what } if scope == of && withdrawn == statement && is_withdrawn(what))
        })
}

/// A grant that includes every `Allow` statement. Withdrawing it leaves only the statements that a scope has afterwards.
pub const ANY_STATEMENT: &str = r#"{"Effect":"Allow"}"#;

/// The remainder of a statement that was removed entirely. It lets [`of_conflicts`] see that removal.
const NOTHING: &str = "";

pub(super) fn remainder(scope: &str, withdrawn: &str, what: &str) -> Subject {
    Subject::Remainder { scope: scope.into(), withdrawn: withdrawn.into(), what: what.into() }
}

/// If two cells have each narrowed a statement, only the part that both have kept remains. Returns the subjects that
/// withdraw the rest. `new` are the entries of the other cell that `own` lacks.
pub fn of_conflicts(own: &Restrictions, new: &Restrictions) -> BTreeSet<Subject> {
    let known = Withdrawals::new(own);
    let mut incoming = BTreeMap::<_, Vec<_>>::new();
    for subject in new.imposed() {
        if let Subject::Remainder { scope, withdrawn, what } = subject {
            incoming.entry((scope, withdrawn)).or_default().push(parse(what));
        }
    }

    let mut subjects = of_mutual_removals(&Withdrawals::new(&own.merge(new)), &Withdrawals::new(new));
    for subject in new.imposed() {
        let Subject::Remainder { scope, withdrawn, what } = subject else { continue };
        let grant = |what: &str| Subject::Grant { scope: scope.clone(), what: what.into() };
        let Some(withdrawal) = known.grants.get(scope).and_then(|grants| grants.get(withdrawn)) else { continue };
        let is_widest = withdrawal.grant.as_object().is_some_and(|fields| fields.len() == 1);
        if is_widest || new.is_imposed(&grant(withdrawn)) == Some(false) {
            continue;
        }

        let theirs = parse(what);
        let parts = known
            .of(scope)
            .flat_map(|one| &one.remainders)
            .filter(|part| withdrawal.remainders.contains(part) || includes(&withdrawal.grant, part));
        let own_parts: Vec<_> = parts.collect();
        let is_kept_by_both = |kept: &&Value| {
            let mut their_parts = incoming.get(&(scope, withdrawn)).into_iter().flatten();
            own_parts.iter().any(|part| includes(part, kept)) && their_parts.any(|part| includes(part, kept))
        };
        for ours in own_parts.iter().copied() {
            let common = intersection(ours, &theirs);
            let both =
                [ours, &theirs].into_iter().filter(|kept| kept.is_object() && !is_kept_by_both(kept)).map(canonical);
            // A part that was changed again has its own entry.
            let is_current =
                |kept: &String| new.get(&grant(kept)).is_none() && own.is_imposed(&grant(kept)) != Some(true);
            for kept in both.filter(is_current) {
                subjects.extend(common.iter().map(|part| remainder(scope, &kept, &canonical(part))));
                // The other cell has not withdrawn what was added to the statement.
                let added = differences(&parse(&kept), &withdrawal.grant);
                subjects.extend(added.iter().map(|part| remainder(scope, &kept, &canonical(part))));
                subjects.insert(grant(&kept));
            }
        }
    }
    subjects
}

/// If two cells have each removed one of two overlapping statements, neither is a remainder of the other any more.
fn of_mutual_removals(all: &Withdrawals, new: &Withdrawals) -> BTreeSet<Subject> {
    let mut subjects = BTreeSet::new();
    for (scope, grants) in &new.grants {
        for (withdrawn, theirs) in grants.iter().filter(|(_, theirs)| theirs.grant.is_object()) {
            let (removed, kept): (Vec<_>, Vec<_>) = theirs.remainders.iter().partition(|part| {
                all.of(scope).any(|ours| ours.grant == **part && ours.remainders.contains(&theirs.grant))
            });
            if !removed.is_empty() {
                subjects.insert(Subject::Grant { scope: scope.clone(), what: withdrawn.clone() });
                let kept = kept.into_iter().filter(|part| part.is_object());
                subjects.extend(kept.map(|part| remainder(scope, withdrawn, &canonical(part))));
            }
        }
    }
    subjects
}

struct Withdrawal {
    grant: Value,
    remainders: Vec<Value>,
}

/// The withdrawn grants and the added denials that are in force, by scope.
#[derive(Default)]
pub struct Withdrawals {
    grants: BTreeMap<String, BTreeMap<String, Withdrawal>>,
    denials: BTreeMap<String, Vec<String>>,
    /// The denials that were removed, each with the scopes that had it.
    lifted: BTreeMap<String, BTreeSet<String>>,
}

impl Withdrawals {
    pub fn new(restrictions: &Restrictions) -> Self {
        let mut all = Self::default();
        // Grants sort before their remainders.
        for subject in restrictions.imposed() {
            if let Subject::Grant { scope, what } = subject {
                let withdrawal = Withdrawal { grant: parse(what), remainders: Vec::new() };
                all.grants.entry(scope.clone()).or_default().insert(what.clone(), withdrawal);
            } else if let Subject::Denial { scope, what } = subject {
                all.denials.entry(scope.clone()).or_default().push(what.clone());
            } else if let Subject::Remainder { scope, withdrawn, what } = subject
                && let Some(withdrawal) = all.grants.get_mut(scope).and_then(|grants| grants.get_mut(withdrawn))
                && !restrictions.is_outdated_remainder(subject)
            {
                withdrawal.remainders.push(parse(what));
            }
        }
        for (subject, entry) in restrictions.entries() {
            if let (Subject::Denial { scope, what }, true) = (subject, entry.is_lifted) {
                all.lifted.entry(what.clone()).or_default().insert(scope.clone());
            }
        }
        all
    }

    pub fn is_lifted_anywhere(&self, denial: &str) -> bool {
        self.lifted.contains_key(denial)
    }

    pub fn is_lifted(&self, scope: &str, denial: &str) -> bool {
        self.lifted.get(denial).is_some_and(|scopes| scopes.contains(scope))
    }

    pub fn is_empty(&self) -> bool {
        self.grants.is_empty() && self.denials.is_empty()
    }

    pub fn grants(&self, scope: &str) -> impl Iterator<Item = &String> {
        self.with_predecessors(scope).flat_map(BTreeMap::keys)
    }

    /// The statements that a scope had after its withdrawals, and has not lost since.
    pub fn kept(&self, scope: &str) -> impl Iterator<Item = String> {
        let all = self.of(scope).flat_map(|one| &one.remainders).map(canonical);
        all.filter(move |kept| self.grants(scope).all(|withdrawn| withdrawn != kept))
    }

    pub fn denials(&self, scope: &str) -> impl Iterator<Item = &String> {
        let own = self.denials.get(scope).map_or(&[][..], Vec::as_slice);
        let earlier = self.denials.get(&predecessors::scope(scope)).into_iter().flatten();
        own.iter().chain(earlier.filter(|denial| !own.contains(denial)))
    }

    /// Whether a grant allows some of a withdrawn one, and was not kept at that time.
    pub fn is_withdrawn(&self, scope: &str, grant: &Value) -> bool {
        self.of(scope)
            .filter(|one| includes(&one.grant, grant) || allows_part_of(grant, &one.grant))
            .any(|one| !one.remainders.iter().any(|rest| includes(rest, grant)))
    }

    /// Whether exactly this statement was withdrawn, and its remainders are among the `present` statements.
    pub fn is_superseded(&self, scope: &str, statement: &Value, present: &BTreeSet<String>) -> bool {
        let withdrawal = self.grants.get(scope).and_then(|grants| grants.get(&canonical(statement)));
        withdrawal.is_some_and(|one| {
            !one.remainders.is_empty() && one.remainders.iter().all(|part| present.contains(&canonical(part)))
        })
    }

    /// The parts of withdrawn statements that are still allowed.
    pub fn remainders(&self, scope: &str, statements: &[Value]) -> Vec<Value> {
        let grants: Vec<_> = statements.iter().map(|statement| parse(&canonical(statement))).collect();
        let all = self.of(scope).flat_map(|one| &one.remainders);

        let kept = all.flat_map(|rest| grants.iter().map(move |grant| (rest, grant))).flat_map(|(rest, grant)| {
            if includes(grant, rest) { vec![rest.clone()] } else { intersection(grant, rest) }
        });

        // The tenant may have added these to a statement before its withdrawal arrived.
        let added = self.of(scope).flat_map(|one| grants.iter().flat_map(|grant| differences(grant, &one.grant)));

        let mut parts = Vec::new();
        for part in kept.chain(added) {
            if !self.is_withdrawn(scope, &part) && !parts.iter().any(|other| includes(other, &part)) {
                parts.push(part);
            }
        }
        parts
    }

    fn of(&self, scope: &str) -> impl Iterator<Item = &Withdrawal> {
        self.with_predecessors(scope).flat_map(BTreeMap::values)
    }

    fn with_predecessors(&self, scope: &str) -> impl Iterator<Item = &BTreeMap<String, Withdrawal>> {
        self.grants.get(scope).into_iter().chain(self.grants.get(&predecessors::scope(scope)))
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "json! unwraps inside")]
mod tests {
    use super::*;
    use serde_json::json;

    /// Records each edit in `history`, and returns the parts of the first statement that a recovery would keep.
    fn recover(history: &[&Value]) -> Vec<Value> {
        let grants = |statement: &Value| [Subject::Grant { scope: "a".into(), what: canonical(statement) }].into();
        let mut record = Restrictions::default();
        for (at, pair) in (1..).zip(history.windows(2)) {
            super::record(&mut record, &between(&grants(pair[0]), &grants(pair[1])), Timestamp(at));
        }

        let withdrawals = Withdrawals::new(&record);
        let first = vec![history[0].clone()];
        if withdrawals.is_withdrawn("a", history[0]) { withdrawals.remainders("a", &first) } else { first }
    }

    fn when(operator: &str, values: impl Into<Value>) -> Value {
        json!({ "Condition": { operator: { "key": values.into() } } })
    }

    fn assert_common_part(one: &Value, other: &Value, common: &Value) {
        let unrelated = json!({ "Rule": "unrelated" });
        for (before, after) in [(one, other), (other, one)] {
            let [recovered] = &recover(&[before, after])[..] else { panic!("{before} was replaced with {after}") };
            assert!(includes(recovered, common) && includes(common, recovered), "{recovered} is not {common}");
            let [again] = &recover(&[before, &unrelated, after])[..] else { panic!("{before} was removed first") };
            assert!(includes(again, common) && includes(common, again), "{again} is not {common}");
            assert!(recover(&[before, &unrelated, after, &unrelated]).is_empty(), "both were removed");
            assert!(recover(&[before, after, &unrelated]).is_empty(), "{after} was removed too");
        }
    }

    #[test]
    fn statement_that_was_narrowed_or_widened_comes_back_narrow() {
        for (wide, narrow) in [
            (when("IpAddress", "10.0.0.0/8"), when("IpAddress", "10.1.2.3")),
            (when("NotIpAddress", "2001:db8:1::/48"), when("NotIpAddress", "2001:db8::/32")),
            (when("StringEquals", ["a", "b"]), when("StringEquals", "a")),
            (when("StringNotEquals", "a"), when("StringNotEquals", ["a", "b"])),
            (when("StringLike", "repo:*:main"), when("StringLike", "repo:app:main")),
            (when("NumericLessThan", 100), when("NumericLessThan", "20")),
            (when("DateGreaterThan", "2026-01-01T00:00:00Z"), when("DateGreaterThan", "2027-01-01T00:00:00Z")),
            (json!({ "Action": "SQS:*" }), json!({ "Action": "sqs:SendMessage" })),
            (json!({ "Principal": { "AWS": ["1", "2"] } }), json!({ "Principal": { "AWS": "arn:aws:iam::1:root" } })),
            (json!({ "Action": "*" }), json!({ "NotAction": "iam:*" })),
            (json!({ "NotAction": "iam:*" }), json!({ "NotAction": ["iam:*", "kms:*"] })),
            (json!({ "NotAction": "iam:*" }), json!({ "Action": "s3:*" })),
            (json!({ "Resource": "data/*.csv" }), json!({ "Resource": "data/new/*.csv" })),
            (json!({ "Resource": "*/home/*" }), json!({ "Resource": "data/home/${aws:username}/*" })),
            (json!({ "Resource": "*/${aws:username}/*" }), json!({ "Resource": "data/${aws:username}/*" })),
            (json!({ "Resource": "202?/*" }), json!({ "Resource": "2026/*" })),
        ] {
            assert!(!includes(&narrow, &wide), "{narrow} includes {wide}");
            assert_common_part(&wide, &narrow, &narrow);
        }
    }

    #[test]
    fn statement_that_was_replaced_comes_back_with_the_common_part() {
        let equals = |values: &[&str]| when("StringEquals", values);
        assert_common_part(&equals(&["a", "b"]), &equals(&["b", "c"]), &equals(&["b"]));

        let resource = |pattern| json!({ "Resource": pattern });
        assert_common_part(&resource("a/b/*"), &resource("a/*.csv"), &resource("a/b/*.csv"));
        assert_common_part(&when("ArnLike", "*:t"), &when("ArnLike", "r:*"), &when("ArnLike", ["r:t", "r:*:t"]));

        let both = json!({ "Condition": { "Bool": { "key": true }, "StringEquals": { "key": "a" } } });
        assert_common_part(&when("Bool", true), &equals(&["a"]), &both);

        let account = json!({ "Principal": { "AWS": "arn:aws:iam::1:root" } });
        let user = json!({ "Principal": { "AWS": ["arn:aws:iam::1:user/a", "arn:aws:iam::1:user/a ID"] } });
        let mut delegated = account.clone();
        delegated["Condition"] = json!({ "ArnEquals": { "aws:PrincipalArn": "arn:aws:iam::1:user/a" } });
        assert_common_part(&account, &user, &delegated);
    }

    #[test]
    fn parts_that_two_cells_have_both_kept_do_not_conflict() {
        let grant = |action| Subject::Grant {
            scope: "a".into(),
            what: canonical(&json!({ "Action": action, "Effect": "Allow" })),
        };
        let [own, other] = [1, 2].map(|at| {
            let mut all = Restrictions::default();
            record(&mut all, &between(&[grant("*")].into(), &[grant("s3:*"), grant("sqs:*")].into()), Timestamp(at));
            all
        });

        assert_eq!(of_conflicts(&own, &other.newer_than(&own)), BTreeSet::new());
    }

    #[test]
    fn statement_without_an_evident_common_part_is_left_out() {
        for (before, after) in [
            (when("IpAddress", "10.0.0.0/8"), when("IpAddress", "11.0.0.0/8")),
            (when("Bool", true), json!({ "Condition": { "Bool": { "KEY": true } } })),
            (when("StringEquals", "ab"), when("StringEquals", "a*")),
            (json!({ "Action": "IAM:GetUser" }), json!({ "NotAction": "iam:*" })),
            (json!({ "Resource": "aba" }), json!({ "Resource": "ab*ba" })),
            (json!({ "Principal": { "AWS": "1" } }), json!({ "Principal": { "AWS": "arn:aws:iam::2:user/a" } })),
        ] {
            assert!(recover(&[&before, &after]).is_empty(), "{before} was replaced with {after}");
        }
    }
}
