//! Runs a restore from a backup, or a drill (a test restore that is verified and then deleted).
//!
//! An account is first restored as a copy that tenants cannot see. Once the copy's digests (checksums of the account's
//! metadata and of each bucket) match those in the backup, the cell starts serving the account and the directory
//! records it. The restore can be cancelled until the cell serves the account.

use super::{
    jobs::{self, cell_access, to_unavailable_error},
    locks,
};
use crate::{
    accounts::plan::{account_sync::deliver_account_state, key_claims::KeyClaims, restrictions},
    context::Context,
    directory::{
        command::{
            Command, RecoveryStep,
            recovery::{ImportedBucket, to_imported_account},
        },
        read,
        record::backups::RestoreRecord,
        rules::{account::normalize_email, cell},
    },
    dispatch::{Job, JobUpdate},
    limits::{
        RECONCILE_INTERVAL,
        backups::{BACKUP_ACCOUNTS_PER_COMMAND, RESTORE_PROGRESS_INTERVAL},
    },
    transfers::{
        backups::{
            command::BackupCommand,
            plan::{drill_cell, history, target},
        },
        moves::plan::move_throttle,
        standbys::{
            self,
            command::StandbyCommand,
            plan::activation::{self, ActivationSource},
        },
    },
};
use bulkhead_api::{BackupRestore, RestoreKind, RestoreOutcome};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_service::fail_point::FailPoint;
use bulkhead_transfer::{
    AccountPresence, CellClient, PresenceCommand,
    call::{AccountDigests, AccountInventory, AccountStatus, Call, PresenceCommandParams},
    chain_scan::ScanResult,
    damage::DamageCall,
    kept_copy, standby,
    terms::ChainPurpose,
    ticket::TicketGrant,
};
use bulkhead_worker::{
    backups::{
        repository::{
            BackupError, BackupRepository, Chain, IndexFileSummary,
            reader::{DamagedBlobs, ObjectSelection, record_skipped},
        },
        task::{Report, RestoreAccount, RestoreLockedObjects, RestoreObjects, RestoreState},
    },
    limits::backups::RESTORE_RETRY_PAUSE,
    task::Task,
};
use futures::FutureExt as _;

/// The name of the change feed consumer that is registered during a restore. While it exists, the cell maintains the
/// account's digests.
const FEED_CONSUMER: &str = bulkhead_transfer::copy_deletion::RESTORE_FEED_CONSUMER;

/// Makes one attempt at the account's restore. The controller calls this again until the restore has finished.
pub(super) async fn run(cx: &Context, account: AccountId) -> Result<(), BackupError> {
    let Some(record) = read::backups::running_restore(&cx.directory.linearizable_view().await?, account)? else {
        return Ok(());
    };
    let started_at = record.restore.started_at;
    let mut outcome = RestoreOutcome { last_error: None, ..record.restore.outcome.clone() };
    let record_outcome =
        |outcome, is_final| cx.propose(BackupCommand::RecordRestoreProgress { account, started_at, outcome, is_final });
    match attempt_restore(cx, &record, &mut outcome).await {
        Ok(()) => {
            tracing::info!(%account, what = ?record.restore.kind, failed = outcome.failure_reason, left_out = outcome.skipped_count, "restore finished");
            cx.propose(BackupCommand::PreserveLastDrill { account }).await?;
            Ok(record_outcome(outcome, true).await?)
        }
        Err(BackupError::Unavailable(reason)) => {
            if record.restore.outcome.last_error.as_ref() != Some(&reason) {
                record_outcome(RestoreOutcome { last_error: Some(reason), ..outcome }, false).await?;
            }
            tokio::time::sleep(RESTORE_RETRY_PAUSE).await;
            Ok(())
        }
        // Record the failure without finishing the restore. The next attempt then deletes the partial copy.
        Err(error) if outcome.failure_reason.is_none() => {
            Ok(record_outcome(RestoreOutcome { failure_reason: Some(error.to_string()), ..outcome }, false).await?)
        }
        Err(error) => Err(error),
    }
}

