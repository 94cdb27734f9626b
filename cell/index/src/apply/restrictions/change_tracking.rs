//! Derives restrictions from the rows that a command has changed, so that no API call needs to record them itself.
//!
//! A *restriction* records a withdrawn grant or an added denial, so that a failover, restore or rewind does not bring
//! the access back. An `IndirectDenial` is a low-priority entry that is evicted first when space runs out. An account
//! is *missing changes* if another cell or a backup may have changes that this cell does not have.

use super::{
    awaits_review,
    config_item_rows::{ConfigItemRow, parse_account},
    protective_settings,
    reused_names::{self, CUSTOM_ACCESS_PLACEHOLDER, DELETED_SCOPE_PREFIX},
    rewound_rows, same_name_identities,
    tags::{deprioritise_unreferenced_tags, newly_referenced_tags, record_existing_tags},
    update,
};
use crate::{
    apply::{moves, transaction::Transaction},
    command::Command,
    format::{self, V15},
    identity::{Identity, UserAccessKey},
    keys::{
        self, Row, accounts, buckets, credentials,
        row_types::{AccountRowType, CredentialRowType},
    },
    lifecycle::Lifecycle,
    named_key::{KeyState, NamedKey},
    queue::Queue,
    replication::ReplicationConfig,
    restrictions::{
        self, ConfigItem, ConfigItemKind, OriginalConfigItem, PausedItem, RestrictionCommand,
        attributes::{
            self, LATEST_VALUE_SUFFIX, PRINCIPAL_ATTRIBUTES_SUFFIX, RESOURCE_TAGS_SUFFIX, SESSION_DURATION_SUFFIX,
        },
        grants::{self, DENY_ALL, RestrictionFilter},
        replication_history, request_restrictions, revocations, statement_texts, withdrawals,
    },
    secrets::SecretCommand,
    undo::UndoCommand,
};
use bulkhead_model::{AccountId, restrictions::Restriction};
use bulkhead_raft_store::{StoreError, record::Record};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ChangeSource {
    /// A request or a job has changed the rows.
    RequestOrJob,
    /// A rewind has restored the rows from the undo log.
    Rewind(AccountId),
    /// The rows were changed to comply with restrictions from the control plane's directory.
    DirectoryRestrictions,
    /// The rows are being imported or deleted together with the account's restrictions, or change no access, so no
    /// restrictions are derived from them.
    TransferOrDeletion,
}

impl ChangeSource {
    pub fn from_command(command: &Command) -> Self {
        if let Command::Undo(UndoCommand::ApplyRewindPage { account, .. }) = command {
            Self::Rewind(*account)
        } else if let Command::Restriction(
            _,
            RestrictionCommand::Merge(_)
            | RestrictionCommand::Activate { .. }
            | RestrictionCommand::SaveUnsentKmsKey(_),
        ) = command
        {
            Self::DirectoryRestrictions
        } else if let Command::Move(_)
        | Command::DeleteAccount { .. }
        | Command::Secret(SecretCommand::Reencrypt(_))
        | Command::CorrectDates(_) = command
        {
            Self::TransferOrDeletion
        } else {
            Self::RequestOrJob
        }
    }
}

/// For each account, the restrictions to add (true) or remove (false).
type RestrictionChanges = BTreeMap<AccountId, Vec<(Restriction, bool)>>;

