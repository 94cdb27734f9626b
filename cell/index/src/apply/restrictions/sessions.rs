//! Revokes the role sessions that may have been issued only because this cell learned of a revocation late, and reports
//! the access keys that could still be used in the meantime.
//!
//! Revocations are stored as *restrictions*. A revocation is *late* if the cell has served the account without it,
//! typically because it was *unsent*: not yet copied to the standby at a failover. A *marker* is an entry that records
//! that some revocation was made in an epoch. It reveals an unsent revocation even if the tenant has repeated it since.
//! A *lost period* is a period whose changes the account lost. An *issuer* is the access key, role or class of
//! credentials by which sessions are selected for revocation.

use super::{
    config_item_rows::ConfigItemRow, impose, late_revocations, pause_outbound_deliveries, unreferenced_condition_keys,
};
use crate::{
    account_scan,
    apply::{identities::increment_config_revision, transaction::Transaction},
    format::{self, Record},
    identity::{Identity, IdentityKind, UserAccessKey},
    keys::{
        Row, identities,
        restrictions::{entry, paused_item, unreported_changes_marker},
    },
    restrictions::{
        self, CHAINED_ROLE_SESSIONS, ConfigItem, ConfigItemKind, PausedItem, WEB_IDENTITY_SESSIONS, attributes,
        lost_periods,
        revocations::{self, RevocationKind},
        session_revocation, statement_texts,
    },
};
use bulkhead_model::{
    AccountId, Timestamp,
    restrictions::{Restriction, RestrictionState, Restrictions},
};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeSet;

const ROLE_ID_PREFIX: &str = "AROA";

/// Revokes the sessions that `new_restrictions` would have prevented. Call this after the command has applied the
/// restrictions to an account that the cell was already serving.
pub(super) fn revoke_wrongly_issued_sessions(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    new_restrictions: &Restrictions,
) -> Result<(), StoreError> {
    let local_restrictions = restrictions::load(transaction.view_before_command(), account)?;
    let mut issuers = changed_role_and_provider_issuers(transaction)?;
    issuers.extend(targets_of_repeated_revocations(&local_restrictions, new_restrictions, RevocationKind::TrustPolicy));
    issuers.extend(retagged_roles(transaction, account, &local_restrictions, new_restrictions)?);

    let revoked_scopes = targets_of_repeated_revocations(
        &without_unreferenced_tags(transaction, account, local_restrictions.clone())?,
        new_restrictions,
        RevocationKind::Other,
    );

    if revoked_scopes.iter().any(|scope| scope.starts_with("provider ")) {
        issuers.insert(WEB_IDENTITY_SESSIONS.into());
    }

    for key in restricted_access_keys(transaction, account, &revoked_scopes)?
        .into_iter()
        .chain(targets_of_repeated_revocations(&local_restrictions, new_restrictions, RevocationKind::AccessKey))
    {
        report_late_revocation(transaction, account, &key);
        issuers.insert(key);
    }

    let since = restrictions_missing_since(transaction, account, new_restrictions)?;
    // Also revoke the sessions obtained with keys that were deleted in the meantime. The user of a deleted key is
    // unknown, so the late revocation may have applied to it.
    for (restriction, entry) in local_restrictions.entries() {
        if let Restriction::DeletedKey(key) = restriction
            && entry.imposed_at > since
            && first_revocation_marker_time(new_restrictions, RevocationKind::Other).is_some()
        {
            issuers.insert(key.to_string());
        }
    }

    if first_revocation_marker_time(new_restrictions, RevocationKind::AccessKey).is_some() {
        disable_keys_with_inherited_secrets(transaction, account, since)?;
    }

    if has_late_revocation(new_restrictions) {
        report_access_keys_and_pause_deliveries(transaction, account, since)?;

        let late_restrictions =
            new_restrictions.merge_at(&revocations::repeated_revocations(&local_restrictions, new_restrictions), None);
        late_revocations::report_affected_resources(
            transaction,
            account,
            &statement_texts::replace_digests_with_texts(&late_restrictions, &local_restrictions),
        )?;
    }

    // If a session was revoked late, revoke all role sessions that were obtained with user sessions, because a share
    // link (a presigned URL) created by a role does not record which user session assumed the role.
    if new_restrictions
        .imposed()
        .any(|restriction| matches!(restriction, Restriction::RevokedSession(_) | Restriction::RevokedShareLinks(_)))
    {
        issuers.insert(session_revocation::USER_SESSIONS_ISSUER.into());
    }

    let is_role_scope = |scope: &String| scope.starts_with(ROLE_ID_PREFIX) || scope.starts_with("policy ");
    if issuers.contains(CHAINED_ROLE_SESSIONS) || revoked_scopes.iter().any(is_role_scope) {
        issuers.insert(session_revocation::ROLE_SHARE_LINKS_ISSUER.into());
    }
    if issuers.is_empty() {
        return Ok(());
    }

    // Also revoke all sessions obtained by role chaining, because a session token does not record the whole chain of
    // roles that led to it.
    issuers.insert(CHAINED_ROLE_SESSIONS.into());
    report_late_revocation(transaction, account, CHAINED_ROLE_SESSIONS);

    transaction.put(unreported_changes_marker(account), &());
    impose(
        transaction,
        account,
        issuers.iter().flat_map(|issuer| session_revocation::revocation_entries(issuer, since)),
    )
}

