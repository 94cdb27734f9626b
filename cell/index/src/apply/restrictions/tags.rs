//! Decides which changes of resource tags are recorded as restrictions (withdrawals of access that survive a failover
//! or restore).
//!
//! Changing a tag can withdraw access only if a policy condition refers to it. Most tags are *unreferenced*: no
//! condition refers to them. They would fill the limited space for the account's restrictions, so they are recorded as
//! `Restriction::IndirectDenial`: low-priority entries that never displace a revocation.

use super::{config_item_rows::ConfigItemRow, unreferenced_condition_keys};
use crate::{
    access::{BucketAccess, ObjectOwnership},
    apply::transaction::Transaction,
    encryption::NamedKeyId,
    format,
    restrictions::{
        self, ConfigItem, ConfigItemKind,
        attributes::{self, RESOURCE_TAGS_SUFFIX},
        grants::RestrictionFilter,
        request_restrictions, statements,
    },
};
use bulkhead_model::{
    AccountId, Timestamp,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeSet;

/// Returns the condition key of the tag if the restriction records a resource tag, and `None` otherwise.
fn condition_key(restriction: &Restriction) -> Option<String> {
    attributes::condition_key(restriction, RESOURCE_TAGS_SUFFIX).filter(|_| !attributes::is_identity_tag(restriction))
}

/// Converts the entries for new values of unreferenced tags into low-priority `IndirectDenial` entries. The removal of
/// a tag remains a full restriction, because [`newly_referenced_tags`] could not recover it from the rows if a policy
/// starts to refer to the tag.
pub(super) fn deprioritise_unreferenced_tags(
    transaction: &Transaction<'_>,
    account: AccountId,
    changes: &mut Vec<(Restriction, bool)>,
) -> Result<(), StoreError> {
    let new_values = changes
        .iter()
        .filter(|(restriction, is_imposed)| *is_imposed && matches!(restriction, Restriction::Denial { .. }));
    let keys: BTreeSet<_> = new_values.filter_map(|(restriction, _)| condition_key(restriction)).collect();
    let mut unreferenced_keys = unreferenced_condition_keys(transaction, account, keys)?;
    if !unreferenced_keys.is_empty() {
        let all_restrictions = restrictions::load(transaction.view_before_command(), account)?;
        unreferenced_keys.retain(|key| !request_restrictions::is_used_by_session_policies(&all_restrictions, key));
    }

    let unreferenced_tags = select_unreferenced_tags(
        transaction,
        account,
        changes.iter().map(|(restriction, _)| restriction),
        &unreferenced_keys,
        CrossAccountCriteria::Policy,
    )?;

    changes.retain_mut(|(restriction, is_imposed)| {
        if !*is_imposed || !unreferenced_tags.contains(restriction) {
            return true;
        }
        let Restriction::Denial { scope, description: text } = restriction.clone() else { return false };
        *restriction = Restriction::IndirectDenial { scope, description: text };
        true
    });

    Ok(())
}

/// The settings that decide whether a resource counts as shared with other accounts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CrossAccountCriteria {
    Policy,
    PolicyOrEnabledAcls,
}

/// Returns the restrictions among `candidates` that record tags whose keys are in `unreferenced_keys`. Tags of
/// resources that are shared with other accounts are excluded, because those accounts' policies can refer to them.
pub(super) fn select_unreferenced_tags<'s>(
    transaction: &Transaction<'_>,
    account: AccountId,
    candidates: impl Iterator<Item = &'s Restriction>,
    unreferenced_keys: &BTreeSet<String>,
    cross_account_criteria: CrossAccountCriteria,
) -> Result<BTreeSet<Restriction>, StoreError> {
    let mut unreferenced_tags = BTreeSet::new();
    for restriction in
        candidates.filter(|restriction| condition_key(restriction).is_some_and(|key| unreferenced_keys.contains(&key)))
    {
        if let Restriction::RevokedGrant { scope, .. } | Restriction::Denial { scope, .. } = restriction
            && !is_shared_with_other_accounts(
                transaction,
                account,
                scope.trim_end_matches(RESOURCE_TAGS_SUFFIX),
                cross_account_criteria,
            )?
        {
            unreferenced_tags.insert(restriction.clone());
        }
    }

    Ok(unreferenced_tags)
}

