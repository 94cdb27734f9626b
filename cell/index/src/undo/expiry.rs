//! Decides which records of undo logs are deleted: those that are too old, and as many as a full cell requires. Pure.

use super::{Before, OBJECT, UndoCommand, UndoLog, UndoSize, Window, kept_window};
use crate::{
    format,
    keys::{self, within},
    record::{Layout, Object},
    residence,
};
use bulkhead_cell_limits::undo::{FORGETTING_ACCOUNTS_MAX, FORGOTTEN_PER_COMMAND, UNDO_SLACK};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_moves::Presence;
use bulkhead_replica::{Cursor, Reader, StoreError};
use std::{collections::BTreeMap, time::Duration};

/// The commands that are due. If all logs together exceed `limit`, the largest one loses its oldest records, so a busy account shortens its own first.
/// The logs of copies are shortened before all others, because the account's own cell has their records too.
/// The caller submits each command `repeats` times.
pub fn due(
    view: &dyn Reader,
    now: Timestamp,
    limit: Option<UndoSize>,
    repeats: u64,
) -> Result<Vec<UndoCommand>, StoreError> {
    let size = keys::meta::cell().get(view)?.unwrap_or_default().undo.size;
    let excess = limit.map_or_else(UndoSize::default, |limit| size.above(limit));
    let measure = |size: UndoSize| if excess.records > 0 { size.records } else { size.bytes };
    let mut logs = view.cursor(keys::replays::FAMILY);
    let mut commands = Vec::new();
    let mut largest = None;
    logs.seek(&keys::undo::LOGS)?;
    while let Some((rest, value)) =
        within(&*logs, &keys::undo::LOGS).filter(|_| commands.len() < FORGETTING_ACCOUNTS_MAX)
    {
        let account = keys::undo::account(rest)?;
        let log: UndoLog = format::decode(value)?;
        logs.advance()?;
        if keys::undo::rewinding(account).get(view)?.is_some() {
            continue;
        }
        let window = kept_window(view, account)?;
        let presence = residence::of(view, account)?.presence;
        let is_served = matches!(presence, Presence::Serving { .. } | Presence::Fenced { .. });
        let window = match window {
            Some(window) if is_served => Some(window),
            // The records of a copy were written in another cell, possibly before this one kept any.
            Some(window) => keys::undo::position(account).get(view)?.map(|_| Window { since: log.since, ..window }),
            None => None,
        };
        let (to, slack) = match window {
            Some(window) => (window.earliest(now), UNDO_SLACK),
            None => (now, Duration::ZERO),
        };
        let is_gone = matches!(presence, Presence::Absent { .. });
        if is_gone || oldest(view, account, &log)?.is_some_and(|oldest| oldest.plus(slack) <= to) {
            commands.push(UndoCommand::Forget { account, to, is_early: false });
        }
        if measure(log.size) > 0 {
            largest = largest.max(Some((!is_served, measure(log.size), account)));
        }
    }
    if let Some((_, _, account)) = largest.filter(|_| commands.is_empty() && excess != UndoSize::default()) {
        commands.extend(cutoff(view, account, excess, repeats)?.map(|to| UndoCommand::Forget {
            account,
            to,
            is_early: true,
        }));
    }
    Ok(commands)
}

/// Disks that are below their reserve.
#[derive(Debug, Clone, Copy)]
pub struct DiskShortage {
    /// The bytes of objects that must be deleted to end the shortage.
    pub bytes: u64,
    /// How long the disks take to get back the space of deleted objects.
    pub delay: Duration,
}

/// The bytes that all logs may keep during a shortage; `None` if no log is to be shortened now. `current` is the result of the previous call.
///
/// The limit is set once and holds until the logs have reached it. No new one is set until the freed space has had time to return.
/// Logs that are too small to end the shortage are left alone.
pub fn disk_limit(
    view: &dyn Reader,
    now: Timestamp,
    shortage: DiskShortage,
    current: Option<u64>,
) -> Result<Option<u64>, StoreError> {
    let bytes = keys::meta::cell().get(view)?.unwrap_or_default().undo.size.bytes;
    if current.is_some_and(|limit| bytes > limit) {
        return Ok(current);
    }
    let mut logs = view.cursor(keys::replays::FAMILY);
    logs.seek(&keys::undo::LOGS)?;
    while let Some((_, value)) = within(&*logs, &keys::undo::LOGS) {
        if format::decode::<UndoLog>(value)?.shortened.is_some_and(|at| now < at.plus(shortage.delay)) {
            return Ok(None);
        }
        logs.advance()?;
    }
    Ok(bytes.checked_sub(shortage.bytes))
}