/// Returns the restrictions without the changes of tags that occur in no policy condition of the account.
fn without_unreferenced_tags(
    transaction: &Transaction<'_>,
    account: AccountId,
    all_restrictions: Restrictions,
) -> Result<Restrictions, StoreError> {
    let condition_key_of =
        |restriction: &Restriction| attributes::condition_key(restriction, attributes::RESOURCE_TAGS_SUFFIX);
    let mut unreferenced_tag_keys = unreferenced_condition_keys(
        transaction,
        account,
        all_restrictions.entries().filter_map(|(restriction, _)| condition_key_of(restriction)).collect(),
    )?;

    unreferenced_tag_keys
        .retain(|key| !restrictions::request_restrictions::is_used_by_session_policies(&all_restrictions, key));
    Ok(all_restrictions
        .filter(|restriction, _| condition_key_of(restriction).is_none_or(|key| !unreferenced_tag_keys.contains(&key))))
}

pub(super) fn has_late_revocation(new_restrictions: &Restrictions) -> bool {
    new_restrictions.imposed().any(is_revocation_marker)
}

fn is_revocation_marker(restriction: &Restriction) -> bool {
    RevocationKind::from_epoch_marker(restriction).is_some()
        || matches!(restriction, Restriction::RevokedSession(_) | Restriction::RevokedShareLinks(_))
}

/// Returns the time since which the cell has been missing `new_restrictions`: the time of their first entry or of the
/// last recovery, whichever is earlier. The recovery is earlier if the account's previous cell continued to serve it
/// afterwards. The time of the recovery is taken as no later than when this cell applied it, because the sessions were
/// timestamped with this cell's clock.
fn restrictions_missing_since(
    transaction: &Transaction<'_>,
    account: AccountId,
    new_restrictions: &Restrictions,
) -> Result<Timestamp, StoreError> {
    let data_loss_entries = restrictions::lost_changes_entries(transaction.view_before_command(), account)?;
    let recovered_at = data_loss_entries.map(|loss| loss.state.imposed_at.min(loss.applied_at)).max();

    // Ignore the entries for tags, because their timestamps can be backdated.
    let changes = new_restrictions
        .entries()
        .filter(|(restriction, entry)| !entry.is_lifted && !attributes::is_tag_entry(restriction));
    let imposed_times = changes.map(|(_, entry)| entry.imposed_at);
    Ok(imposed_times.chain(recovered_at).min().unwrap_or_default())
}

/// Called when a copy of an account, which has `local_restrictions`, is activated. Returns the restrictions that the
/// account's previous cell may have been missing since an earlier recovery. The sessions which that cell issued in the
/// meantime are valid in this cell too.
pub(super) fn restrictions_missed_before_activation(
    local_restrictions: &Restrictions,
    directory_restrictions: &Restrictions,
) -> Restrictions {
    let new_restrictions = directory_restrictions.missing_from(local_restrictions);

    // Ignore the last lost period, which this activation itself causes.
    let mut newly_known_lost_periods = lost_periods(&new_restrictions);
    newly_known_lost_periods.pop();
    let last_local_period_end = lost_periods(local_restrictions).last().map(|period| *period.end());
    let was_missed = |time| {
        Some(time) <= last_local_period_end || newly_known_lost_periods.iter().any(|period| period.contains(&time))
    };
    let mut missed_restrictions =
        new_restrictions.filter(|restriction, entry| !restriction.is_data_loss() && was_missed(entry.imposed_at));

    // This copy may contain revocations that never reached the cell which served the account during those periods. Add
    // their markers too.
    for period in newly_known_lost_periods {
        let unsent_entries = local_restrictions.entries().filter(|(_, entry)| entry.imposed_at >= *period.start());
        let markers = unsent_entries.filter(|(restriction, _)| is_revocation_marker(restriction));
        let state = RestrictionState { imposed_at: *period.start(), is_lifted: false };
        missed_restrictions = missed_restrictions
            .merge_at(&Vec::from_iter(markers.map(|(restriction, _)| (restriction.clone(), state))).into(), None);
    }

    missed_restrictions
}

