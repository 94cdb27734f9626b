//! Changes the rows of an account so that they comply with its restrictions.
//!
//! A *restriction* records that the tenant withdrew access or added a protection. It is stored as an *entry*, and is
//! enforced again when a failover, restore or rewind brings back older rows, so that revoked access does not return. A
//! restriction arrives *late* if the cell has already served the account without it.
//!
//! An *item* is a piece of configuration, such as a user or a bucket policy. If an item is changed to comply, its
//! original value is saved and it is *paused*: listed for review until an operator confirms it. A *lost period* is a
//! period whose changes the account lost in a failover or recovery.

pub(super) mod change_tracking;
mod config_item_rows;
mod delivery_sources;
mod late_revocations;
pub(super) mod objects;
pub(super) mod protective_settings;
mod reused_names;
mod rewound_rows;
mod same_name_identities;
mod sessions;
mod tags;
mod webhooks;

use super::{ApplyResult, accounts, identities, moves, queues, rewind, scheduled_deletions, transaction::Transaction};
use crate::{
    account_scan,
    command::{CommandResponse, Rejection},
    date, format,
    identity::UserAccessKey,
    keys, move_state,
    named_key::{KeyState, NamedKey},
    queue::Queue,
    restrictions::{
        self, ConfigItem, ConfigItemKind, OriginalConfigItem, PausedItem, RestrictionCommand, StoredRestriction,
        attributes,
        grants::{self, RestrictionFilter},
        predecessors, request_restrictions, revocations, safeguards, statement_texts, withdrawals,
    },
    rewind::RewindCommand,
    unsent,
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::ActivateCopy,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::{AccountPresence, call::PresenceCommandParams};
use bytes::Bytes;
use config_item_rows::ConfigItemRow;
use std::collections::BTreeSet;

pub(super) fn run(transaction: &mut Transaction<'_>, account: AccountId, command: RestrictionCommand) -> ApplyResult {
    let presence = moves::move_state(transaction, account)?.presence;
    match command {
        RestrictionCommand::Merge(directory_restrictions) => {
            let local_restrictions = restrictions::load(transaction.view_before_command(), account)?;
            if local_restrictions.newer_than(&directory_restrictions).is_empty() {
                transaction.delete(keys::restrictions::unreported_changes_marker(account));
            }

            // Check whether the new entries show that the account was activated in another cell, which records a
            // `Restriction::LostReplicas`. If so, this cell may be missing the changes that were made there.
            let is_serving = matches!(presence, AccountPresence::Serving { .. });
            let new_restrictions = directory_restrictions.missing_from(&local_restrictions);
            let has_lost_period =
                new_restrictions.imposed().any(|restriction| matches!(restriction, Restriction::LostReplicas(_)));

            // Pause lifecycle rules and KMS key deletions. A lost change may have cancelled them, or a principal whose
            // access has since been revoked may have scheduled them.
            if is_serving && (has_lost_period || sessions::has_late_revocation(&new_restrictions)) {
                scheduled_deletions::pause_all_deletions(transaction, account)?;
                queues::redrive::cancel_all(transaction, account)?;
            }

            let is_unchecked_after_recovery =
                transaction.get(&keys::meta::unchecked_after_recovery(account))?.is_some();
            if is_serving || is_unchecked_after_recovery && presence.is_stored_but_not_served() {
                merge(transaction, account, &directory_restrictions)?;
            }
            if is_serving && !new_restrictions.is_empty() {
                sessions::revoke_wrongly_issued_sessions(transaction, account, &new_restrictions)?;
            }
            if is_serving && new_restrictions.is_imposed(&Restriction::OLDER_COPY_MARKER) == Some(true) {
                pause_outbound_deliveries(transaction, &ConfigItemRow::list_for_account(transaction, account)?)?;
            }
        }
        RestrictionCommand::Activate { activation, day_length_ms } => {
            let ActivateCopy {
                copy_start_epoch: copy_epoch,
                epoch,
                last_claim: last_claim_id,
                restrictions,
                pauses_replication_and_webhooks: should_pause_deliveries,
            } = activation;

            let parameters = PresenceCommandParams { last_claim_id, ..PresenceCommandParams::default() };
            rewind::run(
                transaction,
                RewindCommand::ActivateCopy { account, copy_epoch, epoch, presence_params: parameters, day_length_ms },
            )?;
            // If the account is already active, the command is a retry. Merging again would pause items that an
            // operator has since confirmed.
            if let AccountPresence::Copy { .. } = presence {
                merge(transaction, account, &restrictions)?;
                let missed_restrictions = sessions::restrictions_missed_before_activation(
                    &restrictions::load(transaction.view_before_command(), account)?,
                    &restrictions,
                );

                if sessions::has_late_revocation(&missed_restrictions) {
                    sessions::revoke_wrongly_issued_sessions(transaction, account, &missed_restrictions)?;
                }
                if should_pause_deliveries {
                    pause_outbound_deliveries(transaction, &ConfigItemRow::list_for_account(transaction, account)?)?;
                }
            }
        }
        RestrictionCommand::ResumeObjectAclsAndTags { bucket } => {
            objects::resume_object_access(transaction, account, bucket.as_deref())?
        }
        RestrictionCommand::RecordObjectCopy { source, destination } => {
            objects::record_object_copy(transaction, account, &source, &destination)?;
        }
        RestrictionCommand::RecordRetagging { bucket } => {
            objects::impose_bucket_restriction(transaction, account, bucket, ConfigItemKind::ObjectTags)?
        }
        RestrictionCommand::SaveUnsentKmsKey(key) if matches!(presence, AccountPresence::Serving { .. }) => {
            save_unsent_kms_key(transaction, account, *key)?
        }
        RestrictionCommand::SaveUnsentKmsKey(_) => return Err(Rejection::UnexpectedAccountState(presence).into()),
        RestrictionCommand::ConfirmPausedItems { bucket, restores_withdrawn_access } => {
            confirm_paused_items(transaction, account, bucket.as_deref(), restores_withdrawn_access)?;
        }
    }

    Ok(CommandResponse::Ok)
}

/// Applies `change` to an account's restrictions and stores the result. `change` sees the restrictions from before the
/// command, so several calls in one command must change different entries.
pub(super) fn update(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    change: impl FnOnce(&mut Restrictions),
) -> Result<(), StoreError> {
    let old_restrictions = restrictions::load(transaction.view_before_command(), account)?;
    let mut new_restrictions = old_restrictions.clone();
    change(&mut new_restrictions);
    let expiry_time = transaction.proposer_expiry_time;

    // `Restriction::EvictionMarker` records up to which time entries were evicted for lack of space. Keep its value if
    // an earlier call in this command has advanced it.
    if let Some(eviction_entry) = transaction.get(&keys::restrictions::entry(account, &Restriction::EvictionMarker))? {
        let marker = vec![(eviction_entry.restriction, eviction_entry.state)].into();
        new_restrictions = new_restrictions.merge_at(&marker, expiry_time);
    }
    store(transaction, account, &old_restrictions, &old_restrictions.merge_at(&new_restrictions, expiry_time));
    Ok(())
}

/// Returns the time for the account's new restrictions. See [`Restrictions::next_time`].
fn imposition_time(transaction: &Transaction<'_>, account: AccountId) -> Result<Timestamp, StoreError> {
    if transaction.cell_format < crate::format::V16 {
        return Ok(transaction.time());
    }
    Ok(restrictions::load(transaction.view_before_command(), account)?.next_time(transaction.time()))
}

pub(super) fn impose(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    new_restrictions: impl IntoIterator<Item = Restriction>,
) -> Result<(), StoreError> {
    let now = imposition_time(transaction, account)?;
    update(transaction, account, |account_restrictions| {
        new_restrictions.into_iter().for_each(|restriction| account_restrictions.impose(restriction, now))
    })
}

fn store(transaction: &mut Transaction<'_>, account: AccountId, old: &Restrictions, new: &Restrictions) {
    for (restriction, _) in old.entries().filter(|(restriction, _)| new.get(restriction).is_none()) {
        transaction.delete(keys::restrictions::entry(account, restriction));
    }
    for (restriction, state) in new.entries().filter(|(restriction, state)| old.get(restriction) != Some(**state)) {
        let stored_restriction =
            StoredRestriction { restriction: restriction.clone(), state: *state, applied_at: transaction.time() };
        transaction.put(keys::restrictions::entry(account, restriction), &stored_restriction);
    }
}

/// Merges `incoming` into the account's restrictions. Only the new entries are enforced, because the rows already
/// reflect the rest.
fn merge(transaction: &mut Transaction<'_>, account: AccountId, incoming: &Restrictions) -> ApplyResult<()> {
    let local_restrictions = restrictions::load(transaction.view_before_command(), account)?;
    let mut incoming = incoming.clone();
    let newer_entries = incoming.newer_than(&local_restrictions);
    let all_restrictions = local_restrictions.merge_at(&incoming, None);
    let mut implied_restrictions = withdrawals::resolve_mutual_removals(&all_restrictions, &newer_entries);
    implied_restrictions.extend(withdrawals::resolve_repeated_removals(
        &revocations::repeated_revocations(&local_restrictions, &newer_entries),
        &newer_entries,
    ));

    implied_restrictions.extend(same_name_identities::translate_ids(
        transaction,
        account,
        &newer_entries,
        &all_restrictions,
    )?);
    for restriction in implied_restrictions {
        incoming.impose(restriction, imposition_time(transaction, account)?);
        transaction.put(keys::restrictions::unreported_changes_marker(account), &());
    }

    let mut merged_restrictions = local_restrictions.merge_at(&incoming, transaction.proposer_expiry_time);
    // Impose all of the following restrictions with one timestamp, because a withdrawn grant must have the same
    // timestamp as the `StillAllowedPart` entries, which record the parts of it that are still allowed.
    let imposed_at = transaction.time().max(Timestamp(merged_restrictions.last_revocation_at().0 + 1));
    for restriction in revocations::lifted_concurrently(&merged_restrictions) {
        merged_restrictions.impose(restriction.clone(), imposed_at);
        incoming.impose(restriction, imposed_at);
        transaction.put(keys::restrictions::unreported_changes_marker(account), &());
    }

    store(transaction, account, &local_restrictions, &merged_restrictions);

    let new_restrictions = incoming.missing_from(&local_restrictions).filter(|restriction, entry| match restriction {
        Restriction::EvictionMarker => is_missing_evicted_entries(&local_restrictions, entry.imposed_at),
        // The `is_suspended` flag is also set for deleted accounts, so clear it only if this cell had recorded the
        // suspension that is now lifted.
        Restriction::Suspension => !entry.is_lifted || local_restrictions.is_imposed(restriction) == Some(true),
        _ => predecessors::with_original_scope(restriction)
            .and_then(|original| local_restrictions.get(&original))
            .is_none_or(|existing| existing.imposed_at < entry.imposed_at),
    });

    let has_missed_rekey = incoming.latest_rekey() > local_restrictions.latest_rekey();
    restrict_credentials(transaction, account, &new_restrictions, has_missed_rekey)?;
    protective_settings::reapply_settings(transaction, account, &new_restrictions)?;
    for restriction in new_restrictions.imposed() {
        if let Restriction::NewerBackup(backup_time) = restriction {
            let item = ConfigItem::new(ConfigItemKind::NewerBackup, date::xml_date(*backup_time));
            transaction.put(keys::restrictions::paused_item(account, &item), &PausedItem(item));
        }
    }

    // Pause KMS key deletions again, because an operator may have confirmed one before this cell learned that the
    // tenant had cancelled or postponed it.
    if new_restrictions.entries().any(|(restriction, _)| grants::is_key_deletion(restriction)) {
        scheduled_deletions::pause_key_deletions(transaction, account)?;
    }

    // Find the time until which the account may have been served without the new restrictions. For a copy, that is the
    // end of the last lost period, because its source cell may have been missing them.
    let unenforced_until = match move_state::load(transaction.view_before_command(), account)?.presence {
        AccountPresence::Serving { .. } => Timestamp(u64::MAX),
        AccountPresence::Copy { .. } | AccountPresence::Fenced { .. } | AccountPresence::Absent { .. } => {
            restrictions::lost_periods(&local_restrictions).last().map(|period| *period.end()).unwrap_or_default()
        }
    };

    protective_settings::report_late_safeguards(
        transaction,
        account,
        &new_restrictions.clone().filter(|_, entry| entry.imposed_at < unenforced_until),
    )?;

    let mut filter = build_restriction_filter(
        transaction,
        account,
        &safeguards::with_wider_public_access_blocks(&new_restrictions, unenforced_until),
    )?;
    filter.restrictions_arrived_late = true;
    if filter.can_change_rows() {
        let rows = ConfigItemRow::list_for_account(transaction, account)?;
        apply_filter_to_rows(transaction, &rows, filter)?;
        if new_restrictions.get(&Restriction::EvictionMarker).is_some() {
            pause_outbound_deliveries(transaction, &rows)?;
            report_evicted_denials(transaction, account);
        }
    }

    objects::pause_affected_access(transaction, account, &new_restrictions)
}

fn report_evicted_denials(transaction: &mut Transaction<'_>, account: AccountId) {
    let item = ConfigItem::new(ConfigItemKind::DroppedDenyStatements, "");
    transaction.put(keys::restrictions::paused_item(account, &item), &PausedItem(item));
}

/// Returns whether another copy of the account has evicted entries, for lack of space, that `local_restrictions` is
/// missing. The last evicted entry was imposed at `evicted_up_to`.
fn is_missing_evicted_entries(local_restrictions: &Restrictions, evicted_up_to: Timestamp) -> bool {
    // If this copy has lost changes, it may lack earlier entries even though it has later ones.
    let may_have_lost_period = local_restrictions
        .imposed()
        .any(|restriction| matches!(restriction, Restriction::LostReplicas(since) if *since <= evicted_up_to));
    evicted_up_to > local_restrictions.last_revocation_at()
        || may_have_lost_period && local_restrictions.entries().all(|(_, entry)| entry.imposed_at != evicted_up_to)
}

/// Applies the `Deny` statements recorded for earlier buckets or queues of the same name to `item`, which was created
/// at `created_at`. Does nothing unless the data being restored, which was written at `written_at`, may have belonged
/// to such an earlier resource.
pub(super) fn inherit_denials(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    item: ConfigItem,
    created_at: Timestamp,
    written_at: Timestamp,
) -> Result<(), StoreError> {
    if created_at < written_at
        && !restrictions::lost_periods_before(transaction.view_before_command(), account, written_at)?
            .iter()
            .any(|period| period.contains(&created_at))
    {
        return Ok(());
    }

    let all_restrictions = restrictions::load(transaction.view_before_command(), account)?;
    let denials = statement_texts::replace_digests_with_texts(&all_restrictions, &all_restrictions)
        .filter(|restriction, _| matches!(restriction, Restriction::Denial { .. }));
    let mut filter = RestrictionFilter::new(&denials);
    filter.restrictions_arrived_late = true;

    let row = ConfigItemRow::for_item(transaction, account, item)?;
    apply_filter_to_rows(transaction, row.as_slice(), filter)
}

/// Stores a KMS key that had not reached the standby before a failover. The key is stored as disabled, because the
/// tenant had no way to restrict it while it was missing.
fn save_unsent_kms_key(transaction: &mut Transaction<'_>, account: AccountId, key: NamedKey) -> Result<(), StoreError> {
    if !unsent::is_kms_key_missing(transaction.view_before_command(), account, &key)? {
        return Ok(());
    }
    let item = ConfigItem::new(ConfigItemKind::KmsKey, key.id.0);
    transaction.put(keys::named_keys::key(account, key.id), &NamedKey { state: KeyState::Disabled, ..key });
    identities::increment_config_revision(transaction, account)?;

    let filter = build_restriction_filter(
        transaction,
        account,
        &restrictions::load(transaction.view_before_command(), account)?,
    )?;
    let row = ConfigItemRow::for_item(transaction, account, item)?;
    apply_filter_to_rows(transaction, row.as_slice(), filter)
}

/// Builds the filter that enforces `restrictions` on rows. Changes of resource tags are omitted if no policy has a
/// condition on those tags.
fn build_restriction_filter(
    transaction: &Transaction<'_>,
    account: AccountId,
    restrictions: &Restrictions,
) -> Result<RestrictionFilter, StoreError> {
    let all_restrictions = restrictions::load(transaction.view_before_command(), account)?
        .merge_at(restrictions, None)
        .with_indirect_denials_as_direct();
    let restrictions = statement_texts::replace_digests_with_texts(
        &attributes::without_superseded_entries(&restrictions.with_indirect_denials_as_direct(), &all_restrictions),
        &all_restrictions,
    );

    let condition_key = |restriction: &Restriction| {
        attributes::condition_key(restriction, attributes::PRINCIPAL_ATTRIBUTES_SUFFIX)
            .or(attributes::condition_key(restriction, attributes::RESOURCE_TAGS_SUFFIX))
    };

    let mut unreferenced_tag_keys =
        unreferenced_condition_keys(transaction, account, restrictions.imposed().filter_map(condition_key).collect())?;
    unreferenced_tag_keys.retain(|key| !request_restrictions::is_used_by_session_policies(&all_restrictions, key));
    for restriction in restrictions.imposed().filter(|restriction| condition_key(restriction).is_none()) {
        if let Restriction::Denial { description: statement, .. }
        | Restriction::StillAllowedPart { description: statement, .. } = restriction
        {
            unreferenced_tag_keys.retain(|key| !attributes::policy_may_depend_on(key, &statement.to_ascii_lowercase()));
        }
    }

    let irrelevant_tag_changes = tags::select_unreferenced_tags(
        transaction,
        account,
        restrictions.imposed(),
        &unreferenced_tag_keys,
        tags::CrossAccountCriteria::PolicyOrEnabledAcls,
    )?;

    let mut filter =
        RestrictionFilter::new(&restrictions.filter(|restriction, _| !irrelevant_tag_changes.contains(restriction)));
    filter.unused_condition_keys = unreferenced_tag_keys;
    Ok(filter)
}

/// Returns the condition keys among `keys` that occur in no policy of the account.
fn unreferenced_condition_keys(
    transaction: &Transaction<'_>,
    account: AccountId,
    mut keys: BTreeSet<String>,
) -> Result<BTreeSet<String>, StoreError> {
    if !keys.is_empty() {
        for row in ConfigItemRow::list_for_account(transaction, account)? {
            let text = policy_text(transaction, &row)?.to_ascii_lowercase();
            keys.retain(|key| !attributes::policy_may_depend_on(key, &text));
        }
    }
    Ok(keys)
}

/// Returns the row as text that can be searched for condition keys. Policies are stored as they were sent, so the
/// decoded statements are appended if the row may contain JSON escapes.
fn policy_text(transaction: &Transaction<'_>, row: &ConfigItemRow) -> Result<String, StoreError> {
    let value = transaction.get_raw(row.family, &row.key)?;
    let mut text = String::from_utf8_lossy(value.as_deref().unwrap_or_default()).into_owned();
    if text.contains('\\') {
        let mut filter = RestrictionFilter::default();
        filter.apply(transaction, row.account, &row.item, value)?;
        for restriction in &filter.observed_restrictions {
            if let Restriction::RevokedGrant { description: statement, .. }
            | Restriction::Denial { description: statement, .. } = restriction
                && statement.starts_with('{')
            {
                text += statement;
            }
        }
    }

    Ok(text)
}

/// After a missed rekey, all keys are deleted, because the rekey may not have seen those that only this copy has.
fn restrict_credentials(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    new_restrictions: &Restrictions,
    has_missed_rekey: bool,
) -> ApplyResult<()> {
    if new_restrictions.is_empty() {
        return Ok(());
    }
    let old_settings = transaction.get(&keys::accounts::settings(account))?.unwrap_or_default();
    let mut settings = old_settings.clone();
    settings.is_suspended = new_restrictions.is_imposed(&Restriction::Suspension).unwrap_or(settings.is_suspended);
    settings.is_suspended |= new_restrictions.is_imposed(&Restriction::AccountDeletion) == Some(true);

    for key in account_scan::access_key_ids(transaction.view_before_command(), account, &[], usize::MAX)? {
        let is_deleted = has_missed_rekey || new_restrictions.get(&Restriction::DeletedKey(key.clone())).is_some();
        let is_disabled = new_restrictions.is_imposed(&Restriction::DisabledKey(key.clone()));
        let Some(user_key) = transaction.get(&keys::identities::user_access_key(&key))? else {
            if is_deleted {
                accounts::delete_credential(transaction, &key, account)?;
            } else if let Some(is_disabled) = is_disabled {
                settings.disabled_keys.retain(|disabled_key| *disabled_key != key);
                settings.disabled_keys.extend(is_disabled.then_some(key));
            }
            continue;
        };

        if is_deleted {
            identities::delete_access_key(transaction, account, &key)?;
        } else if is_disabled == Some(true) {
            transaction.put(keys::identities::user_access_key(&key), &UserAccessKey { is_active: false, ..user_key });
        } else {
            continue;
        }
        identities::increment_config_revision(transaction, account)?;
    }

    if settings != old_settings {
        accounts::store_settings(transaction, account, &settings)?;
    }
    Ok(())
}

fn apply_filter_to_rows(
    transaction: &mut Transaction<'_>,
    rows: &[ConfigItemRow],
    mut filter: RestrictionFilter,
) -> Result<(), StoreError> {
    let mut is_first_change = true;
    for ConfigItemRow { account, item, family, key } in rows {
        let original_value = transaction.get_raw(*family, key)?;
        let restricted_value = filter.apply(transaction, *account, item, original_value.clone())?;
        if restricted_value != original_value {
            if std::mem::take(&mut is_first_change) {
                delete_confirmed_originals(transaction, *account)?;
            }

            let may_keep_webhook_queue = filter.restrictions_arrived_late && restricted_value.is_none();
            let kept_queue_row =
                if may_keep_webhook_queue { webhooks::queue_row_to_keep(transaction, *account, item)? } else { None };
            let is_webhook_queue_kept = kept_queue_row.is_some();
            transaction.put_or_delete(*family, key, restricted_value.or(kept_queue_row));
            if !filter.restrictions_arrived_late || !awaits_review(transaction, *account, item)? {
                transaction.put(
                    keys::restrictions::saved_original(*account, item),
                    &OriginalConfigItem { item: item.clone(), original_value },
                );
            }

            if is_webhook_queue_kept || !item.is_webhook() {
                transaction.put(keys::restrictions::paused_item(*account, item), &PausedItem(item.clone()));
            }
            identities::increment_config_revision(transaction, *account)?;
        }
    }

    delivery_sources::block_disallowed_sources(transaction, rows, &filter.withdrawals)
}

/// Returns whether an earlier command has saved the item's original value, and an operator has not confirmed the item
/// yet. That saved value is then kept when more restrictions arrive. Always false for access keys.
fn awaits_review(transaction: &Transaction<'_>, account: AccountId, item: &ConfigItem) -> Result<bool, StoreError> {
    Ok(item.kind != ConfigItemKind::AccessKey
        && keys::restrictions::saved_original(account, item).get(transaction.view_before_command())?.is_some()
        && keys::restrictions::paused_item(account, item).get(transaction.view_before_command())?.is_some())
}

/// Deletes the saved original values of the items that an operator has confirmed. Those items then keep their
/// restricted values, even if an operator later reverts the changes that other restrictions have made.
fn delete_confirmed_originals(transaction: &mut Transaction<'_>, account: AccountId) -> Result<(), StoreError> {
    for OriginalConfigItem { item, .. } in
        restrictions::original_config_items(transaction.view_before_command(), account)?
    {
        // Keep the saved value of a deleted webhook, which is never listed as paused. Restoring it has no effect unless
        // its subscription is restored too.
        if !item.is_webhook() && transaction.get(&keys::restrictions::paused_item(account, &item))?.is_none() {
            transaction.delete(keys::restrictions::saved_original(account, &item));
        }
    }
    Ok(())
}

fn pause_outbound_deliveries(transaction: &mut Transaction<'_>, rows: &[ConfigItemRow]) -> Result<(), StoreError> {
    for row in rows.iter().filter(|row| row.item.is_outbound_delivery()) {
        if transaction.get_raw(row.family, &row.key)?.is_some() {
            transaction.put(keys::restrictions::paused_item(row.account, &row.item), &PausedItem(row.item.clone()));
        }
    }
    Ok(())
}

/// Resumes the paused items of an account or bucket. With `restores_withdrawn_access`, also restores the rows' original
/// values. The [`change_tracking`] module then lifts the restrictions, as it does when a tenant grants access again.
fn confirm_paused_items(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    bucket: Option<&str>,
    restores_withdrawn_access: bool,
) -> ApplyResult<()> {
    let is_selected = |row: &ConfigItemRow| {
        bucket.is_none_or(|name| row.family == keys::buckets::FAMILY && row.item.name == name.as_bytes())
    };
    scheduled_deletions::resume_lifecycle_rules(transaction, account, bucket)?;

    for item in restrictions::paused_config_items(transaction.view_before_command(), account)? {
        let row = ConfigItemRow::for_item(transaction, account, item.clone())?;
        let is_lost_protection_item =
            matches!(item.kind, ConfigItemKind::LostKeyOrLockChange | ConfigItemKind::LostObjectLocks);
        let is_confirmed = match &row {
            Some(row) => is_selected(row),
            None => bucket.is_none_or(|name| is_lost_protection_item && item.name == name.as_bytes()),
        };

        if is_confirmed && !item.is_object_acls_or_tags() && !item.is_unsent_writes_expiry_rule() {
            transaction.delete(keys::restrictions::paused_item(account, &item));
        }
    }

    let all_restrictions = restrictions::load(transaction.view_before_command(), account)?;
    for newer_backup_restriction in all_restrictions
        .imposed()
        .filter(|restriction| matches!(restriction, Restriction::NewerBackup(_)) && bucket.is_none())
    {
        update(transaction, account, |account_restrictions| {
            account_restrictions.lift(newer_backup_restriction.clone())
        })?;
    }

    let mut session_revocation_filter = RestrictionFilter::new(&statement_texts::replace_digests_with_texts(&all_restrictions, &all_restrictions).filter(|restriction, _| {
        matches!(restriction, Restriction::Denial { description: statement, .. } if statement.contains("DateLessThan") && statement.to_ascii_lowercase().contains("aws:tokenissuetime"))
    }));
    for OriginalConfigItem { item, original_value } in
        restrictions::original_config_items(transaction.view_before_command(), account)?
    {
        // Never restore a KMS key that the tenant has deleted or scheduled for deletion, because the purpose may have
        // been to erase the data. Only the tenant can enable it again.
        if item.kind == ConfigItemKind::KmsKey
            && let Some(key) = &original_value
            && restrictions::load_restriction_state(
                transaction.view_before_command(),
                account,
                &grants::key_deletion_restriction(&format::decode(key)?),
            )?
            .is_some_and(|entry| !entry.is_lifted)
        {
            continue;
        }

        if restores_withdrawn_access
            && let Some(row) = ConfigItemRow::for_item(transaction, account, item)?.filter(is_selected)
        {
            let original = with_current_retention(transaction, &row, original_value)?;
            let restored_value = session_revocation_filter.apply(transaction, account, &row.item, original)?;
            transaction.put_or_delete(row.family, &row.key, restored_value);
            identities::increment_config_revision(transaction, account)?;
        }
    }

    for item in restrictions::paused_config_items(transaction.view_before_command(), account)? {
        if item.is_webhook() && bucket.is_none() {
            webhooks::resubscribe_or_delete(transaction, account, &item, restores_withdrawn_access)?;
        }
    }
    Ok(())
}

/// If `row` is a queue, returns `original` with the queue's current `retention_started_at`, which may have been reset
/// since `original` was saved. Otherwise returns `original` unchanged.
fn with_current_retention(
    transaction: &Transaction<'_>,
    row: &ConfigItemRow,
    original: Option<Bytes>,
) -> Result<Option<Bytes>, StoreError> {
    let current_value = transaction.get_raw(row.family, &row.key)?.filter(|_| row.item.kind == ConfigItemKind::Queue);
    let Some((saved_value, current_value)) = original.as_ref().zip(current_value) else { return Ok(original) };

    let retention_start = format::decode::<Queue>(&current_value)?.retention_started_at;
    Ok(Some(format::encode(&Queue { retention_started_at: retention_start, ..format::decode(saved_value)? }).into()))
}
