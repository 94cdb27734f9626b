//! Makes the rows of an account comply with its restrictions.

pub(super) mod objects;
mod rows;
mod tags;
pub(super) mod track;

use super::{Decision, accounts, draft::Draft, identities, moves, rewind, timers};
use crate::{
    command::Done,
    copy,
    identity::UserKey,
    keys,
    restrictions::{
        self, Item, ItemKind, Paused, RestrictCommand, StoredRestriction, Withdrawn, attributes, grants::Filter,
    },
    rewind::RewindCommand,
};
use bulkhead_model::{
    AccountId,
    api::cell::Activation,
    restrictions::{Restrictions, Subject},
};
use bulkhead_moves::{Presence, call::Terms};
use bulkhead_replica::StoreError;
use rows::ItemRow;
use std::collections::BTreeSet;

pub(super) fn run(draft: &mut Draft<'_>, account: AccountId, command: RestrictCommand) -> Decision {
    let presence = moves::residence(draft, account)?.presence;
    match command {
        RestrictCommand::Merge(known) => {
            let is_recovering = draft.get(&keys::meta::unchecked(account))?.is_some();
            if matches!(presence, Presence::Serving { .. }) || is_recovering && presence.is_withheld() {
                merge(draft, account, &known)?;
            }
            if restrictions::of(draft.view(), account)?.newer_than(&known).is_empty() {
                draft.delete(keys::restrictions::unreported(account));
            }
        }
        RestrictCommand::Activate { activation, day_ms } => {
            let Activation { began, epoch, claims, restrictions, pauses_deliveries } = activation;
            let terms = Terms { claims, ..Terms::default() };
            rewind::run(draft, RewindCommand::Activate { account, began, epoch, terms, day_ms })?;
            // A repeated command must not pause what was confirmed in between.
            if let Presence::Copy { .. } = presence {
                merge(draft, account, &restrictions)?;
                if pauses_deliveries {
                    pause_deliveries(draft, &ItemRow::all(draft, account)?)?;
                }
            }
        }
        RestrictCommand::ResumeObjectAccess { bucket } => objects::resume(draft, account, bucket.as_deref())?,
        RestrictCommand::Confirm { bucket, restores_access } => {
            confirm(draft, account, bucket.as_deref(), restores_access)?;
        }
    }
    Ok(Done::Ok)
}

/// Changes an account's restrictions. Calls within one command must change different subjects.
pub(super) fn update(
    draft: &mut Draft<'_>,
    account: AccountId,
    change: impl FnOnce(&mut Restrictions),
) -> Result<(), StoreError> {
    let before = restrictions::of(draft.view(), account)?;
    let mut changed = before.clone();
    change(&mut changed);
    store(draft, account, &before, &before.merge(&changed));
    Ok(())
}

fn store(draft: &mut Draft<'_>, account: AccountId, before: &Restrictions, after: &Restrictions) {
    for (subject, _) in before.entries().filter(|(subject, _)| after.get(subject).is_none()) {
        draft.delete(keys::restrictions::entry(account, subject));
    }
    for (subject, entry) in after.entries().filter(|(subject, entry)| before.get(subject) != Some(**entry)) {
        draft.put(keys::restrictions::entry(account, subject), &StoredRestriction(subject.clone(), *entry));
    }
}

/// Only the new entries are enforced, because the rows already reflect the others.
fn merge(draft: &mut Draft<'_>, account: AccountId, other: &Restrictions) -> Decision<()> {
    let own = restrictions::of(draft.view(), account)?;
    store(draft, account, &own, &own.merge(other));

    let latest = own.latest();
    let new = other.newer_than(&own).filter(|subject, entry| match subject {
        Subject::Forgotten => entry.imposed > latest,
        // The settings also close a deleted account.
        Subject::Suspension => !entry.is_lifted || own.is_imposed(subject) == Some(true),
        _ => true,
    });
    restrict_credentials(draft, account, &new)?;

    let mut filter = filter_for(draft, account, &new)?;
    filter.is_late = true;
    if filter.has_effect() {
        let rows = ItemRow::all(draft, account)?;
        restrict_rows(draft, &rows, filter)?;
        if new.get(&Subject::Forgotten).is_some() {
            pause_deliveries(draft, &rows)?;
        }
    }
    Ok(objects::restrict(draft, account, &new)?)
}

/// Gives a bucket the denials that were added to an earlier bucket with its name.
pub(super) fn inherit_denials(draft: &mut Draft<'_>, account: AccountId, bucket: &str) -> Result<(), StoreError> {
    let all = restrictions::of(draft.view(), account)?;
    let mut filter = Filter::new(&all.filter(|subject, _| matches!(subject, Subject::Denial { .. })));
    filter.is_late = true;

    let row = ItemRow::of(draft, account, Item::new(ItemKind::BucketAccess, bucket))?;
    restrict_rows(draft, row.as_slice(), filter)
}

/// Leaves out the tags of resources that no policy tests.
fn filter_for(draft: &Draft<'_>, account: AccountId, restrictions: &Restrictions) -> Result<Filter, StoreError> {
    let all = restrictions::of(draft.view(), account)?.merge(restrictions);
    let restrictions = attributes::without_replaced(restrictions, &all);

    let key = |subject: &Subject| {
        attributes::key(subject, attributes::OF_PRINCIPAL).or(attributes::key(subject, attributes::OF_RESOURCE))
    };
    let mut untested = untested_keys(draft, account, restrictions.imposed().filter_map(key).collect())?;
    for subject in restrictions.imposed().filter(|subject| key(subject).is_none()) {
        if let Subject::Denial { what, .. } | Subject::Remainder { what, .. } = subject {
            untested.retain(|key| !attributes::is_tested(key, &what.to_ascii_lowercase()));
        }
    }

    let is_label = |subject: &Subject| {
        attributes::key(subject, attributes::OF_RESOURCE).is_some_and(|key| untested.contains(&key))
    };
    let mut filter = Filter::new(&restrictions.filter(|subject, _| !is_label(subject)));
    filter.untested_keys = untested;
    Ok(filter)
}

