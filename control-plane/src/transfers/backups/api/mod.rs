//! `/v1/backups`: records backup and restore requests, which [`super::controller`] carries out.

pub mod damage;

use super::{
    command::BackupCommand,
    endpoints,
    plan::{self, history, open_archive, propose, start_backups, target},
};
use crate::{
    accounts::api::identities::audit,
    context::Context,
    directory::{caller, command::Rejection, read},
    http::{
        error::{Failure, Reply},
        extract::{Body, Id, PageQuery, Params},
        routes::Routes,
    },
    limits::backups::{ACCOUNTS_PER_COMMAND, STORED_ACCOUNTS_PER_RESPONSE},
    transfers::moves::rules::move_blocker,
};
use axum::{Json, extract::State};
use bulkhead_api::{
    BackupProgress, BackupRestore, BackupRestoreRequest, BackupScope, BackupTarget, Backups, RestoreOutcome,
    StoredBackups,
};
use bulkhead_model::AccountId;
use bulkhead_worker::backups::archive::{Archive, BackupError, BackupListing};
use futures::future::try_join_all;
use http::StatusCode;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::LIST, show)
        .add(endpoints::SET_TARGET, set_target)
        .add(endpoints::TAKE_OVER, take_over)
        .add(endpoints::START, start_scope)
        .add(endpoints::STOP, stop)
        .add(endpoints::LIST_STORED, list_stored)
        .add(endpoints::LIST_STORED_FOR_ACCOUNT, show_stored)
        .add(endpoints::PROGRESS, progress)
        .add(endpoints::DELETE_ALL, delete_backups)
        .add(endpoints::START_RESTORE, start_restore)
        .add(endpoints::LAST_RESTORE, latest_restore)
        .add(endpoints::CANCEL_RESTORE, cancel)
        .add(endpoints::DAMAGED_OBJECTS, damage::list)
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        // Do not respond with `503`, because the client would retry and thereby hide the problem with the backup
        // target.
        Self::rejected(error)
    }
}

async fn progress(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<BackupProgress> {
    cx.backups.get(id).map(Json).ok_or_else(|| Failure::not_found(format!("this node is not backing up account {id}")))
}

async fn show(State(cx): State<Context>) -> Reply<Backups> {
    let view = cx.directory.view().await?;
    let plan = read::backups::plan(&view)?;
    let records = super::read::all_backups(&view)?;
    let accounts =
        records.into_iter().filter(|(_, record)| !record.is_stopped).map(|(_, record)| record.backup).collect();
    let target = plan.target;
    let scopes = plan.scopes;
    let last_good_drill = plan.last_good_drill;
    Ok(Json(Backups { target, scopes, accounts, last_good_drill, read_only_reason: None }))
}

async fn set_target(State(cx): State<Context>, Body(target): Body<BackupTarget>) -> Reply<Backups> {
    if let Some(cell) = &target.drill_cell {
        read::cell(&cx.directory.view().await?, cell)?.ok_or_else(|| Rejection::NoSuchCell(cell.clone()))?;
    }

    let mut archive = Archive::create(target, &cx.env).await?;
    propose(&cx, BackupCommand::SetBackupTarget(archive.target.clone())).await?;
    let read_only_reason = match target::claim(&cx, &mut archive).await {
        Ok(()) => None,
        Err(BackupError::ReadOnly(reason)) => Some(reason),
        Err(error) => {
            return Err(Failure::rejected(format!("the backup target was set, but is not writable: {error}")));
        }
    };

    Ok(Json(Backups { read_only_reason, ..show(State(cx)).await?.0 }))
}

async fn take_over(State(cx): State<Context>) -> Reply<Backups> {
    let mut archive = open_archive(&cx).await?;
    let fleet = target::fleet_id(&cx.directory.view().await?)?;
    audit(&cx, "TakeOverBackupTarget", "target of backups".to_owned()).await;
    for account in archive.accounts().await? {
        Box::pin(target::undo_rehearsed_lifts(&cx, &mut archive, account)).await?;
    }
    archive.take_over(fleet).await?;
    show(State(cx)).await
}

/// The accounts of a scope that can be backed up.
async fn accounts_in_scope(cx: &Context, scope: &BackupScope) -> Result<Vec<AccountId>, Failure> {
    let view = cx.directory.view().await?;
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
        accounts
            .extend((cell.is_none_or(|cell| *cell == account.cell) && move_blocker(&account).is_none()).then_some(id));
    })?;
    Ok(accounts)
}

/// Starts backups for a scope. The response lists only the accounts in that scope.
async fn start_scope(State(cx): State<Context>, Body(scope): Body<BackupScope>) -> Reply<Backups> {
    target::claim(&cx, &mut open_archive(&cx).await?).await?;
    let accounts = accounts_in_scope(&cx, &scope).await?;
    if !matches!(scope, BackupScope::Account(_)) {
        propose(&cx, BackupCommand::SetBackupScope { scope, is_enabled: true }).await?;
    }

    start_backups(&cx, &accounts).await?;
    let Json(mut backups) = show(State(cx)).await?;
    backups.accounts.retain(|backup| accounts.binary_search(&backup.account_id).is_ok());
    Ok(Json(backups))
}

