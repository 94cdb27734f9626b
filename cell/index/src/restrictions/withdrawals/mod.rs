//! Works out which access a change withdraws, and which older grants that affects.
//!
//! The withdrawal of a statement is one `Remainder` entry, which lists the overlapping statements that the scope has
//! kept. If two cells narrow a statement differently, there are two entries, and both apply. The withdrawal of all grants
//! of a kind has one entry for each exception instead, and only its latest instance applies. A statement that was
//! removed entirely can get such exceptions later.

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
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How many statements of one request can replace a statement that was removed earlier.
const REPLACEMENTS_MAX: usize = 4;
/// How often the statements of one policy are split. Parts that need more are left out.
const SPLITS_MAX: usize = 1024;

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
        // Any new statement may allow the same buckets and topics to send.
        if grant.is_object() && (scope.starts_with("queue ") || scope.starts_with("topic ")) {
            parts.extend(
                others().filter(|(what, other)| other.is_object() && is_new(what)).map(|(what, _)| what.as_str()),
            );
        }
        if is_single_statement(&grant) {
            changes.push((withdrawal(scope, withdrawn, parts.into_iter().map(String::from)), true));
        } else {
            changes
                .extend(BTreeSet::from_iter(parts).into_iter().map(|what| (remainder(scope, withdrawn, what), true)));
        }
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

    // Granting or withdrawing a statement again replaces its known withdrawals.
    let changed = BTreeMap::from_iter(changes.iter().map(|(subject, is_imposed)| (subject, *is_imposed)));
    let replaced = record.imposed().filter(|subject| {
        let is_withdrawn = withdrawn_grant(subject).and_then(|grant| changed.get(&grant).copied());
        is_withdrawn.is_some_and(|is_withdrawn| !is_withdrawn || !changed.contains_key(subject))
    });
    Vec::from_iter(replaced.cloned()).into_iter().for_each(|subject| record.lift(subject));

    let mut exceptions = Vec::new();
    for subject in record.imposed() {
        if let Subject::Remainder { scope, withdrawn, what } = subject
            && let Some(added) = added.get(scope).filter(|_| what == NOTHING)
        {
            let grant = parse(withdrawn);
            let parts =
                added.iter().filter(|(_, other)| !intersection(&grant, other).is_empty()).take(REPLACEMENTS_MAX);
            let parts = parts.filter(|_| is_latest_removal(record, scope, withdrawn));
            exceptions.extend(parts.map(|(what, _)| remainder(scope, withdrawn, what)));
        }
    }

    // A grant that is not a statement is exempt from earlier withdrawals of all grants of its kind.
    for subject in record.imposed() {
        if let Subject::Grant { scope, what: wildcard } = subject
            && let Some(added) = added.get(scope).filter(|_| wildcard.starts_with(ANY) && !scope.ends_with(OF_RESOURCE))
        {
            let covered = added.iter().filter(|(_, grant)| includes(&parse(wildcard), grant));
            exceptions.extend(covered.map(|(what, _)| remainder(scope, wildcard, what)));
        }
    }
    exceptions.into_iter().for_each(|part| record.impose(part, now));
}

/// Whether none of a statement's replacements is withdrawn. Otherwise the record would grow quadratically.
fn is_latest_removal(record: &Restrictions, scope: &str, statement: &str) -> bool {
    replacements(record, scope, statement)
        .all(|what| record.is_imposed(&Subject::Grant { scope: scope.into(), what }) != Some(true))
}

/// The exceptions to the removal of a statement.
fn replacements(record: &Restrictions, of: &str, statement: &str) -> impl Iterator<Item = String> {
    record.imposed().filter_map(move |subject| {
        let Subject::Remainder { scope, withdrawn, what } = subject else { return None };
        (scope == of && withdrawn == statement && what.starts_with('{')).then(|| what.clone())
    })
}

/// The kept statements of one that was removed entirely.
const NOTHING: &str = "[]";

/// A grant that includes every `Allow` statement. Withdrawing it leaves only the statements that a scope has afterwards.
pub const ANY_STATEMENT: &str = r#"{"Effect":"Allow"}"#;

