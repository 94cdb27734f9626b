//! Makes the rows of an account comply with its restrictions.

mod namesakes;
pub(super) mod objects;
mod principals;
pub(super) mod protections;
mod recreated;
mod rewound;
mod rows;
mod sessions;
mod sources;
mod tags;
pub(super) mod track;
mod webhooks;

use super::{Decision, accounts, draft::Draft, identities, moves, queues, rewind, timers};
use crate::{
    command::{Done, Refusal},
    copy, date, format,
    identity::UserKey,
    keys,
    named_key::{KeyState, NamedKey},
    queue::Queue,
    residence,
    restrictions::{
        self, Item, ItemKind, Paused, RestrictCommand, StoredRestriction, Withdrawn, attributes,
        grants::{self, Filter},
        guards, predecessors, requests, revocations, texts, withdrawals,
    },
    rewind::RewindCommand,
    unsent,
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::Activation,
    restrictions::{Restrictions, Subject},
};
use bulkhead_moves::{Presence, call::Terms};
use bulkhead_replica::StoreError;
use bytes::Bytes;
use rows::ItemRow;
use std::collections::BTreeSet;

pub(super) fn run(draft: &mut Draft<'_>, account: AccountId, command: RestrictCommand) -> Decision {
    let presence = moves::residence(draft, account)?.presence;
    match command {
        RestrictCommand::Merge(known) => {
            let own = restrictions::of(draft.view(), account)?;
            if own.newer_than(&known).is_empty() {
                draft.delete(keys::restrictions::unreported(account));
            }

            // The account has been activated elsewhere, so this cell may lack the changes that were made there.
            let is_serving = matches!(presence, Presence::Serving { .. });
            let new = known.unknown_to(&own);
            let has_gap = new.imposed().any(|subject| matches!(subject, Subject::LostReplicas(_)));
            // Somebody who had lost access may have scheduled deletions.
            if is_serving && (has_gap || sessions::has_late_revocation(&new)) {
                timers::pause_all(draft, account)?;
                queues::redrive::cancel_all(draft, account)?;
            }

            let is_recovering = draft.get(&keys::meta::unchecked(account))?.is_some();
            if is_serving || is_recovering && presence.is_withheld() {
                merge(draft, account, &known)?;
            }
            if is_serving && !new.is_empty() {
                sessions::revoke_undue(draft, account, &new)?;
            }
        }
        RestrictCommand::Activate { activation, day_ms } => {
            let Activation { began, epoch, claims, restrictions, pauses_deliveries } = activation;
            let terms = Terms { claims, ..Terms::default() };
            rewind::run(draft, RewindCommand::Activate { account, began, epoch, terms, day_ms })?;
            // A repeated command must not pause what was confirmed in between.
            if let Presence::Copy { .. } = presence {
                merge(draft, account, &restrictions)?;
                let missed =
                    sessions::missed_before_activation(&restrictions::of(draft.view(), account)?, &restrictions);
                if sessions::has_late_revocation(&missed) {
                    sessions::revoke_undue(draft, account, &missed)?;
                }
                if pauses_deliveries {
                    pause_deliveries(draft, &ItemRow::all(draft, account)?)?;
                }
            }
        }
        RestrictCommand::ResumeObjectAccess { bucket } => objects::resume(draft, account, bucket.as_deref())?,
        RestrictCommand::RecordCopy { source, destination } => {
            objects::record_copy(draft, account, &source, &destination)?;
        }
        RestrictCommand::RecordRetagging { bucket } => objects::impose(draft, account, bucket, ItemKind::ObjectTags)?,
        RestrictCommand::SaveKey(key) if matches!(presence, Presence::Serving { .. }) => {
            save_key(draft, account, *key)?
        }
        RestrictCommand::SaveKey(_) => return Err(Refusal::Presence(presence).into()),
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

    // An earlier call in this command may have dropped more entries than this one would.
    if let Some(forgotten) = draft.get(&keys::restrictions::entry(account, &Subject::Forgotten))? {
        changed = changed.merge(&vec![(forgotten.subject, forgotten.entry)].into());
    }
    store(draft, account, &before, &before.merge(&changed));
    Ok(())
}

pub(super) fn impose(
    draft: &mut Draft<'_>,
    account: AccountId,
    subjects: impl IntoIterator<Item = Subject>,
) -> Result<(), StoreError> {
    let now = draft.time();
    update(draft, account, |record| subjects.into_iter().for_each(|subject| record.impose(subject, now)))
}

fn store(draft: &mut Draft<'_>, account: AccountId, before: &Restrictions, after: &Restrictions) {
    for (subject, _) in before.entries().filter(|(subject, _)| after.get(subject).is_none()) {
        draft.delete(keys::restrictions::entry(account, subject));
    }
    for (subject, entry) in after.entries().filter(|(subject, entry)| before.get(subject) != Some(**entry)) {
        let stored = StoredRestriction { subject: subject.clone(), entry: *entry, applied: draft.time() };
        draft.put(keys::restrictions::entry(account, subject), &stored);
    }
}

/// Only the new entries are enforced, because the rows already reflect the others.
fn merge(draft: &mut Draft<'_>, account: AccountId, other: &Restrictions) -> Decision<()> {
    let own = restrictions::of(draft.view(), account)?;
    let mut other = other.clone();
    let newer = other.newer_than(&own);
    let all = own.merge(&other);
    let mut implied = withdrawals::of_mutual_removals(&all, &newer);
    implied.extend(withdrawals::of_repeated_removals(&revocations::repetitions(&own, &newer), &newer));
    implied.extend(namesakes::translate(draft, account, &newer, &all)?);
    for subject in implied {
        other.impose(subject, draft.time());
        draft.put(keys::restrictions::unreported(account), &());
    }
    let mut merged = own.merge(&other);
    // A grant and its remainders must have the same time.
    let later = draft.time().max(Timestamp(merged.latest().0 + 1));
    for subject in revocations::lifted_unknowingly(&merged) {
        merged.impose(subject.clone(), later);
        other.impose(subject, later);
        draft.put(keys::restrictions::unreported(account), &());
    }
    store(draft, account, &own, &merged);

    let new = other.unknown_to(&own).filter(|subject, entry| match subject {
        Subject::Forgotten => has_missed_forgotten(&own, entry.imposed),
        // The settings also close a deleted account.
        Subject::Suspension => !entry.is_lifted || own.is_imposed(subject) == Some(true),
        _ => predecessors::original(subject)
            .and_then(|original| own.get(&original))
            .is_none_or(|known| known.imposed < entry.imposed),
    });
    restrict_credentials(draft, account, &new)?;
    protections::restrict(draft, account, &new)?;
    for subject in new.imposed() {
        if let Subject::NewerBackup(at) = subject {
            let item = Item::new(ItemKind::NewerBackup, date::document_date(*at));
            draft.put(keys::restrictions::paused(account, &item), &Paused(item));
        }
    }
    // An operator may have confirmed a deletion before its cancellation or postponement arrived.
    if new.entries().any(|(subject, _)| grants::is_key_deletion(subject)) {
        timers::pause_key_deletions(draft, account)?;
    }

    // A copy may itself come from a cell that lacked changes.
    let served_until = match residence::of(draft.view(), account)?.presence {
        Presence::Serving { .. } => Timestamp(u64::MAX),
        Presence::Copy { .. } | Presence::Fenced { .. } | Presence::Absent { .. } => {
            restrictions::gaps(&own).last().map(|gap| *gap.end()).unwrap_or_default()
        }
    };
    protections::report_late_guards(draft, account, &new.clone().filter(|_, entry| entry.imposed < served_until))?;

    let mut filter = filter_for(draft, account, &guards::with_wider_blocks(&new, served_until))?;
    filter.is_late = true;
    if filter.has_effect() {
        let rows = ItemRow::all(draft, account)?;
        restrict_rows(draft, &rows, filter)?;
        if new.get(&Subject::Forgotten).is_some() {
            pause_deliveries(draft, &rows)?;
            report_forgotten_denials(draft, account);
        }
    }
    objects::restrict(draft, account, &new)
}

fn report_forgotten_denials(draft: &mut Draft<'_>, account: AccountId) {
    let item = Item::new(ItemKind::ForgottenDenials, "");
    draft.put(keys::restrictions::paused(account, &item), &Paused(item));
}

/// Whether another copy has dropped entries that `own` lacks. The last of them was imposed at `until`.
fn has_missed_forgotten(own: &Restrictions, until: Timestamp) -> bool {
    // After a loss, later entries do not prove that the copy has all earlier ones.
    let may_have_gap = own.imposed().any(|subject| matches!(subject, Subject::LostReplicas(since) if *since <= until));
    until > own.latest() || may_have_gap && own.entries().all(|(_, entry)| entry.imposed != until)
}

/// If data from the time `written` may belong to another bucket or queue of the same name, gives the present one its denials.
pub(super) fn inherit_denials(
    draft: &mut Draft<'_>,
    account: AccountId,
    item: Item,
    created: Timestamp,
    written: Timestamp,
) -> Result<(), StoreError> {
    if created < written
        && !restrictions::gaps_before(draft.view(), account, written)?.iter().any(|gap| gap.contains(&created))
    {
        return Ok(());
    }

    let all = restrictions::of(draft.view(), account)?;
    let denials = texts::expand(&all, &all).filter(|subject, _| matches!(subject, Subject::Denial { .. }));
    let mut filter = Filter::new(&denials);
    filter.is_late = true;

    let row = ItemRow::of(draft, account, item)?;
    restrict_rows(draft, row.as_slice(), filter)
}

/// The key is disabled, because the tenant could not restrict it while it was missing.
fn save_key(draft: &mut Draft<'_>, account: AccountId, key: NamedKey) -> Result<(), StoreError> {
    if !unsent::lacks_key(draft.view(), account, &key)? {
        return Ok(());
    }
    let item = Item::new(ItemKind::KmsKey, key.id.0);
    draft.put(keys::named_keys::key(account, key.id), &NamedKey { state: KeyState::Disabled, ..key });
    identities::next_revision(draft, account)?;

    let filter = filter_for(draft, account, &restrictions::of(draft.view(), account)?)?;
    let row = ItemRow::of(draft, account, item)?;
    restrict_rows(draft, row.as_slice(), filter)
}

/// Leaves out the tags of resources that no policy tests.
fn filter_for(draft: &Draft<'_>, account: AccountId, restrictions: &Restrictions) -> Result<Filter, StoreError> {
    let all = restrictions::of(draft.view(), account)?.merge(restrictions).with_hints_as_denials();
    let restrictions = texts::expand(&attributes::without_replaced(&restrictions.with_hints_as_denials(), &all), &all);

    let key = |subject: &Subject| {
        attributes::key(subject, attributes::OF_PRINCIPAL).or(attributes::key(subject, attributes::OF_RESOURCE))
    };
    let mut untested = untested_keys(draft, account, restrictions.imposed().filter_map(key).collect())?;
    untested.retain(|key| !requests::is_tested_by_sessions(&all, key));
    for subject in restrictions.imposed().filter(|subject| key(subject).is_none()) {
        if let Subject::Denial { what, .. } | Subject::Remainder { what, .. } = subject {
            untested.retain(|key| !attributes::is_tested(key, &what.to_ascii_lowercase()));
        }
    }

    let labels =
        tags::select_labels(draft, account, restrictions.imposed(), &untested, tags::Sharing::PolicyOrEnabledAcls)?;
    let mut filter = Filter::new(&restrictions.filter(|subject, _| !labels.contains(subject)));
    filter.untested_keys = untested;
    Ok(filter)
}

/// Those condition keys that occur in no policy of the account.
fn untested_keys(
    draft: &Draft<'_>,
    account: AccountId,
    mut keys: BTreeSet<String>,
) -> Result<BTreeSet<String>, StoreError> {
    if !keys.is_empty() {
        for row in ItemRow::all(draft, account)? {
            let text = policy_text(draft, &row)?.to_ascii_lowercase();
            keys.retain(|key| !attributes::is_tested(key, &text));
        }
    }
    Ok(keys)
}

/// Policies are stored as they were sent. If a row may have JSON escapes, its decoded statements are added.
fn policy_text(draft: &Draft<'_>, row: &ItemRow) -> Result<String, StoreError> {
    let value = draft.now(row.family, &row.key)?;
    let mut text = String::from_utf8_lossy(value.as_deref().unwrap_or_default()).into_owned();
    if text.contains('\\') {
        let mut filter = Filter::default();
        filter.apply(draft, row.account, &row.item, value)?;
        for subject in &filter.seen {
            if let Subject::Grant { what, .. } | Subject::Denial { what, .. } = subject
                && what.starts_with('{')
            {
                text += what;
            }
        }
    }
    Ok(text)
}

fn restrict_credentials(draft: &mut Draft<'_>, account: AccountId, new: &Restrictions) -> Decision<()> {
    if new.is_empty() {
        return Ok(());
    }
    let before = draft.get(&keys::accounts::settings(account))?.unwrap_or_default();
    let mut settings = before.clone();
    settings.suspended = new.is_imposed(&Subject::Suspension).unwrap_or(settings.suspended);
    settings.suspended |= new.is_imposed(&Subject::Deletion) == Some(true);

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
            let may_keep = filter.is_late && restricted.is_none();
            let kept = if may_keep { webhooks::kept_row(draft, *account, item)? } else { None };
            let is_kept = kept.is_some();
            draft.put_or_delete(*family, key, restricted.or(kept));
            if !filter.is_late || !awaits_review(draft, *account, item)? {
                draft.put(keys::restrictions::withdrawn(*account, item), &Withdrawn { item: item.clone(), original });
            }
            if is_kept || !item.is_webhook() {
                draft.put(keys::restrictions::paused(*account, item), &Paused(item.clone()));
            }
            identities::next_revision(draft, *account)?;
        }
    }
    sources::block(draft, rows, &filter.imposed)
}

