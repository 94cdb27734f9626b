//! Executes a rewind, which returns an account to an earlier time by using its undo log, one page (batch of work) per
//! command. Its writes are ordinary writes: they create versions, preserve locked versions, and produce undo records.

use super::{
    ApplyError, ApplyResult, buckets as bucket_commands, moves, restrictions, scheduled_deletions,
    transaction::Transaction,
    undo, usage,
    write::{self, ContentSource, DeleteMarkerReplication, UsageLimit},
};
use crate::{
    account_scan,
    apply::restrictions::protective_settings,
    command::{BucketChange, CommandResponse, Rejection, WriteCondition},
    encryption::NamedKeyId,
    format,
    identity::{Identity, UserAccessKey},
    keys::{
        self, accounts, buckets, objects,
        row_types::{AccountRowType, BucketRowType, RewindRule},
    },
    lifecycle::{Lifecycle, TransitionMinSize},
    point_in_time::{PointInTimeBucket, PointInTimeView},
    record::{Bucket, BucketId, Object},
    restrictions::ConfigItemKind,
    rewind::{
        self, Rewind, RewindCommand, RewindItemCounts, RewindPage, RewindPageAction, RewindPosition, RewindScope,
    },
    undo::bucket_history,
    version::{VersionAttributes, Versioning},
};
use bulkhead_cell_limits::undo::REWIND_FAILURE_REASONS_MAX;
use bulkhead_model::{AccountId, ClaimId, Timestamp};
use bulkhead_raft_store::StateReader as _;
use bulkhead_transfer::{AccountPresence, PresenceCommand};
use bytes::Bytes;
use std::collections::BTreeSet;

pub(super) fn run(transaction: &mut Transaction<'_>, command: RewindCommand) -> ApplyResult {
    match command {
        RewindCommand::Begin { account, id, scope, day_length_ms, managed_key_id } => {
            start(transaction, account, id, scope, Some((day_length_ms, managed_key_id)))?
        }
        RewindCommand::Cancel { account, id } => cancel(transaction, account, id)?,
        RewindCommand::ActivateCopy { account, copy_epoch, epoch, presence_params: parameters, day_length_ms } => {
            let was_copy = matches!(moves::move_state(transaction, account)?.presence, AccountPresence::Copy { .. });
            let activate = PresenceCommand::Activate { start_epoch: copy_epoch, epoch };
            moves::change_presence_if_allowed(transaction, account, activate, parameters, None)?;

            // If the account was already active, the command is a retry. Pausing again would pause lifecycle rules that
            // an operator has since confirmed.
            if was_copy {
                scheduled_deletions::pause_deletions_and_reset_timers(transaction, account, day_length_ms)?;
            }
        }
        RewindCommand::ConfirmLifecycleRulesV14(command) => command.apply(transaction)?,
    }

    Ok(CommandResponse::Ok)
}

/// Starts a rewind. `safeguard_params` contains the length of a day in milliseconds and the id of the account's default
/// KMS key, which the service manages. It is `None` for commands of cell format version 12, whose rewinds lack the
/// [safeguards against data loss](Rewind::has_data_loss_safeguards).
pub(crate) fn start(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    id: u32,
    scope: RewindScope,
    safeguard_params: Option<(u64, Option<NamedKeyId>)>,
) -> ApplyResult<()> {
    match moves::move_state(transaction, account)?.presence {
        AccountPresence::Serving { .. } => {}
        presence => return Err(Rejection::UnexpectedAccountState(presence).into()),
    }

    match transaction.get(&keys::undo::latest_rewind(account))? {
        Some(last_rewind) if last_rewind.id == id => return Ok(()),
        Some(last_rewind) if last_rewind.ended_at.is_none() => return Err(Rejection::RewindInProgress.into()),
        Some(_) | None => {}
    }

    let started_at = transaction.time();
    let undo_window = if transaction.cell_format >= crate::format::V15 {
        crate::undo::retention_window(transaction.view_before_command(), account)
    } else {
        undo::covered_window(transaction, account)
    };

    let earliest_target_time = undo_window?.map(|undo_window| undo_window.earliest_time(started_at));
    if earliest_target_time
        .is_none_or(|earliest_target_time| !(earliest_target_time..=started_at).contains(&scope.target_time))
        || crate::dates::is_redating(transaction.view_before_command(), account)?
    {
        return Err(Rejection::OutsideUndoLog.into());
    }

    // Advance the time, so that `started_at` precedes every change that the rewind makes.
    transaction.cell_state.last_applied_at = Timestamp(started_at.0 + 1);
    let position = scope.start_position();
    let mut failures = bucket_history::gaps_in_scope(transaction.view_before_command(), account, &scope)?;
    let counts = RewindItemCounts { failed: failures.len() as u64, ..RewindItemCounts::default() };
    failures.truncate(REWIND_FAILURE_REASONS_MAX);
    let has_data_loss_safeguards = safeguard_params.is_some();
    let is_cancelled = false;
    let managed_key_id = safeguard_params.and_then(|(_, managed_key_id)| managed_key_id);

    let rewind = Rewind {
        id,
        scope,
        started_at,
        ended_at: None,
        applied_page_count: 0,
        position,
        counts,
        failures,
        has_data_loss_safeguards,
        is_cancelled,
        managed_key_id,
    };

    transaction.put(keys::undo::latest_rewind(account), &rewind);
    transaction.put(keys::undo::running_rewind_marker(account), &());
    // Pause scheduled KMS key deletions, because the restored objects may need those keys.
    if let Some((day_length_ms, _)) = safeguard_params {
        scheduled_deletions::pause_key_deletions(transaction, account)?;
        scheduled_deletions::restart_key_deletion_timers(transaction, account, day_length_ms)?;
    }
    Ok(())
}

