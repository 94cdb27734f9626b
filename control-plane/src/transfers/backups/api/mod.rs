//! `/v1/backups`: records backup and restore requests, which [`super::controller`] carries out.

pub mod damage;

use super::{
    command::BackupCommand,
    endpoints,
    plan::{self, archive, history, propose, start, target},
};
use crate::{
    accounts::api::identities::audit,
    context::Context,
    directory::{caller, command::Refusal, read},
    http::{
        error::{Failure, Reply},
        extract::{After, Body, Id, Params},
        routes::Routes,
    },
    limits::backups::{ACCOUNTS_PER_COMMAND, STORED_PER_ANSWER},
    transfers::moves::rules::cannot_move,
};
use axum::{Json, extract::State};
use bulkhead_api::{
    BackupProgress, BackupRestore, BackupScope, BackupTarget, Backups, BeginBackupRestore, RestoreOutcome,
    StoredBackups,
};
use bulkhead_model::AccountId;
use bulkhead_worker::backups::archive::{Archive, BackupError, Survey};
use futures::future::try_join_all;
use http::StatusCode;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::LIST, show)
        .add(endpoints::SET_TARGET, set_target)
        .add(endpoints::TAKE_OVER, take_over)
        .add(endpoints::START, start_scope)
        .add(endpoints::STOP, stop)
        .add(endpoints::LIST_STORED, all_stored)
        .add(endpoints::STORED, of_account)
        .add(endpoints::PROGRESS, progress)
        .add(endpoints::FORGET, forget)
        .add(endpoints::BEGIN_RESTORE, begin_restore)
        .add(endpoints::LAST_RESTORE, latest_restore)
        .add(endpoints::CANCEL_RESTORE, cancel)
        .add(endpoints::DAMAGED_OBJECTS, damage::list)
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        // Not `503`: a client would repeat the request, and hide what is wrong with the target.
        Self::refused(error)
    }
}

