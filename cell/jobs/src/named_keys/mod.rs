//! Rotates named keys (the KMS keys that tenants manage) when their rotation period has passed, and destroys those
//! whose waiting period for deletion has ended. Runs only on the leader.
//!
//! A key is not destroyed while an object version under `COMPLIANCE` retention is encrypted with it, because that would
//! effectively delete the object version.

mod plan;
#[cfg(test)]
mod tests;

use super::{IndexError, Job, JobProgress, execute, read_blocking};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    date::xml_date,
    day_length::DayLengthSource,
    encryption::NamedKeyId,
    index::IndexHandle,
    keys::named_keys,
    named_key::{KeyDeletionSchedule, NamedKey},
    restrictions::{self, ConfigItemKind, is_paused},
    view::IndexView,
};
use bulkhead_cell_limits::{
    ACCOUNT_CONFIG_CHANGE_ATTEMPTS, COMMIT_TIMEOUT,
    named_keys::{KEYS_PER_STEP, OBJECT_VERSIONS_PER_STEP, PASS_PAUSE, PASS_POLL_INTERVAL, STEP_PAUSE},
};
use bulkhead_cell_ops::encryption::{Keyring, RootKeyError};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;
use bulkhead_service::Env;
use plan::{DueAction, RetentionSearch};
use std::time::Duration;
use tokio::time::{Instant, sleep};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("cannot rotate a KMS key of account {0}: {1}")]
    Key(AccountId, RootKeyError),
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        Self::Index(error.into())
    }
}

pub struct NamedKeyMaintenance {
    index: IndexHandle,
    keyring: Keyring,
    day_length: DayLengthSource,
    env: Env,
    /// The last key that the running pass has processed; `None` between two passes.
    last_key: Option<(AccountId, NamedKeyId)>,
    /// When the last pass ended.
    last_pass_ended_at: Option<Instant>,
    /// The numbers of keys rotated and destroyed since the node started.
    rotated_count: u64,
    destroyed_count: u64,
    /// The work that the running or last pass has left undone.
    unfinished: UnfinishedWork,
}

#[derive(Default)]
struct UnfinishedWork {
    /// The number of keys that cannot be destroyed because object versions under retention need them.
    /// `example_kept_key` is one of them, with the time until which it is needed.
    keys_kept_for_locks: u64,
    example_kept_key: Option<(AccountId, NamedKeyId, Timestamp)>,
    /// The number of keys that cannot be rotated because they have the maximum number of key versions.
    keys_at_version_limit: u64,
}

impl NamedKeyMaintenance {
    pub fn new(index: IndexHandle, keyring: Keyring, day_length: DayLengthSource, env: Env) -> Self {
        Self {
            index,
            keyring,
            day_length,
            env,
            last_key: None,
            last_pass_ended_at: None,
            rotated_count: 0,
            destroyed_count: 0,
            unfinished: UnfinishedWork::default(),
        }
    }

    async fn view(&self) -> Result<IndexView, IndexError> {
        Ok(self.index.linearizable_view(self.env.clock.now() + COMMIT_TIMEOUT).await?)
    }