/// Fails once the restore has been cancelled.
fn check_not_cancelled(cx: &Context, account: AccountId) -> Result<(), BackupError> {
    let record = read::backups::running_restore(&cx.directory.local_view(), account)?;
    record
        .and_then(|record| record.restore.outcome.failure_reason)
        .map_or(Ok(()), |reason| Err(BackupError::Refused(reason)))
}

/// Runs `work`, but abandons it as soon as the restore is cancelled, even if the backup target or a cell does not
/// respond.
async fn unless_cancelled<T>(
    cx: &Context,
    account: AccountId,
    work: impl Future<Output = Result<T, BackupError>>,
) -> Result<T, BackupError> {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            result = &mut work => return result,
            () = cx.env.clock.sleep_coarse(RECONCILE_INTERVAL) => check_not_cancelled(cx, account)?,
        }
    }
}

async fn attempt_restore(
    cx: &Context,
    record: &RestoreRecord,
    outcome: &mut RestoreOutcome,
) -> Result<(), BackupError> {
    let RestoreRecord { restore, destination: destination_copy, .. } = record;
    let account = restore.account_id;
    let has_failed = outcome.failure_reason.is_some();
    let cell = match destination_copy {
        Some((cell, _)) => Some(cell.clone()),
        None if has_failed => None,
        None => read::account(&cx.directory.local_view(), account)?.map(|record| record.cell),
    };

    let temporary_cell = match &cell {
        Some(cell) => read::placement::is_temporary_cell(&cx.directory.local_view(), cell)?.then_some(cell),
        None => None,
    };
    match temporary_cell {
        // The copy is removed with its cell.
        Some(_) if has_failed => return Ok(()),
        Some(cell) => {
            unless_cancelled(cx, account, drill_cell::wait_until_ready(cx, cell, restore.started_at).boxed()).await?
        }
        None => {}
    }

    let cell_client = match cell {
        Some(cell) => cx.cell_admin.transfer_client(&cell, account).await?,
        None => None,
    };

    let Some(cell_client) = cell_client else {
        let error = BackupError::Refused("the destination was written off, or the account was deleted".into());
        return if has_failed { Ok(()) } else { Err(error) };
    };

    let Some((_, copy_epoch)) = *destination_copy else {
        let restore_future = restore_from_backup(cx, record, &cell_client, outcome);
        return unless_cancelled(cx, account, restore_future.boxed()).await.map(drop);
    };

    let is_drill = matches!(restore.kind, RestoreKind::Drill { .. });
    let is_served = |status: AccountStatus| !is_drill && matches!(status.presence, AccountPresence::Serving { .. });
    if has_failed {
        // Delete the copy so that it cannot be activated later. This has no effect if the cell already serves the
        // account.
        standby::delete_incomplete_or_restored_copy(&cell_client).await?;
    }

    if is_served(cell_client.status().await?) {
        return finish_activated_restore(cx, restore, &cell_client, outcome).await;
    }
    if has_failed {
        return Ok(());
    }

    let presence_params =
        PresenceCommandParams { feed_consumer: FEED_CONSUMER.into(), ..PresenceCommandParams::default() };
    cell_client
        .change_presence(PresenceCommand::Prepare { start_epoch: copy_epoch, kept_copy_epoch: None }, presence_params)
        .await?;
    // Make the feed consumer permanent. Otherwise it would expire during a long outage, and the copy could then be
    // neither compared nor deleted.
    cell_client.call::<()>(&Call::AddPermanentFeedConsumer { feed_consumer: FEED_CONSUMER.into() }).await?;

    let restore_future = restore_from_backup(cx, record, &cell_client, outcome);
    let (chain, conflicting_buckets) = unless_cancelled(cx, account, restore_future.boxed()).await?;
    if is_drill {
        return Ok(standby::delete_incomplete_or_restored_copy(&cell_client).await?);
    }

    let events = history::history_events(&cx.directory.linearizable_view().await?, account)?;
    let repository = open_repository(cx).await?;
    let is_purged = repository.purged_at(account, events).boxed().await?.is_some();
    // The fleet that owns the target may have revoked more access since the restore started.
    let saved_restrictions = repository.load_restrictions(account, true).boxed().await?;
    restrictions::merge_into_directory(&cx.directory, account, None, &saved_restrictions).await?;
    check_not_cancelled(cx, account)?;
    if is_purged {
        restrictions::lift_deletion_restriction(&cx.directory, account).await?;
    }

    activate(cx, &cell_client, ActivationSource::Backup(restore.backup_point.at), copy_epoch, conflicting_buckets)
        .await?;
    add_to_directory(
        cx,
        &cell_client,
        chain.index_file_summaries.last().map(|(last_index_file_summary, _)| last_index_file_summary),
        outcome,
    )
    .await
}