pub fn derive_restrictions(transaction: &mut Transaction<'_>, change_source: ChangeSource) -> Result<(), StoreError> {
    if transaction.cell_format < V15 {
        return Ok(());
    }
    if change_source == ChangeSource::TransferOrDeletion {
        return mark_unreported_changes(transaction);
    }

    let mut rows = Vec::new();
    for ((family, key), _) in transaction.pending_writes() {
        if let Some(row) = ConfigItemRow::from_key(transaction, *family, key)?
            && !moves::is_fenced_or_copy(transaction, row.account)?
        {
            rows.push(row);
        }
    }

    rows.iter().try_for_each(|row| update_review_state(transaction, row, change_source))?;
    match change_source {
        ChangeSource::Rewind(account) if !rows.is_empty() => {
            rewound_rows::apply_restrictions(transaction, account, &rows)?
        }
        ChangeSource::DirectoryRestrictions => return Ok(()),
        ChangeSource::RequestOrJob | ChangeSource::Rewind(_) | ChangeSource::TransferOrDeletion => {}
    }

    for row in rows.iter().filter(|row| row.item.kind == ConfigItemKind::Lifecycle) {
        protective_settings::track_lifecycle_rules(transaction, &buckets::parse_name(&row.item.name)?)?;
    }

    let mut changes = access_key_restriction_changes(transaction)?;
    if change_source == ChangeSource::RequestOrJob {
        for (account, scope) in reused_names::created_resources(transaction, &rows)? {
            changes.entry(account).or_default().extend(reused_names::withdraw_predecessor_grants(
                transaction,
                account,
                &scope,
            )?);
        }
    }

    let mut referenced_tags = BTreeMap::new();
    for account in BTreeSet::from_iter(rows.iter().map(|row| row.account)) {
        let account_rows = rows.iter().filter(|row| row.account == account);
        let mut account_changes = grant_and_denial_changes(transaction, account, account_rows.clone(), change_source)?;
        account_changes.extend(deleted_identity_restrictions(transaction, account_rows.clone())?);
        account_changes.extend(replication_history_entries(transaction, account_rows.clone())?);

        let affects_inherited_policies =
            account_rows.clone().any(|row| matches!(row.item.kind, ConfigItemKind::Group | ConfigItemKind::Policy));
        if change_source == ChangeSource::RequestOrJob
            && affects_inherited_policies
            && account_changes.iter().any(|(restriction, _)| matches!(restriction, Restriction::Denial { .. }))
        {
            account_changes.extend(inherited_denial_changes(transaction, account)?);
        }

        if change_source == ChangeSource::RequestOrJob {
            referenced_tags.insert(account, newly_referenced_tags(transaction, account, &account_changes)?);
        }

        deprioritise_unreferenced_tags(transaction, account, &mut account_changes)?;
        statement_texts::replace_texts_with_digests(&mut account_changes);
        changes.entry(account).or_default().extend(account_changes);
    }

    for (account, changes) in changes
        .into_iter()
        .filter(|(account, account_changes)| !account.is_reserved_for_testing() && !account_changes.is_empty())
    {
        let now = super::imposition_time(transaction, account)?;
        let epoch = restrictions::epoch_for_new_restrictions(transaction.view_before_command(), account)?;
        let cell_format = transaction.cell_format;
        update(transaction, account, |account_restrictions| {
            withdrawals::record_changes(account_restrictions, &changes, now, cell_format);
            if let Some(values) = referenced_tags.remove(&account).filter(|values| !values.is_empty()) {
                record_existing_tags(account_restrictions, values, now);
            }
            epoch
                .into_iter()
                .for_each(|epoch| revocations::record_epoch_markers(account_restrictions, &changes, epoch, now));
        })?;
    }

    mark_unreported_changes(transaction)
}