    /// Performs the rotations and destructions that are due for some keys of one account.
    async fn process_keys(&mut self, keys: &[(AccountId, NamedKey)], now: Timestamp) -> Result<(), Error> {
        let Some(&(account, _)) = keys.first() else { return Ok(()) };
        if !self.index.ownership_gate().may_act_on_account(self.index.local_view().reader(), account)? {
            return Ok(());
        }
        let paused_items = restrictions::paused_config_items(self.index.local_view().reader(), account)?;
        let may_have_lost_object_locks = paused_items.iter().any(|item| item.kind == ConfigItemKind::LostObjectLocks);

        let mut to_rotate = Vec::new();
        let mut to_destroy = Vec::new();
        for (_, key) in keys {
            if is_paused(self.index.local_view().reader(), account, ConfigItemKind::KeyDeletion, key.id.0)? {
                continue;
            }

            match plan::due_action(key, now, self.day_length.day_length()) {
                DueAction::Nothing => {}
                DueAction::Rotation => to_rotate.push(key.id),
                DueAction::VersionLimitReached => self.unfinished.keys_at_version_limit += 1,
                DueAction::Destruction(_) if may_have_lost_object_locks => {}
                DueAction::Destruction(deletion) => to_destroy.push((key.id, deletion)),
                DueAction::KeptUntil(until) => self.record_kept_key(account, key.id, until),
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
        let Some(stored_key) = self.view().await?.account_key(account)? else { return Ok(()) };
        let account_key =
            self.keyring.unwrap_account_key(account, &stored_key).await.map_err(|error| Error::Key(account, error))?;
        if self
            .execute_with_retry(|view| {
                plan::rotation_command(view, &account_key, id, self.day_length.day_length(), &self.env.rng)
            })
            .await?
        {
            tracing::info!(%account, key = %id, "a named key was rotated");
            self.rotated_count += 1;
        }

        Ok(())
    }

    async fn destroy(&mut self, account: AccountId, keys: &[(NamedKeyId, KeyDeletionSchedule)]) -> Result<(), Error> {
        let mut search = RetentionSearch::new(account, keys.iter().copied());
        let mut is_complete = false;
        while !is_complete {
            sleep(STEP_PAUSE).await;
            let view = self.view().await?;
            let advance =
                move || search.advance(&view, OBJECT_VERSIONS_PER_STEP).map(|is_complete| (search, is_complete));
            (search, is_complete) = read_blocking(&self.env.tasks, advance).await?;
        }

        for &(id, _) in keys {
            let expiry_time = self.env.clock.expiry_time();
            let was_executed =
                self.execute_with_retry(|view| search.destroy_or_postpone_command(view, id, expiry_time)).await?;
            let view = self.view().await?;
            match view.named_key(account, id)? {
                None if was_executed => {
                    tracing::info!(%account, key = %id, "a named key was destroyed");
                    self.destroyed_count += 1;
                }
                None => {}
                Some(key) => {
                    if let DueAction::KeptUntil(until) =
                        plan::due_action(&key, view.last_command_time()?, self.day_length.day_length())
                    {
                        self.record_kept_key(account, id, until);
                    }
                }
            }
        }

        Ok(())
    }

    /// Executes the command that `build_command` returns, and builds it again if a concurrent change causes a
    /// rejection. Returns whether a command was executed.
    async fn execute_with_retry(
        &self,
        build_command: impl Fn(&IndexView) -> Result<Option<Command>, StoreError>,
    ) -> Result<bool, Error> {
        for _ in 0..ACCOUNT_CONFIG_CHANGE_ATTEMPTS {
            let Some(command) = build_command(&self.view().await?)? else { break };
            match execute(&self.index, command, self.env.clock.now() + COMMIT_TIMEOUT).await {
                Ok(_) => return Ok(true),
                Err(IndexError::Rejected(
                    Rejection::AccountConfigChanged | Rejection::NoSuchAccount | Rejection::AccountMoved { .. },
                )) => {}
                Err(error) => return Err(error.into()),
            }
        }

        Ok(false)
    }

    fn record_kept_key(&mut self, account: AccountId, id: NamedKeyId, until: Timestamp) {
        self.unfinished.keys_kept_for_locks += 1;
        self.unfinished.example_kept_key.get_or_insert((account, id, until));
    }
}

impl Job for NamedKeyMaintenance {
    const NAME: &'static str = "named keys";
    const YIELDS_TO_TRAFFIC: bool = true;
    type Error = Error;

    async fn step(&mut self) -> Result<Duration, Error> {
        if !self.index.replica().is_leader() {
            self.last_key = None;
            self.last_pass_ended_at = None;
            self.unfinished = UnfinishedWork::default();
            return Ok(PASS_POLL_INTERVAL);
        }

        if self.last_key.is_none() {
            let pause = PASS_PAUSE.min(self.day_length.day_length().duration());
            if self.last_pass_ended_at.is_some_and(|ended_at| self.env.clock.now() < ended_at + pause) {
                return Ok(PASS_POLL_INTERVAL);
            }
            self.unfinished = UnfinishedWork::default();
        }

        // A possibly stale local view is sufficient to find the keys, because each command is built from a linearizable
        // view.
        let view = self.index.local_view();
        let after = self.last_key;
        let read =
            move || Ok((view.last_command_time()?, named_keys::list_after(view.reader(), after, KEYS_PER_STEP)?));
        let (index_time, keys) = read_blocking(&self.env.tasks, read).await?;
        let now = self.env.clock.expiry_time_at(index_time);

        // A failure in one account does not block the others. The next pass retries that account.
        let mut outcome = Ok(STEP_PAUSE);
        for account_keys in keys.chunk_by(|(account, _), (next, _)| account == next) {
            let result = self.process_keys(account_keys, now).await;
            outcome = result.and(outcome);
        }

        self.last_key = keys.last().filter(|_| keys.len() == KEYS_PER_STEP).map(|(account, key)| (*account, key.id));
        if self.last_key.is_none() {
            self.last_pass_ended_at = Some(self.env.clock.now());
        }
        outcome
    }

    fn progress(&self) -> JobProgress {
        let UnfinishedWork { keys_kept_for_locks, example_kept_key: example, keys_at_version_limit } = self.unfinished;
        let activity = example.map(|(account, id, until)| {
            let until = xml_date(until);
            format!(
                "keeping key {id} of account {account} until {until}: a version under COMPLIANCE retention needs it"
            )
        });

        let counts = [
            ("rotated", self.rotated_count),
            ("destroyed", self.destroyed_count),
            ("kept_for_locks", keys_kept_for_locks),
            ("out_of_versions", keys_at_version_limit),
        ];

        JobProgress { activity: activity.unwrap_or_default(), counts: counts.into() }
    }
}