fn cancel(transaction: &mut Transaction<'_>, account: AccountId, id: u32) -> ApplyResult<()> {
    let row = keys::undo::latest_rewind(account);
    let Some(mut rewind) = transaction.get(&row)?.filter(|existing| (existing.id, existing.ended_at) == (id, None))
    else {
        return Ok(());
    };

    let remaining_work = match &rewind.position {
        RewindPosition::Identities { .. } => "the remaining users, groups, roles and policies, and all buckets".into(),
        RewindPosition::Bucket { from } if from.is_empty() => "all buckets".into(),
        RewindPosition::Bucket { from } => match from.strip_suffix('\0') {
            Some(last_bucket) => format!("everything after bucket {last_bucket}"),
            None => format!("everything from bucket {from} on"),
        },
        RewindPosition::Objects { bucket, from } if from.is_empty() => {
            format!("everything from the objects of bucket {bucket} on")
        }
        RewindPosition::Objects { bucket, from } => format!("everything from key {from:?} of bucket {bucket} on"),
        RewindPosition::Done => String::from("the rest"),
    };

    rewind.failures.insert(0, format!("{remaining_work}: the restore was cancelled"));
    rewind.counts.failed += 1;
    transaction.put(row, &Rewind { ended_at: Some(transaction.time()), is_cancelled: true, ..rewind });
    transaction.delete(keys::undo::running_rewind_marker(account));
    Ok(())
}

pub(super) fn apply_page(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    (id, expected_page_count): (u32, u64),
    page: RewindPage,
) -> ApplyResult<()> {
    let existing = transaction.get(&keys::undo::latest_rewind(account))?;
    let Some(rewind) = existing.filter(|existing| {
        (existing.id, existing.applied_page_count, existing.ended_at) == (id, expected_page_count, None)
    }) else {
        return Ok(());
    };

    let mut rewinder = Rewinder { transaction, account, rewind };
    rewinder.rewind.position = page.next_position;
    // Stop if the undo log no longer reaches back to the target time, because the past state cannot be reconstructed.
    if undo::covered_window(rewinder.transaction, account)?
        .is_none_or(|window| window.complete_since > rewinder.rewind.scope.target_time)
    {
        rewinder.rewind.position = RewindPosition::Done;
        rewinder.record_failure("the rest: the undo log was switched off".into());
    } else {
        rewinder.execute_action(page.action)?;
    }

    let Rewinder { transaction, mut rewind, .. } = rewinder;
    rewind.applied_page_count = expected_page_count + 1;
    rewind.counts.compared += page.compared_count;
    if rewind.position == RewindPosition::Done {
        rewind.ended_at = Some(transaction.time());
        transaction.delete(keys::undo::running_rewind_marker(account));
    }

    transaction.put(keys::undo::latest_rewind(account), &rewind);
    Ok(())
}

struct Rewinder<'r, 'd> {
    transaction: &'r mut Transaction<'d>,
    account: AccountId,
    rewind: Rewind,
}