pub(super) fn report_late_revocation(transaction: &mut Transaction<'_>, account: AccountId, item_name: &str) {
    let item = ConfigItem::new(ConfigItemKind::LateRevocation, item_name);
    transaction.put(paused_item(account, &item), &PausedItem(item));
}

/// Disables the custom keys that got a new policy or expiry time after `since`, and kept their secrets. A late
/// revocation may refer to the record that such a key has replaced. Which key it refers to is unknown, because this
/// cell's own entry for the replaced record hides the late one.
fn disable_keys_with_inherited_secrets(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    since: Timestamp,
) -> Result<(), StoreError> {
    let mut disabled_keys = Vec::new();
    for id in account_scan::access_key_ids(transaction.view_before_command(), account, &[], usize::MAX)? {
        let row = identities::user_access_key(&id);
        if let Some(key) = transaction.get(&row)?
            && key.is_active
            && key.created_at > since
            && key.custom.as_ref().is_some_and(|custom| custom.has_inherited_secret)
        {
            transaction.put(row, &UserAccessKey { is_active: false, ..key });
            disabled_keys.push(Restriction::DisabledKey(id));
        }
    }
    if disabled_keys.is_empty() {
        return Ok(());
    }

    increment_config_revision(transaction, account)?;
    transaction.put(unreported_changes_marker(account), &());
    impose(transaction, account, disabled_keys)
}

/// Reports the access keys that were created or re-enabled after `since`, and pauses webhooks and replication. A
/// principal whose access was revoked may have enabled keys, or created keys, webhooks or replication rules.
fn report_access_keys_and_pause_deliveries(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    since: Timestamp,
) -> Result<(), StoreError> {
    for id in account_scan::access_key_ids(transaction.view_before_command(), account, &[], usize::MAX)? {
        let disabled_entry = transaction.get(&entry(account, &Restriction::DisabledKey(id.clone())))?;
        let was_reenabled = disabled_entry.is_some_and(|stored| stored.state.is_lifted && stored.applied_at > since);
        if transaction
            .get(&identities::user_access_key(&id))?
            .is_some_and(|key| key.created_at > since || key.is_active && was_reenabled)
        {
            report_late_revocation(transaction, account, id.as_str());
        }
    }

    pause_outbound_deliveries(transaction, &ConfigItemRow::list_for_account(transaction, account)?)
}

fn first_revocation_marker_time(new_restrictions: &Restrictions, kind: RevocationKind) -> Option<Timestamp> {
    let markers = new_restrictions
        .entries()
        .filter(|(restriction, _)| RevocationKind::from_epoch_marker(restriction) == Some(kind));
    markers.map(|(_, entry)| entry.imposed_at).min()
}

/// Returns the keys, roles or resources that were revoked in this cell after an unsent revocation of the same kind. The
/// tenant may have been repeating the unsent revocation.
fn targets_of_repeated_revocations(
    local_restrictions: &Restrictions,
    new_restrictions: &Restrictions,
    kind: RevocationKind,
) -> BTreeSet<String> {
    let Some(since) = first_revocation_marker_time(new_restrictions, kind) else { return BTreeSet::new() };

    local_restrictions
        .entries()
        .filter(|(_, entry)| entry.imposed_at > since)
        .filter_map(|(restriction, _)| {
            RevocationKind::from_restriction(restriction).filter(|(other_kind, _)| *other_kind == kind)
        })
        .map(|(_, target)| target.into())
        .collect()
}

/// Returns the ids of the roles whose tags were changed late, if a policy condition may use those tags to allow
/// assuming the role.
fn retagged_roles(
    transaction: &Transaction<'_>,
    account: AccountId,
    local_restrictions: &Restrictions,
    new_restrictions: &Restrictions,
) -> Result<Vec<String>, StoreError> {
    let since = first_revocation_marker_time(new_restrictions, RevocationKind::Other);
    let repeated_entries =
        local_restrictions.entries().filter(|(_, entry)| since.is_some_and(|since| entry.imposed_at > since));

    let mut changes = Vec::new();
    for (restriction, _) in new_restrictions.entries().chain(repeated_entries) {
        if let Some((key, (_, id))) = attributes::condition_key(restriction, attributes::RESOURCE_TAGS_SUFFIX)
            .zip(RevocationKind::from_restriction(restriction))
            && id.starts_with(ROLE_ID_PREFIX)
        {
            changes.push((id.to_owned(), format!("resource{key}")));
        }
    }

    let unreferenced_tag_keys =
        unreferenced_condition_keys(transaction, account, changes.iter().map(|(_, key)| key.clone()).collect())?;
    Ok(changes.into_iter().filter(|(_, key)| !unreferenced_tag_keys.contains(key)).map(|(id, _)| id).collect())
}