async fn progress(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<BackupProgress> {
    cx.backups.of(id).map(Json).ok_or_else(|| Failure::not_found(format!("this node is not backing up account {id}")))
}

async fn show(State(cx): State<Context>) -> Reply<Backups> {
    let view = cx.directory.view().await?;
    let plan = read::backups::plan(&view)?;
    let all = super::read::all(&view)?;
    let accounts = all.into_iter().filter(|(_, record)| !record.is_stopped).map(|(_, record)| record.backup).collect();
    let target = plan.target;
    let scopes = plan.scopes;
    let last_good_drill = plan.last_good_drill;
    Ok(Json(Backups { target, scopes, accounts, last_good_drill, read_only: None }))
}

async fn set_target(State(cx): State<Context>, Body(target): Body<BackupTarget>) -> Reply<Backups> {
    if let Some(cell) = &target.drill_cell {
        read::cell(&cx.directory.view().await?, cell)?.ok_or_else(|| Refusal::NoSuchCell(cell.clone()))?;
    }
    let mut archive = Archive::create(target, &cx.env).await?;
    propose(&cx, BackupCommand::SetBackupTarget(archive.target.clone())).await?;
    let read_only = match target::claim(&cx, &mut archive).await {
        Ok(()) => None,
        Err(BackupError::ReadOnly(why)) => Some(why),
        Err(error) => return Err(Failure::refused(format!("the backup target was set, but is not writable: {error}"))),
    };
    Ok(Json(Backups { read_only, ..show(State(cx)).await?.0 }))
}

async fn take_over(State(cx): State<Context>) -> Reply<Backups> {
    let mut archive = archive(&cx).await?;
    let fleet = target::fleet(&cx.directory.view().await?)?;
    audit(&cx, "TakeOverBackupTarget", "target of backups".to_owned()).await;
    for account in archive.accounts().await? {
        Box::pin(target::undo_rehearsed_lifts(&cx, &mut archive, account)).await?;
    }
    archive.take_over(fleet).await?;
    show(State(cx)).await
}

/// The accounts of a scope that can be backed up.
async fn accounts_of(cx: &Context, scope: &BackupScope) -> Result<Vec<AccountId>, Failure> {
    let view = cx.directory.view().await?;
    let mut accounts = Vec::new();
    let cell = match scope {
        BackupScope::Account(id) => {
            return Ok(read::account(&view, *id)?.map(|_| vec![*id]).ok_or(Refusal::NoSuchAccount(*id))?);
        }
        BackupScope::Cell(cell) => {
            Some(read::cell(&view, cell)?.map(|_| cell).ok_or_else(|| Refusal::NoSuchCell(cell.clone()))?)
        }
        BackupScope::All => None,
    };
    read::each_account(&view, |id, account| {
        accounts
            .extend((cell.is_none_or(|cell| *cell == account.cell) && cannot_move(&account).is_none()).then_some(id));
    })?;
    Ok(accounts)
}

/// Answers with the accounts of the scope only.
async fn start_scope(State(cx): State<Context>, Body(scope): Body<BackupScope>) -> Reply<Backups> {
    target::claim(&cx, &mut archive(&cx).await?).await?;
    let accounts = accounts_of(&cx, &scope).await?;
    if !matches!(scope, BackupScope::Account(_)) {
        propose(&cx, BackupCommand::SetBackupScope { scope, is_wanted: true }).await?;
    }
    start(&cx, &accounts).await?;
    let Json(mut all) = show(State(cx)).await?;
    all.accounts.retain(|backup| accounts.binary_search(&backup.account_id).is_ok());
    Ok(Json(all))
}

async fn stop(State(cx): State<Context>, Body(scope): Body<BackupScope>) -> Reply<Backups> {
    let accounts = accounts_of(&cx, &scope).await?;
    let view = cx.directory.view().await?;
    let scopes = read::backups::plan(&view)?.scopes;
    let wider = match &scope {
        BackupScope::Account(id) => read::account(&view, *id)?
            .map(|known| BackupScope::Cell(known.cell))
            .into_iter()
            .chain([BackupScope::All])
            .collect(),
        BackupScope::Cell(_) => vec![BackupScope::All],
        BackupScope::All => Vec::new(),
    };
    drop(view);
    if let Some(wider) = wider.iter().find(|wider| scopes.contains(wider)) {
        let flag = if let BackupScope::Cell(cell) = wider { format!("--cell {cell}") } else { "--all".into() };
        return Err(Failure::conflict(format!(
            "these backups were enabled by `bulkhead backup start {flag}`; run `bulkhead backup stop {flag}` first"
        )));
    }
    for scope in scopes.into_iter().filter(|known| *known == scope || scope == BackupScope::All) {
        propose(&cx, BackupCommand::SetBackupScope { scope, is_wanted: false }).await?;
    }
    for some in accounts.chunks(ACCOUNTS_PER_COMMAND) {
        propose(&cx, BackupCommand::StopBackups { accounts: some.to_vec() }).await?;
    }
    show(State(cx)).await
}

async fn all_stored(State(cx): State<Context>, Params(After { after }): Params<After>) -> Reply<Vec<StoredBackups>> {
    let archive = archive(&cx).await?;
    let accounts =
        archive.accounts().await?.into_iter().filter(|account| Some(*account) > after).take(STORED_PER_ANSWER);
    Ok(Json(try_join_all(accounts.map(|account| stored(&cx, &archive, account))).await?))
}

async fn of_account(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<StoredBackups> {
    Ok(Json(stored(&cx, &archive(&cx).await?, id).await?))
}

/// What the target has of an account, together with what the directory knows about the account.
async fn stored(cx: &Context, archive: &Archive, id: AccountId) -> Result<StoredBackups, Failure> {
    let events = history::events(&cx.directory.view().await?, id)?;
    let Survey { stored, epoch, .. } = archive.survey(id, events).await?;
    let view = cx.directory.view().await?;
    let known = read::account(&view, id)?;
    let lost = read::written_off(&view, id)?;
    // The directory also knows whether the account has been restored since its purge.
    let purged = match read::tombstones::account(&view, id)? {
        _ if read::tombstones::was_deleted_when_lost(&view, id)? => true,
        // A recovered directory may have forgotten a restore.
        Some(tombstone) if epoch > Some(tombstone.epoch) && !stored.purged => false,
        Some(_) => read::tombstones::purged(&view, id)?.is_some(),
        None => stored.purged && known.is_none(),
    };
    let cell = known.as_ref().map(|known| known.cell.clone());
    let name = known.map(|known| known.display_name).or(lost.map(|lost| lost.display_name));
    Ok(StoredBackups { display_name: name.or(stored.display_name), purged, cell, ..stored })
}

async fn forget(State(cx): State<Context>, Id(id): Id<AccountId>) -> Result<StatusCode, Failure> {
    let view = cx.directory.view().await?;
    let is_backed_up =
        super::read::backup(&view, id)?.is_some_and(|record| !record.is_stopped) && read::account(&view, id)?.is_some();
    if is_backed_up || read::backups::restoring(&view, id)?.is_some() {
        return Err(Failure::conflict(format!(
            "account {id} has backups enabled or is being restored; run `bulkhead backup stop {id}` or `bulkhead backup cancel {id}` first"
        )));
    }
    drop(view);
    let mut archive = archive(&cx).await?;
    target::claim(&cx, &mut archive).await?;
    audit(&cx, "RemoveBackups", format!("backups of account {id}")).await;
    archive.forget(id).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn begin_restore(
    State(cx): State<Context>,
    Id(account): Id<AccountId>,
    Body(wanted): Body<BeginBackupRestore>,
) -> Reply<BackupRestore> {
    plan::begin(&cx, account, wanted).await?;
    latest_restore(State(cx), Id(account)).await
}

async fn latest_restore(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<BackupRestore> {
    let record = read::backups::latest_restore(&cx.directory.view().await?, id)?;
    record
        .map(|record| Json(record.restore))
        .ok_or_else(|| Failure::not_found(format!("account {id} was never restored from a backup")))
}

async fn cancel(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<BackupRestore> {
    let record = read::backups::restoring(&cx.directory.view().await?, id)?;
    let BackupRestore { began, outcome, .. } =
        record.ok_or_else(|| Failure::conflict(format!("no restore of account {id} is running")))?.restore;
    let outcome = RestoreOutcome { failed: Some(format!("{} cancelled it", caller::name())), ..outcome };
    propose(&cx, BackupCommand::NoteRestore { account: id, began, outcome, ends: false }).await?;
    latest_restore(State(cx), Id(id)).await
}
