//! Derives restrictions from the rows that a command has changed, so that no call needs to record them itself.

use super::{
    pause_deliveries, restrict_rows,
    rows::{ItemRow, account_of},
    update,
};
use crate::{
    apply::{draft::Draft, moves},
    command::Command,
    format::{self, V15},
    identity::{Identity, UserKey},
    keys::{
        self, Row, accounts, buckets, credentials,
        tags::{AccountTag, CredentialTag},
    },
    lifecycle::Lifecycle,
    restrictions::{self, ItemKind, Paused, RestrictCommand, grants::Filter, withdrawals},
    undo::UndoCommand,
};
use bulkhead_model::{AccountId, restrictions::Subject};
use bulkhead_replica::{StoreError, record::Record};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// A request or a job has changed the rows.
    Request,
    /// They come from the undo log.
    Rewind(AccountId),
    /// They were made to comply with restrictions from the directory.
    Directory,
    /// They arrive or leave together with the account's restrictions.
    Transfer,
}

impl Source {
    pub fn of(command: &Command) -> Self {
        if let Command::Undo(UndoCommand::Rewind { account, .. }) = command {
            Self::Rewind(*account)
        } else if let Command::Restrict(_, RestrictCommand::Merge(_) | RestrictCommand::Activate { .. }) = command {
            Self::Directory
        } else if let Command::Move(_) | Command::DeleteAccount { .. } = command {
            Self::Transfer
        } else {
            Self::Request
        }
    }
}

/// For each account, the subjects to impose (true) or lift.
type Changes = BTreeMap<AccountId, Vec<(Subject, bool)>>;

pub fn run(draft: &mut Draft<'_>, source: Source) -> Result<(), StoreError> {
    if draft.cell_format < V15 {
        return Ok(());
    }
    if source == Source::Transfer {
        return mark_unreported(draft);
    }

    let mut rows = Vec::new();
    for ((family, key), _) in draft.writes() {
        if let Some(row) = ItemRow::at(draft, *family, key)?
            && !moves::is_withheld(draft, row.account)?
        {
            rows.push(row);
        }
    }
    rows.iter().try_for_each(|row| update_confirmations(draft, row, source))?;
    match source {
        Source::Rewind(account) if !rows.is_empty() => restrict_rewound(draft, account, &rows)?,
        Source::Directory => return Ok(()),
        Source::Request | Source::Rewind(_) | Source::Transfer => {}
    }

    let mut changes = changed_keys(draft)?;
    for account in BTreeSet::from_iter(rows.iter().map(|row| row.account)) {
        let own = rows.iter().filter(|row| row.account == account);
        changes.entry(account).or_default().extend(changed_grants(draft, own)?);
    }
    let now = draft.time();
    for (account, changes) in changes.into_iter().filter(|(account, all)| !account.is_reserved() && !all.is_empty()) {
        update(draft, account, |record| {
            changes.into_iter().for_each(|(subject, is_imposed)| record.set(subject, is_imposed, now));
        })?;
    }
    mark_unreported(draft)
}

/// A row that is written anew needs no confirmation, and its saved value is obsolete.
fn update_confirmations(draft: &mut Draft<'_>, row: &ItemRow, source: Source) -> Result<(), StoreError> {
    let withdrawn = keys::restrictions::withdrawn(row.account, &row.item);
    let is_just_restricted = draft.get(&withdrawn)? != withdrawn.get(draft.view())?;
    if is_just_restricted {
        return Ok(());
    }
    delete_if_stored(draft, withdrawn)?;

    let paused = keys::restrictions::paused(row.account, &row.item);
    match (row.item.kind, draft.now(row.family, &row.key)?) {
        (ItemKind::Lifecycle, Some(value)) if !format::decode::<Lifecycle>(&value)?.paused.is_empty() => {
            draft.put(paused, &Paused(row.item.clone()));
        }
        (ItemKind::Replication, Some(_)) if source != Source::Request => {}
        (ItemKind::Queue, Some(_)) if row.item.is_webhook() => {}
        _ => delete_if_stored(draft, paused)?,
    }
    Ok(())
}

