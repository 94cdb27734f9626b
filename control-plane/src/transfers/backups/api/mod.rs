//! `/v1/backups`: records backup and restore requests, which [`super::controller`] carries out.

pub mod damage;

use super::{
    command::BackupCommand,
    plan::{self, expiry, history, older_copy, open_repository, start_backups, target, target_check},
    rules,
};
use crate::{
    accounts::api::identities::record_audit_entry,
    cells::api::read_cell_record,
    context::Context,
    directory::{caller, command::Rejection, read, record::target_claims::TargetRole},
    http::{
        error::{ApiResult, HttpError},
        extract::{JsonBody, PageQuery, PathId, QueryParams},
        routes::Routes,
    },
    limits::{
        RECONCILE_INTERVAL,
        backups::{
            BACKED_UP_ACCOUNTS_PER_RESPONSE, BACKUP_ACCOUNTS_PER_COMMAND, NEW_TARGET_WAIT, TARGET_CHECK_INTERVAL,
        },
    },
    transfers::moves::rules::transfer_rejection_reason,
};
use axum::{Json, extract::State};
use bulkhead_api::{
    BackupOverview, BackupProgress, BackupRestore, BackupRestoreRequest, BackupScope, BackupTarget, RestoreOutcome,
    StoredBackups, endpoints::backups as endpoints,
};
use bulkhead_model::AccountId;
use bulkhead_worker::backups::repository::{BackupError, BackupListing, BackupRepository};
use futures::future::try_join_all;
use http::StatusCode;
use std::path::Path;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::OVERVIEW, overview)
        .add(endpoints::SET_TARGET, set_target)
        .add(endpoints::TAKE_OVER_TARGET, take_over_target)
        .add(endpoints::DETACH, detach)
        .add(endpoints::START, start)
        .add(endpoints::STOP, stop)
        .add(endpoints::LIST_STORED, list_stored)
        .add(endpoints::LIST_STORED_FOR_ACCOUNT, list_stored_for_account)
        .add(endpoints::PROGRESS, progress)
        .add(endpoints::DELETE_ACCOUNT_BACKUPS, delete_backups)
        .add(endpoints::START_RESTORE, start_restore)
        .add(endpoints::LAST_RESTORE, latest_restore)
        .add(endpoints::CANCEL_RESTORE, cancel_restore)
        .add(endpoints::DAMAGED_OBJECTS, damage::list)
}

impl From<BackupError> for HttpError {
    fn from(error: BackupError) -> Self {
        // Do not respond with `503`, because the client would retry and thereby hide the problem with the backup
        // target.
        Self::unprocessable(error)
    }
}

