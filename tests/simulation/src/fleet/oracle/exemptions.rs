//! The cases in which a check of the fleet simulation is skipped, in addition to the data loss that the rules in the
//! parent module allow. The comment on each function explains why the behaviour is acceptable.

use crate::fleet::{
    history::{CLOCK_SKEW_MS, Event, History},
    programs::CellNumber,
    run::Fleet,
    steps::ACCOUNT_COUNT,
};
use bulkhead_api::health::{Problem, ProblemKind};
use bulkhead_cell_index::record::BlobId;
use std::collections::BTreeSet;

impl History {
    /// Whether a forced failover or a restore may have discarded a change.
    ///
    /// Object versions, queue messages and revocations must be brought back afterwards. Deletions, tags, settings, SQS
    /// receipt handles and open uploads need not be: the tenant has continued without them, so applying them later
    /// could destroy newer work.
    pub fn may_be_rolled_back(&self, change: &Event) -> bool {
        self.rollbacks(change.account.expect("a change of one account")).any(|(rollback, event)| {
            let is_in_new_cell = change.started_at > event.latest_possible_effect_at()
                && change.cell == rollback.target_cell
                && !self.has_cell_loss_affecting(change);
            !is_in_new_cell && change.latest_possible_effect_at() + CLOCK_SKEW_MS >= rollback.copy_complete_until
        })
    }
}

/// Whether `cell` may still serve the account after losing it in a forced failover or a restore.
///
/// A cell that is cut off together with a router cannot learn of a failover. It cannot stop serving as a precaution,
/// because every cell would then stop during an outage of the control plane.
pub fn may_still_serve_after_rollback(history: &History, account: usize, cell: Option<CellNumber>) -> bool {
    history.rollbacks(account).any(|(rollback, _)| rollback.target_cell != cell)
}

/// Whether both records of a completed rekey, in the directory and in the account's cell, may have been destroyed. A
/// purge deletes the cell's record.
pub fn may_have_lost_rekey(history: &History, rekey: &Event) -> bool {
    let has_event = |kind| history.has_event_since(rekey.started_at, rekey.account.expect("one account"), &[kind]);
    has_event("recover") && (history.has_cell_loss_affecting(rekey) || has_event("purge"))
}

/// Whether the only cell that knew a secret, which was set at `set_at`, may have been destroyed before the rekey.
pub fn may_have_forgotten_secret(history: &History, set_at: u64, rekey: &Event) -> bool {
    history.lost_cells.values().any(|lost_at| (set_at - CLOCK_SKEW_MS..=rekey.ended_at).contains(lost_at))
}

/// Whether the account's undo log may be incomplete. Standbys and backups do not contain the undo log, so it is lost in
/// a forced failover or a restore.
pub fn may_lack_undo_log(history: &History, account: usize) -> bool {
    history.rollbacks(account).next().is_some()
}

/// Whether a deleted message may be delivered again. The cell that lost the account in a failover may have the message
/// too, and cannot tell that it was consumed elsewhere. SQS promises only at-least-once delivery.
pub fn may_be_redelivered(history: &History, send_event: Option<&Event>, deletion: &Event) -> bool {
    let mut rollbacks = deletion.account.into_iter().flat_map(|account| history.rollbacks(account));
    rollbacks.any(|(_, rollback)| {
        rollback.started_at <= deletion.ended_at
            && send_event.is_none_or(|send_event| {
                send_event.started_at <= rollback.latest_possible_effect_at() || history.may_be_rolled_back(send_event)
            })
    })
}

/// Returns how many milliseconds two changes must be apart for the `sequencer` values of their S3 notifications to be
/// compared. If two cells served the account at the same time, only their clocks order the changes, so the margin
/// allows for clock skew.
pub fn sequencer_margin_ms(history: &History, first: &Event, second: &Event) -> u64 {
    if history.may_be_rolled_back(first) || history.may_be_rolled_back(second) { CLOCK_SKEW_MS } else { 0 }
}

/// Whether a chunk was damaged on every node of a cell. There is then no source for its repair, so the cell cannot
/// reach full redundancy. The `chunk_damage` module checks the affected object separately.
pub fn has_unrepairable_chunk(history: &History) -> bool {
    (0..ACCOUNT_COUNT).any(|account| history.has_event_since(0, account, &["damage-chunk"]))
}

/// Whether a directory recovery may finish without waiting for a lost cell. A recovery waits only for cells that some
/// record lists as in service. If the control plane's disks were merely rolled back, no recovery starts unless a cell
/// reports newer state.
pub fn recovery_may_skip_lost_cell(history: &History, used_recover_command: bool) -> bool {
    !used_recover_command
        || history.has_event_since(0, 0, &["write-off", "retire", "drain"])
        || history.events_of_kinds(0, &["recover"]).count() > 1
}