fn delete_if_stored<T: Record>(draft: &mut Draft<'_>, row: Row<T>) -> Result<(), StoreError> {
    if draft.get(&row)?.is_some() {
        draft.delete(row);
    }
    Ok(())
}

fn restrict_rewound(draft: &mut Draft<'_>, account: AccountId, rows: &[ItemRow]) -> Result<(), StoreError> {
    let Some(rewind) = draft.get(&keys::undo::rewind(account))? else { return Ok(()) };
    let since = restrictions::of(draft.view(), account)?.filter(|_, entry| entry.imposed >= rewind.target.at);
    restrict_rows(draft, rows, Filter::new(&since))?;
    pause_deliveries(draft, rows)
}

fn changed_keys(draft: &Draft<'_>) -> Result<Changes, StoreError> {
    let mut changes = Changes::new();
    for ((family, key), value) in draft.writes() {
        if *family != credentials::FAMILY || CredentialTag::of(key) != Some(CredentialTag::UserKey) {
            continue;
        }
        let id = credentials::access_key(&key[1..])?;
        let before = keys::identities::user_key(&id).get(draft.view())?;
        let Some((before, credential)) = before.zip(credentials::by_key(&id).get(draft.view())?) else { continue };

        let change = match value.as_deref().map(format::decode::<UserKey>).transpose()? {
            None => (Subject::DeletedKey(id), true),
            Some(after) if before.is_active && after.is_active => continue,
            Some(after) => (Subject::DisabledKey(id), !after.is_active),
        };
        changes.entry(credential.account).or_default().push(change);
    }
    Ok(changes)
}

/// Compares all rows together, because renaming an identity moves its grants to another row.
fn changed_grants<'r>(
    draft: &Draft<'_>,
    rows: impl Iterator<Item = &'r ItemRow>,
) -> Result<Vec<(Subject, bool)>, StoreError> {
    let mut before = Filter::default();
    let mut after = Filter::default();
    let mut changes = Vec::new();
    for row in rows {
        let ItemRow { account, item, family, key } = row;
        let old = draft.stored(*family, key)?;
        let new = draft.now(*family, key)?;
        if old == new || is_resource_deleted(draft, row)? {
            continue;
        }
        if let (ItemKind::Role, Some(role), None) = (item.kind, &old, &new) {
            changes.push((Subject::RoleSessions(format::decode::<Identity>(role)?.id), true));
        }
        before.apply(draft, *account, item, old)?;
        after.apply(draft, *account, item, new)?;
    }

    changes.extend(withdrawals::between(&before.seen, &after.seen));
    Ok(changes)
}

/// Deleting a bucket, a queue or a KMS key says nothing about who should have access if it is restored.
fn is_resource_deleted(draft: &Draft<'_>, row: &ItemRow) -> Result<bool, StoreError> {
    if row.family == buckets::FAMILY {
        return Ok(draft.get(&buckets::state(buckets::id(&row.key[1..])?))?.is_none());
    }
    let holds_data = matches!(row.item.kind, ItemKind::KmsKey | ItemKind::Queue) && !row.item.is_webhook();
    Ok(holds_data && draft.now(row.family, &row.key)?.is_none())
}

/// Copies report too, because their source may be lost before the control plane has asked it.
fn mark_unreported(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    let mut changed = BTreeSet::new();
    for ((family, key), value) in draft.writes() {
        if *family == accounts::FAMILY && AccountTag::of(key) == Some(AccountTag::Restriction) && value.is_some() {
            changed.insert(account_of(key)?);
        }
    }
    changed.into_iter().for_each(|account| draft.put(keys::restrictions::unreported(account), &()));
    Ok(())
}