async fn open_repository(cx: &Context) -> Result<BackupRepository, BackupError> {
    let target = read::backups::backup_config(&cx.directory.local_view())?.target;
    BackupRepository::open(target.ok_or_else(|| BackupError::Refused("no backup target is set".into()))?, &cx.env).await
}

/// Restores the selected objects, or imports the whole account into a copy and compares that with the backup. Returns
/// the backup chain (a full backup and its incrementals), and the buckets whose names now belong to other accounts. A
/// drill without a destination cell only reads the chain back.
///
/// If damage is found or a drill fails, the chain is marked as damaged, so that no further backup depends on it.
async fn restore_from_backup(
    cx: &Context,
    RestoreRecord { restore, destination: destination_copy, preserves_object_locks }: &RestoreRecord,
    cell_client: &CellClient,
    outcome: &mut RestoreOutcome,
) -> Result<(Chain, Vec<String>), BackupError> {
    let account = restore.account_id;
    let is_drill = matches!(restore.kind, RestoreKind::Drill { .. });
    let mut repository = open_repository(cx).await?;
    let chain = repository.load_chain(account, &restore.backup_point).await?;
    let mut restore_attempt = RestoreAttempt { cx, restore, repository: &repository, has_found_damage: false };

    let restore_future = async {
        if let RestoreKind::Objects { bucket, prefix, is_single_key, destination_bucket } = restore.kind.clone() {
            let handle = repository.chain_handle(&chain);
            let secrets_key = cx
                .cell_admin
                .seal_backup_key(&cell_client.cell, account, &repository.secrets_key(&handle)?)
                .await
                .map_err(to_unavailable_error)?;

            let selection = ObjectSelection {
                bucket,
                prefix,
                is_single_key,
                destination_bucket,
                started_at: restore.started_at,
                secrets_key: Some(secrets_key),
            };

            let task = RestoreObjects { chain: handle, selection };
            return restore_attempt
                .restore_objects((cell_client, &chain), task, *preserves_object_locks, outcome)
                .await
                .map(|()| Vec::new());
        }

        if is_drill && destination_copy.is_none() {
            return read_back(cx, (&repository, &chain), cell_client, restore, outcome).await.map(|()| Vec::new());
        }

        let &(_, copy_epoch) = destination_copy
            .as_ref()
            .ok_or_else(|| BackupError::Refused("the restore has no destination cell".into()))?;
        restore_attempt.import((cell_client, &chain), copy_epoch, outcome).await?;

        let conflicting_buckets = compare_with_backup(cx, (cell_client, &chain), restore, outcome).await?;
        if is_drill {
            verify_copy(cx, cell_client).await?;
        }
        Ok(conflicting_buckets)
    };

    let result = restore_future.await;
    let should_mark_chain_damaged = match &result {
        Err(BackupError::Damaged { .. }) => true,
        // Chunks that were unreadable when the backup was taken, and were therefore skipped, are no reason to mark the
        // chain as damaged, because a new full backup would skip them too. The next backup checks whether they are
        // readable again.
        Err(BackupError::Refused(_)) if outcome.skipped_count > 0 && !chain.skipped_chunks().is_empty() => {
            restore_attempt.has_found_damage
        }
        Err(BackupError::Refused(_)) if is_drill && check_not_cancelled(cx, account).is_ok() => true,
        Ok(_) | Err(BackupError::Refused(_) | BackupError::Unavailable(_) | BackupError::NotOwner(_)) => {
            restore_attempt.has_found_damage
        }
    };

    if should_mark_chain_damaged
        && let Err(error) = target::mark_chain_damaged(cx, &mut repository, account, &chain.name).await
    {
        if is_drill {
            return Err(error);
        }
        // Unlike a drill, a real restore must not fail because the backup target is not writable.
        tracing::warn!(%account, chain = chain.name, %error, "could not mark a backup chain as damaged");
    }

    Ok((chain, result?))
}

