//! Keeps the records of declarations in a file while a standalone server's upgrade is unfinished.
//!
//! The directory cannot store them before then, and the server must still apply its variables and its fleet file. The
//! first call after the upgrade moves them into the directory. Release 0.3.0 deletes this module.

use super::{
    command::DeclarationCommand,
    record::{ALL_RECORDED, DeclarationId, ItemsRecord, ProblemRecord},
};
use crate::{
    context::Context,
    directory::read,
    http::error::HttpError,
    limits::declarations::{DECLARATIONS_PER_SCOPE_MAX, ITEM_UPDATES_PER_REQUEST, REPORTED_DECLARATIONS_MAX},
    upgrade,
};
use bulkhead_model::{AccountId, api::declarations::ItemUpdates};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::{durable, server_upgrade};
use serde::{Deserialize, Serialize};
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};
use tokio::sync::{Mutex, MutexGuard};

const FILE_NAME: &str = "upgrade-declarations.json";

/// Held while the file is in use, so that no update goes to the file after its records have been moved.
static FILE_LOCK: Mutex<()> = Mutex::const_new(());

#[derive(Debug, Serialize, Deserialize)]
struct FileRecord {
    id: DeclarationId,
    items: Option<ItemsRecord>,
    problem: Option<ProblemRecord>,
}

/// The locked file.
pub struct RecordFile {
    path: PathBuf,
    records: Vec<FileRecord>,
    _guard: MutexGuard<'static, ()>,
}

/// Returns the file if it has to be used instead of the directory.
///
/// # Errors
/// Fails if the file cannot be read, or if its records cannot be moved into the directory.
pub async fn record_file(cx: &Context) -> Result<Option<RecordFile>, HttpError> {
    let Some(server) = server_upgrade::current() else { return Ok(None) };
    let guard = FILE_LOCK.lock().await;
    let path = server.dir.join(FILE_NAME);
    let stored_records = on_disk(cx, &path, read_records).await?;
    let exists = stored_records.is_some();
    let mut file = RecordFile { path, records: stored_records.unwrap_or_default(), _guard: guard };

    let view = cx.directory.linearizable_view().await?;
    let mut existing_records = Vec::new();
    for record in file.records {
        if record.id.account.map_or(Ok(true), |id| read::account(&view, id).map(|account| account.is_some()))? {
            existing_records.push(record);
        }
    }
    drop(view);
    file.records = existing_records;

    let replica = cx.directory.raft_replica();
    if upgrade::DECLARATIONS.is_open_at(replica.format_version()) {
        if exists {
            file.move_into_directory(cx).await?;
        }
        return Ok(None);
    }

    // Other nodes would not see the file.
    Ok((server.started_on_trial && replica.status().members.len() == 1).then_some(file))
}

/// Records that nothing has been applied to a new account, as `apply` does once the directory can store that.
pub async fn begin_account(cx: &Context, account: AccountId) {
    let marker = DeclarationId { account: Some(account), name: ALL_RECORDED.into() };
    let record = async {
        let Some(file) = record_file(cx).await? else { return Ok(()) };
        file.update_items(cx, marker, ItemUpdates::new(), true).await
    };
    if let Err(error) = record.await {
        tracing::warn!(%account, "a fleet file will first only record this account: {}", error.message());
    }
}

/// Returns the problems in the directory and in the file. Blocks. The server reports an unreadable file when it applies
/// its declarations.
pub fn problems(view: &dyn StateReader) -> Result<Vec<ProblemRecord>, StoreError> {
    let records = server_upgrade::unfinished().and_then(|server| read_records(&server.dir.join(FILE_NAME)).ok()?);
    let mut problems = super::read::problems(view)?;
    problems.extend(records.into_iter().flatten().filter_map(|record| record.problem).take(REPORTED_DECLARATIONS_MAX));
    Ok(problems)
}