async fn stop(State(cx): State<Context>, Body(scope): Body<BackupScope>) -> Reply<Backups> {
    let accounts = accounts_in_scope(&cx, &scope).await?;
    let view = cx.directory.view().await?;
    let scopes = read::backups::plan(&view)?.scopes;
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
    if let Some(enclosing_scope) = enclosing_scopes.iter().find(|enclosing_scope| scopes.contains(enclosing_scope)) {
        let flag =
            if let BackupScope::Cell(cell) = enclosing_scope { format!("--cell {cell}") } else { "--all".into() };
        return Err(Failure::conflict(format!(
            "these backups were enabled by `bulkhead backup start {flag}`; run `bulkhead backup stop {flag}` first"
        )));
    }

    for scope in scopes.into_iter().filter(|existing| *existing == scope || scope == BackupScope::All) {
        propose(&cx, BackupCommand::SetBackupScope { scope, is_enabled: false }).await?;
    }
    for batch in accounts.chunks(ACCOUNTS_PER_COMMAND) {
        propose(&cx, BackupCommand::StopBackups { accounts: batch.to_vec() }).await?;
    }
    show(State(cx)).await
}

async fn list_stored(
    State(cx): State<Context>,
    Params(PageQuery { after }): Params<PageQuery>,
) -> Reply<Vec<StoredBackups>> {
    let archive = open_archive(&cx).await?;
    let accounts = archive
        .accounts()
        .await?
        .into_iter()
        .filter(|account| Some(*account) > after)
        .take(STORED_ACCOUNTS_PER_RESPONSE);
    Ok(Json(try_join_all(accounts.map(|account| stored_backups(&cx, &archive, account))).await?))
}

async fn show_stored(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<StoredBackups> {
    Ok(Json(stored_backups(&cx, &open_archive(&cx).await?, id).await?))
}

/// Combines an account's backups in the target with the directory's information about the account.
async fn stored_backups(cx: &Context, archive: &Archive, id: AccountId) -> Result<StoredBackups, Failure> {
    let events = history::events(&cx.directory.view().await?, id)?;
    let BackupListing { backups: stored_backups, epoch, .. } = archive.list_backups(id, events).await?;
    let view = cx.directory.view().await?;
    let account = read::account(&view, id)?;
    let written_off = read::written_off_account(&view, id)?;

    // Prefer the directory's tombstones to the target's record, because the directory also knows whether the account
    // has been restored since its purge.
    let is_purged = match read::tombstones::account(&view, id)? {
        _ if read::tombstones::was_deleted_when_lost(&view, id)? => true,
        // A backup with a higher epoch than the tombstone shows that the account was restored. A recovered directory
        // may have lost the record of that restore.
        Some(tombstone) if epoch > Some(tombstone.epoch) && !stored_backups.purged => false,
        Some(_) => read::tombstones::purged_account(&view, id)?.is_some(),
        None => stored_backups.purged && account.is_none(),
    };

    let cell = account.as_ref().map(|account| account.cell.clone());
    let name = account.map(|account| account.display_name).or(written_off.map(|written_off| written_off.display_name));
    Ok(StoredBackups { display_name: name.or(stored_backups.display_name), purged: is_purged, cell, ..stored_backups })
}

async fn delete_backups(State(cx): State<Context>, Id(id): Id<AccountId>) -> Result<StatusCode, Failure> {
    let view = cx.directory.view().await?;
    let is_backed_up =
        super::read::backup(&view, id)?.is_some_and(|record| !record.is_stopped) && read::account(&view, id)?.is_some();
    if is_backed_up || read::backups::running_restore(&view, id)?.is_some() {
        return Err(Failure::conflict(format!(
            "account {id} has backups enabled or is being restored; run `bulkhead backup stop {id}` or `bulkhead \
             backup cancel {id}` first"
        )));
    }

    drop(view);
    let mut archive = open_archive(&cx).await?;
    target::claim(&cx, &mut archive).await?;
    audit(&cx, "RemoveBackups", format!("backups of account {id}")).await;
    archive.remove_account(id).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn start_restore(
    State(cx): State<Context>,
    Id(account): Id<AccountId>,
    Body(request): Body<BackupRestoreRequest>,
) -> Reply<BackupRestore> {
    plan::start_restore(&cx, account, request).await?;
    latest_restore(State(cx), Id(account)).await
}

async fn latest_restore(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<BackupRestore> {
    let record = read::backups::latest_restore(&cx.directory.view().await?, id)?;
    record
        .map(|record| Json(record.restore))
        .ok_or_else(|| Failure::not_found(format!("account {id} was never restored from a backup")))
}

async fn cancel(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<BackupRestore> {
    let record = read::backups::running_restore(&cx.directory.view().await?, id)?;
    let BackupRestore { started_at, outcome, .. } =
        record.ok_or_else(|| Failure::conflict(format!("no restore of account {id} is running")))?.restore;
    let outcome = RestoreOutcome { failure_reason: Some(format!("{} cancelled it", caller::name())), ..outcome };
    propose(&cx, BackupCommand::NoteRestore { account: id, started_at, outcome, is_final: false }).await?;
    latest_restore(State(cx), Id(id)).await
}