/// Checks every page and chunk of a backup, and its digests, without restoring it.
async fn read_back(
    cx: &Context,
    (repository, chain): (&BackupRepository, &Chain),
    cell_client: &CellClient,
    restore: &BackupRestore,
    outcome: &mut RestoreOutcome,
) -> Result<(), BackupError> {
    let regions = chain.index_file_summaries.last().map_or(&[][..], |(summary, _)| &summary.regions);
    jobs::check_without_restore(cx, (repository, chain), (cell_client, regions)).boxed().await?;

    outcome.objects = restore.backup_point.objects;
    outcome.bytes = restore.backup_point.bytes;

    // Only a restore could tell whether an object still needs these chunks, so they do not fail the drill.
    if !chain.skipped_chunks().is_empty() {
        record_skipped(
            outcome,
            "chunks that were damaged when they were backed up; see `bulkhead cell damaged`".into(),
        );
    }
    Ok(())
}

/// Runs the worker jobs of one attempt at a restore.
struct RestoreAttempt<'t> {
    cx: &'t Context,
    restore: &'t BackupRestore,
    repository: &'t BackupRepository,
    has_found_damage: bool,
}

impl RestoreAttempt<'_> {
    async fn restore_objects(
        &mut self,
        (cell_client, chain): (&CellClient, &Chain),
        task: RestoreObjects,
        preserves_object_locks: bool,
        outcome: &mut RestoreOutcome,
    ) -> Result<(), BackupError> {
        let scan = chain.scan_terms(Some((task.selection.filter(), task.selection.started_at)), &self.cx.env.rng);
        let terms = match &scan {
            Some(scan) => self.repository.job_terms(&task.chain, ChainPurpose::Scan(scan.clone()))?,
            None => None,
        };

        let bucket = task.selection.destination_bucket.clone();
        let restores_locks = preserves_object_locks
            && locks::check_destination(self.cx, self.repository, cell_client, &task).boxed().await?;
        let result = if restores_locks {
            let access = cell_access(cell_client, TicketGrant::RestoreLockedObjects { bucket }, terms);
            let job =
                self.cx.transfer_dispatcher.create_job(cell_client.account, vec![access], RestoreLockedObjects(task));
            self.track_job(job, outcome).await.map(drop)
        } else {
            let access = cell_access(cell_client, TicketGrant::RestoreObjects { bucket }, terms);
            let job = self.cx.transfer_dispatcher.create_job(cell_client.account, vec![access], task);
            self.track_job(job, outcome).await.map(drop)
        };

        let Some(scan) = scan else { return result };
        let reported_result = result.map(|()| ScanResult {
            restored_objects: outcome.objects,
            restored_bytes: outcome.bytes,
            skipped_objects: outcome.skipped_count,
        });
        jobs::confirm_scan(cell_client, scan.id, reported_result).await
    }

    /// Imports the backup into the copy. If the job stops at damaged blobs, it is restarted with instructions to skip
    /// them. The list of skipped objects is recorded in the directory before that, because each page of the backup is
    /// imported only once, so the list could not be rebuilt after a crash.
    async fn import(
        &mut self,
        (cell_client, chain): (&CellClient, &Chain),
        copy_epoch: Epoch,
        outcome: &mut RestoreOutcome,
    ) -> Result<(), BackupError> {
        let is_drill = matches!(self.restore.kind, RestoreKind::Drill { .. });
        let mut blobs_to_skip = None;
        loop {
            let task = |chain, secrets_key| RestoreAccount {
                chain,
                secrets_key,
                copy_epoch,
                outcome: outcome.clone(),
                blobs_to_skip,
                is_drill,
            };

            let chain = self.repository.chain_handle(chain);
            let terms = self.repository.job_terms(&chain, ChainPurpose::Read)?;
            let access = cell_access(cell_client, TicketGrant::Restore { start_epoch: copy_epoch }, terms);
            let job = jobs::create_job_with_secrets_key(self.cx, (self.repository, chain), access, task).await?;
            blobs_to_skip = self.track_job(job, outcome).await?;
            if blobs_to_skip.is_none() {
                return Ok(());
            }
            self.record_progress(outcome.clone()).await?;
        }
    }

    /// Records a job's progress until it finishes. Returns the damaged blobs at which it stopped, if any.
    async fn track_job<T: Task<Report = Report<RestoreState>>>(
        &mut self,
        mut job: Job<T>,
        outcome: &mut RestoreOutcome,
    ) -> Result<Option<DamagedBlobs>, BackupError> {
        let mut last_recorded_at = self.cx.env.clock.now();
        loop {
            match job.next_update().await.map_err(to_unavailable_error)? {
                JobUpdate::Progress(report) => *outcome = report.state.outcome,
                JobUpdate::Done(Report { state, result, missing_files }) => {
                    self.repository.confirm_missing_files(&missing_files).await?;
                    *outcome = state.outcome;
                    self.has_found_damage |= state.has_found_damage;
                    return result.map(|()| state.damaged_blobs);
                }
            }

            if self.cx.env.clock.now() >= last_recorded_at + RESTORE_PROGRESS_INTERVAL {
                self.record_progress(outcome.clone()).await?;
                last_recorded_at = self.cx.env.clock.now();
            }
        }
    }

    async fn record_progress(&self, outcome: RestoreOutcome) -> Result<(), BackupError> {
        let account = self.restore.account_id;
        let started_at = self.restore.started_at;
        Ok(self
            .cx
            .propose(BackupCommand::RecordRestoreProgress { account, started_at, outcome, is_final: false })
            .await?)
    }
}

