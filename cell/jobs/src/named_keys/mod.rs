//! Rotates named keys when their period has passed, and destroys those whose waiting period has ended. Only the leader does it.
//!
//! A key is not destroyed while a version under `COMPLIANCE` retention is encrypted with it: that would delete the version.

mod plan;
#[cfg(test)]
mod tests;

use super::{IndexError, Job, Progress, blocking, execute};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    date::document_date,
    day::Days,
    encryption::NamedKeyId,
    index::IndexHandle,
    keys::named_keys,
    named_key::{Deletion, NamedKey},
    restrictions::{self, ItemKind, is_paused},
    view::IndexView,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT, IDENTITY_CHANGE_TRIES,
    named_keys::{KEYS_PER_STEP, PASS_LOOK, PASS_PAUSE, STEP_PAUSE, VERSIONS_PER_STEP},
};
use bulkhead_cell_ops::encryption::{KeyError, Keyring};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::StoreError;
use bulkhead_service::Env;
use plan::{Due, Search};
use std::time::Duration;
use tokio::time::{Instant, sleep};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("cannot rotate a KMS key of account {0}: {1}")]
    Key(AccountId, KeyError),
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::Index(error.into())
    }
}

pub struct KeepNamedKeys {
    index: IndexHandle,
    keyring: Keyring,
    days: Days,
    env: Env,
    /// The last key of the running pass; `None` between two passes.
    after: Option<(AccountId, NamedKeyId)>,
    /// When the last pass ended.
    ended: Option<Instant>,
    /// Counted since the node started.
    rotated: u64,
    destroyed: u64,
    /// The work that the running or last pass has left undone.
    left: Left,
}

#[derive(Default)]
struct Left {
    /// Keys that locked versions need, and one of them with the end of that need.
    kept: u64,
    example: Option<(AccountId, NamedKeyId, Timestamp)>,
    /// Keys without room for another version.
    full: u64,
}

impl KeepNamedKeys {
    pub fn new(index: IndexHandle, keyring: Keyring, days: Days, env: Env) -> Self {
        Self { index, keyring, days, env, after: None, ended: None, rotated: 0, destroyed: 0, left: Left::default() }
    }

    async fn view(&self) -> Result<IndexView, IndexError> {
        Ok(self.index.read(self.env.clock.now() + COMMIT_TIMEOUT).await?)
    }

    /// Does what is due for some keys of one account.
    async fn look_after(&mut self, keys: &[(AccountId, NamedKey)], now: Timestamp) -> Result<(), Error> {
        let Some(&(account, _)) = keys.first() else { return Ok(()) };
        if !self.index.gate().may_act(self.index.local().reader(), account)? {
            return Ok(());
        }
        let paused = restrictions::paused(self.index.local().reader(), account)?;
        let may_lack_locks = paused.iter().any(|item| item.kind == ItemKind::ObjectLocks);

        let mut to_rotate = Vec::new();
        let mut to_destroy = Vec::new();
        for (_, key) in keys {
            if is_paused(self.index.local().reader(), account, ItemKind::KeyDeletion, key.id.0)? {
                continue;
            }
            match plan::due(key, now, self.days.day()) {
                Due::Nothing => {}
                Due::Rotation => to_rotate.push(key.id),
                Due::Full => self.left.full += 1,
                Due::Destruction(_) if may_lack_locks => {}
                Due::Destruction(deletion) => to_destroy.push((key.id, deletion)),
                Due::Kept(until) => self.note_kept(account, key.id, until),
            }
        }
        if !to_destroy.is_empty() {
            self.destroy(account, &to_destroy).await?;
        }
        for id in to_rotate {
            self.rotate(account, id).await?;
        }
        Ok(())
    }

    async fn rotate(&mut self, account: AccountId, id: NamedKeyId) -> Result<(), Error> {
        let Some(stored) = self.view().await?.account_key(account)? else { return Ok(()) };
        let account_key = self.keyring.open(account, &stored).await.map_err(|error| Error::Key(account, error))?;
        if self.change(|view| plan::rotate(view, &account_key, id, self.days.day(), &self.env.rng)).await? {
            tracing::info!(%account, key = %id, "a named key was rotated");
            self.rotated += 1;
        }
        Ok(())
    }