/// Those condition keys that occur in no policy of the account. Policies are stored as text.
fn untested_keys(
    draft: &Draft<'_>,
    account: AccountId,
    mut keys: BTreeSet<String>,
) -> Result<BTreeSet<String>, StoreError> {
    if !keys.is_empty() {
        for row in ItemRow::all(draft, account)? {
            let text =
                String::from_utf8_lossy(&draft.now(row.family, &row.key)?.unwrap_or_default()).to_ascii_lowercase();
            keys.retain(|key| !attributes::is_tested(key, &text));
        }
    }
    Ok(keys)
}

fn restrict_credentials(draft: &mut Draft<'_>, account: AccountId, new: &Restrictions) -> Decision<()> {
    if new.is_empty() {
        return Ok(());
    }
    let before = draft.get(&keys::accounts::settings(account))?.unwrap_or_default();
    let mut settings = before.clone();
    settings.suspended = new.is_imposed(&Subject::Suspension).unwrap_or(settings.suspended);

    for key in copy::access_keys(draft.view(), account, &[], usize::MAX)? {
        let is_deleted = new.get(&Subject::DeletedKey(key.clone())).is_some();
        let is_disabled = new.is_imposed(&Subject::DisabledKey(key.clone()));
        let Some(user_key) = draft.get(&keys::identities::user_key(&key))? else {
            if is_deleted {
                accounts::delete_credential(draft, &key, account)?;
            } else if let Some(is_disabled) = is_disabled {
                settings.disabled_keys.retain(|other| *other != key);
                settings.disabled_keys.extend(is_disabled.then_some(key));
            }
            continue;
        };

        if is_deleted {
            identities::delete_key(draft, account, &key);
        } else if is_disabled == Some(true) {
            draft.put(keys::identities::user_key(&key), &UserKey { is_active: false, ..user_key });
        } else {
            continue;
        }
        identities::next_revision(draft, account)?;
    }

    if settings != before {
        accounts::store_settings(draft, account, &settings)?;
    }
    Ok(())
}

fn restrict_rows(draft: &mut Draft<'_>, rows: &[ItemRow], mut filter: Filter) -> Result<(), StoreError> {
    let mut is_first = true;
    for ItemRow { account, item, family, key } in rows {
        let original = draft.now(*family, key)?;
        let restricted = filter.apply(draft, *account, item, original.clone())?;
        if restricted != original {
            if std::mem::take(&mut is_first) {
                finalize_confirmed(draft, *account)?;
            }
            draft.put_or_delete(*family, key, restricted);
            draft.put(keys::restrictions::withdrawn(*account, item), &Withdrawn { item: item.clone(), original });
            if !item.is_webhook() {
                draft.put(keys::restrictions::paused(*account, item), &Paused(item.clone()));
            }
            identities::next_revision(draft, *account)?;
        }
    }
    Ok(())
}

/// Makes the withdrawals final that an operator has confirmed, so that undoing later ones does not undo them too.
fn finalize_confirmed(draft: &mut Draft<'_>, account: AccountId) -> Result<(), StoreError> {
    for Withdrawn { item, .. } in restrictions::withdrawn(draft.view(), account)? {
        // A withdrawn webhook is never paused. It has no effect without its subscription.
        if !item.is_webhook() && draft.get(&keys::restrictions::paused(account, &item))?.is_none() {
            draft.delete(keys::restrictions::withdrawn(account, &item));
        }
    }
    Ok(())
}

fn pause_deliveries(draft: &mut Draft<'_>, rows: &[ItemRow]) -> Result<(), StoreError> {
    for row in rows.iter().filter(|row| row.item.is_delivery()) {
        if draft.now(row.family, &row.key)?.is_some() {
            draft.put(keys::restrictions::paused(row.account, &row.item), &Paused(row.item.clone()));
        }
    }
    Ok(())
}

/// `track` then lifts the restrictions, as it does when a tenant grants access again.
fn confirm(draft: &mut Draft<'_>, account: AccountId, bucket: Option<&str>, restores_access: bool) -> Decision<()> {
    let is_selected = |row: &ItemRow| {
        bucket.is_none_or(|name| row.family == keys::buckets::FAMILY && row.item.name == name.as_bytes())
    };
    timers::confirm_rules(draft, account, bucket)?;

    for item in restrictions::paused(draft.view(), account)? {
        let row = ItemRow::of(draft, account, item.clone())?;
        if !item.is_object_access() && !item.is_unsent() && row.map_or(bucket.is_none(), |row| is_selected(&row)) {
            draft.delete(keys::restrictions::paused(account, &item));
        }
    }

    for Withdrawn { item, original } in restrictions::withdrawn(draft.view(), account)? {
        if restores_access && let Some(row) = ItemRow::of(draft, account, item)?.filter(is_selected) {
            draft.put_or_delete(row.family, &row.key, original);
            identities::next_revision(draft, account)?;
        }
    }
    Ok(())
}