/// Finishes a restore whose cell already serves the account. That cannot be undone, so a cancellation has only one
/// effect here: the restore finishes even if the backup target cannot be read.
async fn finish_activated_restore(
    cx: &Context,
    restore: &BackupRestore,
    cell_client: &CellClient,
    outcome: &mut RestoreOutcome,
) -> Result<(), BackupError> {
    let account = restore.account_id;
    let chain = async { open_repository(cx).await?.load_chain(account, &restore.backup_point).await }.await;
    let last_index_file_summary = match chain {
        Ok(mut chain) => chain.index_file_summaries.pop().map(|(last_index_file_summary, _)| last_index_file_summary),
        Err(error) if outcome.failure_reason.is_some() => {
            record_skipped(
                outcome,
                format!("the account's regions ({error}); set them with `bulkhead account regions {account}`"),
            );
            None
        }
        Err(error) => return Err(error),
    };

    add_to_directory(cx, cell_client, last_index_file_summary.as_ref(), outcome).await?;
    outcome.failure_reason = None;
    Ok(())
}

/// Compares the copy with the digests in its backup. Returns the buckets whose names now belong to other accounts.
async fn compare_with_backup(
    cx: &Context,
    (cell_client, chain): (&CellClient, &Chain),
    restore: &BackupRestore,
    outcome: &mut RestoreOutcome,
) -> Result<Vec<String>, BackupError> {
    let backup_digests = chain
        .index_file_summaries
        .last()
        .and_then(|(last_index_file_summary, _)| last_index_file_summary.backup_point.as_ref());
    let backup_digests =
        &backup_digests.ok_or_else(|| BackupError::Refused("the backup is incomplete".into()))?.digests;
    let copy_digests: AccountDigests = cell_client.call(&Call::GetDigests).await?;
    let status = cell_client.status().await?;
    outcome.objects = status.objects;
    outcome.bytes = status.bytes;

    // With --skip-damaged the digests may differ, so they would not show that a worker has stopped early.
    if !chain.ends_at(&status.position) {
        return Err(BackupError::Unavailable("the worker has not restored all pages of the backup".into()));
    }

    let view = cx.directory.linearizable_view().await?;
    let mut conflicting_buckets = Vec::new();
    for name in backup_digests.buckets.keys() {
        conflicting_buckets.extend(
            read::bucket(&view, name)?.filter(|record| record.account != cell_client.account).map(|_| name.clone()),
        );
    }

    let differing_buckets: Vec<_> = backup_digests
        .differing_buckets(&copy_digests)
        .into_iter()
        .filter(|name| !conflicting_buckets.iter().any(|conflicting_name| conflicting_name == name))
        .collect();

    let is_drill = matches!(restore.kind, RestoreKind::Drill { .. });
    if backup_digests.account != copy_digests.account
        || !differing_buckets.is_empty() && (outcome.skipped_count == 0 || !restore.skip_damaged)
    {
        let reason = match outcome.skipped_examples.first() {
            Some(first) if is_drill => first.clone(),
            Some(first) => {
                format!("{first}; use --skip-damaged to restore the rest, or --at to select an earlier backup")
            }
            None => backup_digests.first_difference(&copy_digests).unwrap_or_default(),
        };
        return Err(BackupError::Refused(reason));
    }

    if differing_buckets.is_empty() {
        // All digests match, so the objects that the restore skipped were already replaced or deleted in the selected
        // backup. Do not report them as skipped.
        outcome.skipped_count = 0;
        outcome.skipped_examples = Vec::new();
    }

    Ok(conflicting_buckets)
}

