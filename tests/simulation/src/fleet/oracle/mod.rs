//! Decides what may be missing from a fleet.
//!
//! 1. An acknowledged write may be missing only if the simulation destroyed every copy of it, or somebody explicitly
//!    deleted it. Each feature reports its own deletions through `Feature::fate`.
//! 2. An acknowledged revocation may be undone only if every record of it was destroyed.
//! 3. If either has happened or is about to, a command or `health` said so.
//!
//! Every other reason for skipping a check is in `exemptions`.

pub mod copies;
pub mod exemptions;

use super::{
    features::Rule,
    history::{Event, History},
    programs::Program,
    scenario::Fleet,
};
use copies::Inventory;

/// The commands that delete a copy, although they or `health` have warned that it may be the last one.
const DISCARDS: [&str; 4] = ["give-up", "advice", "remove-standby", "release"];

/// Rule 1: whether every copy of a write may be gone. `name` identifies it in an `Inventory`.
pub fn has_no_copy(history: &History, write: &Event, name: &str) -> bool {
    let account = write.account.expect("a write of one account");
    // The backup feature requires that a missing account is restored if it has an intact backup.
    let is_outside_backup = history.missing.contains(&account) || history.may_be_undone(write);
    let is_discarded = history.has_lost_cell_since(write) && history.since(write.began, account, &DISCARDS);
    is_outside_backup && (is_discarded || was_last_copy_lost(history, write, &[name]))
}

fn was_last_copy_lost(history: &History, change: &Event, parts: &[&str]) -> bool {
    let losses = history.losses.lock();
    let since = history.lost.iter().filter(|(cell, at)| **at >= change.began || change.cell == Some(**cell));
    since.filter_map(|(cell, _)| losses.get(cell)).any(|loss| loss.took_last_copy(parts))
}

/// Rule 2 for a tenant, whose cell makes the first record. Only records of the revocation contain `marker`.
pub async fn is_tenant_record_lost(fleet: &Fleet, revocation: &Event, marker: &str) -> bool {
    !is_in_directory(fleet, marker).await && was_last_copy_lost(&fleet.history(), revocation, &[marker])
}

pub async fn is_in_directory(fleet: &Fleet, marker: &str) -> bool {
    let text = marker.to_owned();
    let is_on_all_disks = fleet.world.with(move |world| {
        world.hosts.values().all(|host| match &host.program {
            Program::ControlPlane(_, disk, _) => disk.contains(text.as_bytes()),
            Program::Node(_) | Program::Router(_) | Program::Worker(_) => true,
        })
    });
    is_on_all_disks.await
}

pub async fn is_in_cells(fleet: &Fleet, parts: &[&str]) -> bool {
    fleet.world.with(|world| Inventory::of(world, |_| true)).await.has(parts)
}

/// Rule 2 would excuse a fleet that never makes a second record, so runs that destroy nothing must have one.
pub async fn check_second_record(fleet: &Fleet, revocation: &Event, exists: impl AsyncFn() -> bool) {
    if !fleet.history().lost.is_empty() || !fleet.history().at_recoveries.is_empty() {
        return;
    }
    let found = fleet.eventually(async || exists().await.then_some(()).ok_or_else(String::new)).await;
    fleet.require(found.is_ok(), Rule::StaysRevoked, || format!("`{}` has only one record", revocation.subject));
}

/// Rule 2 for the operator, for whom the directory makes the first record.
pub async fn is_operator_record_lost(fleet: &Fleet, revocation: &Event, parts: &[&str]) -> bool {
    let is_recorded = is_in_cells(fleet, parts).await;
    let history = fleet.history();
    let mut recoveries = history.at_recoveries.iter().filter(|(at, _)| *at >= revocation.began);
    let is_lost_with_cell = !is_recorded && history.has_lost_cell_since(revocation);
    recoveries.any(|(_, cells)| !cells.has(parts) || is_lost_with_cell)
}

/// Rule 3 for a write that is missing because no cell has a copy.
pub fn check_loss_reported(fleet: &Fleet, write: &Event) {
    let account = write.account.expect("a write of one account");
    let history = fleet.history();
    let is_reported = history.since(write.began, account, &["write-off"]) || history.may_be_undone(write);
    fleet.require(is_reported, Rule::Reported, || format!("no command reported the loss of {}", write.subject));

    let [(_, failover)] = history.setbacks(account).collect::<Vec<_>>()[..] else { return };
    let is_backed_up =
        history.of(account, &["backup"]).any(|one| one.began > write.ended && one.until() < failover.began)
            && !history.since(0, account, &["damage-backup", "remove-backups"]);
    let is_silent = failover.kind == "failover" && failover.is_done() && !failover.output.contains("the backup of");
    fleet.require(!(is_backed_up && is_silent), Rule::Reported, || {
        format!("only a backup has {}, but the failover says: {}", write.subject, failover.output)
    });
}

/// Rule 3 for a loss that has not happened yet.
pub async fn check_risk_reported(fleet: &Fleet, subject: String) {
    let is_reported = async || {
        let health = fleet.show::<serde_json::Value>("health").await?.to_string();
        if health.contains(&subject) { Ok(()) } else { Err(health) }
    };
    let reported = fleet.eventually(is_reported).await;
    fleet.count("risks reported".into());
    fleet.require(reported.is_ok(), Rule::Reported, || format!("health omits the {subject}: {reported:?}"));
}
