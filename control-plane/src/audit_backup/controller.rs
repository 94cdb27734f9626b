//! Writes new entries of the audit log to the backup target.
//!
//! Each file continues after the newest entry on which the directory and the backup agree. After a recovery from a
//! snapshot, the backup therefore has both the entries that the directory lost and those that took their numbers.

use super::{
    JOB_NAME,
    record::AuditFileRecord,
    rules::comparison::{Agreement, compare_records},
};
use crate::{
    context::{Context, controller::Controller},
    directory::{read, record::AuditRecord},
    limits::{
        AUDIT_ENTRIES_KEPT, HISTORY_ENTRIES_PER_RESPONSE,
        backups::{AUDIT_BACKUP_INTERVAL, AUDIT_BACKUP_TIMEOUT, AUDIT_FILE_TEXT_BYTES, TARGET_CHECK_INTERVAL},
    },
    transfers::backups::plan::target,
};
use bulkhead_api::BackupTarget;
use bulkhead_model::{FleetId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError, View};
use bulkhead_service::jobs::Job;
use bulkhead_worker::backups::repository::{BackupError, BackupRepository};
use futures::FutureExt as _;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

pub struct AuditBackupController {
    cx: Context,
    next_step_at: Instant,
    time_limit: Duration,
    progress: TargetProgress,
}

/// This node's progress in writing the audit log to the current backup target.
#[derive(Default)]
struct TargetProgress {
    target_changed_at: Timestamp,
    /// The newest entry that needs no backup, and when the target last confirmed that.
    backed_up: Option<(u64, Instant)>,
    /// The last file that this node wrote. Its number is not used again, so that its removal leaves a gap.
    last_written: Option<FileLink>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FileLink {
    number: u64,
    digest: String,
}

impl Job for AuditBackupController {
    const NAME: &'static str = JOB_NAME;
    type Error = BackupError;

    async fn step(&mut self) -> Result<Duration, BackupError> {
        // The job runner would retry a failed step sooner.
        sleep_until(self.next_step_at).await;
        let time_limit = self.time_limit;
        let result = timeout(time_limit, self.back_up_if_due().boxed()).await;

        // The search after a recovery can read many files, and must be able to finish.
        self.time_limit = if result.is_ok() { AUDIT_BACKUP_TIMEOUT } else { time_limit.saturating_mul(2) };
        let result = result.unwrap_or_else(|_| Err(BackupError::Unavailable("the backup target is too slow".into())));

        let pause = if result == Ok(true) { Duration::ZERO } else { AUDIT_BACKUP_INTERVAL };
        self.next_step_at = self.cx.env.clock.now() + pause;
        result.map(|_| pause)
    }
}

impl Controller for AuditBackupController {
    const WAKES_ON_CHANGE: bool = false;
}

impl AuditBackupController {
    pub fn new(cx: Context) -> Self {
        Self {
            next_step_at: cx.env.clock.now(),
            cx,
            time_limit: AUDIT_BACKUP_TIMEOUT,
            progress: TargetProgress::default(),
        }
    }

    /// Writes at most one file. Returns whether another should follow at once.
    pub(super) async fn back_up_if_due(&mut self) -> Result<bool, BackupError> {
        let view = self.cx.directory.local_view();
        let Some(target) = read::backups::backup_config(&view)?.target else { return Ok(false) };
        let target_changed_at = read::backups::target_changed_at(&view)?;
        let newest_sequence = read::counters(&view)?.last_audit_entry_id;
        drop(view);

        if self.progress.target_changed_at != target_changed_at {
            self.progress = TargetProgress { target_changed_at, ..TargetProgress::default() };
        }

        let now = self.cx.env.clock.now();
        let previous = self.progress.backed_up;
        if previous.is_some_and(|(sequence, at)| sequence == newest_sequence && now < at + TARGET_CHECK_INTERVAL) {
            return Ok(false);
        }

        let backed_up_sequence = match self.write_next_file(target).await {
            // A fleet that only restores from another fleet's target has nowhere to write.
            Err(BackupError::NotOwner(_)) => newest_sequence,
            result => result?,
        };
        self.progress.backed_up = Some((backed_up_sequence, now));

        let has_advanced = previous.is_none_or(|(sequence, _)| sequence < backed_up_sequence);
        Ok(has_advanced && backed_up_sequence < newest_sequence)
    }