impl Rewinder<'_, '_> {
    fn execute_action(&mut self, action: RewindPageAction) -> ApplyResult<()> {
        match action {
            RewindPageAction::Identities(items) => {
                items.iter().try_for_each(|(row_type, name)| self.rewind_identity(*row_type, name, &items))?
            }
            RewindPageAction::Bucket { name, claim } => self.rewind_bucket(&name, claim)?,
            RewindPageAction::Objects { bucket, keys } => self.rewind_objects(&bucket, &keys)?,
            RewindPageAction::RecordFailure(reason) => self.record_failure(reason),
            RewindPageAction::Nothing => {}
        }

        Ok(())
    }

    fn record_failure(&mut self, reason: String) {
        self.rewind.counts.failed += 1;
        if self.rewind.failures.len() < REWIND_FAILURE_REASONS_MAX {
            self.rewind.failures.push(reason);
        }
    }

    fn rewind_identity(&mut self, row_type: u8, name: &str, page_identities: &[(u8, String)]) -> ApplyResult<()> {
        let view = self.transaction.view_before_command();
        let account = self.account;
        let Rewind { scope, started_at, .. } = &self.rewind;
        let [past_value, current_value] =
            rewind::past_and_current_identity(view, account, (row_type, name), scope.target_time)?;
        if past_value == current_value
            || rewind::past_and_current_identity(view, account, (row_type, name), *started_at)?[0] != current_value
        {
            return Ok(());
        }

        if row_type == AccountRowType::User as u8 {
            let decode_user = |value: &Option<Bytes>| value.as_deref().map(format::decode::<Identity>).transpose();
            let past_user_id = decode_user(&past_value)?.map(|user| user.id);
            if let Some(user) = decode_user(&current_value)?.filter(|user| Some(&user.id) != past_user_id.as_ref()) {
                self.reassign_or_delete_access_keys(name, self.former_name(&user.id, page_identities)?)?;
            }
        }

        self.transaction.put_or_delete(accounts::FAMILY, &accounts::key_with_name(row_type, account, name), past_value);
        super::identities::increment_config_revision(self.transaction, account)?;
        self.rewind.counts.restored_identities += 1;
        Ok(())
    }

    /// Returns the name that a renamed user had at the target time.
    fn former_name(&self, id: &str, page_identities: &[(u8, String)]) -> ApplyResult<Option<String>> {
        for (row_type, name) in page_identities.iter().filter(|(row_type, _)| {
            *row_type == AccountRowType::User as u8 && self.transaction.cell_format >= format::V15
        }) {
            let identity_at = |time| {
                rewind::past_and_current_identity(
                    self.transaction.view_before_command(),
                    self.account,
                    (*row_type, name),
                    time,
                )
            };
            let [past_value, current_value] = identity_at(self.rewind.scope.target_time)?;
            let user = past_value.as_deref().map(format::decode::<Identity>).transpose()?;
            if let Some(user) = user.filter(|user| user.id == id)
                && identity_at(self.rewind.started_at)?[0] == current_value
            {
                return Ok(Some(user.name));
            }
        }

        Ok(None)
    }

    /// Assigns a user's access keys to `former_name`, or deletes them if there is none. This prevents a restored
    /// earlier user with the same name from getting the keys.
    fn reassign_or_delete_access_keys(&mut self, user: &str, former_name: Option<String>) -> ApplyResult<()> {
        for key in account_scan::access_key_ids(self.transaction.view_before_command(), self.account, &[], usize::MAX)?
        {
            let row = keys::identities::user_access_key(&key);
            let Some(stored_key) = row
                .get(self.transaction.view_before_command())?
                .filter(|user_key| user_key.user.eq_ignore_ascii_case(user))
            else {
                continue;
            };

            match former_name.clone() {
                Some(user) => self.transaction.put(row, &UserAccessKey { user, ..stored_key }),
                None => super::identities::delete_access_key(self.transaction, self.account, &key)?,
            }
        }

        Ok(())
    }