impl RecordFile {
    /// See [`super::read::items`].
    pub fn items(&self, id: &DeclarationId) -> ItemsRecord {
        let mut record = self.find(id).and_then(|record| record.items.clone()).unwrap_or_default();
        record.is_complete |= self.find(&DeclarationId { account: id.account, name: ALL_RECORDED.into() }).is_some();
        record
    }

    pub async fn update_items(
        mut self,
        cx: &Context,
        id: DeclarationId,
        updates: ItemUpdates,
        has_more: bool,
    ) -> Result<(), HttpError> {
        let mut items = self.items(&id);
        items.update(updates, has_more).map_err(HttpError::conflict)?;
        self.find_or_add(id)?.items = Some(items);
        self.save(cx).await
    }

    pub async fn set_problem(
        mut self,
        cx: &Context,
        id: DeclarationId,
        problem: Option<ProblemRecord>,
    ) -> Result<(), HttpError> {
        if self.find(&id).and_then(|record| record.problem.as_ref()) == problem.as_ref() {
            return Ok(());
        }
        self.find_or_add(id)?.problem = problem;
        self.save(cx).await
    }

    fn find(&self, id: &DeclarationId) -> Option<&FileRecord> {
        self.records.iter().find(|record| record.id == *id)
    }

    fn find_or_add(&mut self, id: DeclarationId) -> Result<&mut FileRecord, HttpError> {
        if let Some(position) = self.records.iter().position(|record| record.id == id) {
            return Ok(&mut self.records[position]);
        }
        if self.records.iter().filter(|record| record.id.account == id.account).count() >= DECLARATIONS_PER_SCOPE_MAX {
            return Err(HttpError::conflict(format!(
                "at most {DECLARATIONS_PER_SCOPE_MAX} declarations can be recorded for one account"
            )));
        }
        Ok(self.records.push_mut(FileRecord { id, items: None, problem: None }))
    }

    async fn save(&self, cx: &Context) -> Result<(), HttpError> {
        let bytes = serde_json::to_vec(&self.records).expect("the records have string keys");
        on_disk(cx, &self.path, move |path| durable::replace(path, durable::PRIVATE_MODE, &bytes)).await
    }

    /// Safe to repeat: nothing else changes the directory's records until the file is gone.
    async fn move_into_directory(self, cx: &Context) -> Result<(), HttpError> {
        for FileRecord { id, items, problem } in self.records {
            if let Some(ItemsRecord { is_complete, items }) = items {
                let mut remaining = items.into_iter().map(|(item, value)| (item, Some(value))).peekable();
                let mut is_last = false;
                while !is_last {
                    let updates = remaining.by_ref().take(ITEM_UPDATES_PER_REQUEST).collect();
                    is_last = remaining.peek().is_none();
                    let has_more = !(is_last && is_complete);
                    cx.propose(DeclarationCommand::UpdateDeclaredItems { id: id.clone(), updates, has_more }).await?;
                }
            }
            if problem.is_some() {
                cx.propose(DeclarationCommand::SetDeclarationProblem { id, problem }).await?;
            }
        }

        let remove = |path: &Path| {
            fs::remove_file(path)?;
            path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
        };
        on_disk(cx, &self.path, remove).await
    }
}

fn read_records(path: &Path) -> io::Result<Option<Vec<FileRecord>>> {
    let Some(bytes) = durable::not_found_as_none(fs::read(path))? else { return Ok(None) };
    // Without its record, a declaration is only recorded again, which undoes no change.
    let records = serde_json::from_slice(&bytes).inspect_err(|error| tracing::warn!(%error, "{FILE_NAME} is damaged"));
    Ok(Some(records.unwrap_or_default()))
}

async fn on_disk<T: Send + 'static>(
    cx: &Context,
    path: &Path,
    work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, HttpError> {
    let owned_path = path.to_owned();
    let result = cx.env.tasks.run_blocking_work(move || work(&owned_path)).await.map_err(HttpError::unavailable)?;
    result.map_err(|error| HttpError::unavailable(format!("cannot use {}: {error}", path.display())))
}