/// The time up to which records must be deleted to free `wanted`, or as much of it as `repeats` commands can.
fn cutoff(
    view: &dyn Reader,
    account: AccountId,
    wanted: UndoSize,
    repeats: u64,
) -> Result<Option<Timestamp>, StoreError> {
    let log = keys::undo::log(account).get(view)?.unwrap_or_default();
    let mut cursor = at_oldest(view, account, &log)?;
    let times = keys::undo::times(account);
    let mut freed = UndoSize::default();
    let mut last = None;
    let mut dropped = BTreeMap::<_, u64>::new();
    while let Some((rest, _)) = within(&*cursor, &times)
        && wanted.above(freed) != UndoSize::default()
        && freed.records.max(dropped.len() as u64) < repeats * FORGOTTEN_PER_COMMAND as u64
    {
        let (time, kind, row) = keys::undo::of_time(account, rest)?;
        if let Some(Before(Some(object))) = row.get(view)?.filter(|_| kind == OBJECT) {
            let blobs = match format::decode::<Object>(&object)?.layout {
                Layout::Inline(blob) => vec![blob],
                Layout::Segments(segments) => segments.iter().map(|segment| segment.blob).collect(),
            };
            for blob in blobs {
                let shares = keys::undo::shares(blob).get(view)?;
                // Only the last of its records frees a blob.
                let records = *dropped.entry(blob).and_modify(|count| *count += 1).or_insert(1);
                freed.bytes += shares
                    .filter(|shares| (shares.rows, shares.records) == (0, records))
                    .map_or(0, |shares| shares.bytes);
            }
        }
        freed.records = freed.records + 1;
        last = Some(time);
        cursor.advance()?;
    }
    Ok(last)
}

fn oldest(view: &dyn Reader, account: AccountId, log: &UndoLog) -> Result<Option<Timestamp>, StoreError> {
    if log.size.records == 0 {
        return Ok(None);
    }
    let cursor = at_oldest(view, account, log)?;
    within(&*cursor, &keys::undo::times(account)).map(|(rest, _)| Ok(keys::undo::of_time(account, rest)?.0)).transpose()
}

/// A cursor at the account's oldest record, in the order of time. The seek skips the tombstones of deleted records.
fn at_oldest<'v>(view: &'v dyn Reader, account: AccountId, log: &UndoLog) -> Result<Box<dyn Cursor + 'v>, StoreError> {
    let mut cursor = view.cursor(keys::replays::FAMILY);
    cursor.seek(&[&keys::undo::times(account)[..], &log.forgotten.0.to_be_bytes()].concat())?;
    Ok(cursor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Command, ObjectChange},
        restrictions::RestrictCommand,
        testing::{
            MIB, World, account, delete,
            undo::{logged, moment},
        },
    };
    use bulkhead_model::restrictions::{Restrictions, Subject};

    #[test]
    fn old_records_are_kept_for_a_day_after_a_suspension() {
        let mut world = logged(World::new());
        let mut record = Restrictions::default();
        world.bucket("b", 1);
        let mut expires_after = |is_suspended, hours| {
            record.set(Subject::Suspension, is_suspended, world.time);
            world.time = world.time.plus(Duration::from_hours(hours));
            world.must(Command::Restrict(account(1), RestrictCommand::Merge(record.clone())));
            !due(&world.store, world.time, None, 1).expect("memory").is_empty()
        };

        assert!(!expires_after(true, 100 * 24));
        assert!(!expires_after(false, 0));
        assert!(!expires_after(false, 23));
        assert!(expires_after(false, 2));
    }

    #[test]
    fn a_shared_blob_counts_as_freed_only_with_its_last_record() {
        let mut world = logged(World::new());
        let bucket = world.bucket("b", 1);
        let put = Command::PutObject(world.large(bucket, "k", 1, MIB));
        let change = ObjectChange::Tags(vec![("t".into(), "v".into())]);
        let tag = Command::ChangeObject { bucket, key: "k".into(), version: None, change };
        for command in [put, tag, delete(bucket, &["k"])] {
            moment(&mut world);
            world.must(command);
        }
        let found = cutoff(&world.store, account(1), UndoSize { bytes: 1, records: 0 }, 1);
        assert_eq!(found.expect("memory"), Some(world.time));
    }
}