/// Updates the review state of a changed row. A row that was changed to comply with restrictions normally awaits an
/// operator's review. Once it is overwritten, the review is unnecessary and its saved original value is obsolete.
fn update_review_state(
    transaction: &mut Transaction<'_>,
    row: &ConfigItemRow,
    change_source: ChangeSource,
) -> Result<(), StoreError> {
    if row.item.kind == ConfigItemKind::KmsKey {
        let key: Option<NamedKey> =
            transaction.get_raw(row.family, &row.key)?.as_deref().map(format::decode).transpose()?;
        if !key.is_some_and(|key| matches!(key.state, KeyState::PendingDeletion(_))) {
            let deletion = ConfigItem::new(ConfigItemKind::KeyDeletion, &row.item.name);
            delete_if_stored(transaction, keys::restrictions::paused_item(row.account, &deletion))?;
        }
    }

    // Keep the review open if a request rewrites an identity without changing it, as automation often does.
    let is_identity = matches!(
        row.item.kind,
        ConfigItemKind::User | ConfigItemKind::Group | ConfigItemKind::Role | ConfigItemKind::IdentityProvider
    );

    if is_identity
        && change_source == ChangeSource::RequestOrJob
        && transaction.get_raw(row.family, &row.key)? == transaction.get_raw_before_transaction(row.family, &row.key)?
    {
        return Ok(());
    }

    if is_only_retention_restarted(transaction, row)? {
        return Ok(());
    }

    let saved_original_row = keys::restrictions::saved_original(row.account, &row.item);
    let is_restricted_by_this_command =
        transaction.get(&saved_original_row)? != saved_original_row.get(transaction.view_before_command())?;
    if is_restricted_by_this_command
        || change_source == ChangeSource::DirectoryRestrictions && awaits_review(transaction, row.account, &row.item)?
    {
        return Ok(());
    }

    let paused_row = keys::restrictions::paused_item(row.account, &row.item);
    let may_be_renamed_identity = transaction.get_raw_before_transaction(row.family, &row.key)?.is_none();
    if change_source == ChangeSource::RequestOrJob
        && (may_be_renamed_identity || transaction.get(&saved_original_row)?.is_some())
        && let Some(identity) = identity_without_lockout(transaction, row)?
    {
        if may_be_renamed_identity {
            transaction.put(paused_row, &PausedItem(row.item.clone()));
        }
        transaction.put(
            saved_original_row,
            &OriginalConfigItem { item: row.item.clone(), original_value: Some(format::encode(&identity).into()) },
        );
        return Ok(());
    }

    delete_if_stored(transaction, saved_original_row)?;

    match (row.item.kind, transaction.get_raw(row.family, &row.key)?) {
        (ConfigItemKind::Lifecycle, Some(value))
            if !format::decode::<Lifecycle>(&value)?.paused_rule_ids.is_empty() =>
        {
            transaction.put(paused_row, &PausedItem(row.item.clone()));
        }
        (ConfigItemKind::Replication, Some(_)) if change_source != ChangeSource::RequestOrJob => {}
        (ConfigItemKind::Queue, Some(_)) if row.item.is_webhook() => {}
        _ => delete_if_stored(transaction, paused_row)?,
    }

    Ok(())
}

/// Whether the row is a queue, and the command has changed only the start of its messages' retention.
fn is_only_retention_restarted(transaction: &Transaction<'_>, row: &ConfigItemRow) -> Result<bool, StoreError> {
    let values =
        transaction.get_raw_before_transaction(row.family, &row.key)?.zip(transaction.get_raw(row.family, &row.key)?);
    let Some((old_value, new_value)) = values.filter(|_| row.item.kind == ConfigItemKind::Queue) else {
        return Ok(false);
    };

    let old_queue: Queue = format::decode(&old_value)?;
    let new_queue: Queue = format::decode(&new_value)?;
    Ok(old_queue != new_queue
        && Queue { retention_started_at: new_queue.retention_started_at, ..old_queue } == new_queue)
}

/// If the row is an identity that was locked out with an added `Deny` statement, returns the identity without that
/// statement. The caller keeps the identity listed for review, because the statement stays in force even if the tenant
/// repeats the change whose loss caused the lockout.
fn identity_without_lockout(
    transaction: &Transaction<'_>,
    row: &ConfigItemRow,
) -> Result<Option<Identity>, StoreError> {
    let is_identity = matches!(row.item.kind, ConfigItemKind::User | ConfigItemKind::Group | ConfigItemKind::Role);
    let Some(value) = transaction.get_raw(row.family, &row.key)?.filter(|_| is_identity) else { return Ok(None) };

    let mut identity = format::decode(&value)?;
    Ok(grants::remove_lockout_denial(&mut identity, row.account).then_some(identity))
}

fn delete_if_stored<T: Record>(transaction: &mut Transaction<'_>, row: Row<T>) -> Result<(), StoreError> {
    if transaction.get(&row)?.is_some() {
        transaction.delete(row);
    }
    Ok(())
}

fn access_key_restriction_changes(transaction: &Transaction<'_>) -> Result<RestrictionChanges, StoreError> {
    let mut changes = RestrictionChanges::new();
    for ((family, key), value) in transaction.pending_writes() {
        if *family != credentials::FAMILY || CredentialRowType::of(key) != Some(CredentialRowType::UserKey) {
            continue;
        }
        let id = credentials::parse_access_key(&key[1..])?;
        let old_key = keys::identities::user_access_key(&id).get(transaction.view_before_command())?;
        let Some((old_key, credential)) =
            old_key.zip(credentials::by_access_key(&id).get(transaction.view_before_command())?)
        else {
            continue;
        };

        let change = match value.as_deref().map(format::decode::<UserAccessKey>).transpose()? {
            None => (Restriction::DeletedKey(id), true),
            Some(new_key) if old_key.is_active && new_key.is_active => continue,
            Some(new_key) => (Restriction::DisabledKey(id), !new_key.is_active),
        };
        changes.entry(credential.account).or_default().push(change);
    }

    Ok(changes)
}