fn is_shared_with_other_accounts(
    transaction: &Transaction<'_>,
    account: AccountId,
    resource: &str,
    cross_account_criteria: CrossAccountCriteria,
) -> Result<bool, StoreError> {
    let item = match resource.split_once(' ') {
        Some(("bucket", name)) => Some(ConfigItem::new(ConfigItemKind::BucketAccess, name)),
        Some(("queue", name)) => Some(ConfigItem::new(ConfigItemKind::Queue, name)),
        Some(("topic", name)) => Some(ConfigItem::new(ConfigItemKind::Topic, name)),
        Some(("key", id)) => id.parse().ok().map(|NamedKeyId(id)| ConfigItem::new(ConfigItemKind::KmsKey, id)),
        _ => None,
    };

    let Some(row) = item.map(|item| ConfigItemRow::for_item(transaction, account, item)).transpose()?.flatten() else {
        return Ok(false);
    };

    let Some(value) = transaction.get_raw(row.family, &row.key)? else { return Ok(false) };
    if cross_account_criteria == CrossAccountCriteria::PolicyOrEnabledAcls
        && row.item.kind == ConfigItemKind::BucketAccess
        && format::decode::<BucketAccess>(&value)?.ownership != ObjectOwnership::BucketOwnerEnforced
    {
        return Ok(true);
    }

    let mut filter = RestrictionFilter::default();
    filter.apply(transaction, account, &row.item, Some(value))?;
    Ok(filter
        .observed_restrictions
        .iter()
        .any(|restriction| matches!(restriction, Restriction::RevokedGrant { description: text, .. } if statements::may_apply_to_other_accounts(text, account))))
}

/// Returns the current values of the tags that occur in a condition of the new or narrowed policy statements among
/// `changes`.
pub(super) fn newly_referenced_tags(
    transaction: &Transaction<'_>,
    account: AccountId,
    changes: &[(Restriction, bool)],
) -> Result<Vec<Restriction>, StoreError> {
    let mut statements = String::new();
    for (restriction, is_imposed) in changes {
        if let (
            Restriction::Denial { description: text, .. } | Restriction::StillAllowedPart { description: text, .. },
            true,
        )
        | (Restriction::RevokedGrant { description: text, .. }, false) = (restriction, is_imposed)
            && text.starts_with(['{', '['])
        {
            statements += &text.to_ascii_lowercase();
        }
    }

    if !statements.contains("tag/") && !statements.contains("aliases") {
        return Ok(Vec::new());
    }

    let mut filter = RestrictionFilter::default();
    for ConfigItemRow { item, family, key, .. } in ConfigItemRow::list_for_account(transaction, account)? {
        if !matches!(
            item.kind,
            ConfigItemKind::User | ConfigItemKind::Group | ConfigItemKind::Role | ConfigItemKind::AccessKey
        ) {
            filter.apply(transaction, account, &item, transaction.get_raw(family, &key)?)?;
        }
    }

    let tag_entries = filter
        .observed_restrictions
        .into_iter()
        .filter(|restriction| matches!(restriction, Restriction::Denial { .. }));
    Ok(tag_entries
        .filter(|restriction| condition_key(restriction).is_some_and(|key| statements.contains(&key)))
        .collect())
}

/// Records the existing values of tags that a policy has started to refer to. The entries are backdated, so that they
/// do not override a change that was lost in a failover and arrives later.
pub(super) fn record_existing_tags(
    account_restrictions: &mut Restrictions,
    tag_entries: Vec<Restriction>,
    now: Timestamp,
) {
    let first_lost_period_start =
        restrictions::lost_periods(account_restrictions).iter().map(|period| *period.start()).min();
    let last_changes = attributes::last_change_times(account_restrictions, &tag_entries);

    for (tag_entry, changed_at) in tag_entries.into_iter().zip(last_changes) {
        if account_restrictions.is_imposed(&tag_entry) != Some(true) {
            account_restrictions.impose(tag_entry, changed_at.or(first_lost_period_start).unwrap_or(now));
        }
    }
}