/// The grants that stand for all statements or rules have only one field.
fn is_single_statement(grant: &Value) -> bool {
    grant.as_object().is_some_and(|fields| fields.len() > 1)
}

fn withdrawal(scope: &str, statement: &str, kept: impl IntoIterator<Item = String>) -> Subject {
    remainder(scope, statement, &format!("[{}]", Vec::from_iter(BTreeSet::from_iter(kept)).join(",")))
}

/// If the subject is the withdrawal of a statement, returns that statement.
pub(super) fn withdrawn_grant(subject: &Subject) -> Option<Subject> {
    let Subject::Remainder { scope, withdrawn, what } = subject else { return None };
    what.starts_with('[').then(|| Subject::Grant { scope: scope.clone(), what: withdrawn.clone() })
}

/// Whether the subject is an exception to a withdrawal that a later one has replaced.
pub fn is_outdated(record: &Restrictions, subject: &Subject) -> bool {
    let Subject::Remainder { scope, withdrawn, what } = subject else { return false };
    !what.starts_with('[')
        && record.get(subject) < record.get(&Subject::Grant { scope: scope.clone(), what: withdrawn.clone() })
}

pub(super) fn remainder(scope: &str, withdrawn: &str, what: &str) -> Subject {
    Subject::Remainder { scope: scope.into(), withdrawn: withdrawn.into(), what: what.into() }
}

/// If two cells have each removed one of two overlapping statements, neither is a remainder of the other any more.
/// `all` includes the `new` entries of the other cell.
pub fn of_mutual_removals(all: &Restrictions, new: &Restrictions) -> BTreeSet<Subject> {
    let all = Withdrawals::new(all);
    let mut subjects = BTreeSet::new();
    for (scope, withdrawals) in &Withdrawals::new(new).grants {
        for theirs in withdrawals.iter().filter(|theirs| is_single_statement(&theirs.grant)) {
            let (removed, kept): (Vec<_>, Vec<_>) = theirs.remainders.iter().partition(|part| {
                all.of(scope).any(|ours| ours.grant == **part && ours.remainders.contains(&theirs.grant))
            });
            if !removed.is_empty() {
                subjects.insert(withdrawal(scope, &theirs.text, kept.into_iter().map(canonical)));
            }
        }
    }
    subjects
}

/// If two cells have each removed a statement, the later entry hides the other. Returns withdrawals that keep only the
/// replacements in `new`, for the `repeated` removals that have any.
pub fn of_repeated_removals(repeated: &Restrictions, new: &Restrictions) -> Vec<Subject> {
    let mut subjects = Vec::new();
    for subject in repeated.imposed() {
        if let Subject::Grant { scope, what } = subject
            && replacements(new, scope, what).next().is_some()
        {
            subjects.push(withdrawal(scope, what, replacements(new, scope, what)));
        }
    }
    subjects
}

struct Withdrawal {
    /// Whether later entries can add remainders.
    takes_exceptions: bool,
    text: String,
    grant: Value,
    remainders: Vec<Value>,
}

impl Withdrawal {
    /// Whether a grant allows some of the withdrawn one, and was not kept at that time.
    fn affects(&self, grant: &Value) -> bool {
        (includes(&self.grant, grant) || allows_part_of(grant, &self.grant))
            && !self.remainders.iter().any(|rest| includes(rest, grant))
    }
}

/// The withdrawn grants and the added denials that are in force, by scope.
#[derive(Default)]
pub struct Withdrawals {
    grants: BTreeMap<String, Vec<Withdrawal>>,
    denials: BTreeMap<String, Vec<String>>,
    /// The denials that were removed, each with the scopes that had it.
    lifted: BTreeMap<String, BTreeSet<String>>,
}