/// Returns the restrictions to add (true) or remove (false) for the grants and denials that changed in `rows`. All rows
/// are compared together, because renaming an identity moves its grants to another row.
fn grant_and_denial_changes<'r>(
    transaction: &Transaction<'_>,
    owner: AccountId,
    rows: impl Iterator<Item = &'r ConfigItemRow>,
    change_source: ChangeSource,
) -> Result<Vec<(Restriction, bool)>, StoreError> {
    let transaction_before_changes =
        Transaction::new(transaction.view_before_command(), transaction.cell_state.clone(), transaction.capacity);
    let mut old_filter = RestrictionFilter::default();
    let mut new_filter = RestrictionFilter::default();
    let mut deleted_resource_filter = RestrictionFilter::default();
    let mut changes = Vec::new();
    let mut has_only_created_resources = true;
    let mut write_may_not_have_set_policy = false;
    let mut has_added_or_removed_row = false;
    let is_missing_changes = change_source == ChangeSource::RequestOrJob
        && restrictions::has_unrecovered_changes(transaction.view_before_command(), owner)?;

    for row in rows {
        let ConfigItemRow { account, item, family, key } = row;
        let old = transaction.get_raw_before_transaction(*family, key)?;
        let new = transaction.get_raw(*family, key)?;

        // A new alias or logging configuration does not count as a creation, because deleting and recreating it is
        // another way to change it.
        has_only_created_resources &=
            old.is_none() && !matches!(item.kind, ConfigItemKind::KeyAlias | ConfigItemKind::Logging);
        if old == new && (change_source != ChangeSource::RequestOrJob || item.kind == ConfigItemKind::AccessKey) {
            continue;
        }
        if is_missing_changes {
            changes.extend(
                same_name_identities::identity_id_entries(transaction, row)?
                    .into_iter()
                    .map(|restriction| (restriction, true)),
            );
        }

        // These rows also have fields that are unrelated to access, so a write does not imply that the policy was set.
        // If a request sets a queue's attribute to the value that it already has, the request's handler records the
        // restriction.
        write_may_not_have_set_policy |= item.kind == ConfigItemKind::Queue
            || old != new && matches!(item.kind, ConfigItemKind::Role | ConfigItemKind::KmsKey | ConfigItemKind::Topic);
        if is_resource_deleted(transaction, row)? {
            collect_deleted_grants(transaction, row, &mut deleted_resource_filter, is_missing_changes)?;
            continue;
        }

        has_added_or_removed_row |= item.kind != ConfigItemKind::BucketAccess && (old.is_none() || new.is_none());
        if item.kind == ConfigItemKind::Topic && new.is_none() {
            // Withdraw only the grants of a deleted topic. Its denials must still apply if it is restored.
            let mut topic_filter = RestrictionFilter::default();
            topic_filter.apply(&transaction_before_changes, *account, item, old)?;
            deleted_resource_filter
                .observed_restrictions
                .extend(topic_filter.observed_restrictions.extract_if(.., attributes::is_tag_entry));
            old_filter.observed_restrictions.extend(
                topic_filter
                    .observed_restrictions
                    .into_iter()
                    .filter(|restriction| matches!(restriction, Restriction::RevokedGrant { .. })),
            );

            continue;
        }

        old_filter.apply(&transaction_before_changes, *account, item, old)?;
        new_filter.apply(transaction, *account, item, new)?;
    }

    for restriction in deleted_resource_filter
        .observed_restrictions
        .into_iter()
        .chain(deleted_resource_filter.wildcard_grants.into_iter().filter(|_| is_missing_changes))
    {
        if let Restriction::RevokedGrant { scope, description: statement } = restriction {
            changes.push((
                Restriction::RevokedGrant { scope: format!("{DELETED_SCOPE_PREFIX}{scope}"), description: statement },
                true,
            ));
        }
    }

    // If no grant or denial has changed, the request may still have set any of them, to the value that it already had.
    let may_have_set_same_values = old_filter.observed_restrictions == new_filter.observed_restrictions
        && (!write_may_not_have_set_policy || old_filter.policy_texts != new_filter.policy_texts);
    if is_missing_changes
        && (may_have_set_same_values
            || !old_filter
                .observed_restrictions
                .symmetric_difference(&new_filter.observed_restrictions)
                .all(attributes::is_tag_entry))
    {
        assume_widest_access(&mut old_filter, &new_filter, may_have_set_same_values || has_added_or_removed_row);
    }

    if change_source == ChangeSource::RequestOrJob {
        changes.extend(denials_lifted_by_lost_changes(
            transaction,
            owner,
            old_filter.observed_restrictions.intersection(&new_filter.observed_restrictions),
        )?);
    }

    changes.extend(withdrawals::diff(
        &old_filter.observed_restrictions,
        &new_filter.observed_restrictions,
        transaction.cell_format,
    ));
    changes.extend(revocations::session_duration_revocation(&changes));
    if has_only_created_resources && is_missing_changes {
        // Keep the entries for the new resource's initial attributes (such as tags), except those of principals.
        // Another cell may have a resource of the same name with different attributes.
        changes
            .retain(|(restriction, _)| attributes::condition_key(restriction, PRINCIPAL_ATTRIBUTES_SUFFIX).is_none());
    } else if has_only_created_resources {
        drop_initial_attributes(&mut changes);
    }

    Ok(changes)
}