async fn progress(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<BackupProgress> {
    cx.running_backups
        .get(id)
        .map(Json)
        .ok_or_else(|| HttpError::not_found(format!("this node is not backing up account {id}")))
}

async fn overview(State(cx): State<Context>) -> ApiResult<BackupOverview> {
    let view = cx.directory.linearizable_view().await?;
    let config = read::backups::backup_config(&view)?;
    let mut records = super::read::all_backups(&view)?;
    records.retain(|(_, record)| !record.is_stopped);

    // Clients take an error as the result of a backup that is due, so do not add one while they may be waiting.
    let checks = read::backups::target_checks(&view)?;
    let due_soon = cx.env.clock.wall_time().plus(TARGET_CHECK_INTERVAL);
    let unrequested = records.iter_mut().filter(|(_, record)| !record.is_requested());
    let backups = unrequested.map(|(_, record)| &mut record.backup);
    for backup in backups.filter(|backup| backup.last_error.is_none() && backup.due_at > due_soon) {
        if backup.last_backup.as_ref().is_some_and(|last| checks.is_unreadable(backup.account_id, last.at)) {
            backup.last_error = Some("not backed up: the latest backup cannot be read".into());
        }
    }

    let requests = records.iter().map(|(account, record)| (*account, record.requests));
    let requests = requests.filter(|(_, requests)| requests.latest > 0).collect();
    let accounts = records.into_iter().map(|(_, record)| record.backup).collect();

    let problems = rules::target_problems(&checks);
    let warnings =
        problems.iter().map(|problem| format!("{}. To fix this: {}", problem.description, problem.remedy)).collect();
    let target = config.target.map(|target| with_own_files(&cx, target));
    let scopes = config.scopes;
    let last_successful_drill = config.last_successful_drill;
    let accounts_without_drill_room = plan::drill_room::accounts_without_room(&cx, &view)?;

    Ok(Json(BackupOverview {
        target,
        scopes,
        accounts,
        requests,
        last_successful_drill,
        read_only_reason: None,
        warnings,
        accounts_without_drill_room,
        is_detached: plan::claims::role(&cx)? == TargetRole::Detached,
    }))
}

/// Gives the target's files the paths at which they are opened, which differ once a server's directory has moved.
fn with_own_files(cx: &Context, mut target: BackupTarget) -> BackupTarget {
    for file in target.credentials_file.iter_mut().chain(&mut target.ca_file).chain([&mut target.key_file]) {
        *file = cx.env.isolation.dir.resolve(&*file).display().to_string();
    }
    target
}

async fn set_target(State(cx): State<Context>, JsonBody(target): JsonBody<BackupTarget>) -> ApiResult<BackupOverview> {
    if let Some(cell) = &target.drill_cell {
        read_cell_record(&cx, cell).await?;
    }

    let mut repository = create_repository(&cx, target).await?;
    cx.propose(BackupCommand::SetBackupTarget(repository.target.clone())).await?;
    let read_only_reason = match target::claim_ownership(&cx, &mut repository).await {
        Ok(()) => None,
        Err(BackupError::NotOwner(reason)) => Some(reason),
        Err(error) => {
            return Err(HttpError::unprocessable(format!("the backup target was set, but is not writable: {error}")));
        }
    };

    // The checks are read from the local replica, which must first have the new target.
    drop(cx.directory.linearizable_view().await?);
    target_check::wait_for_checks(&cx).await?;
    Ok(Json(BackupOverview { read_only_reason, ..overview(State(cx)).await?.0 }))
}

/// Opens a new target. Retries briefly if the target uses files of the hosts' configuration, which may not have reached
/// this host yet.
async fn create_repository(cx: &Context, target: BackupTarget) -> Result<BackupRepository, BackupError> {
    let uses_distributed_files = cx.provisioner.host_provisioner().is_some_and(|hosts| {
        let dir = hosts.config.dir.join(bulkhead_hosting::host_config::DIR_NAME);
        let mut files = target.credentials_file.iter().chain(&target.ca_file).chain([&target.key_file]);
        files.any(|file| Path::new(file).starts_with(&dir))
    });

    let deadline = cx.env.clock.now() + NEW_TARGET_WAIT;
    loop {
        let result = BackupRepository::create(target.clone(), &cx.env).await;
        if result.is_ok() || !uses_distributed_files || cx.env.clock.now() >= deadline {
            return result;
        }

        tokio::time::sleep(RECONCILE_INTERVAL).await;
    }
}

async fn take_over_target(State(cx): State<Context>) -> ApiResult<BackupOverview> {
    let mut repository = open_repository(&cx).await?;
    record_audit_entry(&cx, "TakeOverBackupTarget", "target of backups".to_owned()).await;
    for account in repository.list_accounts().await? {
        Box::pin(target::reimpose_restrictions_after_test_restore(&cx, &mut repository, account)).await?;
    }
    Box::pin(older_copy::take_over(&cx, &mut repository)).await?;
    overview(State(cx)).await
}

async fn detach(State(cx): State<Context>) -> ApiResult<BackupOverview> {
    Box::pin(older_copy::detach(&cx)).await?;
    record_audit_entry(&cx, "DetachBackupTarget", "target of backups".to_owned()).await;
    overview(State(cx)).await
}

/// Returns the accounts in `scope` that can be backed up.
async fn accounts_in_scope(cx: &Context, scope: &BackupScope) -> Result<Vec<AccountId>, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let mut accounts = Vec::new();
    let cell = match scope {
        BackupScope::Account(id) => {
            return Ok(read::account(&view, *id)?.map(|_| vec![*id]).ok_or(Rejection::NoSuchAccount(*id))?);
        }
        BackupScope::Cell(cell) => {
            Some(read::cell(&view, cell)?.map(|_| cell).ok_or_else(|| Rejection::NoSuchCell(cell.clone()))?)
        }
        BackupScope::All => None,
    };

    read::for_each_account(&view, |id, account| {
        accounts.extend(
            (cell.is_none_or(|cell| *cell == account.cell) && transfer_rejection_reason(&account).is_none())
                .then_some(id),
        );
    })?;
    Ok(accounts)
}

