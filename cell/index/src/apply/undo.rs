//! Writes the undo logs of accounts, and deletes their old records.

use super::{Decision, draft::Draft, feeds, moves, rewind, shares, undo_transfer};
use crate::{
    apply::restrictions::protections,
    command::{Done, Refusal},
    format,
    keys::{self, accounts, buckets, objects, tags::AccountTag, within},
    record::{Bucket, BucketId, Object},
    undo::{Before, IDENTITIES, Item, OBJECT, UndoCommand, UndoDays, UndoLog, UndoSize, Window, existed_at},
};
use bulkhead_cell_limits::undo::FORGOTTEN_PER_COMMAND;
use bulkhead_model::{AccountId, Epoch, Timestamp};
use bulkhead_replica::{Family, StoreError};
use bytes::Bytes;
use std::collections::{BTreeMap, btree_map::Entry};

pub(super) fn run(draft: &mut Draft<'_>, command: UndoCommand) -> Decision {
    match command {
        UndoCommand::SetDefault { days, settings } => {
            let now = draft.time();
            let undo = &mut draft.cell.undo;
            if settings > undo.settings {
                undo.since = if undo.days == 0 { now } else { undo.since };
                undo.days = days;
                undo.settings = settings;
            }
        }
        UndoCommand::SetDays { account, days } => protections::change_undo_days(draft, account, days)?,
        UndoCommand::Forget { account, to, is_early } => forget(draft, account, to, is_early)?,
        UndoCommand::BeginRewind { account, id, target } => rewind::begin(draft, account, id, target, None)?,
        UndoCommand::Rewind { account, id, step, page } => rewind::step(draft, account, (id, step), page)?,
        UndoCommand::Transfer { account, transfer } => undo_transfer::run(draft, account, transfer)?,
    }
    Ok(Done::Ok)
}

pub(super) fn window(draft: &Draft<'_>, account: AccountId) -> Result<Option<Window>, StoreError> {
    Ok(draft.cell.undo.window(draft.get(&accounts::undo_days(account))?, draft.get(&keys::undo::log(account))?))
}

pub(super) fn set_days(draft: &mut Draft<'_>, account: AccountId, days: Option<u16>) -> Decision<()> {
    draft.get(&accounts::record(account))?.ok_or(Refusal::NoSuchAccount)?;
    let since = window(draft, account)?.map_or(draft.time(), |window| window.since);
    change_log(draft, account, |log| log.since = since)?;
    match days {
        Some(days) => draft.put(accounts::undo_days(account), &UndoDays(days)),
        None => draft.delete(accounts::undo_days(account)),
    }
    draft.cell.undo.has_exceptions |= days.is_some();
    Ok(())
}

/// Continues the log of an account that is activated at `epoch`. A log that has not arrived completely begins now.
pub(super) fn begin(draft: &mut Draft<'_>, account: AccountId, epoch: Epoch) -> Result<(), StoreError> {
    draft.cell.undo.has_exceptions |= draft.get(&accounts::undo_days(account))?.is_some();
    let now = draft.time();
    if undo_transfer::finish(draft, account, epoch)? {
        return change_log(draft, account, |log| log.arrived = Some(now));
    }
    if draft.cell.undo.is_used() { change_log(draft, account, |log| log.since = now) } else { Ok(()) }
}

pub(super) fn change_log(
    draft: &mut Draft<'_>,
    account: AccountId,
    change: impl FnOnce(&mut UndoLog),
) -> Result<(), StoreError> {
    let mut log = draft.get(&keys::undo::log(account))?.unwrap_or_default();
    change(&mut log);
    draft.put(keys::undo::log(account), &log);
    Ok(())
}

/// Changes the size of an account's log, and with it that of all.
pub(super) fn resize(
    draft: &mut Draft<'_>,
    account: AccountId,
    change: impl Fn(&mut UndoSize),
) -> Result<(), StoreError> {
    change(&mut draft.cell.undo.size);
    change_log(draft, account, |log| change(&mut log.size))
}

/// A changed row that an undo log covers.
struct Changed {
    account: AccountId,
    bucket: String,
    kind: u8,
    key: String,
    before: Option<Bytes>,
}

/// Records what the command has replaced. Of several changes in one millisecond only the first has a record: no moment lies between them.
pub(super) fn record(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    if !draft.cell.undo.is_used() {
        return Ok(());
    }
    let mut all = Vec::new();
    let mut names = BTreeMap::new();
    for ((family, key), value) in draft.writes() {
        all.extend(changed(draft, (*family, key), value.as_deref(), &mut names)?);
    }
    let now = draft.time();
    let mut is_logged = BTreeMap::new();
    for Changed { account, bucket, kind, key, before } in all {
        let has_log = match is_logged.entry(account) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => *new.insert(has_log(draft, account)?),
        };
        let item = Item { bucket: &bucket, kind, key: &key };
        let row = keys::undo::before(account, item, now);
        if !has_log || draft.get(&row)?.is_some() {
            continue;
        }
        if let Some(object) = before.as_ref().filter(|_| kind == OBJECT) {
            shares::add_record(draft, account, &format::decode(object)?)?;
        }
        draft.put(row, &Before(before));
        draft.put(keys::undo::by_time(account, item, now), &());
        resize(draft, account, |size| size.records += 1)?;
    }
    Ok(())
}