/// Makes the cell read all chunks of the copy, and then decrypt its objects.
async fn verify_copy(cx: &Context, cell_client: &CellClient) -> Result<(), BackupError> {
    let mut cursor = None;
    while let Some(next) = kept_copy::verify_next_batch(cell_client, cursor, &move_throttle(cx)).await?.next {
        cursor = Some(next);
    }

    let mut cursor = None;
    loop {
        let started_at = cx.env.clock.now();
        let call = Call::Damage(DamageCall::Verify { from: cursor });
        let (next, bytes): (Option<_>, u64) = cell_client.call(&call).await?;

        if next.is_none() {
            return Ok(());
        }

        cursor = next;
        tokio::time::sleep_until(started_at + move_throttle(cx).transfer_time(bytes)).await;
    }
}

async fn activate(
    cx: &Context,
    cell_client: &CellClient,
    source: ActivationSource,
    copy_epoch: Epoch,
    conflicting_buckets: Vec<String>,
) -> Result<(), BackupError> {
    let inventory: AccountInventory = cell_client.call(&Call::GetInventory).await?;
    let view = cx.directory.linearizable_view().await?;
    let email = &inventory.account.email;

    // Check that the cell is still in service. A drain waits for running restores, but may have finished just before
    // this one was recorded.
    if !read::cell(&view, &cell_client.cell)?.is_some_and(|record| cell::is_routed(&record.state)) {
        return Err(BackupError::Refused(format!(
            "cell {} is out of service; run the restore again",
            cell_client.cell
        )));
    }

    if let Some(other) = read::account_id_by_email(&view, &normalize_email(email))? {
        return Err(BackupError::Refused(format!("the email address {email} now belongs to account {other}")));
    }

    let last_claim = read::meta(&view)?.last_claim;
    let mut keys_to_delete = Vec::new();
    for key in inventory.account.keys {
        if read::access_key(&view, &key)?.is_some()
            || read::key_claims::claim(&view, &key.routing_id())?.is_some()
            || read::tombstones::is_key_deleted(&view, cell_client.account, &key)?
        {
            keys_to_delete.push(key);
        }
    }

    drop(view);
    cell_client
        .call::<AccountStatus>(&Call::DeleteFromCopy { buckets: conflicting_buckets, keys: keys_to_delete })
        .await?;
    FailPoint::BackupStep.hit();
    activation::activate_copy(cx, cell_client, source, copy_epoch, Epoch(copy_epoch.0 + 1), last_claim).await?;
    FailPoint::BackupStep.hit();
    Ok(())
}

