//! The cases outside the oracle's three rules in which a check does not apply, each with its reason.

use crate::fleet::{
    history::{Event, History, SKEW},
    plan::ACCOUNTS,
    programs::Cell,
    scenario::Fleet,
};
use bulkhead_api::health::{Kind, Problem};
use bulkhead_cell_index::record::BlobId;
use std::collections::BTreeSet;

impl History {
    /// Whether a forced failover or a restore may have left a change behind.
    ///
    /// Versions, messages and revocations must survive that. Deletions, tags, settings, receipts and open uploads need
    /// not: the tenant has continued without them, so repeating them later could destroy newer work.
    pub fn may_be_undone(&self, change: &Event) -> bool {
        self.setbacks(change.account.expect("a change of one account")).any(|(setback, event)| {
            let is_in_new_cell =
                change.began > event.until() && change.cell == setback.to && !self.has_lost_cell_since(change);
            !is_in_new_cell && change.until() + SKEW >= setback.complete_until
        })
    }
}

/// A cell that is cut off together with a router cannot learn of a failover. If it stopped serving, so would every
/// cell during an outage of the control plane.
pub fn may_be_former_cell(history: &History, account: usize, cell: Option<Cell>) -> bool {
    history.setbacks(account).any(|(setback, _)| setback.to != cell)
}

/// Standbys and backups hold the account's state but not its undo log, so no earlier state is known after a setback.
pub fn may_lack_past(history: &History, account: usize) -> bool {
    history.setbacks(account).next().is_some()
}

/// A deposed cell may have the message too, and cannot tell that it was consumed elsewhere. SQS promises only
/// at-least-once delivery.
pub fn may_be_redelivered(history: &History, sent: Option<&Event>, deletion: &Event) -> bool {
    let mut setbacks = deletion.account.into_iter().flat_map(|account| history.setbacks(account));
    setbacks.any(|(_, setback)| {
        setback.began <= deletion.ended
            && sent.is_none_or(|sent| sent.began <= setback.until() || history.may_be_undone(sent))
    })
}

/// Only their clocks order two cells that serve an account at the same time.
pub fn sequencer_margin(history: &History, first: &Event, second: &Event) -> u64 {
    if history.may_be_undone(first) || history.may_be_undone(second) { SKEW } else { 0 }
}

/// A chunk that is damaged on every node has no source for its repair, so its cell cannot reach full redundancy. The
/// damage feature checks the object itself.
pub fn has_damage(history: &History) -> bool {
    (0..ACCOUNTS).any(|account| history.since(0, account, &["damage-chunk"]))
}

/// A recovery waits only for cells that some record lists as in service. Disks that went back in time start no
/// recovery unless a cell contradicts them.
pub fn may_skip_lost_cell(history: &History, is_announced: bool) -> bool {
    !is_announced || history.since(0, 0, &["write-off", "retire", "drain"]) || history.of(0, &["recover"]).count() > 1
}

/// A directory that is recovered while a cell is lost may never learn the addresses of the cell's nodes.
pub async fn may_have_forgotten_write_off(fleet: &Fleet) -> bool {
    let are_addresses_noted = super::is_in_cells(fleet, &[r#""record":{"nodes":[{"#]).await;
    let history = fleet.history();
    history.since(0, 0, &["recover"]) && !(are_addresses_noted && history.lost.len() == 1)
}

/// A damaged write cannot be copied out of a returned cell, and a locked one of a purged account has nowhere to go.
/// Both stay in that cell, and `health` says so.
pub fn may_stay_in_returned_cell(health: &str) -> bool {
    ["cannot be copied", "object locks"].iter().any(|why| health.contains(why))
}

/// A recovered directory may lack a standby in a lost cell. Since nobody knows that it is gone, the account's cell
/// keeps relaying, which is slower but safe.
pub fn may_have_forgotten_standby(history: &History, account: usize) -> bool {
    let mut added = history.of(account, &["add-standby", "failover"]);
    !history.lost.is_empty() && added.any(|added| history.since(added.began, account, &["recover"]))
}

/// A recovered directory does not know of a rollout that was under way. Its last test object stays until the next one.
pub fn may_have_rollout_object(history: &History) -> bool {
    history.of(0, &["upgrade"]).any(|upgrade| history.since(upgrade.began, 0, &["recover"]))
}

/// Unsent writes are saved at their full size. Once merged, they cannot be told from other versions.
/// A restored version cannot share a damaged blob, which an older version still references.
pub fn may_have_duplicate_blobs(history: &History, account: usize) -> bool {
    history.since(0, account, &["merge"])
        || ["damage-chunk", "restore-objects"].iter().all(|kind| history.since(0, account, &[kind]))
}

/// The cell that wrote an inline body does not know its bucket, so the first copy that arrives from another cell cannot
/// share it. A body that a full cell has stored as a chunk cannot share its inline form either.
pub fn may_be_stored_twice(origin: BlobId, blobs: &BTreeSet<BlobId>, is_inline: impl Fn(BlobId) -> bool) -> bool {
    let has_inline_original = blobs.contains(&origin) && is_inline(origin);
    let has_both_forms = blobs.iter().filter(|blob| is_inline(**blob)).count() == 1;
    blobs.len() <= 2 && (has_inline_original || has_both_forms)
}

/// A correct warning that the simulated operator leaves alone. This never excuses a missing warning.
pub fn may_stay_in_health(history: &History, Problem { kind, subject, what, .. }: &Problem) -> bool {
    match kind {
        // The operator schedules no snapshots, and stamps no cells for drills or headroom.
        Kind::BackupOld | Kind::HeadroomLow | Kind::DrillOld => true,
        Kind::AccountBackupMissing => what.contains("no account is backed up"),
        Kind::DataUnreadable | Kind::CopiesMissing => has_damage(history),
        // A disk that failed briefly stays in service, and the advice is to wait for further errors.
        Kind::DiskFailed => has_damage(history) || what.contains("has returned errors"),
        // Faults may cause a rollback, which is reported for a day.
        Kind::BuildTakenBack => true,
        // A rewind can delete the role, and a destination can be lost. Only the tenants can fix that.
        Kind::JobFails => subject.starts_with("replication"),
        // These stay unconfirmed, so that the audit can check that nothing is deleted meanwhile.
        Kind::OperationStuck => subject.starts_with("paused rules") || subject.starts_with("unsent writes"),
        _ => false,
    }
}