/// Adds the grants in a row of a deleted bucket or queue to `deleted_resource_filter`.
fn collect_deleted_grants(
    transaction: &Transaction<'_>,
    row: &ConfigItemRow,
    deleted_resource_filter: &mut RestrictionFilter,
    is_missing_changes: bool,
) -> Result<(), StoreError> {
    let ConfigItemRow { account, item, family, key } = row;
    let old = transaction.get_raw_before_transaction(*family, key)?;
    if item.kind == ConfigItemKind::BucketAccess && (old.is_some() || is_missing_changes) {
        let scope = format!("bucket {}", String::from_utf8_lossy(&item.name));
        deleted_resource_filter
            .observed_restrictions
            .insert(Restriction::RevokedGrant { scope, description: CUSTOM_ACCESS_PLACEHOLDER.into() });
    }

    if item.kind != ConfigItemKind::KmsKey {
        deleted_resource_filter.apply(transaction, *account, item, old)?;
    }
    Ok(())
}

/// Drops the entries for the initial attributes (such as tags) of a new resource, because they withdraw no access.
/// Those of a queue or policy are kept as low-priority `IndirectDenial` entries, because the resource may replace a
/// deleted one of the same name.
fn drop_initial_attributes(changes: &mut Vec<(Restriction, bool)>) {
    changes.retain_mut(|(restriction, _)| {
        if let Restriction::Denial { scope, description: statement } = restriction
            && (scope.starts_with("queue ") || scope.starts_with("policy "))
            && scope.ends_with(LATEST_VALUE_SUFFIX)
        {
            *restriction = Restriction::IndirectDenial { scope: scope.clone(), description: statement.clone() };
        }

        !attributes::is_identity_tag(restriction)
            && [PRINCIPAL_ATTRIBUTES_SUFFIX, SESSION_DURATION_SUFFIX, LATEST_VALUE_SUFFIX]
                .iter()
                .all(|suffix| attributes::condition_key(restriction, suffix).is_none())
    });
}