/// Whether the control plane may be unable to detect that a written-off cell is running again. A directory that is
/// recovered while a cell is lost may never learn the addresses of the cell's nodes.
pub async fn may_lack_written_off_cell_addresses(fleet: &Fleet) -> bool {
    let are_addresses_recorded = super::is_recorded_in_cells(fleet, &[r#""record":{"nodes":[{"#]).await;
    let history = fleet.history();
    history.has_event_since(0, 0, &["recover"]) && !(are_addresses_recorded && history.lost_cells.len() == 1)
}

/// Whether `health_output` reports writes that must stay in a written-off cell that has restarted. A damaged write
/// cannot be copied out, and a locked write of a purged account has no destination.
pub fn reports_unsalvageable_writes(health_output: &str) -> bool {
    ["cannot be copied", "object locks"].iter().any(|reason| health_output.contains(reason))
}

/// Whether the endpoints of the account's cell may still relay requests to the routers because of a standby that was
/// lost. A recovered directory may have no record of a standby in a lost cell, so it never tells the account's cell
/// that the standby is gone. Relaying is slower but safe.
pub fn may_still_relay_for_lost_standby(history: &History, account: usize) -> bool {
    let mut add_events = history.events_of_kinds(account, &["add-standby", "failover"]);
    !history.lost_cells.is_empty()
        && add_events.any(|add_event| history.has_event_since(add_event.started_at, account, &["recover"]))
}

/// Whether a rollout may have left behind the object that it writes to test a cell. A recovered directory has no record
/// of a rollout that was in progress, so the object stays until the next rollout.
pub fn may_have_leftover_rollout_object(history: &History) -> bool {
    history.events_of_kinds(0, &["upgrade"]).any(|upgrade| history.has_event_since(upgrade.started_at, 0, &["recover"]))
}

/// Whether the account may store shared data more than once. This happens in two cases. Unsent writes (those that had
/// not reached the standby at a failover) are saved without sharing, and look like any other version once merged. A
/// restored version gets a new blob if an older version still references the damaged one.
pub fn may_have_duplicate_blobs(history: &History, account: usize) -> bool {
    history.has_event_since(0, account, &["merge"])
        || ["damage-chunk", "restore-objects"].iter().all(|kind| history.has_event_since(0, account, &[kind]))
}

/// Whether it is acceptable that a cell stores one body as all the blobs in `blobs`. `origin` is the body's blob id in
/// the cell that first wrote it.
///
/// Two blobs are acceptable in two cases. A cell does not record the bucket of an inline body that it wrote itself, so
/// it does not recognise the first copy of that body that arrives from another cell. Also, a body that was stored as a
/// chunk because the index was full cannot be shared with its inline form.
pub fn may_be_stored_twice(origin: BlobId, blobs: &BTreeSet<BlobId>, is_inline: impl Fn(BlobId) -> bool) -> bool {
    let has_inline_original = blobs.contains(&origin) && is_inline(origin);
    let has_both_forms = blobs.iter().filter(|blob| is_inline(**blob)).count() == 1;
    blobs.len() <= 2 && (has_inline_original || has_both_forms)
}

/// Whether a problem that `health` reports is a correct warning that the simulated operator ignores. A warning that is
/// missing is always a failure.
pub fn is_expected_health_problem(history: &History, Problem { kind, subject, description, .. }: &Problem) -> bool {
    match kind {
        // The simulated operator schedules no snapshots, and creates no cells for restore drills or spare capacity.
        ProblemKind::DirectorySnapshotOld | ProblemKind::HeadroomLow | ProblemKind::DrillFailedOrOverdue => true,
        ProblemKind::AccountBackupMissing => description.contains("no account is backed up"),
        ProblemKind::DataUnreadable | ProblemKind::CopiesMissing => has_unrepairable_chunk(history),
        // A disk that failed briefly stays in service, and the advice is to wait for further errors.
        ProblemKind::DiskFailed => has_unrepairable_chunk(history) || description.contains("has returned errors"),
        // Injected faults may cause a rollout to be rolled back, which is reported for a day.
        ProblemKind::BuildRolledBack => true,
        // Replication fails if a rewind deleted its IAM role or its destination was lost. Only the tenants can fix
        // that.
        ProblemKind::JobFailing => subject.starts_with("replication"),
        // The simulated operator does not confirm paused lifecycle rules or the expiry of unsent writes, so that the
        // final checks can verify that nothing is deleted without confirmation.
        ProblemKind::OperationStuck => subject.starts_with("paused rules") || subject.starts_with("unsent writes"),
        _ => false,
    }
}