/// Starts backups of the accounts in `scope` (one account, one cell or the whole fleet). The response lists only those
/// accounts.
async fn start(State(cx): State<Context>, JsonBody(scope): JsonBody<BackupScope>) -> ApiResult<BackupOverview> {
    match target::claim_ownership(&cx, &mut open_repository(&cx).await?).await {
        // Only the leader can judge the claims of a copy. It does so before each backup, and records any failure.
        Err(BackupError::Unavailable(_)) if !cx.directory.raft_replica().is_leader() => {}
        result => result?,
    }

    let accounts = accounts_in_scope(&cx, &scope).await?;
    if !matches!(scope, BackupScope::Account(_)) {
        cx.propose(BackupCommand::SetBackupScope { scope, is_enabled: true }).await?;
    }

    start_backups(&cx, &accounts).await?;
    let Json(mut backup_overview) = overview(State(cx)).await?;
    backup_overview.accounts.retain(|backup| accounts.binary_search(&backup.account_id).is_ok());
    backup_overview.requests.retain(|account, _| accounts.binary_search(account).is_ok());
    Ok(Json(backup_overview))
}

async fn stop(State(cx): State<Context>, JsonBody(scope): JsonBody<BackupScope>) -> ApiResult<BackupOverview> {
    let accounts = accounts_in_scope(&cx, &scope).await?;
    let view = cx.directory.linearizable_view().await?;
    let enabled_scopes = read::backups::backup_config(&view)?.scopes;
    let enclosing_scopes = match &scope {
        BackupScope::Account(id) => read::account(&view, *id)?
            .map(|account| BackupScope::Cell(account.cell))
            .into_iter()
            .chain([BackupScope::All])
            .collect(),
        BackupScope::Cell(_) => vec![BackupScope::All],
        BackupScope::All => Vec::new(),
    };

    drop(view);
    if let Some(enclosing_scope) =
        enclosing_scopes.iter().find(|enclosing_scope| enabled_scopes.contains(enclosing_scope))
    {
        let flag =
            if let BackupScope::Cell(cell) = enclosing_scope { format!("--cell {cell}") } else { "--all".into() };
        return Err(HttpError::conflict(format!(
            "these backups were enabled by `bulkhead backup start {flag}`; run `bulkhead backup stop {flag}` first"
        )));
    }

    for scope in enabled_scopes.into_iter().filter(|existing| *existing == scope || scope == BackupScope::All) {
        cx.propose(BackupCommand::SetBackupScope { scope, is_enabled: false }).await?;
    }
    for batch in accounts.chunks(BACKUP_ACCOUNTS_PER_COMMAND) {
        cx.propose(BackupCommand::StopBackups { accounts: batch.to_vec() }).await?;
    }
    overview(State(cx)).await
}

async fn list_stored(
    State(cx): State<Context>,
    QueryParams(PageQuery { after }): QueryParams<PageQuery>,
) -> ApiResult<Vec<StoredBackups>> {
    let repository = open_repository(&cx).await?;
    let accounts = repository
        .list_accounts()
        .await?
        .into_iter()
        .filter(|account| Some(*account) > after)
        .take(BACKED_UP_ACCOUNTS_PER_RESPONSE);
    Ok(Json(try_join_all(accounts.map(|account| stored_backups(&cx, &repository, account))).await?))
}

