//! Decides which data may be missing from a simulated fleet. There are three rules.
//!
//! Rule 1: An acknowledged write may be missing only if the simulation destroyed every copy of it, or a tenant or the
//! operator explicitly deleted it. Each feature reports its own deletions through `Feature::version_expectation`.
//!
//! Rule 2: An acknowledged revocation may be undone only if every record of it was destroyed.
//!
//! Rule 3: If either has happened or is about to, a command or `health` must have reported it.
//!
//! Every other reason for skipping a check is in `exemptions`.

pub mod exemptions;
pub mod inventory;

use super::{
    features::Invariant,
    history::{Event, History},
    programs::Program,
    run::Fleet,
};
use inventory::Inventory;

/// The commands that delete a copy of an account despite a warning, from the command or from `health`, that it may be
/// the last one.
const COPY_DISCARDING_COMMANDS: [&str; 4] = ["give-up", "advice", "remove-standby", "release"];

/// Returns whether every copy of a write may have been destroyed, so that rule 1 of this module allows it to be
/// missing. `inventory_entry` identifies the write in an `Inventory`.
pub fn may_have_lost_all_copies(history: &History, write: &Event, inventory_entry: &str) -> bool {
    let account = write.account.expect("a write of one account");
    // If the account is missing, no backup can have the write, because the `backups` module checks that an account with
    // an intact backup is restored.
    let may_be_missing_from_backup = history.missing_accounts.contains(&account) || history.may_be_rolled_back(write);
    let is_discarded = history.has_cell_loss_affecting(write)
        && history.has_event_since(write.started_at, account, &COPY_DISCARDING_COMMANDS);
    may_be_missing_from_backup && (is_discarded || was_last_copy_lost(history, write, &[inventory_entry]))
}

fn was_last_copy_lost(history: &History, change: &Event, substrings: &[&str]) -> bool {
    let losses = history.cell_losses.lock();
    let relevant_losses = history
        .lost_cells
        .iter()
        .filter(|(cell, lost_at)| **lost_at >= change.started_at || change.cell == Some(**cell));
    relevant_losses.filter_map(|(cell, _)| losses.get(cell)).any(|loss| loss.destroyed_last_copy(substrings))
}

/// Returns whether every record of a tenant's revocation was destroyed, so that rule 2 of this module allows it to be
/// undone. The account's cell records such a revocation first. Only records of the revocation contain `search_text`.
pub async fn is_tenant_revocation_lost(fleet: &Fleet, revocation: &Event, search_text: &str) -> bool {
    is_revocation_lost(fleet, revocation, search_text, search_text).await
}

/// Like [`is_tenant_revocation_lost`], with separate texts for the directory's disks and for the cells' records.
pub async fn is_revocation_lost(fleet: &Fleet, revocation: &Event, directory_text: &str, cell_text: &str) -> bool {
    !is_in_directory(fleet, directory_text).await && was_last_copy_lost(&fleet.history(), revocation, &[cell_text])
}

pub async fn is_in_directory(fleet: &Fleet, search_text: &str) -> bool {
    let text = search_text.to_owned();
    let is_on_all_disks = fleet.world.submit_and_wait(move |world| {
        world.hosts.values().all(|host| match &host.program {
            Program::ControlPlane(_, disk, _) => disk.contains_bytes(text.as_bytes()),
            Program::Node(_) | Program::Router(_) | Program::Worker(_) => true,
        })
    });
    is_on_all_disks.await
}

pub async fn is_recorded_in_cells(fleet: &Fleet, substrings: &[&str]) -> bool {
    fleet.world.submit_and_wait(|world| Inventory::from_cells(world, |_| true)).await.has_line_with(substrings)
}

/// Checks that a revocation is eventually recorded in both the directory and a cell, in runs that destroy nothing. Rule
/// 2 of this module alone would accept a fleet that never made the second record.
pub async fn check_revocation_recorded_twice(
    fleet: &Fleet,
    revocation: &Event,
    has_second_record: impl AsyncFn() -> bool,
) {
    if !fleet.history().lost_cells.is_empty() || !fleet.history().inventories_at_recovery.is_empty() {
        return;
    }
    let result = fleet.eventually(async || has_second_record().await.then_some(()).ok_or_else(String::new)).await;
    fleet.require(result.is_ok(), Invariant::RevokedStaysRevoked, || {
        format!("`{}` has only one record", revocation.subject)
    });
}

/// Like [`is_tenant_revocation_lost`], for an operator's revocation, which the directory records first.
pub async fn is_operator_revocation_lost(fleet: &Fleet, revocation: &Event, substrings: &[&str]) -> bool {
    let is_recorded = is_recorded_in_cells(fleet, substrings).await;
    let history = fleet.history();
    let mut recoveries =
        history.inventories_at_recovery.iter().filter(|(recovered_at, _)| *recovered_at >= revocation.started_at);
    let is_lost_with_cell = !is_recorded && history.has_cell_loss_affecting(revocation);
    recoveries.any(|(_, inventory)| !inventory.has_line_with(substrings) || is_lost_with_cell)
}

/// Checks that a command reported the loss of a write of which no cell has a copy (rule 3 of this module).
pub fn check_loss_reported(fleet: &Fleet, write: &Event) {
    let account = write.account.expect("a write of one account");
    let history = fleet.history();
    let is_reported =
        history.has_event_since(write.started_at, account, &["write-off"]) || history.may_be_rolled_back(write);
    fleet.require(is_reported, Invariant::LossesReported, || {
        format!("no command reported the loss of {}", write.subject)
    });

    let [(_, failover)] = history.rollbacks(account).collect::<Vec<_>>()[..] else { return };
    let is_backed_up = history
        .events_of_kinds(account, &["backup"])
        .any(|backup| backup.started_at > write.ended_at && backup.latest_possible_effect_at() < failover.started_at)
        && !history.has_event_since(0, account, &["damage-backup", "remove-backups"]);

    let is_unreported =
        failover.kind == "failover" && failover.is_success() && !failover.output.contains("the backup of");
    fleet.require(!(is_backed_up && is_unreported), Invariant::LossesReported, || {
        format!("only a backup has {}, but the failover says: {}", write.subject, failover.output)
    });
}

/// Checks that `health` warns of an impending loss with a message that contains `expected_text` (rule 3 of this
/// module).
pub async fn check_health_warns_of(fleet: &Fleet, expected_text: String) {
    let is_reported = async || {
        let health = fleet.query_cli::<serde_json::Value>("health").await?.to_string();
        if health.contains(&expected_text) { Ok(()) } else { Err(health) }
    };
    let result = fleet.eventually(is_reported).await;
    fleet.increment_counter("risks reported".into());
    fleet
        .require(result.is_ok(), Invariant::LossesReported, || format!("health omits the {expected_text}: {result:?}"));
}