impl Withdrawals {
    pub fn new(restrictions: &Restrictions) -> Self {
        let mut all = Self::default();
        // A statement that was granted again is exempt from the other withdrawals of the request that had removed it.
        let mut restored = BTreeMap::<_, Vec<_>>::new();
        for (subject, entry) in restrictions.entries().filter(|(_, entry)| entry.is_lifted) {
            if let Subject::Denial { scope, what } = subject {
                all.lifted.entry(what.clone()).or_default().insert(scope.clone());
            } else if let Subject::Grant { scope, what } = subject {
                restored
                    .entry((scope, Some(entry.imposed)))
                    .or_default()
                    .extend(Some(parse(what)).filter(is_single_statement));
            }
        }

        let statements = BTreeSet::from_iter(restrictions.imposed().filter_map(withdrawn_grant));
        let new = |text: &String, remainders, takes_exceptions| Withdrawal {
            takes_exceptions,
            text: text.clone(),
            grant: parse(text),
            remainders,
        };

        // Grants sort before their remainders.
        for subject in restrictions.imposed().filter(|one| !statements.contains(one) && !is_outdated(restrictions, one))
        {
            if let Subject::Grant { scope, what } = subject {
                all.grants.entry(scope.clone()).or_default().push(new(what, Vec::new(), true));
            } else if let Subject::Denial { scope, what } = subject {
                all.denials.entry(scope.clone()).or_default().push(what.clone());
            } else if let Subject::Remainder { scope, withdrawn, what } = subject {
                let known = all.grants.entry(scope.clone()).or_default();
                match (parse(what), known.iter_mut().find(|one| one.takes_exceptions && one.text == *withdrawn)) {
                    (Value::Array(mut kept), _) => {
                        let imposed = restrictions.get(subject).map(|entry| entry.imposed);
                        kept.extend(restored.get(&(scope, imposed)).into_iter().flatten().cloned());
                        known.push(new(withdrawn, kept, what == NOTHING));
                    }
                    (exception, Some(withdrawal)) => withdrawal.remainders.push(exception),
                    (_, None) => {}
                }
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
        self.of(scope).map(|one| &one.text)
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

    pub fn is_withdrawn(&self, scope: &str, grant: &Value) -> bool {
        self.of(scope).any(|one| one.affects(grant))
    }

    /// Whether exactly this statement was withdrawn, and its remainders are among the `present` statements.
    pub fn is_superseded(&self, scope: &str, statement: &Value, present: &BTreeSet<String>) -> bool {
        self.of(scope).filter(|one| one.text == canonical(statement)).any(|one| {
            !one.remainders.is_empty() && one.remainders.iter().all(|part| present.contains(&canonical(part)))
        })
    }

    /// The parts of withdrawn statements that are still allowed.
    pub fn remainders(&self, scope: &str, statements: &[Value]) -> Vec<Value> {
        let mut pending = VecDeque::from_iter(statements.iter().map(|statement| parse(&canonical(statement))));
        let mut seen = BTreeSet::new();
        let mut parts = Vec::new();

        while let Some(part) = pending.pop_front().filter(|_| seen.len() < SPLITS_MAX) {
            if !seen.insert(part.to_string()) || parts.iter().any(|other| includes(other, &part)) {
                continue;
            }
            // A withdrawal of the whole part splits it exactly, so it goes first.
            let affecting = || self.of(scope).filter(|one| one.affects(&part));
            match affecting().find(|one| includes(&one.grant, &part)).or_else(|| affecting().next()) {
                Some(withdrawal) => pending.extend(self.split(scope, &part, withdrawal)),
                None => parts.push(part),
            }
        }
        parts
    }

    /// The parts of a grant that one withdrawal leaves.
    fn split(&self, scope: &str, grant: &Value, withdrawal: &Withdrawal) -> Vec<Value> {
        let mut known = Vec::from_iter(&withdrawal.remainders);
        // A wildcard cannot exclude anything, but other statements may describe some of its rest.
        if !includes(&withdrawal.grant, grant) {
            known.extend(self.of(scope).flat_map(|one| &one.remainders));
        }

        let kept = known
            .into_iter()
            .flat_map(|rest| if includes(grant, rest) { vec![rest.clone()] } else { intersection(grant, rest) });
        kept.chain(differences(grant, &withdrawal.grant)).filter(|part| !withdrawal.affects(part)).collect()
    }

    fn of(&self, scope: &str) -> impl Iterator<Item = &Withdrawal> {
        self.grants.get(scope).into_iter().chain(self.grants.get(&predecessors::scope(scope))).flatten()
    }
}

#[cfg(test)]
mod tests;
