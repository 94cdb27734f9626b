//! Decides which named keys (tenants' KMS keys) are rotated or destroyed, and builds the commands to do so. Reads a
//! view, and changes nothing.
//!
//! All times come from the index's replicated clock, which no single node's clock can
//! set forward.

use bulkhead_cell_index::{
    command::Command,
    encryption::NamedKeyId,
    identity::AccountConfigChange,
    lifecycle::DayLength,
    list::version_scan::{self, VersionScanPosition},
    named_key::{KeyDeletionSchedule, KeyRotation, KeyState, NamedKey},
    view::IndexView,
};
use bulkhead_cell_limits::named_keys::KEY_VERSIONS_MAX;
use bulkhead_cell_ops::encryption::UnwrappedAccountKey;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::env::Rng;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DueAction {
    Nothing,
    Rotation,
    /// The key should be rotated, but already has the maximum number of key versions.
    VersionLimitReached,
    /// The waiting period for the key's deletion has ended. The key is destroyed unless an object version under
    /// retention needs it.
    Destruction(KeyDeletionSchedule),
    /// The waiting period has ended, but an object version under retention is known to need the key until this time.
    KeptUntil(Timestamp),
}

/// Returns the action that is due for a key. A key that is not enabled is not rotated. If its rotation date passes
/// meanwhile, it is rotated once it is enabled again.
pub fn due_action(key: &NamedKey, now: Timestamp, day_length: DayLength) -> DueAction {
    match key.state {
        KeyState::Enabled if key.rotation.is_some_and(|rotation| rotation.next_due_at(day_length) <= now) => {
            if key.wrapped_versions.len() < KEY_VERSIONS_MAX {
                DueAction::Rotation
            } else {
                DueAction::VersionLimitReached
            }
        }
        KeyState::PendingDeletion(deletion) if deletion.earliest_deletion_time() <= now => {
            DueAction::Destruction(deletion)
        }
        KeyState::PendingDeletion(deletion) if deletion.waiting_period_ends_at <= now => {
            DueAction::KeptUntil(deletion.earliest_deletion_time())
        }
        KeyState::Enabled | KeyState::Disabled | KeyState::PendingDeletion(_) => DueAction::Nothing,
    }
}

/// Returns the command that gives a key its next version, if the rotation is still due.
pub fn rotation_command<R: StateReader>(
    view: &IndexView<R>,
    account_key: &UnwrappedAccountKey,
    id: NamedKeyId,
    day_length: DayLength,
    rng: &Rng,
) -> Result<Option<Command>, StoreError> {
    let account = account_key.account;
    let now = view.last_command_time()?;
    let key = view.named_key(account, id)?.filter(|key| due_action(key, now, day_length) == DueAction::Rotation);
    let Some(mut key) = key else { return Ok(None) };
    account_key.add_named_key_version(rng, &mut key);
    key.rotation = key.rotation.map(|rotation| KeyRotation { period_started_at: now, ..rotation });
    change_identities_command(view, account, vec![AccountConfigChange::NamedKey { id, key: Some(key) }])
}

/// Searches an account for object versions under `COMPLIANCE` retention that still need a KMS key whose waiting period
/// for deletion has ended.
#[derive(Debug, Clone)]
pub struct RetentionSearch {
    account: AccountId,
    /// Each key's deletion schedule as it was before the search started, and the end of the latest retention that was
    /// found for the key.
    keys: BTreeMap<NamedKeyId, (KeyDeletionSchedule, Option<Timestamp>)>,
    position: Option<VersionScanPosition>,
}

impl RetentionSearch {
    /// Starts a search. Each view that is passed to the search must be at least as new as the one that these keys were
    /// read from.
    pub fn new(account: AccountId, keys: impl IntoIterator<Item = (NamedKeyId, KeyDeletionSchedule)>) -> Self {
        Self { account, keys: keys.into_iter().map(|(id, deletion)| (id, (deletion, None))).collect(), position: None }
    }

    /// Reads up to `max_versions` further object versions. Returns whether the search is complete.
    pub fn advance<R: StateReader>(&mut self, view: &IndexView<R>, max_versions: usize) -> Result<bool, StoreError> {
        self.position = version_scan::scan_object_lock_buckets(
            view,
            self.account,
            self.position.as_ref(),
            max_versions,
            |object| {
                if let Some((id, until)) = object.kms_key_and_compliance_retention_end()
                    && let Some((_, latest_retention)) = self.keys.get_mut(&id)
                {
                    *latest_retention = (*latest_retention).max(Some(until));
                }
            },
        )?;
        Ok(self.position.is_none())
    }

    /// Returns the command for a key once the search is complete. The command destroys the key with its aliases, or
    /// records the time until which the key is needed. Returns `None` if the key's deletion schedule has changed since
    /// the search started, because the deletion was cancelled or an object version was locked meanwhile.
    pub fn destroy_or_postpone_command<R: StateReader>(
        &self,
        view: &IndexView<R>,
        id: NamedKeyId,
        expiry_time: Timestamp,
    ) -> Result<Option<Command>, StoreError> {
        let now = bulkhead_model::clock::limit_stored_time(view.last_command_time()?, expiry_time);
        let Some(&(deletion, latest_retention)) = self.keys.get(&id) else { return Ok(None) };
        let key = view.named_key(self.account, id)?.filter(|key| key.state == KeyState::PendingDeletion(deletion));
        let Some(key) = key else { return Ok(None) };
        if latest_retention.is_some_and(|until| until > now) {
            let state = KeyState::PendingDeletion(KeyDeletionSchedule { locked_until: latest_retention, ..deletion });
            return change_identities_command(
                view,
                self.account,
                vec![AccountConfigChange::NamedKey { id, key: Some(NamedKey { state, ..key }) }],
            );
        }

        let aliases = view.key_aliases(self.account)?.into_iter().filter(|alias| alias.key_id == id);
        let aliases = aliases.map(|alias| AccountConfigChange::Alias { name: alias.name, alias: None });
        change_identities_command(
            view,
            self.account,
            aliases.chain([AccountConfigChange::NamedKey { id, key: None }]).collect(),
        )
    }
}

/// Builds a command that is rejected if the account's keys have changed since `view`.
fn change_identities_command<R: StateReader>(
    view: &IndexView<R>,
    account: AccountId,
    changes: Vec<AccountConfigChange>,
) -> Result<Option<Command>, StoreError> {
    Ok(Some(Command::ChangeAccountConfig { account, revision: view.account_config_revision(account)?, changes }))
}