fn changed_role_and_provider_issuers(transaction: &Transaction<'_>) -> Result<BTreeSet<String>, StoreError> {
    let mut issuers = BTreeSet::new();
    for ((family, key), value) in transaction.pending_writes() {
        let Some(ConfigItemRow { item, .. }) = ConfigItemRow::from_key(transaction, *family, key)? else { continue };
        if item.kind == ConfigItemKind::IdentityProvider {
            issuers.insert(WEB_IDENTITY_SESSIONS.into());
        } else if matches!(item.kind, ConfigItemKind::Role | ConfigItemKind::Policy) {
            issuers.insert(CHAINED_ROLE_SESSIONS.into());
        }

        if item.kind == ConfigItemKind::Role
            && let Some((old_value, new_value)) =
                transaction.get_raw_before_transaction(*family, key)?.zip(value.as_deref())
        {
            let old_role: Identity = format::decode(&old_value)?;
            let new_role: Identity = format::decode(new_value)?;
            if old_role.role != new_role.role {
                issuers.insert(new_role.id);
            }
        }
    }

    Ok(issuers)
}

/// Returns the ids of the access keys that the command has revoked, or whose users it has restricted.
fn restricted_access_keys(
    transaction: &Transaction<'_>,
    account: AccountId,
    revoked_scopes: &BTreeSet<String>,
) -> Result<Vec<String>, StoreError> {
    let mut ids = Vec::new();
    for id in account_scan::access_key_ids(transaction.view_before_command(), account, &[], usize::MAX)? {
        let row = identities::user_access_key(&id);
        let Some(key) = row.get(transaction.view_before_command())? else { continue };
        if is_changed(transaction, &row)?
            || is_affected_by_restrictions(transaction, account, revoked_scopes, IdentityKind::User, &key.user)?
        {
            ids.push(id.to_string());
        }
    }

    Ok(ids)
}

/// Whether the command has changed an identity, or one of its groups or managed policies. Anything listed in
/// `revoked_scopes` counts as changed.
fn is_affected_by_restrictions(
    transaction: &Transaction<'_>,
    account: AccountId,
    revoked_scopes: &BTreeSet<String>,
    kind: IdentityKind,
    name: &str,
) -> Result<bool, StoreError> {
    let row = identities::identity(account, kind, name);
    let Some(identity) = row.get(transaction.view_before_command())? else { return Ok(false) };

    let mut is_affected = revoked_scopes.contains(&identity.id)
        || has_changed_permissions(transaction, account, &identity, transaction.get(&row)?)?;
    for policy in &identity.attached_policies {
        is_affected |= revoked_scopes.contains(&format!("policy {}", policy.to_ascii_lowercase()));
        is_affected |= is_changed(transaction, &identities::policy(account, policy))?;
    }

    for group in &identity.groups {
        is_affected |= is_affected_by_restrictions(transaction, account, revoked_scopes, IdentityKind::Group, group)?;
    }
    Ok(is_affected)
}

/// Returns whether an identity has changed, ignoring the tags that occur in no policy condition.
fn has_changed_permissions(
    transaction: &Transaction<'_>,
    account: AccountId,
    old_identity: &Identity,
    new_identity: Option<Identity>,
) -> Result<bool, StoreError> {
    let Some(new_identity) = new_identity else { return Ok(true) };
    let changed_tags = old_identity
        .tags
        .iter()
        .chain(&new_identity.tags)
        .filter(|tag| old_identity.tags.contains(tag) != new_identity.tags.contains(tag));
    let keys: BTreeSet<_> = changed_tags.map(|tag| attributes::attribute_key(&attributes::encode_tag(tag))).collect();

    Ok(*old_identity != Identity { tags: old_identity.tags.clone(), ..new_identity }
        || unreferenced_condition_keys(transaction, account, keys.clone())? != keys)
}

fn is_changed<T: Record>(transaction: &Transaction<'_>, row: &Row<T>) -> Result<bool, StoreError> {
    Ok(transaction.get_raw(row.family, &row.key)? != transaction.get_raw_before_transaction(row.family, &row.key)?)
}