    fn rewind_bucket(&mut self, name: &str, claim: Option<ClaimId>) -> ApplyResult<()> {
        let view = self.transaction.view_before_command();
        let account = self.account;
        let target_time = self.rewind.scope.target_time;
        let [Some(past_bucket), current_bucket] = rewind::past_and_current_bucket(view, account, name, target_time)?
        else {
            return Ok(());
        };

        let bucket_at = |time| PointInTimeBucket {
            account,
            name: name.into(),
            id: current_bucket.as_ref().map(|current_bucket| current_bucket.id),
            as_of: time,
        };

        let (id, settings_changed_since_start) = match (&current_bucket, claim) {
            (Some(current_bucket), _) => {
                (current_bucket.id, rewind::changed_settings(view, &bucket_at(self.rewind.started_at))?)
            }
            (None, Some(claim)) => match self.recreate_bucket(name, past_bucket, claim) {
                Ok(id) => (id, Vec::new()),
                Err(ApplyError::Rejected(rejection)) if rejection.is_final() => {
                    self.rewind.position = RewindPosition::after_bucket(name);
                    self.record_failure(format!("bucket {name}: {rejection}"));
                    return Ok(());
                }
                Err(apply_error) => return Err(apply_error),
            },
            // The bucket was deleted after this page was planned. Reject the page, so that it is planned again with a
            // claim (a reservation of the bucket name).
            (None, None) => return Err(Rejection::NoSuchBucket.into()),
        };

        for (row_type, value) in rewind::changed_settings(view, &bucket_at(target_time))? {
            // Rewinds that began before data format 14 also restore the replication rules of an existing bucket.
            let is_preserved = current_bucket.is_some()
                && row_type.rewind_rule() == RewindRule::RestoredIfDeleted
                && (row_type != BucketRowType::Replication || self.rewind.has_data_loss_safeguards);
            if !is_preserved
                && settings_changed_since_start.iter().all(|(changed_row_type, _)| *changed_row_type != row_type)
            {
                self.restore_setting(id, name, row_type, value)?;
            }
        }

        self.rewind.counts.restored_buckets += 1;
        Ok(())
    }

    fn recreate_bucket(&mut self, name: &str, past_bucket: Bucket, claim: ClaimId) -> ApplyResult<BucketId> {
        let versioning = match past_bucket.mode.versioning {
            Versioning::Never => None,
            mode => Some(BucketChange::Versioning { enabled: mode == Versioning::Enabled }),
        };
        let lock = past_bucket
            .mode
            .object_lock
            .map(|lock| BucketChange::ObjectLock { default_retention: lock.default_retention });
        let changes = versioning.into_iter().chain(lock).collect();
        bucket_commands::create(self.transaction, name.into(), self.account, claim, past_bucket.location, changes)?;
        let id = self.transaction.get(&buckets::by_name(name))?.ok_or(Rejection::NoSuchBucket)?.id;

        // Write the access and tag rows even if the bucket had neither. Recorded withdrawals of access are applied only
        // to the rows that a rewind writes.
        if self.transaction.cell_format >= format::V15 {
            for row_type in [BucketRowType::Access, BucketRowType::Tags] {
                self.restore_setting(id, name, row_type, None)?;
            }
        }
        Ok(id)
    }

    fn restore_setting(
        &mut self,
        id: BucketId,
        name: &str,
        row_type: BucketRowType,
        value: Option<Bytes>,
    ) -> ApplyResult<()> {
        // Restore encryption and lifecycle settings through a `BucketChange`, because they must also be reflected in
        // the bucket's other rows.
        let change = match (row_type, value) {
            (BucketRowType::ByName, None) => return Ok(()),
            (BucketRowType::ByName, Some(bucket)) => {
                let access_kinds = [ConfigItemKind::LostKeyOrLockChange];
                restrictions::objects::pause_restored_object_access(
                    self.transaction,
                    self.account,
                    name,
                    &access_kinds,
                    self.rewind.scope.target_time,
                )?;

                let past_bucket: Bucket = format::decode(&bucket)?;
                let blocks_customer_keys = protective_settings::has_blocked_customer_keys(
                    self.transaction,
                    name,
                    &past_bucket,
                    self.rewind.scope.target_time,
                )?;

                BucketChange::Encryption {
                    default: Some(past_bucket.encryption.default_encryption),
                    allows_customer_keys: Some(past_bucket.encryption.allows_customer_keys && !blocks_customer_keys),
                }
            }
            (BucketRowType::Lifecycle, None) => {
                BucketChange::Lifecycle { rules: Vec::new(), transition_min_size: TransitionMinSize::default() }
            }
            (BucketRowType::Lifecycle, Some(lifecycle)) => {
                let past_lifecycle: Lifecycle = format::decode(&lifecycle)?;
                let current_lifecycle = self.transaction.get(&buckets::lifecycle(id))?;
                let paused_rule_ids = if self.rewind.has_data_loss_safeguards {
                    past_lifecycle.newly_active_rules(current_lifecycle.as_ref())
                } else {
                    BTreeSet::new()
                };
                return scheduled_deletions::set_lifecycle_rules(
                    self.transaction,
                    id,
                    Lifecycle { paused_rule_ids, ..past_lifecycle },
                );
            }
            (row_type, value) => {
                self.transaction.put_or_delete(buckets::FAMILY, &buckets::setting_key(row_type, id, name), value);
                return Ok(());
            }
        };

        protective_settings::change_bucket(self.transaction, id, change).map(drop)
    }

