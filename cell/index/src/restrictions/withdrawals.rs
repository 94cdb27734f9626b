//! Works out which access a change withdraws, and which older grants that affects.

use super::statements::{allows_part_of, canonical, differences, includes, intersection, parse};
use bulkhead_model::restrictions::{Restrictions, Subject};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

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
        changes.push((subject.clone(), matches!(subject, Subject::Denial { .. })));
        if let Subject::Grant { scope, what } = subject {
            changes.push((remainder(scope, what, NOTHING), false));
        }
    }

    for removed in before.difference(after) {
        let Subject::Grant { scope, what: withdrawn } = removed else {
            changes.push((removed.clone(), false));
            continue;
        };
        let grant = parse(withdrawn);
        let others = || remaining.get(scope).into_iter().flatten();
        if others().any(|(_, other)| includes(other, &grant)) {
            continue;
        }

        changes.push((removed.clone(), true));
        let parts = others().filter(|(_, other)| includes(&grant, other) || allows_part_of(other, &grant));
        let mut parts: Vec<_> = parts.map(|(what, _)| what.as_str()).collect();
        if parts.is_empty() && grant.is_object() {
            parts.push(NOTHING);
        }
        changes.extend(parts.into_iter().map(|what| (remainder(scope, withdrawn, what), true)));
    }
    changes
}

/// A grant that includes every `Allow` statement. Withdrawing it leaves only the statements that a scope has afterwards.
pub const ANY_STATEMENT: &str = r#"{"Effect":"Allow"}"#;

/// The remainder of a statement that was removed entirely. It lets [`of_conflicts`] see that removal.
const NOTHING: &str = "";

fn remainder(scope: &str, withdrawn: &str, what: &str) -> Subject {
    Subject::Remainder { scope: scope.into(), withdrawn: withdrawn.into(), what: what.into() }
}

/// If two cells have each narrowed a statement, only the part that both have kept remains. Returns the subjects that
/// withdraw the rest. `new` are the entries of the other cell that `own` lacks.
pub fn of_conflicts(own: &Restrictions, new: &Restrictions) -> BTreeSet<Subject> {
    let known = Withdrawals::new(own);
    let mut subjects = BTreeSet::new();
    for subject in new.imposed() {
        let Subject::Remainder { scope, withdrawn, what } = subject else { continue };
        let grant = |what: &str| Subject::Grant { scope: scope.clone(), what: what.into() };
        let Some(withdrawal) = known.grants.get(scope).and_then(|grants| grants.get(withdrawn)) else { continue };
        if withdrawn == ANY_STATEMENT || new.is_imposed(&grant(withdrawn)) == Some(false) {
            continue;
        }

        let theirs = parse(what);
        let parts = known
            .of(scope)
            .flat_map(|one| &one.remainders)
            .filter(|part| withdrawal.remainders.contains(part) || includes(&withdrawal.grant, part));
        for ours in parts.filter(|ours| **ours != theirs) {
            let common = intersection(ours, &theirs).map(|common| canonical(&common));
            let both = [ours, &theirs].into_iter().filter(|kept| kept.is_object()).map(canonical);
            // A part that was changed again has its own entry.
            let is_current =
                |kept: &String| new.get(&grant(kept)).is_none() && own.is_imposed(&grant(kept)) != Some(true);
            for kept in both.filter(is_current) {
                subjects.extend(common.as_deref().map(|common| remainder(scope, &kept, common)));
                // The other cell has not withdrawn what was added to the statement.
                let added = differences(&parse(&kept), &withdrawal.grant);
                subjects.extend(added.iter().map(|part| remainder(scope, &kept, &canonical(part))));
                subjects.insert(grant(&kept));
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
            {
                // The grant may have been given and withdrawn again since.
                let grant = Subject::Grant { scope: scope.clone(), what: withdrawn.clone() };
                if restrictions.get(subject) >= restrictions.get(&grant) {
                    withdrawal.remainders.push(parse(what));
                }
            }
        }
        all
    }

    pub fn is_empty(&self) -> bool {
        self.grants.is_empty() && self.denials.is_empty()
    }

    pub fn denials(&self, scope: &str) -> impl Iterator<Item = &String> {
        self.denials.get(scope).into_iter().flatten()
    }

    pub fn is_withdrawn(&self, scope: &str, grant: &Value) -> bool {
        self.of(scope)
            .any(|one| includes(&one.grant, grant) && !one.remainders.iter().any(|rest| includes(rest, grant)))
    }

    /// Whether a statement allows some of a withdrawn one, and was not kept at that time.
    pub fn is_partly_withdrawn(&self, scope: &str, grant: &Value) -> bool {
        self.of(scope)
            .any(|one| allows_part_of(grant, &one.grant) && !one.remainders.iter().any(|rest| includes(rest, grant)))
    }

    /// The parts of withdrawn statements that are still allowed.
    pub fn remainders(&self, scope: &str, statements: &[Value]) -> Vec<Value> {
        let grants: Vec<_> = statements.iter().map(|statement| parse(&canonical(statement))).collect();
        let all = self.of(scope).flat_map(|one| &one.remainders);

        let kept = all.flat_map(|rest| grants.iter().map(move |grant| (rest, grant))).filter_map(|(rest, grant)| {
            if includes(grant, rest) { Some(rest.clone()) } else { intersection(grant, rest) }
        });

        // The tenant may have added these to a statement before its withdrawal arrived.
        let added = self
            .of(scope)
            .flat_map(|one| grants.iter().flat_map(|grant| differences(grant, &one.grant)))
            .filter(|part| !self.is_partly_withdrawn(scope, part));

        let mut parts = Vec::new();
        for part in kept.chain(added) {
            if !self.is_withdrawn(scope, &part) && !parts.iter().any(|other| includes(other, &part)) {
                parts.push(part);
            }
        }
        parts
    }

    fn of(&self, scope: &str) -> impl Iterator<Item = &Withdrawal> {
        self.grants.get(scope).into_iter().flat_map(BTreeMap::values)
    }
}
