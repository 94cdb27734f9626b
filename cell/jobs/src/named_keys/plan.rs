//! Decides which named keys are rotated or destroyed, and makes the commands for it. Reads a view, and changes nothing.
//!
//! All times are those of the index, which never go back and which no single clock can set forward.

use bulkhead_cell_index::{
    command::Command,
    encryption::NamedKeyId,
    identity::IdentityChange,
    lifecycle::Day,
    list::lockable::{self, Place},
    named_key::{Deletion, KeyState, NamedKey, Rotation},
    view::IndexView,
};
use bulkhead_cell_limits::named_keys::KEY_VERSIONS_MAX;
use bulkhead_cell_ops::encryption::OpenKey;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::env::Rng;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    Nothing,
    Rotation,
    /// The key should be rotated, and has no room for another version.
    Full,
    /// The waiting period has ended. The key is destroyed unless a locked version needs it.
    Destruction(Deletion),
    /// The waiting period has ended, and a locked version is known to need the key until then.
    Kept(Timestamp),
}

/// A key that is not enabled is not rotated. If its date passes meanwhile, it is rotated once it is enabled again.
pub fn due(key: &NamedKey, now: Timestamp, day: Day) -> Due {
    match key.state {
        KeyState::Enabled if key.rotation.is_some_and(|rotation| rotation.next(day) <= now) => {
            if key.versions.len() < KEY_VERSIONS_MAX { Due::Rotation } else { Due::Full }
        }
        KeyState::PendingDeletion(deletion) if deletion.due() <= now => Due::Destruction(deletion),
        KeyState::PendingDeletion(deletion) if deletion.at <= now => Due::Kept(deletion.due()),
        KeyState::Enabled | KeyState::Disabled | KeyState::PendingDeletion(_) => Due::Nothing,
    }
}

/// The command that gives a key its next version, if that is still due.
pub fn rotate<R: Reader>(
    view: &IndexView<R>,
    account_key: &OpenKey,
    id: NamedKeyId,
    day: Day,
    rng: &Rng,
) -> Result<Option<Command>, StoreError> {
    let account = account_key.account;
    let now = view.time()?;
    let key = view.named_key(account, id)?.filter(|key| due(key, now, day) == Due::Rotation);
    let Some(mut key) = key else { return Ok(None) };
    account_key.add_version(rng, &mut key);
    key.rotation = key.rotation.map(|rotation| Rotation { since: now, ..rotation });
    command(view, account, vec![IdentityChange::NamedKey { id, key: Some(key) }])
}

/// A search of an account for `COMPLIANCE` retention that needs keys whose waiting period has ended.
#[derive(Debug, Clone)]
pub struct Search {
    account: AccountId,
    /// Each key as it was before the search began, and the end of the last retention that was found for it.
    keys: BTreeMap<NamedKeyId, (Deletion, Option<Timestamp>)>,
    after: Option<Place>,
}

impl Search {
    /// Each view that the search gets must be at least as new as the one that these keys were read from.
    pub fn new(account: AccountId, keys: impl IntoIterator<Item = (NamedKeyId, Deletion)>) -> Self {
        Self { account, keys: keys.into_iter().map(|(id, deletion)| (id, (deletion, None))).collect(), after: None }
    }

    /// Reads the next `max` versions. Returns whether they were the last.
    pub fn advance<R: Reader>(&mut self, view: &IndexView<R>, max: usize) -> Result<bool, StoreError> {
        self.after = lockable::walk(view, self.account, self.after.as_ref(), max, |object| {
            if let Some((id, until)) = object.locked_key()
                && let Some((_, last)) = self.keys.get_mut(&id)
            {
                *last = (*last).max(Some(until));
            }
        })?;
        Ok(self.after.is_none())
    }

    /// The command that follows for a key from the complete search: it destroys the key with its aliases, or records until when the key is needed. There is
    /// none if the deletion has changed since the search began: it was cancelled, or a version was locked meanwhile.
    pub fn conclude<R: Reader>(&self, view: &IndexView<R>, id: NamedKeyId) -> Result<Option<Command>, StoreError> {
        let (now, Some(&(deletion, last))) = (view.time()?, self.keys.get(&id)) else { return Ok(None) };
        let key = view.named_key(self.account, id)?.filter(|key| key.state == KeyState::PendingDeletion(deletion));
        let Some(key) = key else { return Ok(None) };
        if last.is_some_and(|until| until > now) {
            let state = KeyState::PendingDeletion(Deletion { locked_until: last, ..deletion });
            return command(
                view,
                self.account,
                vec![IdentityChange::NamedKey { id, key: Some(NamedKey { state, ..key }) }],
            );
        }
        let aliases = view.aliases(self.account)?.into_iter().filter(|alias| alias.key == id);
        let aliases = aliases.map(|alias| IdentityChange::Alias { name: alias.name, alias: None });
        command(view, self.account, aliases.chain([IdentityChange::NamedKey { id, key: None }]).collect())
    }
}

/// A command that is refused if the account's keys have changed since `view`.
fn command<R: Reader>(
    view: &IndexView<R>,
    account: AccountId,
    changes: Vec<IdentityChange>,
) -> Result<Option<Command>, StoreError> {
    Ok(Some(Command::ChangeIdentities { account, revision: view.identities_revision(account)?, changes }))
}