async fn list_stored_for_account(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<StoredBackups> {
    Ok(Json(stored_backups(&cx, &open_repository(&cx).await?, id).await?))
}

/// Combines an account's backups in the backup target with the directory's information about the account.
async fn stored_backups(
    cx: &Context,
    repository: &BackupRepository,
    id: AccountId,
) -> Result<StoredBackups, HttpError> {
    let events = history::history_events(&cx.directory.linearizable_view().await?, id)?;
    let BackupListing { backups: backups_in_target, epoch, .. } = repository.list_backups(id, events).await?;
    let view = cx.directory.linearizable_view().await?;
    let account = read::account(&view, id)?;
    let written_off = read::written_off_account(&view, id)?;

    // To decide whether the account is purged, prefer the directory's tombstones to the `purged` flag in the backup
    // target, because the directory also knows whether the account has been restored since its purge.
    let is_purged = match read::tombstones::account(&view, id)? {
        _ if read::tombstones::was_deleted_before_write_off(&view, id)? => true,
        // A backup with a higher epoch than the tombstone shows that the account was restored after its purge. A
        // recovered directory may have lost the record of that restore.
        Some(tombstone) if epoch > Some(tombstone.epoch) && !backups_in_target.purged => false,
        Some(_) => read::tombstones::purged_account(&view, id)?.is_some(),
        None => backups_in_target.purged && account.is_none(),
    };

    let cell = account.as_ref().map(|account| account.cell.clone());
    let name = account.map(|account| account.display_name).or(written_off.map(|written_off| written_off.display_name));
    drop(view);

    let expires_at = if is_purged { Box::pin(expiry::expires_at(cx, repository, id)).await? } else { None };
    Ok(StoredBackups {
        display_name: name.or(backups_in_target.display_name),
        purged: is_purged,
        expires_at,
        cell,
        ..backups_in_target
    })
}

async fn delete_backups(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> Result<StatusCode, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let is_backed_up =
        super::read::backup(&view, id)?.is_some_and(|record| !record.is_stopped) && read::account(&view, id)?.is_some();
    if is_backed_up || read::backups::running_restore(&view, id)?.is_some() {
        return Err(HttpError::conflict(format!(
            "account {id} has backups enabled or is being restored; run `bulkhead backup stop {id}` or `bulkhead \
             backup cancel {id}` first"
        )));
    }

    drop(view);
    let mut repository = open_repository(&cx).await?;
    target::claim_ownership(&cx, &mut repository).await?;
    record_audit_entry(&cx, "RemoveBackups", format!("backups of account {id}")).await;
    repository.remove_account(id).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn start_restore(
    State(cx): State<Context>,
    PathId(account): PathId<AccountId>,
    JsonBody(request): JsonBody<BackupRestoreRequest>,
) -> ApiResult<BackupRestore> {
    plan::start_restore(&cx, account, request).await?;
    latest_restore(State(cx), PathId(account)).await
}

async fn latest_restore(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<BackupRestore> {
    let record = read::backups::latest_restore(&cx.directory.linearizable_view().await?, id)?;
    record
        .map(|record| Json(record.restore))
        .ok_or_else(|| HttpError::not_found(format!("account {id} was never restored from a backup")))
}

async fn cancel_restore(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<BackupRestore> {
    let record = read::backups::running_restore(&cx.directory.linearizable_view().await?, id)?;
    let BackupRestore { started_at, outcome, .. } =
        record.ok_or_else(|| HttpError::conflict(format!("no restore of account {id} is running")))?.restore;
    let outcome =
        RestoreOutcome { failure_reason: Some(format!("{} cancelled it", caller::current_name())), ..outcome };
    cx.propose(BackupCommand::RecordRestoreProgress { account: id, started_at, outcome, is_final: false }).await?;
    latest_restore(State(cx), PathId(id)).await
}
