//! Determines which access a change withdraws, and which older grants the withdrawal affects. Withdrawals are recorded
//! as restrictions, so that a restore or failover cannot undo them. A restriction is imposed when access is removed,
//! and lifted when it is granted again. Its scope identifies the resource.
//!
//! A remainder, or exception, is a part of a withdrawn grant that is still allowed. There are two ways to record
//! remainders:
//!
//! - The withdrawal of a policy statement is one `Remainder` entry, which lists the overlapping statements that the
//!   resource has kept. If two cells narrow a statement differently, there are two entries, and both apply.
//! - The withdrawal of all grants of a kind has a separate entry for each exception. If the withdrawal is repeated, its
//!   earlier exceptions no longer apply. A statement that was removed entirely can later get such exceptions too.

use super::{
    attributes::RESOURCE_TAGS_SUFFIX,
    inherited::StatementSource,
    predecessors,
    statements::{
        WILDCARD_PREFIX, allows_part_of, canonical_text, differences, grant_covers, intersection, parse_grant,
    },
};
use bulkhead_model::{
    Timestamp,
    restrictions::{Restriction, Restrictions},
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The maximum number of new statements in one request that are recorded as exceptions to the earlier removal of a
/// statement.
const REPLACEMENTS_MAX: usize = 4;
/// The maximum number of parts that are examined when the statements of one policy are narrowed. Any further parts are
/// dropped, which can only remove access.
const SPLITS_MAX: usize = 1024;

/// Returns the restrictions to add (true) or remove (false) when the grants and denials in `before` are replaced with
/// those in `after`.
pub fn diff(before: &BTreeSet<Restriction>, after: &BTreeSet<Restriction>) -> Vec<(Restriction, bool)> {
    let mut remaining_grants = BTreeMap::<_, Vec<_>>::new();
    for subject in after {
        if let Restriction::Grant { scope, description: detail } = subject {
            remaining_grants.entry(scope).or_default().push((detail, parse_grant(detail)));
        }
    }

    let added_subjects = after.difference(before);
    let mut changes = Vec::new();
    for subject in added_subjects {
        changes.push((subject.clone(), matches!(subject, Restriction::Denial { .. } | Restriction::Hint { .. })));
    }

    // If an identity's groups or managed policies have changed, record its unchanged denials again. It may now get them
    // from a different group or policy, and they must stay in force even if a recovery loses that one.
    let mut identities = BTreeSet::new();
    for subject in before.symmetric_difference(after) {
        if let Restriction::Denial { scope, .. } = subject {
            identities.extend(StatementSource::parse_identity_id(scope));
        }
    }

    let is_of_changed_identity = |subject: &&Restriction| matches!(subject, Restriction::Denial { scope, .. } if identities.contains(&scope[..]));
    changes.extend(before.intersection(after).filter(is_of_changed_identity).map(|subject| (subject.clone(), true)));

    for removed_subject in before.difference(after) {
        let Restriction::Grant { scope, description: withdrawn } = removed_subject else {
            changes.push((removed_subject.clone(), false));
            continue;
        };

        let grant = parse_grant(withdrawn);
        let other_grants = || remaining_grants.get(scope).into_iter().flatten();
        // A statement that was replaced with a wider one withdraws nothing. If only a statement that already existed
        // covers it, record the withdrawal anyway, because another cell may have removed that statement.
        let is_new =
            |detail: &str| !before.contains(&Restriction::Grant { scope: scope.clone(), description: detail.into() });
        if other_grants().any(|(detail, other)| grant_covers(other, &grant) && is_new(detail)) {
            continue;
        }

        changes.push((removed_subject.clone(), true));
        let parts = other_grants().filter(|(_, other)| {
            grant_covers(&grant, other) || grant_covers(other, &grant) || !intersection(other, &grant).is_empty()
        });
        let mut parts: Vec<_> = parts.map(|(detail, _)| detail.as_str()).collect();

        // For queues and topics, keep every new statement, even without a provable overlap. Any of them may allow the
        // same buckets and topics to send messages.
        if grant.is_object() && (scope.starts_with("queue ") || scope.starts_with("topic ")) {
            parts.extend(
                other_grants()
                    .filter(|(detail, other)| other.is_object() && is_new(detail))
                    .map(|(detail, _)| detail.as_str()),
            );
        }

        if is_single_statement(&grant) {
            changes.push((withdrawal(scope, withdrawn, parts.into_iter().map(String::from)), true));
        } else {
            changes.extend(
                BTreeSet::from_iter(parts).into_iter().map(|detail| (remainder(scope, withdrawn, detail), true)),
            );
        }
    }

    changes
}

/// Applies `changes`, which are the restrictions to add (true) or remove (false). A new statement is also recorded as
/// an exception to the overlapping statements that were removed entirely, because tenants often edit a policy by
/// deleting it and setting another.
pub fn record_changes(restrictions: &mut Restrictions, changes: &[(Restriction, bool)], now: Timestamp) {
    let mut added_grants = BTreeMap::<_, Vec<_>>::new();
    for (subject, is_imposed) in changes {
        restrictions.set(subject.clone(), *is_imposed, now);
        if let (Restriction::Denial { scope, description: detail }, false) = (subject, is_imposed)
            && scope.ends_with(RESOURCE_TAGS_SUFFIX)
        {
            restrictions.lift(Restriction::Hint { scope: scope.clone(), description: detail.clone() });
        }

        if let (Restriction::Grant { scope, description: detail }, false) = (subject, is_imposed) {
            added_grants.entry(scope).or_default().push((detail, parse_grant(detail)));
        }
    }

    // Granting or withdrawing a statement again replaces its recorded withdrawals.
    let changes_by_subject = BTreeMap::from_iter(changes.iter().map(|(subject, is_imposed)| (subject, *is_imposed)));
    let replaced_withdrawals = restrictions.imposed().filter(|subject| {
        let is_withdrawn = withdrawn_grant(subject).and_then(|grant| changes_by_subject.get(&grant).copied());
        is_withdrawn.is_some_and(|is_withdrawn| !is_withdrawn || !changes_by_subject.contains_key(subject))
    });
    Vec::from_iter(replaced_withdrawals.cloned()).into_iter().for_each(|subject| restrictions.lift(subject));

    let mut exceptions = Vec::new();
    for subject in restrictions.imposed() {
        if let Restriction::Remainder { scope, withdrawn, description: detail } = subject
            && let Some(scope_grants) = added_grants.get(scope).filter(|_| detail == NO_KEPT_STATEMENTS)
        {
            let grant = parse_grant(withdrawn);
            let parts =
                scope_grants.iter().filter(|(_, other)| !intersection(&grant, other).is_empty()).take(REPLACEMENTS_MAX);
            let parts = parts.filter(|_| is_latest_removal(restrictions, scope, withdrawn));
            exceptions.extend(parts.map(|(detail, _)| remainder(scope, withdrawn, detail)));
        }
    }

    // A new grant that is not a policy statement, such as an ACL entry, becomes an exception to earlier wildcard
    // withdrawals that cover it.
    for subject in restrictions.imposed() {
        if let Restriction::Grant { scope, description: wildcard } = subject
            && let Some(scope_grants) = added_grants
                .get(scope)
                .filter(|_| wildcard.starts_with(WILDCARD_PREFIX) && !scope.ends_with(RESOURCE_TAGS_SUFFIX))
        {
            let covered_grants = scope_grants.iter().filter(|(_, grant)| grant_covers(&parse_grant(wildcard), grant));
            exceptions.extend(covered_grants.map(|(detail, _)| remainder(scope, wildcard, detail)));
        }
    }

    exceptions.into_iter().for_each(|part| restrictions.impose(part, now));
}

/// Whether none of the statements that replaced this removed statement has been withdrawn in turn. Only such removals
/// get new exceptions, because repeated edits would otherwise add a quadratic number of entries.
fn is_latest_removal(restrictions: &Restrictions, scope: &str, statement: &str) -> bool {
    replacements(restrictions, scope, statement).all(|detail| {
        restrictions.is_imposed(&Restriction::Grant { scope: scope.into(), description: detail }) != Some(true)
    })
}

/// Returns the statements that were recorded as exceptions to the removal of `statement`.
fn replacements(restrictions: &Restrictions, target_scope: &str, statement: &str) -> impl Iterator<Item = String> {
    restrictions.imposed().filter_map(move |subject| {
        let Restriction::Remainder { scope, withdrawn, description: detail } = subject else { return None };
        (scope == target_scope && withdrawn == statement && detail.starts_with('{')).then(|| detail.clone())
    })
}

/// The list of kept statements for a statement that was removed entirely.
const NO_KEPT_STATEMENTS: &str = "[]";

/// A wildcard grant that covers every `Allow` statement. Withdrawing it removes all statements of a scope, except those
/// recorded as exceptions.
pub const ANY_STATEMENT: &str = r#"{"Effect":"Allow"}"#;

/// Whether the grant is an actual statement, and not a wildcard for all statements or rules. Such wildcards have only
/// one field.
fn is_single_statement(grant: &Value) -> bool {
    grant.as_object().is_some_and(|fields| fields.len() > 1)
}

fn withdrawal(scope: &str, statement: &str, kept_statements: impl IntoIterator<Item = String>) -> Restriction {
    remainder(scope, statement, &format!("[{}]", Vec::from_iter(BTreeSet::from_iter(kept_statements)).join(",")))
}

/// If the subject is the withdrawal of a statement, returns that statement.
pub(super) fn withdrawn_grant(subject: &Restriction) -> Option<Restriction> {
    let Restriction::Remainder { scope, withdrawn, description: detail } = subject else { return None };
    detail.starts_with('[').then(|| Restriction::Grant { scope: scope.clone(), description: withdrawn.clone() })
}

/// Whether the subject is an exception that no longer applies, because the same grant was withdrawn again later.
pub fn is_outdated_exception(restrictions: &Restrictions, subject: &Restriction) -> bool {
    let Restriction::Remainder { scope, withdrawn, description: detail } = subject else { return false };
    !detail.starts_with('[')
        && restrictions.get(subject)
            < restrictions.get(&Restriction::Grant { scope: scope.clone(), description: withdrawn.clone() })
}

pub(super) fn remainder(scope: &str, withdrawn: &str, detail: &str) -> Restriction {
    Restriction::Remainder { scope: scope.into(), withdrawn: withdrawn.into(), description: detail.into() }
}

/// Handles two overlapping statements of which two cells have each removed a different one. Each cell has recorded the
/// other statement as kept, which is no longer true. Returns corrected withdrawals. `merged` must already include
/// `new`, the entries from the other cell.
pub fn resolve_mutual_removals(merged: &Restrictions, new: &Restrictions) -> BTreeSet<Restriction> {
    let merged = Withdrawals::new(merged);
    let mut subjects = BTreeSet::new();
    for (scope, withdrawals) in &Withdrawals::new(new).grants {
        for remote in withdrawals.iter().filter(|remote| is_single_statement(&remote.grant)) {
            let (removed_parts, kept_parts): (Vec<_>, Vec<_>) = remote.remainders.iter().partition(|part| {
                merged.in_scope(scope).any(|local| local.grant == **part && local.remainders.contains(&remote.grant))
            });
            if !removed_parts.is_empty() {
                subjects.insert(withdrawal(scope, &remote.text, kept_parts.into_iter().map(canonical_text)));
            }
        }
    }

    subjects
}

/// Handles statements that two cells have both removed, so that the later entry has replaced the earlier one. For each
/// removal in `repeated` that has replacement statements in `new`, returns a withdrawal that keeps only those
/// replacements.
pub fn resolve_repeated_removals(repeated: &Restrictions, new: &Restrictions) -> Vec<Restriction> {
    let mut subjects = Vec::new();
    for subject in repeated.imposed() {
        if let Restriction::Grant { scope, description: detail } = subject
            && replacements(new, scope, detail).next().is_some()
        {
            subjects.push(withdrawal(scope, detail, replacements(new, scope, detail)));
        }
    }

    subjects
}

struct Withdrawal {
    /// Whether later entries can add remainders.
    accepts_exceptions: bool,
    text: String,
    grant: Value,
    remainders: Vec<Value>,
}

impl Withdrawal {
    /// Whether `grant` allows some of the withdrawn access, and is not covered by one of the remainders.
    fn affects(&self, grant: &Value) -> bool {
        (grant_covers(&self.grant, grant) || allows_part_of(grant, &self.grant))
            && !self.remainders.iter().any(|remainder| grant_covers(remainder, grant))
    }
}

/// The withdrawn grants and the added denials that are in force, by scope.
#[derive(Default)]
pub struct Withdrawals {
    grants: BTreeMap<String, Vec<Withdrawal>>,
    denials: BTreeMap<String, Vec<String>>,
    /// The denials that were removed, each with the scopes that had it.
    lifted_denials: BTreeMap<String, BTreeSet<String>>,
}

impl Withdrawals {
    pub fn new(restrictions: &Restrictions) -> Self {
        let mut withdrawals = Self::default();
        // If one request removed several statements and one of them was later granted again, the other withdrawals of
        // that request must not remove it. Entries of the same request have the same timestamp.
        let mut restored_statements = BTreeMap::<_, Vec<_>>::new();
        for (subject, entry) in restrictions.entries().filter(|(_, entry)| entry.is_lifted) {
            if let Restriction::Denial { scope, description: detail } = subject {
                withdrawals.lifted_denials.entry(detail.clone()).or_default().insert(scope.clone());
            } else if let Restriction::Grant { scope, description: detail } = subject {
                restored_statements
                    .entry((scope, Some(entry.imposed_at)))
                    .or_default()
                    .extend(Some(parse_grant(detail)).filter(is_single_statement));
            }
        }

        let withdrawn_statements = BTreeSet::from_iter(restrictions.imposed().filter_map(withdrawn_grant));
        let new_withdrawal = |text: &String, remainders, accepts_exceptions| Withdrawal {
            accepts_exceptions,
            text: text.clone(),
            grant: parse_grant(text),
            remainders,
        };

        // `Grant` entries sort before `Remainder` entries, so each withdrawal is added before its exceptions.
        for subject in restrictions
            .imposed()
            .filter(|subject| !withdrawn_statements.contains(subject) && !is_outdated_exception(restrictions, subject))
        {
            if let Restriction::Grant { scope, description: detail } = subject {
                withdrawals.grants.entry(scope.clone()).or_default().push(new_withdrawal(detail, Vec::new(), true));
            } else if let Restriction::Denial { scope, description: detail } = subject {
                withdrawals.denials.entry(scope.clone()).or_default().push(detail.clone());
            } else if let Restriction::Remainder { scope, withdrawn, description: detail } = subject {
                let scope_withdrawals = withdrawals.grants.entry(scope.clone()).or_default();
                match (
                    parse_grant(detail),
                    scope_withdrawals
                        .iter_mut()
                        .find(|existing| existing.accepts_exceptions && existing.text == *withdrawn),
                ) {
                    (Value::Array(mut kept_statements), _) => {
                        let imposed_at = restrictions.get(subject).map(|entry| entry.imposed_at);
                        kept_statements
                            .extend(restored_statements.get(&(scope, imposed_at)).into_iter().flatten().cloned());
                        scope_withdrawals.push(new_withdrawal(
                            withdrawn,
                            kept_statements,
                            detail == NO_KEPT_STATEMENTS,
                        ));
                    }
                    (exception, Some(withdrawal)) => withdrawal.remainders.push(exception),
                    (_, None) => {}
                }
            }
        }

        withdrawals
    }

    pub fn is_lifted_anywhere(&self, denial: &str) -> bool {
        self.lifted_denials.contains_key(denial)
    }

    pub fn is_lifted(&self, scope: &str, denial: &str) -> bool {
        self.lifted_denials.get(denial).is_some_and(|scopes| scopes.contains(scope))
    }

    pub fn is_empty(&self) -> bool {
        self.grants.is_empty() && self.denials.is_empty()
    }

    pub fn withdrawn_grants(&self, scope: &str) -> impl Iterator<Item = &String> {
        self.in_scope(scope).map(|withdrawal| &withdrawal.text)
    }

    /// Returns the statements that the scope's withdrawals have kept, and that were not withdrawn later.
    pub fn kept_statements(&self, scope: &str) -> impl Iterator<Item = String> {
        let remainders = self.in_scope(scope).flat_map(|withdrawal| &withdrawal.remainders).map(canonical_text);
        remainders.filter(move |statement| self.withdrawn_grants(scope).all(|withdrawn| withdrawn != statement))
    }

    pub fn added_denials(&self, scope: &str) -> impl Iterator<Item = &String> {
        let scope_denials = self.denials.get(scope).map_or(&[][..], Vec::as_slice);
        let predecessor_denials = self.denials.get(&predecessors::predecessor_scope(scope)).into_iter().flatten();
        scope_denials.iter().chain(predecessor_denials.filter(|denial| !scope_denials.contains(denial)))
    }

    pub fn is_withdrawn(&self, scope: &str, grant: &Value) -> bool {
        self.in_scope(scope).any(|withdrawal| withdrawal.affects(grant))
    }

    /// Whether exactly this statement was withdrawn, and its remainders are among `present_statements`.
    pub fn is_superseded(&self, scope: &str, statement: &Value, present_statements: &BTreeSet<String>) -> bool {
        self.in_scope(scope).filter(|withdrawal| withdrawal.text == canonical_text(statement)).any(|withdrawal| {
            !withdrawal.remainders.is_empty()
                && withdrawal.remainders.iter().all(|part| present_statements.contains(&canonical_text(part)))
        })
    }

    /// The parts of withdrawn statements that are still allowed.
    pub fn still_allowed_parts(&self, scope: &str, statements: &[Value]) -> Vec<Value> {
        let mut pending_parts =
            VecDeque::from_iter(statements.iter().map(|statement| parse_grant(&canonical_text(statement))));
        let mut visited_parts = BTreeSet::new();
        let mut parts = Vec::new();

        while let Some(part) = pending_parts.pop_front().filter(|_| visited_parts.len() < SPLITS_MAX) {
            if !visited_parts.insert(part.to_string()) || parts.iter().any(|other| grant_covers(other, &part)) {
                continue;
            }

            // Prefer a withdrawal that covers the whole part, because it splits the part exactly.
            let applicable_withdrawals = || self.in_scope(scope).filter(|withdrawal| withdrawal.affects(&part));
            match applicable_withdrawals()
                .find(|withdrawal| grant_covers(&withdrawal.grant, &part))
                .or_else(|| applicable_withdrawals().next())
            {
                Some(withdrawal) => pending_parts.extend(self.split(scope, &part, withdrawal)),
                None => parts.push(part),
            }
        }

        parts
    }

    /// Returns the parts of a grant that remain after one withdrawal.
    fn split(&self, scope: &str, grant: &Value, withdrawal: &Withdrawal) -> Vec<Value> {
        let mut candidates = Vec::from_iter(&withdrawal.remainders);
        // If the withdrawal covers only part of the grant, the rest may not be expressible, because a wildcard pattern
        // cannot exclude values. The remainders of other withdrawals may describe some of that rest, so try them too.
        if !grant_covers(&withdrawal.grant, grant) {
            candidates.extend(self.in_scope(scope).flat_map(|withdrawal| &withdrawal.remainders));
        }

        let kept_parts = candidates.into_iter().flat_map(|remainder| {
            if grant_covers(grant, remainder) { vec![remainder.clone()] } else { intersection(grant, remainder) }
        });
        kept_parts.chain(differences(grant, &withdrawal.grant)).filter(|part| !withdrawal.affects(part)).collect()
    }

    fn in_scope(&self, scope: &str) -> impl Iterator<Item = &Withdrawal> {
        self.grants.get(scope).into_iter().chain(self.grants.get(&predecessors::predecessor_scope(scope))).flatten()
    }
}

#[cfg(test)]
mod tests;