    async fn destroy(&mut self, account: AccountId, keys: &[(NamedKeyId, Deletion)]) -> Result<(), Error> {
        let mut search = Search::new(account, keys.iter().copied());
        let mut is_complete = false;
        while !is_complete {
            sleep(STEP_PAUSE).await;
            let view = self.view().await?;
            let advance = move || search.advance(&view, VERSIONS_PER_STEP).map(|is_complete| (search, is_complete));
            (search, is_complete) = blocking(&self.env.tasks, advance).await?;
        }
        for &(id, _) in keys {
            let is_changed = self.change(|view| search.conclude(view, id)).await?;
            let view = self.view().await?;
            match view.named_key(account, id)? {
                None if is_changed => {
                    tracing::info!(%account, key = %id, "a named key was destroyed");
                    self.destroyed += 1;
                }
                None => {}
                Some(key) => {
                    if let Due::Kept(until) = plan::due(&key, view.time()?, self.days.day()) {
                        self.note_kept(account, id, until);
                    }
                }
            }
        }
        Ok(())
    }

    /// Executes the command that `decide` makes, and decides again if another change came between. Returns whether one was executed.
    async fn change(&self, decide: impl Fn(&IndexView) -> Result<Option<Command>, StoreError>) -> Result<bool, Error> {
        for _ in 0..IDENTITY_CHANGE_TRIES {
            let Some(command) = decide(&self.view().await?)? else { break };
            match execute(&self.index, command, self.env.clock.now() + COMMIT_TIMEOUT).await {
                Ok(_) => return Ok(true),
                Err(IndexError::Refused(
                    Refusal::IdentitiesChanged | Refusal::NoSuchAccount | Refusal::Moved { .. },
                )) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(false)
    }

    fn note_kept(&mut self, account: AccountId, id: NamedKeyId, until: Timestamp) {
        self.left.kept += 1;
        self.left.example.get_or_insert((account, id, until));
    }
}

impl Job for KeepNamedKeys {
    const NAME: &'static str = "named keys";
    const YIELDS: bool = true;
    type Error = Error;

    async fn step(&mut self) -> Result<Duration, Error> {
        if !self.index.replica().is_leader() {
            self.after = None;
            self.ended = None;
            self.left = Left::default();
            return Ok(PASS_LOOK);
        }
        if self.after.is_none() {
            let pause = PASS_PAUSE.min(self.days.day().length());
            if self.ended.is_some_and(|ended| self.env.clock.now() < ended + pause) {
                return Ok(PASS_LOOK);
            }
            self.left = Left::default();
        }
        // This node's own view is good enough to find keys: each command is decided again from a linearizable one.
        let view = self.index.local();
        let after = self.after;
        let read = move || Ok((view.time()?, named_keys::following(view.reader(), after, KEYS_PER_STEP)?));
        let (now, keys) = blocking(&self.env.tasks, read).await?;
        // An account whose keys fail holds up no other. The next pass tries it again.
        let mut outcome = Ok(STEP_PAUSE);
        for of_account in keys.chunk_by(|(one, _), (next, _)| one == next) {
            let looked = self.look_after(of_account, now).await;
            outcome = looked.and(outcome);
        }
        self.after = keys.last().filter(|_| keys.len() == KEYS_PER_STEP).map(|(account, key)| (*account, key.id));
        if self.after.is_none() {
            self.ended = Some(self.env.clock.now());
        }
        outcome
    }

    fn progress(&self) -> Progress {
        let Left { kept, example, full } = self.left;
        let doing = example.map(|(account, id, until)| {
            let until = document_date(until);
            format!(
                "keeping key {id} of account {account} until {until}: a version under COMPLIANCE retention needs it"
            )
        });
        let counts = [
            ("rotated", self.rotated),
            ("destroyed", self.destroyed),
            ("kept_for_locks", kept),
            ("out_of_versions", full),
        ];
        Progress { doing: doing.unwrap_or_default(), counts: counts.into() }
    }
}