fn has_log(draft: &Draft<'_>, account: AccountId) -> Result<bool, StoreError> {
    Ok(!account.is_reserved() && window(draft, account)?.is_some() && !moves::is_withheld(draft, account)?)
}

/// The item of a written row, if it is one and needs a record. `names` remembers the owners and names of buckets.
fn changed(
    draft: &Draft<'_>,
    (family, row): (Family, &[u8]),
    value: Option<&[u8]>,
    names: &mut BTreeMap<BucketId, Option<(AccountId, String)>>,
) -> Result<Option<Changed>, StoreError> {
    let kind = row.first().copied().unwrap_or_default();
    let is_covered = match family {
        objects::FAMILY => true,
        buckets::FAMILY => buckets::settings().any(|tag| tag as u8 == kind),
        accounts::FAMILY => AccountTag::of(row).is_some_and(|tag| IDENTITIES.contains(&tag)),
        Family { .. } => false,
    };
    let mut before = if is_covered { draft.stored(family, row)? } else { return Ok(None) };
    let is_new_object = match (&before, value) {
        (None, Some(object)) if family == objects::FAMILY => {
            !existed_at(object, Timestamp(draft.time().0.saturating_sub(1)))?
        }
        _ => false,
    };
    if is_new_object || before.as_deref() == value {
        return Ok(None);
    }
    let mut named = |id| match names.entry(id) {
        Entry::Occupied(known) => Ok::<_, StoreError>(known.get().clone()),
        Entry::Vacant(new) => {
            Ok(new.insert(draft.now_or_before(&buckets::state(id))?.map(|state| (state.owner, state.name))).clone())
        }
    };
    let (of, kind, key) = match family {
        objects::FAMILY => (named(buckets::id(row)?)?, OBJECT, objects::key(row.get(8..).unwrap_or_default())?),
        buckets::FAMILY if buckets::is_by_name(row) => {
            let owner = feeds::owner(draft, family, row, value)?.map(|(owner, _)| owner);
            // The name may pass from the copy of another account to this one.
            let earlier: Option<Bucket> = before.as_deref().map(format::decode).transpose()?;
            before = before.filter(|_| earlier.map(|bucket| bucket.owner) == owner);
            (owner.zip(Some(buckets::name(&row[1..])?)), kind, String::new())
        }
        buckets::FAMILY => (named(buckets::id(&row[1..])?)?, kind, String::new()),
        Family { .. } => {
            let (account, name) = accounts::of_named(row)?;
            (Some((account, String::new())), kind, name)
        }
    };
    Ok(of.map(|(account, bucket)| Changed { account, bucket, kind, key, before }))
}

pub(super) fn forget(
    draft: &mut Draft<'_>,
    account: AccountId,
    to: Timestamp,
    is_early: bool,
) -> Result<(), StoreError> {
    let Some(log) = draft.get(&keys::undo::log(account))? else { return Ok(()) };
    let running = draft.get(&keys::undo::rewind(account))?.filter(|rewind| rewind.ended.is_none());
    let to = running.map_or(to, |rewind| to.min(rewind.target.at));
    let mut cursor = draft.cursor(keys::replays::FAMILY);
    let times = keys::undo::times(account);
    // Past the tombstones of the records before.
    cursor.seek(&[&times[..], &log.forgotten.0.to_be_bytes()].concat())?;
    let mut weight = 0;
    let mut records = 0;
    let mut last = None;
    while let Some((rest, _)) = within(&*cursor, &times).filter(|_| weight < FORGOTTEN_PER_COMMAND) {
        let (time, kind, row) = keys::undo::of_time(account, rest)?;
        if time > to {
            break;
        }
        if let Some(Before(Some(object))) = draft.get(&row)?.filter(|_| kind == OBJECT) {
            let object: Object = format::decode(&object)?;
            shares::drop_record(draft, &object)?;
            weight += object.layout.blobs().saturating_sub(1);
        }
        draft.delete(row);
        draft.delete_at(keys::replays::FAMILY, [&times, rest].concat());
        weight = weight + 1;
        records = records + 1;
        last = Some(time);
        cursor.advance()?;
    }
    if let Some(last) = last {
        let shortened = is_early.then_some(draft.time());
        resize(draft, account, |size| size.records = size.records.saturating_sub(records))?;
        change_log(draft, account, |log| {
            log.forgotten = last;
            log.since = log.since.max(last);
            log.shortened = shortened.or(log.shortened);
        })?;
    }
    if records >= log.size.records && draft.get(&accounts::record(account))?.is_none() {
        draft.delete(keys::undo::log(account));
    }
    Ok(())
}