    fn rewind_objects(&mut self, name: &str, keys: &[String]) -> ApplyResult<()> {
        let view = self.transaction.view_before_command();
        let account = self.account;
        let Some(bucket) = buckets::by_name(name).get(view)?.filter(|bucket| bucket.owner == account) else {
            self.rewind.position = RewindPosition::after_bucket(name);
            self.record_failure(format!("bucket {name}: it was deleted during the restore"));
            return Ok(());
        };

        let bucket_at = |time| PointInTimeBucket { account, name: name.into(), id: Some(bucket.id), as_of: time };
        let bucket_at_target = bucket_at(self.rewind.scope.target_time);
        let bucket_at_start = bucket_at(self.rewind.started_at);
        let mut changes = Vec::new();
        let mut restored_access_kinds = Vec::new();

        for key in keys {
            let row = objects::row(bucket.id, key);
            let current_value = view.get(row.family, &row.key)?;
            if (PointInTimeView { view, bucket: &bucket_at_start }).get(row.family, &row.key)? != current_value {
                continue;
            }

            let past_value = row.get(&PointInTimeView { view, bucket: &bucket_at_target })?;
            let current_value = current_value.as_deref().map(format::decode).transpose()?;
            if rewind::object_rewind_effect(past_value.as_ref(), current_value.as_ref()).is_none() {
                continue;
            }

            if self.uses_destroyed_kms_key(past_value.as_ref())? {
                self.record_failure(format!("object {key:?} of bucket {name}: its KMS key has been destroyed"));
            } else {
                restored_access_kinds.extend(past_value.iter().flat_map(|past_value| {
                    restrictions::objects::possibly_withdrawn_access_kinds(&past_value.attributes)
                }));
                changes.push((key, past_value));
            }
        }

        // Apply the `Deny` statements of earlier buckets with this name. Skip this for a bucket that this rewind has
        // recreated, because it already has them.
        if !restored_access_kinds.is_empty() && bucket.created_at < self.rewind.started_at {
            restrictions::objects::inherit_earlier_bucket_denials(
                self.transaction,
                name,
                self.rewind.scope.target_time,
            )?;
        }

        restrictions::objects::pause_restored_object_access(
            self.transaction,
            account,
            name,
            &restored_access_kinds,
            self.rewind.scope.target_time,
        )?;

        if !changes.is_empty() {
            scheduled_deletions::pause_noncurrent_expiry(self.transaction, bucket.id)?;
        }

        let marker_replication = if self.rewind.has_data_loss_safeguards {
            DeleteMarkerReplication::FollowBucketRules
        } else {
            DeleteMarkerReplication::Never
        };
        let state = usage::load_bucket_state(self.transaction, bucket.id)?;
        let counts = &mut self.rewind.counts;
        write::run_batch(self.transaction, (bucket.id, state), UsageLimit::CapacityOnly, |writer| {
            for (key, past_value) in changes {
                if let Some(past_value) = past_value {
                    let object = Object {
                        attributes: VersionAttributes {
                            retention: None,
                            has_legal_hold: false,
                            ..past_value.attributes
                        },
                        ..past_value
                    };
                    writer.write_preserving_null_version(key, |writer| {
                        writer.put(key, &WriteCondition::default(), object, ContentSource::FromUndoRecord)
                    })?;
                    counts.restored += 1;
                } else {
                    writer.write_preserving_null_version(key, |writer| {
                        writer.delete_current(key, marker_replication, |_| Ok(()))
                    })?;
                    counts.deleted += 1;
                }
            }

            Ok(())
        })
    }

    fn uses_destroyed_kms_key(&self, object: Option<&Object>) -> ApplyResult<bool> {
        let Some((key_id, managed_key_id)) = object.and_then(Object::named_key_id).zip(self.rewind.managed_key_id)
        else {
            return Ok(false);
        };
        Ok(key_id != managed_key_id && self.transaction.get(&keys::named_keys::key(self.account, key_id))?.is_none())
    }
}