/// Adds the restored account to the directory, using the same commands as a recovery of the directory.
async fn add_to_directory(
    cx: &Context,
    cell_client: &CellClient,
    last_index_file_summary: Option<&IndexFileSummary>,
    outcome: &mut RestoreOutcome,
) -> Result<(), BackupError> {
    let account = cell_client.account;
    let inventory: AccountInventory = cell_client.call(&Call::GetInventory).await?;
    cell_client.call::<()>(&Call::RemoveFeedConsumer { feed_consumer: FEED_CONSUMER.into() }).await?;

    let accounts = vec![to_imported_account(&inventory.account, inventory.account.keys.clone())];
    cx.directory
        .propose(Command::Recover(RecoveryStep::ImportAccounts { cell: cell_client.cell.clone(), accounts }))
        .await?;

    FailPoint::BackupStep.hit();
    if read::account(&cx.directory.linearizable_view().await?, account)?.is_none() {
        return Err(BackupError::Unavailable(format!(
            "the email address {} now belongs to another account",
            inventory.account.email
        )));
    }

    for batch in inventory.buckets.chunks(BACKUP_ACCOUNTS_PER_COMMAND) {
        let buckets = batch.iter().cloned().map(|(bucket, claim)| ImportedBucket { bucket, account, claim }).collect();
        cx.directory.propose(Command::Recover(RecoveryStep::ImportBuckets { buckets })).await?;
    }

    let restrictions = read::restrictions(&cx.directory.linearizable_view().await?, Some(account))?;
    let mut regions = restrictions.apply_to_regions(
        last_index_file_summary
            .map(|last_index_file_summary| last_index_file_summary.regions.clone())
            .unwrap_or_default(),
    );
    let cell_region = cx
        .directory
        .local_cell(&cell_client.cell)?
        .map(|cell| cell.region_or(cx.provisioner.default_region()).to_owned());
    regions.extend(cell_region.filter(|cell_region| !regions.contains(cell_region)));
    standbys::controller::propose(cx, StandbyCommand::SetRegions { account, regions }).await?;
    deliver_account_state(&cx.directory, &cx.cell_admin, account, None).await?;
    for problem in KeyClaims::new(cx).restore_for_account(&cell_client.cell, account).boxed().await? {
        record_skipped(outcome, problem);
    }

    let view = cx.directory.linearizable_view().await?;
    let status = cell_client.status().await?;
    outcome.objects = status.objects;
    outcome.bytes = status.bytes;

    let names = last_index_file_summary
        .and_then(|last_index_file_summary| last_index_file_summary.backup_point.as_ref())
        .into_iter()
        .flat_map(|point| point.digests.buckets.keys());

    for name in names {
        if read::bucket(&view, name)?.is_some_and(|record| record.account != account) {
            record_skipped(
                outcome,
                format!(
                    "bucket {name}: the name now belongs to another account; restore its objects with --bucket {name} \
                     --into NAME"
                ),
            );
        }
    }

    Ok(())
}
