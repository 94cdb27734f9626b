//! Works out which access a change withdraws, and which older grants that affects.

use super::statements::{canonical, includes, overlaps, parse};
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
    let mut changes: Vec<_> = added.map(|one| (one.clone(), matches!(one, Subject::Denial { .. }))).collect();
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
        for (what, _) in others().filter(|(_, other)| includes(&grant, other) || overlaps(&grant, other)) {
            let rest = Subject::Remainder { scope: scope.clone(), withdrawn: withdrawn.clone(), what: (*what).clone() };
            changes.push((rest, true));
        }
    }
    changes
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
            .any(|one| overlaps(&one.grant, grant) && !one.remainders.iter().any(|rest| includes(rest, grant)))
    }

    /// The parts of withdrawn statements that are still allowed.
    pub fn remainders(&self, scope: &str, statements: &[Value]) -> Vec<Value> {
        let grants: Vec<_> = statements.iter().map(|statement| parse(&canonical(statement))).collect();
        let all = self.of(scope).flat_map(|one| &one.remainders);
        let parts = all.filter(|rest| grants.iter().any(|grant| includes(grant, rest)));
        parts.filter(|rest| !self.is_withdrawn(scope, rest)).cloned().collect()
    }

    fn of(&self, scope: &str) -> impl Iterator<Item = &Withdrawal> {
        self.grants.get(scope).into_iter().flat_map(BTreeMap::values)
    }
}