    /// Returns the sequence number of the newest entry that is now backed up.
    async fn write_next_file(&mut self, target: BackupTarget) -> Result<u64, BackupError> {
        let cx = &self.cx;
        let mut repository = BackupRepository::open(target, &cx.env).await?;
        target::claim_ownership(cx, &mut repository).await?;

        // Read the directory after the listing, so that it has every entry that an earlier leader wrote to those files.
        let newest_files = repository.audit_files_before(u64::MAX).await?;
        let last_listed = match newest_files.first() {
            Some(&number) => Some(FileLink { number, digest: repository.read_audit_file(number).await?.digest }),
            None => None,
        };
        let view = cx.directory.linearizable_view().await?;
        let fleet = target::fleet_id(&view)?;

        let common_sequence = find_newest_common_entry(&repository, newest_files, &view, fleet).await?;
        let Some((first_sequence, entries)) = entries_for_file(&view, common_sequence)? else {
            return Ok(common_sequence);
        };
        drop(view);

        let last_file = last_listed.max(self.progress.last_written.clone());
        let number = last_file.as_ref().map_or(1, |file| file.number.saturating_add(1));
        let previous_digest = last_file.map(|file| file.digest);
        let written_at = cx.env.clock.wall_time();
        target::claim_for_new_files(cx, &mut repository).await?;
        let claim = repository.claim();
        let record = AuditFileRecord { fleet, written_at, previous_digest, first_sequence, entries, claim };

        let digest = repository.write_audit_file(number, &record.encode()).await?;
        self.progress.last_written = Some(FileLink { number, digest });
        Ok(record.last_sequence())
    }
}

/// Searches the files backwards, starting with `numbers`, for an entry that the directory has too. Returns its sequence
/// number, or 0 if there is none.
async fn find_newest_common_entry(
    repository: &BackupRepository,
    mut numbers: Vec<u64>,
    view: &View,
    fleet: FleetId,
) -> Result<u64, BackupError> {
    let Some((_, oldest_entry)) = entries_after(view, 0, 1)?.pop() else { return Ok(0) };
    // Files may have entries that later files replaced. The backup cannot continue after one of those.
    let mut first_replaced = u64::MAX;
    while let Some(&lowest_number) = numbers.last() {
        for number in numbers {
            let Some(file) = AuditFileRecord::decode(&repository.read_audit_file(number).await?) else { continue };
            if repository.is_disowned(file.claim).await? {
                continue;
            }
            if file.fleet != fleet || file.entries.iter().all(|entry| entry.at < oldest_entry.at) {
                return Ok(0);
            }
            if let Some(sequence) = newest_common_entry_in_file(&file, first_replaced, view)? {
                return Ok(sequence);
            }
            first_replaced = first_replaced.min(file.first_sequence);
        }

        numbers = repository.audit_files_before(lowest_number).await?;
    }

    Ok(0)
}

fn newest_common_entry_in_file(
    file: &AuditFileRecord,
    before: u64,
    view: &dyn StateReader,
) -> Result<Option<u64>, StoreError> {
    let is_in_file = |(sequence, entry): &(u64, AuditRecord)| {
        let backed_up = usize::try_from(sequence - file.first_sequence).ok().and_then(|index| file.entries.get(index));
        *sequence < before
            && backed_up.is_some_and(|backed_up| compare_records(entry, backed_up) != Agreement::Different)
    };

    let entries = entries_after(view, file.first_sequence.saturating_sub(1), file.entries.len())?;
    Ok(entries.into_iter().rfind(is_in_file).map(|(sequence, _)| sequence))
}

/// Returns the consecutive entries after `after` that fill one file, and the sequence number of the first.
fn entries_for_file(view: &dyn StateReader, after: u64) -> Result<Option<(u64, Vec<AuditRecord>)>, StoreError> {
    let candidates = entries_after(view, after, HISTORY_ENTRIES_PER_RESPONSE)?;
    let Some(&(first_sequence, _)) = candidates.first() else { return Ok(None) };

    let mut entries = Vec::new();
    let mut text_bytes = 0;
    for (expected_sequence, (sequence, entry)) in (first_sequence..).zip(candidates) {
        if sequence != expected_sequence || text_bytes >= AUDIT_FILE_TEXT_BYTES {
            break;
        }
        text_bytes += entry.before.iter().chain(&entry.after).chain([&entry.target]).map(String::len).sum::<usize>();
        entries.push(entry);
    }

    Ok(Some((first_sequence, entries)))
}

/// Reads entries that have not expired. A recovery from a snapshot can leave its own first entry among the expired
/// numbers.
fn entries_after(view: &dyn StateReader, after: u64, max: usize) -> Result<Vec<(u64, AuditRecord)>, StoreError> {
    let last_expired = read::counters(view)?.last_audit_entry_id.saturating_sub(AUDIT_ENTRIES_KEPT);
    read::audit_entries(view, after.max(last_expired), max)
}
