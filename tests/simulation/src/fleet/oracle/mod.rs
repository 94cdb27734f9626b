//! Decides which data may be missing from a simulated fleet. There are three rules.
//!
//! Rule 1: An acknowledged write may be missing only if the simulation destroyed every copy of it, or a tenant or the
//! operator explicitly deleted it. Each feature reports its own deletions through `Feature::version_outcome`.
//!
//! Rule 2: An acknowledged revocation may be undone only if every record of it was destroyed.
//!
//! Rule 3: If either has happened or is about to, a command or `health` must have reported it.
//!
//! Every other reason for skipping a check is in `exemptions`.

pub mod copies;
pub mod exemptions;

use super::{
    features::Invariant,
    history::{Event, History},
    programs::Program,
    scenario::Fleet,
};
use copies::Inventory;

/// The commands that delete a copy of an account despite a warning, from the command or from `health`, that it may be
/// the last one.
const DISCARDING_COMMANDS: [&str; 4] = ["give-up", "advice", "remove-standby", "release"];

/// Rule 1: whether every copy of a write may have been destroyed. `name` identifies the write in an `Inventory`.
pub fn may_have_lost_all_copies(history: &History, write: &Event, name: &str) -> bool {
    let account = write.account.expect("a write of one account");
    // A backup can be ruled out as a source if the account is missing, because the `backups` feature checks that an
    // account with an intact backup is restored.
    let is_outside_backup = history.missing_accounts.contains(&account) || history.may_be_rolled_back(write);
    let is_discarded =
        history.has_lost_cell_since(write) && history.has_event_since(write.started_at, account, &DISCARDING_COMMANDS);
    is_outside_backup && (is_discarded || was_last_copy_lost(history, write, &[name]))
}

fn was_last_copy_lost(history: &History, change: &Event, parts: &[&str]) -> bool {
    let losses = history.losses.lock();
    let relevant_losses = history
        .lost_cells
        .iter()
        .filter(|(cell, lost_at)| **lost_at >= change.started_at || change.cell == Some(**cell));
    relevant_losses.filter_map(|(cell, _)| losses.get(cell)).any(|loss| loss.destroyed_last_copy(parts))
}

/// Rule 2 for a tenant's revocation, which the account's cell records first. Only records of the revocation contain
/// `marker`.
pub async fn is_tenant_revocation_lost(fleet: &Fleet, revocation: &Event, marker: &str) -> bool {
    !is_in_directory(fleet, marker).await && was_last_copy_lost(&fleet.history(), revocation, &[marker])
}

pub async fn is_in_directory(fleet: &Fleet, marker: &str) -> bool {
    let text = marker.to_owned();
    let is_on_all_disks = fleet.world.submit_and_wait(move |world| {
        world.hosts.values().all(|host| match &host.program {
            Program::ControlPlane(_, disk, _) => disk.contains(text.as_bytes()),
            Program::Node(_) | Program::Router(_) | Program::Worker(_) => true,
        })
    });
    is_on_all_disks.await
}

pub async fn is_recorded_in_cells(fleet: &Fleet, parts: &[&str]) -> bool {
    fleet.world.submit_and_wait(|world| Inventory::from_cells(world, |_| true)).await.contains(parts)
}

/// Checks that a revocation is eventually recorded in both the directory and a cell, in runs that destroy nothing. Rule
/// 2 alone would accept a fleet that never made the second record.
pub async fn check_revocation_recorded_twice(
    fleet: &Fleet,
    revocation: &Event,
    has_second_record: impl AsyncFn() -> bool,
) {
    if !fleet.history().lost_cells.is_empty() || !fleet.history().inventories_at_recovery.is_empty() {
        return;
    }
    let result = fleet.eventually(async || has_second_record().await.then_some(()).ok_or_else(String::new)).await;
    fleet.require(result.is_ok(), Invariant::StaysRevoked, || format!("`{}` has only one record", revocation.subject));
}

/// Rule 2 for an operator's revocation, which the directory records first.
pub async fn is_operator_revocation_lost(fleet: &Fleet, revocation: &Event, parts: &[&str]) -> bool {
    let is_recorded = is_recorded_in_cells(fleet, parts).await;
    let history = fleet.history();
    let mut recoveries =
        history.inventories_at_recovery.iter().filter(|(recovered_at, _)| *recovered_at >= revocation.started_at);
    let is_lost_with_cell = !is_recorded && history.has_lost_cell_since(revocation);
    recoveries.any(|(_, cells)| !cells.contains(parts) || is_lost_with_cell)
}

/// Checks rule 3 for a write that is missing because no cell has a copy.
pub fn check_loss_reported(fleet: &Fleet, write: &Event) {
    let account = write.account.expect("a write of one account");
    let history = fleet.history();
    let is_reported =
        history.has_event_since(write.started_at, account, &["write-off"]) || history.may_be_rolled_back(write);
    fleet.require(is_reported, Invariant::Reported, || format!("no command reported the loss of {}", write.subject));

    let [(_, failover)] = history.rollbacks(account).collect::<Vec<_>>()[..] else { return };
    let is_backed_up = history
        .events_of(account, &["backup"])
        .any(|backup| backup.started_at > write.ended_at && backup.latest_effect_at() < failover.started_at)
        && !history.has_event_since(0, account, &["damage-backup", "remove-backups"]);

    let is_unreported =
        failover.kind == "failover" && failover.is_success() && !failover.output.contains("the backup of");
    fleet.require(!(is_backed_up && is_unreported), Invariant::Reported, || {
        format!("only a backup has {}, but the failover says: {}", write.subject, failover.output)
    });
}

/// Checks rule 3 for a loss that has not happened yet: `health` must mention `subject`.
pub async fn check_risk_reported(fleet: &Fleet, subject: String) {
    let is_reported = async || {
        let health = fleet.query_cli::<serde_json::Value>("health").await?.to_string();
        if health.contains(&subject) { Ok(()) } else { Err(health) }
    };
    let result = fleet.eventually(is_reported).await;
    fleet.increment_counter("risks reported".into());
    fleet.require(result.is_ok(), Invariant::Reported, || format!("health omits the {subject}: {result:?}"));
}
