//! Executes a rewind, which returns an account to an earlier time by using its undo log, one page of work at a time.
//! Its writes are ordinary writes: they create versions, preserve locked versions, and produce undo records.

use super::{
    ApplyError, ApplyResult, buckets as bucket_commands, moves, restrictions, timers,
    transaction::Transaction,
    undo, usage,
    write::{self, ContentSource, MarkerReplication, UsageLimit},
};
use crate::{
    apply::restrictions::protections,
    command::{BucketChange, CommandResponse, Rejection, WriteCondition},
    copy,
    encryption::NamedKeyId,
    format,
    identity::{Identity, UserAccessKey},
    keys::{
        self, accounts, buckets, objects,
        tags::{AccountTag, BucketTag},
    },
    lifecycle::{Lifecycle, TransitionMinSize},
    move_state::MoveCommand,
    past::{PointInTimeBucket, PointInTimeView},
    record::{Bucket, BucketId, Object},
    restrictions::ConfigItemKind,
    rewind::{self, Rewind, RewindCommand, RewindItemCounts, RewindPage, RewindPosition, RewindScope, RewindWork},
    version::{VersionAttributes, Versioning},
};
use bulkhead_cell_limits::undo::REWIND_FAILURES_KEPT;
use bulkhead_model::{AccountId, ClaimId, Timestamp};
use bulkhead_raft_store::StateReader as _;
use bulkhead_transfer::{AccountPresence, PresenceOrder};
use bytes::Bytes;
use std::collections::BTreeSet;

pub(super) fn run(transaction: &mut Transaction<'_>, command: RewindCommand) -> ApplyResult {
    match command {
        RewindCommand::Begin { account, id, scope: target, day_ms, managed_key_id: managed_key } => {
            start(transaction, account, id, target, Some((day_ms, managed_key)))?
        }
        RewindCommand::Cancel { account, id } => cancel(transaction, account, id)?,
        RewindCommand::ActivateCopy { account, first_epoch, epoch, parameters, day_ms } => {
            let was_copy = matches!(moves::move_state(transaction, account)?.presence, AccountPresence::Copy { .. });
            moves::run(
                transaction,
                MoveCommand::ChangePresence {
                    account,
                    order: PresenceOrder::Activate { start_epoch: first_epoch, epoch },
                    parameters,
                },
            )?;

            // Skip this if the command is a retry and the account is already active. Otherwise it would pause rules
            // that an operator has since confirmed.
            if was_copy {
                timers::pause_and_restart_all(transaction, account, day_ms)?;
            }
        }
        RewindCommand::ConfirmLifecycleRules { account, bucket } => {
            timers::resume_lifecycle_rules(transaction, account, bucket.as_deref())?
        }
    }

    Ok(CommandResponse::Ok)
}