/// Adds the widest possible grants to `old_filter`, so that everything which the new rows do not allow is recorded as
/// withdrawn. The missing changes may have granted anything, and a request that sets a policy, an ACL, rules or a
/// public access block must override them. Unless `may_have_set_all_policies` is true, this is skipped for policies
/// that the request has not changed.
fn assume_widest_access(
    old_filter: &mut RestrictionFilter,
    new_filter: &RestrictionFilter,
    may_have_set_all_policies: bool,
) {
    let changed_scopes = BTreeSet::from_iter(
        old_filter
            .observed_restrictions
            .symmetric_difference(&new_filter.observed_restrictions)
            .filter_map(Restriction::scope),
    );
    let mut widest_grants = BTreeSet::from_iter(old_filter.wildcard_grants.union(&new_filter.wildcard_grants).cloned());
    widest_grants.retain(|restriction| {
        may_have_set_all_policies || !matches!(restriction, Restriction::RevokedGrant { scope, description: statement } if statement == withdrawals::ANY_STATEMENT && !changed_scopes.contains(&scope[..]))
    });

    let is_attribute = |restriction: &Restriction| {
        let suffixes =
            [PRINCIPAL_ATTRIBUTES_SUFFIX, RESOURCE_TAGS_SUFFIX, SESSION_DURATION_SUFFIX, LATEST_VALUE_SUFFIX];
        // Treat the key prefix of a bucket's access logs as set by the request, because a logging configuration always
        // includes it.
        let is_log_prefix = matches!(restriction, Restriction::Denial { scope, .. } if scope.starts_with("bucket ") && scope.ends_with(LATEST_VALUE_SUFFIX));
        !is_log_prefix && suffixes.iter().any(|suffix| attributes::condition_key(restriction, suffix).is_some())
    };

    old_filter.observed_restrictions.retain(|restriction| {
        let may_be_set_again = !is_attribute(restriction) && !grants::is_key_deletion(restriction);
        !(matches!(restriction, Restriction::Denial { .. })
            && may_be_set_again
            && new_filter.observed_restrictions.contains(restriction))
    });

    old_filter.observed_restrictions.extend(widest_grants);
}

/// Returns the denials among `unchanged_restrictions` that a lost change had removed. The current request keeps these
/// denials, so they must be recorded again.
fn denials_lifted_by_lost_changes<'s>(
    transaction: &Transaction<'_>,
    account: AccountId,
    unchanged_restrictions: impl Iterator<Item = &'s Restriction>,
) -> Result<Vec<(Restriction, bool)>, StoreError> {
    let denials = unchanged_restrictions
        .filter(|restriction| matches!(restriction, Restriction::Denial { description: statement, .. } if statement.is_empty() || statement.starts_with('{')));
    let mut denials = Vec::from_iter(denials.map(|denial| (denial.clone(), true)));
    statement_texts::replace_texts_with_digests(&mut denials);

    let mut lifted_denials = Vec::new();
    for (denial, _) in denials {
        if restrictions::load_restriction_state(transaction.view_before_command(), account, &denial)?
            .is_some_and(|entry| entry.is_lifted)
        {
            lifted_denials.push((denial, true));
        }
    }
    Ok(lifted_denials)
}

/// Returns the restrictions that follow from deleting identities. If a deleted user or role is restored, it is denied
/// everything, because resource policies may still mention it. For a deleted group, all grants are withdrawn, including
/// those that exist only in another cell.
fn deleted_identity_restrictions<'r>(
    transaction: &Transaction<'_>,
    rows: impl Iterator<Item = &'r ConfigItemRow>,
) -> Result<Vec<(Restriction, bool)>, StoreError> {
    let mut old_identities = BTreeMap::new();
    let mut new_ids = BTreeSet::new();
    for ConfigItemRow { account, item, family, key } in
        rows.filter(|row| matches!(row.item.kind, ConfigItemKind::User | ConfigItemKind::Group | ConfigItemKind::Role))
    {
        if item.kind == ConfigItemKind::Group
            && !restrictions::has_unrecovered_changes(transaction.view_before_command(), *account)?
        {
            continue;
        }
        if let Some(old) = transaction.get_raw_before_transaction(*family, key)? {
            old_identities.insert(format::decode::<Identity>(&old)?.id, item.kind);
        }
        if let Some(new) = transaction.get_raw(*family, key)? {
            new_ids.insert(format::decode::<Identity>(&new)?.id);
        }
    }

    let mut changes = Vec::new();
    for (id, kind) in old_identities.into_iter().filter(|(id, _)| !new_ids.contains(id)) {
        if kind == ConfigItemKind::Group {
            changes.extend(
                request_restrictions::for_resource_deleted(&id).into_iter().map(|restriction| (restriction, true)),
            );
            continue;
        }
        if kind == ConfigItemKind::Role {
            changes.push((Restriction::RevokedRoleSessions(id.clone()), true));
        }
        changes.push((Restriction::Denial { scope: id, description: DENY_ALL.into() }, true));
    }

    Ok(changes)
}

