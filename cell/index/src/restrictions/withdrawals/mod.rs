//! Determines which access a change withdraws, and which older grants the withdrawal affects. Withdrawals are recorded
//! as restrictions, so that a restore or failover cannot undo them. A restriction is imposed when access is removed,
//! and lifted when it is granted again. Its scope identifies the resource.
//!
//! A part of a withdrawn grant may still be allowed. Such a part is an exception to the withdrawal, and is recorded in
//! one of two ways:
//!
//! - The withdrawal of a policy statement is one `StillAllowedPart` entry, which lists the overlapping statements that
//!   the resource has kept. If two cells narrow a statement differently, there are two entries, and both apply.
//! - The withdrawal of all grants of a kind has a separate entry for each exception. If the withdrawal is repeated, its
//!   earlier exceptions no longer apply. A statement that was removed entirely can later get such exceptions too.

mod budget;

use super::{
    attributes::RESOURCE_TAGS_SUFFIX,
    inherited::StatementSource,
    predecessors,
    statements::{
        WILDCARD_PREFIX, allows_part_of, canonical_text, grant_covers, intersection, parse_grant, parts_not_in,
    },
};
use budget::{ComparisonBudget, ParsedGrant, RelatedGrants};
use bulkhead_model::{
    Timestamp,
    restrictions::{Restriction, Restrictions},
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The maximum number of new statements in one request that are recorded as exceptions to the earlier removal of a
/// statement.
const REPLACEMENT_STATEMENTS_MAX: usize = 4;
/// The maximum number of parts that are examined when the statements of one policy are narrowed. Any further parts are
/// dropped, which can only remove access.
const EXAMINED_PARTS_MAX: usize = 1024;

/// Returns the restrictions to impose (true) or lift (false) when the grants and denials in `before` are replaced with
/// those in `after`. In both sets, a grant is represented by the `RevokedGrant` entry that would withdraw it.
pub fn diff(
    before: &BTreeSet<Restriction>,
    after: &BTreeSet<Restriction>,
    cell_format: u8,
) -> Vec<(Restriction, bool)> {
    let mut remaining_grants = BTreeMap::<_, Vec<_>>::new();
    let mut new_grants = BTreeMap::<_, BTreeSet<_>>::new();
    for restriction in after {
        if let Restriction::RevokedGrant { scope, description } = restriction {
            remaining_grants.entry(scope).or_default().push(ParsedGrant::new(description));
            new_grants
                .entry(scope)
                .or_default()
                .extend((!before.contains(restriction)).then_some(description.as_str()));
        }
    }

    let added_entries = after.difference(before);
    let mut changes = Vec::new();
    for restriction in added_entries {
        changes.push((
            restriction.clone(),
            matches!(restriction, Restriction::Denial { .. } | Restriction::IndirectDenial { .. }),
        ));
    }

    // If an identity's groups or managed policies have changed, record its unchanged denials again. It may now get them
    // from a different group or policy, and they must stay in force even if a recovery loses that one.
    let mut changed_identity_ids = BTreeSet::new();
    for restriction in before.symmetric_difference(after) {
        if let Restriction::Denial { scope, .. } = restriction {
            changed_identity_ids.extend(StatementSource::parse_identity_id(scope));
        }
    }

    let is_of_changed_identity = |restriction: &&Restriction| matches!(restriction, Restriction::Denial { scope, .. } if changed_identity_ids.contains(&scope[..]));
    changes.extend(
        before.intersection(after).filter(is_of_changed_identity).map(|restriction| (restriction.clone(), true)),
    );

    let mut budget = ComparisonBudget::for_format(cell_format);
    for removed_restriction in before.difference(after) {
        let Restriction::RevokedGrant { scope, description: withdrawn_text } = removed_restriction else {
            changes.push((removed_restriction.clone(), false));
            continue;
        };

        let withdrawn = ParsedGrant::new(withdrawn_text);
        let grant = &withdrawn.value;
        let other_grants = remaining_grants.get(scope).map_or(&[][..], Vec::as_slice);
        let RelatedGrants { grants: related_grants, may_compare } = budget.related_grants(&withdrawn, other_grants);

        // A statement that was replaced with a wider one withdraws nothing. If only a statement that already existed
        // covers it, record the withdrawal anyway, because another cell may have removed that statement.
        let is_new = |other: &ParsedGrant<'_>| new_grants.get(scope).is_some_and(|texts| texts.contains(other.text));
        if may_compare && related_grants.iter().any(|other| is_new(other) && grant_covers(&other.value, grant)) {
            continue;
        }

        changes.push((removed_restriction.clone(), true));
        let overlaps = |other: &Value| {
            grant_covers(grant, other) || grant_covers(other, grant) || !intersection(other, grant).is_empty()
        };
        let overlapping_grants = related_grants.iter().filter(|other| !may_compare || overlaps(&other.value));
        let mut kept_grant_texts: Vec<_> = overlapping_grants.map(|other| other.text).collect();

        // For queues and topics, record every new statement as still allowed, even without a provable overlap with the
        // withdrawn one. Any of them may allow the same buckets and topics to send messages.
        if grant.is_object() && (scope.starts_with("queue ") || scope.starts_with("topic ")) {
            let new_statements = other_grants.iter().filter(|other| other.value.is_object() && is_new(other));
            kept_grant_texts.extend(new_statements.map(|other| other.text));
        }

        if is_concrete_statement(grant) {
            changes.push((
                statement_withdrawal(scope, withdrawn_text, kept_grant_texts.into_iter().map(String::from)),
                true,
            ));
        } else {
            changes.extend(
                BTreeSet::from_iter(kept_grant_texts)
                    .into_iter()
                    .map(|description| (still_allowed_part(scope, withdrawn_text, description), true)),
            );
        }
    }

    changes
}

/// Applies `changes`, which are the restrictions to impose (true) or lift (false). A new statement is also recorded as
/// an exception to the earlier removal of any statement that it overlaps, because tenants often edit a policy by
/// deleting it and setting another.
pub fn record_changes(
    restrictions: &mut Restrictions,
    changes: &[(Restriction, bool)],
    now: Timestamp,
    cell_format: u8,
) {
    let mut added_grants = BTreeMap::<_, Vec<_>>::new();
    for (restriction, is_imposed) in changes {
        restrictions.set(restriction.clone(), *is_imposed, now);
        if let (Restriction::Denial { scope, description }, false) = (restriction, is_imposed)
            && scope.ends_with(RESOURCE_TAGS_SUFFIX)
        {
            restrictions.lift(Restriction::IndirectDenial { scope: scope.clone(), description: description.clone() });
        }

        if let (Restriction::RevokedGrant { scope, description }, false) = (restriction, is_imposed) {
            added_grants.entry(scope).or_default().push(ParsedGrant::new(description));
        }
    }

    // If a statement is granted or withdrawn again, lift the entries that recorded its earlier withdrawals.
    let change_by_restriction =
        BTreeMap::from_iter(changes.iter().map(|(restriction, is_imposed)| (restriction, *is_imposed)));
    let replaced_withdrawals = restrictions.imposed().filter(|restriction| {
        let is_withdrawn = withdrawn_grant(restriction).and_then(|grant| change_by_restriction.get(&grant).copied());
        is_withdrawn.is_some_and(|is_withdrawn| !is_withdrawn || !change_by_restriction.contains_key(restriction))
    });
    Vec::from_iter(replaced_withdrawals.cloned()).into_iter().for_each(|restriction| restrictions.lift(restriction));

    let closed_removals = removals_with_withdrawn_replacement(restrictions);
    let mut budget = ComparisonBudget::for_format(cell_format);
    let mut exceptions = Vec::new();
    for restriction in restrictions.imposed() {
        if let Restriction::StillAllowedPart { scope, revoked_grant: withdrawn_text, description } = restriction
            && let Some(scope_grants) = added_grants.get(scope).filter(|_| description == NO_KEPT_STATEMENTS)
            && !closed_removals.contains(&(scope, withdrawn_text))
        {
            let withdrawn = ParsedGrant::new(withdrawn_text);
            let RelatedGrants { grants, may_compare } = budget.related_grants(&withdrawn, scope_grants);
            let parts = grants
                .iter()
                .filter(|other| !may_compare || !intersection(&withdrawn.value, &other.value).is_empty())
                .take(REPLACEMENT_STATEMENTS_MAX);
            exceptions.extend(parts.map(|part| still_allowed_part(scope, withdrawn_text, part.text)));
        }
    }

    // A new grant that is not a policy statement, such as an ACL entry, becomes an exception to earlier wildcard
    // withdrawals that cover it.
    for restriction in restrictions.imposed() {
        if let Restriction::RevokedGrant { scope, description: wildcard } = restriction
            && let Some(scope_grants) = added_grants
                .get(scope)
                .filter(|_| wildcard.starts_with(WILDCARD_PREFIX) && !scope.ends_with(RESOURCE_TAGS_SUFFIX))
        {
            let wildcard_grant = parse_grant(wildcard);
            let covered_grants = scope_grants.iter().filter(|grant| grant_covers(&wildcard_grant, &grant.value));
            exceptions.extend(covered_grants.map(|grant| still_allowed_part(scope, wildcard, grant.text)));
        }
    }

    exceptions.into_iter().for_each(|part| restrictions.impose(part, now));
}

/// Returns the scope and text of each removed statement whose replacement has been withdrawn in turn. Such removals get
/// no new exceptions, because repeated edits would otherwise add a quadratic number of entries.
fn removals_with_withdrawn_replacement(restrictions: &Restrictions) -> BTreeSet<(&String, &String)> {
    let mut removals = BTreeSet::new();
    for restriction in restrictions.imposed() {
        if let Restriction::StillAllowedPart { scope, revoked_grant, description } = restriction
            && description.starts_with('{')
        {
            let withdrawal = Restriction::RevokedGrant { scope: scope.clone(), description: description.clone() };
            removals.extend((restrictions.is_imposed(&withdrawal) == Some(true)).then_some((scope, revoked_grant)));
        }
    }
    removals
}

/// Returns the statements that were recorded as exceptions to the removal of `statement`.
fn replacement_statements(
    restrictions: &Restrictions,
    target_scope: &str,
    statement: &str,
) -> impl Iterator<Item = String> {
    restrictions.imposed().filter_map(move |restriction| {
        let Restriction::StillAllowedPart { scope, revoked_grant: withdrawn_text, description } = restriction else {
            return None;
        };
        (scope == target_scope && withdrawn_text == statement && description.starts_with('{'))
            .then(|| description.clone())
    })
}

/// The description of the `StillAllowedPart` entry for a statement that was removed entirely: an empty list of kept
/// statements.
const NO_KEPT_STATEMENTS: &str = "[]";

/// A wildcard grant that covers every `Allow` statement. Withdrawing it removes all statements of a scope, except those
/// recorded as exceptions.
pub const ANY_STATEMENT: &str = r#"{"Effect":"Allow"}"#;

/// Whether the grant is an actual statement, and not a wildcard for all statements or rules. Such wildcards have only
/// one field.
fn is_concrete_statement(grant: &Value) -> bool {
    grant.as_object().is_some_and(|fields| fields.len() > 1)
}

fn statement_withdrawal(
    scope: &str,
    statement: &str,
    kept_statements: impl IntoIterator<Item = String>,
) -> Restriction {
    still_allowed_part(
        scope,
        statement,
        &format!("[{}]", Vec::from_iter(BTreeSet::from_iter(kept_statements)).join(",")),
    )
}

/// If the restriction is the withdrawal of a statement, returns the `RevokedGrant` entry for that statement.
pub(super) fn withdrawn_grant(restriction: &Restriction) -> Option<Restriction> {
    let Restriction::StillAllowedPart { scope, revoked_grant: withdrawn_text, description } = restriction else {
        return None;
    };
    description
        .starts_with('[')
        .then(|| Restriction::RevokedGrant { scope: scope.clone(), description: withdrawn_text.clone() })
}

/// Whether the restriction is an exception that no longer applies, because the same grant was withdrawn again later.
pub fn is_outdated_exception(restrictions: &Restrictions, restriction: &Restriction) -> bool {
    let Restriction::StillAllowedPart { scope, revoked_grant: withdrawn_text, description } = restriction else {
        return false;
    };
    !description.starts_with('[')
        && restrictions.get(restriction)
            < restrictions.get(&Restriction::RevokedGrant { scope: scope.clone(), description: withdrawn_text.clone() })
}

pub(super) fn still_allowed_part(scope: &str, withdrawn_text: &str, description: &str) -> Restriction {
    Restriction::StillAllowedPart {
        scope: scope.into(),
        revoked_grant: withdrawn_text.into(),
        description: description.into(),
    }
}

/// Corrects the withdrawals of two overlapping statements, when one cell has removed the first and another cell the
/// second. Each cell has recorded the other statement as kept, which is no longer true. Returns the corrected
/// withdrawals. `merged` must already include `received`, the entries from the other cell.
pub fn resolve_mutual_removals(merged: &Restrictions, received: &Restrictions) -> BTreeSet<Restriction> {
    let merged = Withdrawals::new(merged);
    let mut resolved_withdrawals = BTreeSet::new();
    for (scope, withdrawals) in &Withdrawals::new(received).withdrawals_by_scope {
        for remote in withdrawals.iter().filter(|remote| is_concrete_statement(&remote.grant)) {
            let (removed_parts, kept_parts): (Vec<_>, Vec<_>) = remote.still_allowed_parts.iter().partition(|part| {
                merged
                    .withdrawals_in_scope(scope)
                    .any(|local| local.grant == **part && local.still_allowed_parts.contains(&remote.grant))
            });
            if !removed_parts.is_empty() {
                resolved_withdrawals.insert(statement_withdrawal(
                    scope,
                    &remote.text,
                    kept_parts.into_iter().map(canonical_text),
                ));
            }
        }
    }

    resolved_withdrawals
}

/// Handles statements that two cells have both removed, so that the later entry has replaced the earlier one.
/// `repeated` holds this cell's entries for such removals, and `received` the entries from the other cell. For each
/// removal that has replacement statements in `received`, returns a withdrawal that keeps only those replacements.
pub fn resolve_repeated_removals(repeated: &Restrictions, received: &Restrictions) -> Vec<Restriction> {
    let mut resolved_withdrawals = Vec::new();
    for restriction in repeated.imposed() {
        if let Restriction::RevokedGrant { scope, description } = restriction
            && replacement_statements(received, scope, description).next().is_some()
        {
            resolved_withdrawals.push(statement_withdrawal(
                scope,
                description,
                replacement_statements(received, scope, description),
            ));
        }
    }

    resolved_withdrawals
}

struct Withdrawal {
    /// Whether later entries can add to `still_allowed_parts`.
    accepts_exceptions: bool,
    text: String,
    grant: Value,
    still_allowed_parts: Vec<Value>,
}

impl Withdrawal {
    /// Whether `grant` allows some of the withdrawn access, and is not covered by one of the parts that are still
    /// allowed.
    fn affects(&self, grant: &Value) -> bool {
        (grant_covers(&self.grant, grant) || allows_part_of(grant, &self.grant))
            && !self.still_allowed_parts.iter().any(|allowed_part| grant_covers(allowed_part, grant))
    }
}

/// The withdrawn grants and the imposed denials that are in force, by scope.
#[derive(Default)]
pub struct Withdrawals {
    withdrawals_by_scope: BTreeMap<String, Vec<Withdrawal>>,
    denials_by_scope: BTreeMap<String, Vec<String>>,
    /// The denials that were removed, each with the scopes that had it.
    lifted_denials: BTreeMap<String, BTreeSet<String>>,
}

impl Withdrawals {
    pub fn new(restrictions: &Restrictions) -> Self {
        let mut withdrawals = Self::default();
        // If one request removed several statements and one of them was later granted again, the other withdrawals of
        // that request must not remove it. Entries of the same request have the same timestamp.
        let mut regranted_statements = BTreeMap::<_, Vec<_>>::new();
        for (restriction, entry) in restrictions.entries().filter(|(_, entry)| entry.is_lifted) {
            if let Restriction::Denial { scope, description } = restriction {
                withdrawals.lifted_denials.entry(description.clone()).or_default().insert(scope.clone());
            } else if let Restriction::RevokedGrant { scope, description } = restriction {
                regranted_statements
                    .entry((scope, Some(entry.imposed_at)))
                    .or_default()
                    .extend(Some(parse_grant(description)).filter(is_concrete_statement));
            }
        }

        let withdrawn_statements = BTreeSet::from_iter(restrictions.imposed().filter_map(withdrawn_grant));
        let new_withdrawal = |text: &String, still_allowed_parts, accepts_exceptions| Withdrawal {
            accepts_exceptions,
            text: text.clone(),
            grant: parse_grant(text),
            still_allowed_parts,
        };

        // `RevokedGrant` entries sort before `StillAllowedPart` entries, so each withdrawal is added before its
        // exceptions.
        for restriction in restrictions.imposed().filter(|restriction| {
            !withdrawn_statements.contains(restriction) && !is_outdated_exception(restrictions, restriction)
        }) {
            if let Restriction::RevokedGrant { scope, description } = restriction {
                withdrawals.withdrawals_by_scope.entry(scope.clone()).or_default().push(new_withdrawal(
                    description,
                    Vec::new(),
                    true,
                ));
            } else if let Restriction::Denial { scope, description } = restriction {
                withdrawals.denials_by_scope.entry(scope.clone()).or_default().push(description.clone());
            } else if let Restriction::StillAllowedPart { scope, revoked_grant: withdrawn_text, description } =
                restriction
            {
                let scope_withdrawals = withdrawals.withdrawals_by_scope.entry(scope.clone()).or_default();
                match (
                    parse_grant(description),
                    scope_withdrawals
                        .iter_mut()
                        .find(|existing| existing.accepts_exceptions && existing.text == *withdrawn_text),
                ) {
                    (Value::Array(mut kept_statements), _) => {
                        let imposed_at = restrictions.get(restriction).map(|entry| entry.imposed_at);
                        kept_statements
                            .extend(regranted_statements.get(&(scope, imposed_at)).into_iter().flatten().cloned());
                        scope_withdrawals.push(new_withdrawal(
                            withdrawn_text,
                            kept_statements,
                            description == NO_KEPT_STATEMENTS,
                        ));
                    }
                    (exception, Some(withdrawal)) => withdrawal.still_allowed_parts.push(exception),
                    (_, None) => {}
                }
            }
        }

        withdrawals
    }

    pub fn is_denial_lifted_in_any_scope(&self, denial: &str) -> bool {
        self.lifted_denials.contains_key(denial)
    }

    pub fn is_denial_lifted(&self, scope: &str, denial: &str) -> bool {
        self.lifted_denials.get(denial).is_some_and(|scopes| scopes.contains(scope))
    }

    pub fn is_empty(&self) -> bool {
        self.withdrawals_by_scope.is_empty() && self.denials_by_scope.is_empty()
    }

    pub fn withdrawn_grants(&self, scope: &str) -> impl Iterator<Item = &String> {
        self.withdrawals_in_scope(scope).map(|withdrawal| &withdrawal.text)
    }

    /// Returns the statements that the scope's withdrawals have kept, and that were not withdrawn later.
    pub fn still_allowed_statements(&self, scope: &str) -> impl Iterator<Item = String> {
        let still_allowed_parts =
            self.withdrawals_in_scope(scope).flat_map(|withdrawal| &withdrawal.still_allowed_parts).map(canonical_text);
        still_allowed_parts
            .filter(move |statement| self.withdrawn_grants(scope).all(|withdrawn_text| withdrawn_text != statement))
    }

    pub fn imposed_denials(&self, scope: &str) -> impl Iterator<Item = &String> {
        let scope_denials = self.denials_by_scope.get(scope).map_or(&[][..], Vec::as_slice);
        let predecessor_denials =
            self.denials_by_scope.get(&predecessors::predecessor_scope(scope)).into_iter().flatten();
        scope_denials.iter().chain(predecessor_denials.filter(|denial| !scope_denials.contains(denial)))
    }

    pub fn is_withdrawn(&self, scope: &str, grant: &Value) -> bool {
        self.withdrawals_in_scope(scope).any(|withdrawal| withdrawal.affects(grant))
    }

    /// Whether exactly this statement was withdrawn, and its parts that are still allowed are among
    /// `present_statements`.
    pub fn is_replaced_by_allowed_parts(
        &self,
        scope: &str,
        statement: &Value,
        present_statements: &BTreeSet<String>,
    ) -> bool {
        self.withdrawals_in_scope(scope).filter(|withdrawal| withdrawal.text == canonical_text(statement)).any(
            |withdrawal| {
                !withdrawal.still_allowed_parts.is_empty()
                    && withdrawal
                        .still_allowed_parts
                        .iter()
                        .all(|part| present_statements.contains(&canonical_text(part)))
            },
        )
    }

    /// The parts of withdrawn statements that are still allowed.
    pub fn still_allowed_parts(&self, scope: &str, statements: &[Value]) -> Vec<Value> {
        let mut pending_parts =
            VecDeque::from_iter(statements.iter().map(|statement| parse_grant(&canonical_text(statement))));
        let mut visited_parts = BTreeSet::new();
        let mut parts = Vec::new();

        while let Some(part) = pending_parts.pop_front().filter(|_| visited_parts.len() < EXAMINED_PARTS_MAX) {
            if !visited_parts.insert(part.to_string()) || parts.iter().any(|other| grant_covers(other, &part)) {
                continue;
            }

            // Prefer a withdrawal that covers the whole part, because it splits the part exactly.
            let applicable_withdrawals =
                || self.withdrawals_in_scope(scope).filter(|withdrawal| withdrawal.affects(&part));
            match applicable_withdrawals()
                .find(|withdrawal| grant_covers(&withdrawal.grant, &part))
                .or_else(|| applicable_withdrawals().next())
            {
                Some(withdrawal) => pending_parts.extend(self.parts_after_withdrawal(scope, &part, withdrawal)),
                None => parts.push(part),
            }
        }

        parts
    }

    /// Returns the parts of a grant that remain after one withdrawal.
    fn parts_after_withdrawal(&self, scope: &str, grant: &Value, withdrawal: &Withdrawal) -> Vec<Value> {
        let mut candidates = Vec::from_iter(&withdrawal.still_allowed_parts);
        // If the withdrawal covers only part of the grant, the rest may not be expressible, because a wildcard pattern
        // cannot exclude values. The parts that other withdrawals still allow may describe some of that rest, so try
        // them too.
        if !grant_covers(&withdrawal.grant, grant) {
            candidates.extend(self.withdrawals_in_scope(scope).flat_map(|withdrawal| &withdrawal.still_allowed_parts));
        }

        let kept_parts = candidates.into_iter().flat_map(|allowed_part| {
            if grant_covers(grant, allowed_part) {
                vec![allowed_part.clone()]
            } else {
                intersection(grant, allowed_part)
            }
        });
        kept_parts.chain(parts_not_in(grant, &withdrawal.grant)).filter(|part| !withdrawal.affects(part)).collect()
    }

    fn withdrawals_in_scope(&self, scope: &str) -> impl Iterator<Item = &Withdrawal> {
        self.withdrawals_by_scope
            .get(scope)
            .into_iter()
            .chain(self.withdrawals_by_scope.get(&predecessors::predecessor_scope(scope)))
            .flatten()
    }
}

#[cfg(test)]
mod tests;