/// Starts a rewind. `safeguard_params` contains the length of a day in milliseconds and the account's managed KMS key.
/// It is `None` for commands of format 12, whose rewinds lack the [safeguards against data
/// loss](Rewind::has_data_loss_safeguards).
pub(super) fn start(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    id: u32,
    target: RewindScope,
    safeguard_params: Option<(u64, Option<NamedKeyId>)>,
) -> ApplyResult<()> {
    match moves::move_state(transaction, account)?.presence {
        AccountPresence::Serving { .. } => {}
        presence => return Err(Rejection::UnexpectedPresence(presence).into()),
    }

    match transaction.get(&keys::undo::latest_rewind(account))? {
        Some(last_rewind) if last_rewind.id == id => return Ok(()),
        Some(last_rewind) if last_rewind.ended_at.is_none() => return Err(Rejection::RewindInProgress.into()),
        Some(_) | None => {}
    }

    let started_at = transaction.time();
    let window = if transaction.cell_format >= crate::format::V15 {
        crate::undo::retention_window(transaction.base_view(), account)
    } else {
        undo::window(transaction, account)
    };

    let earliest = window?.map(|window| window.earliest_time(started_at));
    if earliest.is_none_or(|earliest| !(earliest..=started_at).contains(&target.target_time)) {
        return Err(Rejection::OutsideUndoLog.into());
    }

    // Advance the time, so that `started_at` precedes every change that the rewind makes.
    transaction.cell_state.last_applied_at = Timestamp(started_at.0 + 1);
    let position = target.start_position();
    let counts = RewindItemCounts::default();
    let failures = Vec::new();
    let is_guarded = safeguard_params.is_some();
    let is_cancelled = false;
    let managed_key = safeguard_params.and_then(|(_, managed_key)| managed_key);

    let rewind = Rewind {
        id,
        scope: target,
        started_at,
        ended_at: None,
        applied_page_count: 0,
        position,
        counts,
        failures,
        has_data_loss_safeguards: is_guarded,
        is_cancelled,
        managed_key_id: managed_key,
    };

    transaction.put(keys::undo::latest_rewind(account), &rewind);
    transaction.put(keys::undo::running_rewind_marker(account), &());
    // Pause scheduled KMS key deletions, because the restored objects may need those keys.
    if let Some((day_ms, _)) = safeguard_params {
        timers::pause_key_deletions(transaction, account)?;
        timers::restart_key_deletions(transaction, account, day_ms)?;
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

pub(super) fn step(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    (id, step): (u32, u64),
    page: RewindPage,
) -> ApplyResult<()> {
    let existing = transaction.get(&keys::undo::latest_rewind(account))?;
    let Some(rewind) =
        existing.filter(|existing| (existing.id, existing.applied_page_count, existing.ended_at) == (id, step, None))
    else {
        return Ok(());
    };

    let mut rewinder = Rewinder { transaction, account, rewind };
    rewinder.rewind.position = page.next_position;
    // Stop if the undo log no longer reaches back to the target time, because the past state cannot be reconstructed.
    if undo::window(rewinder.transaction, account)?
        .is_none_or(|window| window.complete_since > rewinder.rewind.scope.target_time)
    {
        rewinder.rewind.position = RewindPosition::Done;
        rewinder.record_failure("the rest: the undo log was switched off".into());
    } else {
        rewinder.execute_work(page.work)?;
    }

    let Rewinder { transaction, mut rewind, .. } = rewinder;
    rewind.applied_page_count = step + 1;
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
    fn execute_work(&mut self, work: RewindWork) -> ApplyResult<()> {
        match work {
            RewindWork::Identities(items) => {
                items.iter().try_for_each(|(kind, name)| self.rewind_identity(*kind, name, &items))?
            }
            RewindWork::Bucket { name, claim } => self.rewind_bucket(&name, claim)?,
            RewindWork::Objects { bucket, keys } => self.rewind_objects(&bucket, &keys)?,
            RewindWork::RecordFailure(reason) => self.record_failure(reason),
            RewindWork::Nothing => {}
        }

        Ok(())
    }

    fn record_failure(&mut self, reason: String) {
        self.rewind.counts.failed += 1;
        if self.rewind.failures.len() < REWIND_FAILURES_KEPT {
            self.rewind.failures.push(reason);
        }
    }

    fn rewind_identity(&mut self, kind: u8, name: &str, page: &[(u8, String)]) -> ApplyResult<()> {
        let view = self.transaction.base_view();
        let account = self.account;
        let Rewind { scope: target, started_at, .. } = &self.rewind;
        let [past_value, current_value] =
            rewind::past_and_current_identity(view, account, (kind, name), target.target_time)?;
        if past_value == current_value
            || rewind::past_and_current_identity(view, account, (kind, name), *started_at)?[0] != current_value
        {
            return Ok(());
        }

        if kind == AccountTag::User as u8 {
            let decode_user = |value: &Option<Bytes>| value.as_deref().map(format::decode::<Identity>).transpose();
            let past_user_id = decode_user(&past_value)?.map(|user| user.id);
            if let Some(user) = decode_user(&current_value)?.filter(|user| Some(&user.id) != past_user_id.as_ref()) {
                self.detach_keys(name, self.former_name(&user.id, page)?)?;
            }
        }

        self.transaction.put_or_delete(accounts::FAMILY, &accounts::key_with_name(kind, account, name), past_value);
        super::identities::increment_revision(self.transaction, account)?;
        self.rewind.counts.identities += 1;
        Ok(())
    }

    /// Returns the name that a renamed user had at the target time.
    fn former_name(&self, id: &str, page: &[(u8, String)]) -> ApplyResult<Option<String>> {
        for (kind, name) in page
            .iter()
            .filter(|(kind, _)| *kind == AccountTag::User as u8 && self.transaction.cell_format >= format::V15)
        {
            let identity_at = |time| {
                rewind::past_and_current_identity(self.transaction.base_view(), self.account, (*kind, name), time)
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
    fn detach_keys(&mut self, user: &str, former_name: Option<String>) -> ApplyResult<()> {
        for key in copy::access_key_ids(self.transaction.base_view(), self.account, &[], usize::MAX)? {
            let row = keys::identities::user_access_key(&key);
            let Some(stored_key) =
                row.get(self.transaction.base_view())?.filter(|user_key| user_key.user.eq_ignore_ascii_case(user))
            else {
                continue;
            };

            match former_name.clone() {
                Some(user) => self.transaction.put(row, &UserAccessKey { user, ..stored_key }),
                None => super::identities::delete_access_key(self.transaction, self.account, &key),
            }
        }

        Ok(())
    }

    fn rewind_bucket(&mut self, name: &str, claim: Option<ClaimId>) -> ApplyResult<()> {
        let view = self.transaction.base_view();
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

        let (id, changed_settings) = match (&current_bucket, claim) {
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

        for (kind, value) in rewind::changed_settings(view, &bucket_at(target_time))? {
            // Do not rewind the replication and notification rules of an existing bucket, because their destinations
            // rely on them.
            let is_preserved = current_bucket.is_some()
                && (kind == BucketTag::Notifications
                    || (kind == BucketTag::Replication && self.rewind.has_data_loss_safeguards));
            if !is_preserved && changed_settings.iter().all(|(changed_kind, _)| *changed_kind != kind) {
                self.restore_setting(id, name, kind, value)?;
            }
        }

        self.rewind.counts.buckets += 1;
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
            for kind in [BucketTag::Access, BucketTag::Tags] {
                self.restore_setting(id, name, kind, None)?;
            }
        }
        Ok(id)
    }

    fn restore_setting(&mut self, id: BucketId, name: &str, kind: BucketTag, value: Option<Bytes>) -> ApplyResult<()> {
        // Restore encryption and lifecycle settings through a `BucketChange`, because they must also be reflected in
        // the bucket's other rows.
        let change = match (kind, value) {
            (BucketTag::ByName, None) => return Ok(()),
            (BucketTag::ByName, Some(bucket)) => {
                let kinds = [ConfigItemKind::ObjectProtection];
                restrictions::objects::restrict_restored_objects(
                    self.transaction,
                    self.account,
                    name,
                    &kinds,
                    self.rewind.scope.target_time,
                )?;

                let past_bucket: Bucket = format::decode(&bucket)?;
                let is_blocked = protections::has_blocked_customer_keys(
                    self.transaction,
                    name,
                    &past_bucket,
                    self.rewind.scope.target_time,
                )?;

                BucketChange::Encryption {
                    default: Some(past_bucket.encryption.default),
                    allows_customer_keys: Some(past_bucket.encryption.allows_customer_keys && !is_blocked),
                }
            }
            (BucketTag::Lifecycle, None) => {
                BucketChange::Lifecycle { rules: Vec::new(), transition_minimum: TransitionMinSize::default() }
            }
            (BucketTag::Lifecycle, Some(lifecycle)) => {
                let past_lifecycle: Lifecycle = format::decode(&lifecycle)?;
                let current_lifecycle = self.transaction.get(&buckets::lifecycle(id))?;
                let paused = if self.rewind.has_data_loss_safeguards {
                    past_lifecycle.newly_active_rules(current_lifecycle.as_ref())
                } else {
                    BTreeSet::new()
                };
                return timers::set_rules(
                    self.transaction,
                    id,
                    Lifecycle { paused_rule_ids: paused, ..past_lifecycle },
                );
            }
            (kind, value) => {
                self.transaction.put_or_delete(buckets::FAMILY, &buckets::setting_key(kind, id, name), value);
                return Ok(());
            }
        };

        protections::change_bucket(self.transaction, id, change).map(drop)
    }

    fn rewind_objects(&mut self, name: &str, keys: &[String]) -> ApplyResult<()> {
        let view = self.transaction.base_view();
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
        let mut restored_kinds = Vec::new();

        for key in keys {
            let row = objects::row(bucket.id, key);
            let current_value = view.get(row.family, &row.key)?;
            if (PointInTimeView { view, bucket: &bucket_at_start }).get(row.family, &row.key)? != current_value {
                continue;
            }

            let past_value = row.get(&PointInTimeView { view, bucket: &bucket_at_target })?;
            let current_value = current_value.as_deref().map(format::decode).transpose()?;
            if rewind::object_effect(past_value.as_ref(), current_value.as_ref()).is_none() {
                continue;
            }

            if self.needs_destroyed_key(past_value.as_ref())? {
                self.record_failure(format!("object {key:?} of bucket {name}: its KMS key has been destroyed"));
            } else {
                restored_kinds.extend(
                    past_value
                        .iter()
                        .flat_map(|past_value| restrictions::objects::possibly_withdrawn_kinds(&past_value.attributes)),
                );
                changes.push((key, past_value));
            }
        }

        // Apply the `Deny` statements of earlier buckets with this name. Skip this for a bucket that this rewind has
        // recreated, because it already has them.
        if !restored_kinds.is_empty() && bucket.created_at < self.rewind.started_at {
            restrictions::objects::inherit_from_earlier_bucket(self.transaction, name, self.rewind.scope.target_time)?;
        }

        restrictions::objects::restrict_restored_objects(
            self.transaction,
            account,
            name,
            &restored_kinds,
            self.rewind.scope.target_time,
        )?;

        if !changes.is_empty() {
            timers::pause_noncurrent_expiry(self.transaction, bucket.id)?;
        }

        let replicate =
            if self.rewind.has_data_loss_safeguards { MarkerReplication::ByRules } else { MarkerReplication::Never };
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
                    writer.write_preserving_history(key, |writer| {
                        writer.put(key, &WriteCondition::default(), object, ContentSource::FromUndoRecord)
                    })?;
                    counts.restored += 1;
                } else {
                    writer.write_preserving_history(key, |writer| writer.delete_current(key, replicate, |_| Ok(())))?;
                    counts.deleted += 1;
                }
            }

            Ok(())
        })
    }

    fn needs_destroyed_key(&self, object: Option<&Object>) -> ApplyResult<bool> {
        let Some((key, managed_key)) = object.and_then(Object::named_key_id).zip(self.rewind.managed_key_id) else {
            return Ok(false);
        };
        Ok(key != managed_key && self.transaction.get(&keys::named_keys::key(self.account, key))?.is_none())
    }
}