/// Returns the entries that record the history of the replication rules. If this cell learns late of a change of object
/// tags, the history shows which buckets received replicas with the old tags, even under rules that were since removed.
fn replication_history_entries<'r>(
    transaction: &Transaction<'_>,
    rows: impl Iterator<Item = &'r ConfigItemRow>,
) -> Result<Vec<(Restriction, bool)>, StoreError> {
    let mut history_entries = Vec::new();
    for ConfigItemRow { account, item, family, key } in rows.filter(|row| row.item.kind == ConfigItemKind::Replication)
    {
        let source_bucket = buckets::parse_name(&item.name)?;
        let old_config: Option<ReplicationConfig> =
            transaction.get_raw_before_transaction(*family, key)?.as_deref().map(format::decode).transpose()?;
        let new_config: Option<ReplicationConfig> =
            transaction.get_raw(*family, key)?.as_deref().map(format::decode).transpose()?;

        history_entries.extend(replication_history::history_entry(
            &source_bucket,
            old_config.as_ref(),
            new_config.as_ref(),
            transaction.time(),
        ));

        if let Some(ReplicationConfig { rules, .. }) = old_config
            && restrictions::has_unrecovered_changes(transaction.view_before_command(), *account)?
            && let Some(epoch) = restrictions::epoch_for_new_restrictions(transaction.view_before_command(), *account)?
        {
            history_entries.extend(
                rules
                    .iter()
                    .map(|rule| Restriction::for_copy_between_buckets(&source_bucket, &rule.destination.bucket, epoch)),
            );
        }
    }

    Ok(history_entries.into_iter().map(|restriction| (restriction, true)).collect())
}

/// Returns the denials that identities have gained or lost through a group or a managed policy.
fn inherited_denial_changes(
    transaction: &Transaction<'_>,
    account: AccountId,
) -> Result<Vec<(Restriction, bool)>, StoreError> {
    let transaction_before_changes =
        Transaction::new(transaction.view_before_command(), transaction.cell_state.clone(), transaction.capacity);
    let mut old_filter = RestrictionFilter::default();
    let mut new_filter = RestrictionFilter::default();
    for ConfigItemRow { item, family, key, .. } in ConfigItemRow::list_for_account(transaction, account)? {
        let value = transaction.get_raw(family, &key)?;
        if matches!(item.kind, ConfigItemKind::User | ConfigItemKind::Group | ConfigItemKind::Role)
            && value == transaction.get_raw_before_transaction(family, &key)?
        {
            old_filter.apply(&transaction_before_changes, account, &item, value.clone())?;
            new_filter.apply(transaction, account, &item, value)?;
        }
    }

    Ok(withdrawals::diff(&old_filter.observed_restrictions, &new_filter.observed_restrictions, transaction.cell_format))
}

/// Returns whether the command deletes the bucket, queue or KMS key that the row belongs to. Such a deletion does not
/// count as a withdrawal of access, because it says nothing about which principals should have access if the resource
/// is restored.
fn is_resource_deleted(transaction: &Transaction<'_>, row: &ConfigItemRow) -> Result<bool, StoreError> {
    if row.family == buckets::FAMILY {
        return Ok(transaction.get(&buckets::state(buckets::parse_id(&row.key[1..])?))?.is_none());
    }

    // A webhook's queue is deleted both when it is unsubscribed and when the account is purged. Only unsubscribing also
    // writes the topic, and it counts as a withdrawal of access.
    let is_topic =
        |family, key: &[u8]| family == accounts::FAMILY && AccountRowType::of(key) == Some(AccountRowType::Topic);
    let is_unsubscribed =
        row.item.is_webhook() && transaction.pending_writes().any(|((family, key), _)| is_topic(*family, key));
    let holds_data = matches!(row.item.kind, ConfigItemKind::KmsKey | ConfigItemKind::Queue) && !is_unsubscribed;
    Ok(holds_data && transaction.get_raw(row.family, &row.key)?.is_none())
}

/// Marks the accounts whose changed restrictions must be reported to the control plane. This includes copies of
/// accounts, because the source cell may be lost before the control plane has fetched the restrictions from it.
fn mark_unreported_changes(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    let mut changed_accounts = BTreeSet::new();
    for ((family, key), value) in transaction.pending_writes() {
        if *family == accounts::FAMILY
            && AccountRowType::of(key) == Some(AccountRowType::Restriction)
            && value.is_some()
        {
            changed_accounts.insert(parse_account(key)?);
        }
    }
    changed_accounts
        .into_iter()
        .for_each(|account| transaction.put(keys::restrictions::unreported_changes_marker(account), &()));
    Ok(())
}