/// Whether an earlier command has saved the item's value for a review that is still open. The review then also covers
/// the withdrawals that arrive later, except the revocation of a key.
fn awaits_review(draft: &Draft<'_>, account: AccountId, item: &Item) -> Result<bool, StoreError> {
    Ok(item.kind != ItemKind::AccessKey
        && keys::restrictions::withdrawn(account, item).get(draft.view())?.is_some()
        && keys::restrictions::paused(account, item).get(draft.view())?.is_some())
}

/// Makes the withdrawals final that an operator has confirmed, so that undoing later ones does not undo them too.
fn finalize_confirmed(draft: &mut Draft<'_>, account: AccountId) -> Result<(), StoreError> {
    for Withdrawn { item, .. } in restrictions::withdrawn(draft.view(), account)? {
        // A deleted webhook is not paused. It has no effect without its subscription.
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
        let is_protection = matches!(item.kind, ItemKind::ObjectProtection | ItemKind::ObjectLocks);
        let is_confirmed = match &row {
            Some(row) => is_selected(row),
            None => bucket.is_none_or(|name| is_protection && item.name == name.as_bytes()),
        };
        if is_confirmed && !item.is_object_access() && !item.is_unsent() {
            draft.delete(keys::restrictions::paused(account, &item));
        }
    }

    let all = restrictions::of(draft.view(), account)?;
    for backup in all.imposed().filter(|subject| matches!(subject, Subject::NewerBackup(_)) && bucket.is_none()) {
        update(draft, account, |record| record.lift(backup.clone()))?;
    }

    let mut revoked_sessions = Filter::new(&texts::expand(&all, &all).filter(|subject, _| {
        matches!(subject, Subject::Denial { what, .. } if what.contains("DateLessThan") && what.to_ascii_lowercase().contains("aws:tokenissuetime"))
    }));
    for Withdrawn { item, original } in restrictions::withdrawn(draft.view(), account)? {
        // The tenant may have destroyed the key in order to erase its data, so only the tenant can enable it.
        if item.kind == ItemKind::KmsKey
            && let Some(key) = &original
            && restrictions::entry(draft.view(), account, &grants::key_deletion(&format::decode(key)?))?
                .is_some_and(|entry| !entry.is_lifted)
        {
            continue;
        }
        if restores_access && let Some(row) = ItemRow::of(draft, account, item)?.filter(is_selected) {
            let original = with_present_retention(draft, &row, original)?;
            let restored = revoked_sessions.apply(draft, account, &row.item, original)?;
            draft.put_or_delete(row.family, &row.key, restored);
            identities::next_revision(draft, account)?;
        }
    }

    for item in restrictions::paused(draft.view(), account)? {
        if item.is_webhook() && bucket.is_none() {
            webhooks::confirm(draft, account, &item, restores_access)?;
        }
    }
    Ok(())
}

/// The retention of a queue's messages may have been restarted since its `original` value was saved.
fn with_present_retention(
    draft: &Draft<'_>,
    row: &ItemRow,
    original: Option<Bytes>,
) -> Result<Option<Bytes>, StoreError> {
    let present = draft.now(row.family, &row.key)?.filter(|_| row.item.kind == ItemKind::Queue);
    let Some((saved, present)) = original.as_ref().zip(present) else { return Ok(original) };

    let restored = format::decode::<Queue>(&present)?.restored;
    Ok(Some(format::encode(&Queue { restored, ..format::decode(saved)? }).into()))
}
