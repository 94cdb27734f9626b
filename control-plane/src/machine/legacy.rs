//! Applies the superseded commands, which only old logs contain. Product code never proposes them, and their results
//! must never change. Old shapes of stored values are in [`crate::directory::legacy`].

use crate::{
    accounts::apply::settings::{check_modifiable, store_changed_settings},
    cells::apply::publish_to_routers,
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, CreateAccount, PlaceAccount, Rejection, hosts::HostCommand},
        keys::PendingItem,
        read,
        record::{
            AccessKeyRecord, Account, Cell, KeyState,
            hosts::{DesiredState, HostRecord, PlacedNode},
        },
        rules::{account, cell},
    },
    hosts::apply::{self as hosts, HOST_LIMITS, HostLimits},
    limits::{CELLS_MAX, SOFT_LIMIT_PERCENT},
    placement::apply::{self as placement, PlacementRules, check_identifiers_unused, set_reservation},
    recovery::apply::write_off,
    transfers::{
        moves::{self, command::MoveCommand},
        standbys::{self, command::StandbyCommand},
    },
};
use bulkhead_api::{CellState, OperationKind};
use bulkhead_hosting::protocol::NodeRef;
use bulkhead_model::{
    AccountId, AccountLimits, CellId, HostName,
    api::control_plane::{Quota, ResourceAmounts},
};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeSet;

const HOST_LIMITS_V10: HostLimits = HostLimits { hosts_max: 512, invitations_max: 1_024 };
const STANDBYS_MAX_V11: usize = 4_096;

/// Reserves the account's id, email address and first key, and places the account in the candidate cell with the most
/// free capacity.
pub fn create_account(changes: &mut ChangeSet<'_>, create: CreateAccount) -> ApplyResult {
    let normalized_email = account::normalize_email(&create.email);
    check_identifiers_unused(changes, &normalized_email, create.account, &create.key)?;
    let (cell, mut cell_record) =
        least_loaded_candidate(changes, &create.candidates)?.ok_or(Rejection::NoCellHasCapacity)?;
    cell_record.account_count += 1;
    changes.put_cell_without_audit(&cell, &cell_record);
    changes.put_email(&normalized_email, create.account);
    changes.put_access_key(
        &create.key,
        &AccessKeyRecord {
            account: create.account,
            state: KeyState::Creating,
            created_at: changes.command_time(),
            disabled: false,
        },
    )?;

    let record = Account {
        keys: vec![create.key],
        limits: create.limits,
        limits_version: u64::from(!create.limits.is_default()),
        ..Account::new(create.display_name, create.email, cell.clone(), changes.command_time())
    };

    changes.put_account(create.account, &record)?;
    changes.mark_pending(&PendingItem::Account(create.account));
    changes.meta.account_count += 1;
    Ok(CommandResult::AccountPlaced { cell, epoch: record.epoch })
}

/// Returns the active cell with the largest free share of accounts, or the earlier one in a tie.
fn least_loaded_candidate(
    changes: &ChangeSet<'_>,
    candidates: &[CellId],
) -> Result<Option<(CellId, Cell)>, StoreError> {
    let soft_limit = |cell: &Cell| u128::from(cell.accounts_max.saturating_mul(SOFT_LIMIT_PERCENT) / 100);
    let free = |cell: &Cell| soft_limit(cell).saturating_sub(u128::from(cell.account_count));

    let mut best: Option<(CellId, Cell)> = None;
    for id in candidates {
        if let Some(cell) = read::cell(changes.view, id)?
            && cell.state == CellState::Active
            && free(&cell) > 0
            && best.as_ref().is_none_or(|(_, best)| free(&cell) * soft_limit(best) > free(best) * soft_limit(&cell))
        {
            best = Some((id.clone(), cell));
        }
    }
    Ok(best)
}

pub fn place_account(changes: &mut ChangeSet<'_>, command: PlaceAccount, default_quotas: &[Quota]) -> ApplyResult {
    let reserved = implied_reservation(&command.limits, &command.quota);
    placement::place_account(changes, command, default_quotas, reserved, PlacementRules::BeforeFormat7)
}

/// Before directory format 7, limits and quotas also reserved that much capacity.
fn implied_reservation(limits: &AccountLimits, quota: &Quota) -> ResourceAmounts {
    let rates = [limits.read_requests, limits.write_requests, limits.list_requests, limits.delete_requests];
    let requests = rates.into_iter().flatten().fold(0_u64, u64::saturating_add);
    ResourceAmounts { accounts: 0, bytes: quota.bytes.unwrap_or(0), objects: quota.objects.unwrap_or(0), requests }
}

/// An unchanged quota value keeps its current reservation, because a value that was taken from the cell's default quota
/// must not start to reserve capacity.
fn reservation_after_change(record: &Account, limits: &AccountLimits, quota: &Quota) -> ResourceAmounts {
    let requested = implied_reservation(limits, quota);
    let bytes = if quota.bytes == record.quota.bytes { record.reserved.bytes } else { requested.bytes };
    let objects = if quota.objects == record.quota.objects { record.reserved.objects } else { requested.objects };
    ResourceAmounts { bytes, objects, ..requested }
}

pub fn set_limits_and_reserve(changes: &mut ChangeSet<'_>, id: AccountId, limits: AccountLimits) -> ApplyResult {
    let mut record = changes.require_active_account(id)?;
    if record.limits != limits {
        let reservation = reservation_after_change(&record, &limits, &record.quota);
        record.limits = limits;
        record.limits_version += 1;
        set_reservation(changes, &mut record, reservation)?;
        changes.put_account(id, &record)?;
        changes.mark_pending(&PendingItem::Limits(id));
    }

    Ok(CommandResult::Ok)
}

pub fn set_quota_and_reserve(changes: &mut ChangeSet<'_>, id: AccountId, quota: Quota) -> ApplyResult {
    let mut record = changes.require_account(id)?;
    check_modifiable(id, &record)?;
    if record.quota != quota {
        let reservation = reservation_after_change(&record, &record.limits, &quota);
        record.quota = quota;
        set_reservation(changes, &mut record, reservation)?;
        store_changed_settings(changes, id, &mut record)?;
    }

    Ok(CommandResult::Ok)
}

/// Records a cell to be stamped. If a failed cell has the same name and blueprint, stamping is retried with the same
/// node addresses.
pub fn stamp_cell(
    changes: &mut ChangeSet<'_>,
    id: CellId,
    blueprint: String,
    blueprint_hash: String,
    accounts_max: u64,
) -> ApplyResult {
    if let Some(mut cell) = read::cell(changes.view, &id)? {
        if cell.blueprint_hash != blueprint_hash {
            let blueprint = cell.blueprint;
            let blueprint_hash = cell.blueprint_hash;
            return Err(Rejection::CellExists { cell: id, blueprint, blueprint_hash }.into());
        }

        if is_valid_transition(&cell.state, &CellState::Provisioning) {
            cell.state = CellState::Provisioning;
            cell.state_entered_at = changes.command_time();
            changes.put_cell(&id, &cell)?;
        }

        return Ok(CommandResult::Ok);
    }

    if changes.meta.cell_count >= CELLS_MAX {
        return Err(Rejection::TooManyCells { cells: changes.meta.cell_count, max: CELLS_MAX }.into());
    }

    let cell = Cell::new(blueprint, blueprint_hash, CellState::Provisioning, accounts_max, changes.command_time());
    changes.put_cell(&id, &cell)?;
    changes.meta.cell_count += 1;
    Ok(CommandResult::Ok)
}

/// Changes the state of a cell. Idempotent.
pub fn set_cell_state(changes: &mut ChangeSet<'_>, id: CellId, to: CellState) -> ApplyResult {
    let mut cell = changes.require_cell(&id)?;
    if cell.state == to {
        return Ok(CommandResult::Ok);
    }

    if !is_valid_transition(&cell.state, &to) {
        let from = cell::state_name(&cell.state).into();
        let to = cell::state_name(&to).into();
        return Err(Rejection::InvalidCellTransition { cell: id, from, to }.into());
    }

    cell.state = to;
    cell.state_entered_at = changes.command_time();
    changes.put_cell(&id, &cell)?;
    if cell.state == CellState::Active {
        publish_to_routers(changes, id, cell.nodes)?;
    }
    Ok(CommandResult::Ok)
}

/// The transitions of directory format 1.
fn is_valid_transition(from: &CellState, to: &CellState) -> bool {
    matches!(
        (from, to),
        (CellState::Provisioning, CellState::Forming | CellState::Failed { .. })
            | (CellState::Forming, CellState::Active | CellState::Failed { .. })
            | (CellState::Failed { .. }, CellState::Provisioning)
    )
}

pub fn begin_operation(changes: &mut ChangeSet<'_>, kind: OperationKind, target: String) -> ApplyResult {
    let operation = changes.start_operation(kind, target, "begun")?;
    Ok(CommandResult::OperationStarted { operation })
}

/// Unlike its successor, does not record which of the accounts had been deleted.
pub fn write_off_accounts(changes: &mut ChangeSet<'_>, cell: CellId, accounts: BTreeSet<AccountId>) -> ApplyResult {
    write_off::remove_accounts(changes, cell, accounts)
}

/// Converts or applies the superseded host commands, and passes the others on.
pub fn apply_host_command(changes: &mut ChangeSet<'_>, command: HostCommand) -> ApplyResult {
    match command {
        HostCommand::InviteHostV10 { invitation_digest, az, roles, lifetime_seconds } => {
            let command = HostCommand::InviteHost { invitation_digest, az, roles, lifetime_seconds, worker: None };
            hosts::apply_host_command(changes, command, HOST_LIMITS_V10)
        }
        HostCommand::EnrolHostV10 { invitation_digest, name, record } => {
            let command = HostCommand::EnrolHost { invitation_digest, name, record };
            hosts::apply_host_command(changes, command, HOST_LIMITS_V10)
        }
        HostCommand::PlaceNode { name, node, desired } => {
            hosts::update_host(changes, &name, |record| set_node_state_without_sharing(&name, record, node, desired))
        }
        current => hosts::apply_host_command(changes, current, HOST_LIMITS),
    }
}

/// Before directory format 13, a host had nodes of only one cell.
fn set_node_state_without_sharing(
    name: &HostName,
    record: &mut HostRecord,
    node: NodeRef,
    desired: Option<DesiredState>,
) -> Result<(), String> {
    let is_new = desired.is_some() && record.nodes.iter().all(|placed| placed.node_ref.name() != node.name());
    let is_conflicting = |other: &&PlacedNode| other.node_ref.cell != node.cell || other.desired == DesiredState::Run;
    if is_new && let Some(other) = record.nodes.iter().find(is_conflicting) {
        return Err(format!("host {name} already has node {}", other.node_ref.name()));
    }

    hosts::set_node_state(name, record, node, desired)?;
    if record.nodes_desired_to_run().count() > 1 {
        return Err(format!("host {name} already runs another node"));
    }
    Ok(())
}

/// Applies `AddStandbyV11`, which also enforces the fleet's limit on standbys, and passes the other commands on.
pub fn apply_standby_command(changes: &mut ChangeSet<'_>, command: StandbyCommand) -> ApplyResult {
    let StandbyCommand::AddStandbyV11 { account, cell, observed_load, stored_usage } = command else {
        return standbys::apply::run(changes, command);
    };

    let fleet_limit_reason = (standbys::read::count_standbys(changes.view)? >= STANDBYS_MAX_V11)
        .then(|| format!("the fleet has reached the limit of {STANDBYS_MAX_V11} standbys"));
    standbys::apply::add_standby(changes, account, cell, (observed_load, stored_usage), fleet_limit_reason)
}

/// Applies `EndDrain`, which does not wait for restores into the cell, and passes the other commands on.
pub fn apply_move_command(changes: &mut ChangeSet<'_>, command: MoveCommand) -> ApplyResult {
    let MoveCommand::EndDrain { cell } = command else { return moves::apply::run(changes, command) };
    moves::apply::end_drain(changes, &cell)?;
    Ok(CommandResult::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        hosts::apply::tests::{host_name, host_record},
        machine::tests::{DirectoryFixture, cell_id},
    };
    use bulkhead_model::Epoch;

    #[test]
    fn directory_format_1_transitions_are_unchanged() {
        use CellState::{Active, Certifying, Draining, Failed, Forming, Lost, Provisioning, Requested, Retired};

        let failed = Failed { reason: "w".into() };
        let states = [Provisioning, Forming, Active, failed, Requested, Certifying, Draining, Retired, Lost];
        let valid_transitions = [(0, 1), (0, 3), (1, 2), (1, 3), (3, 0)];
        for (i, from) in states.iter().enumerate() {
            for (j, to) in states.iter().enumerate() {
                assert_eq!(is_valid_transition(from, to), valid_transitions.contains(&(i, j)), "{from:?} to {to:?}");
            }
        }
    }

    #[test]
    fn format_10_invitation_and_enrolment_keep_their_names_in_the_audit_log() {
        let mut directory = DirectoryFixture { caller: Some("ci".into()), ..DirectoryFixture::default() };
        let record = Box::new(host_record(1));
        let az = record.az.clone();
        let roles = Default::default();
        directory.apply_ok(HostCommand::InviteHostV10 {
            invitation_digest: "d".into(),
            az,
            roles,
            lifetime_seconds: 9,
        });
        directory.apply_ok(HostCommand::EnrolHostV10 { invitation_digest: "d".into(), name: host_name(1), record });

        let entries = read::audit_entries(&directory.store, 0, 10).expect("readable");
        let actions: Vec<_> = entries.iter().map(|(_, entry)| entry.action.as_str()).collect();
        assert_eq!(actions, ["InviteHost", "EnrolHost"]);
    }

    #[test]
    fn cell_with_largest_free_share_wins_and_ties_keep_ring_order() {
        let mut directory = DirectoryFixture::with_cells(&["c1"], 10).add_cells(&["c2"], 100);

        // The soft limits are 7 and 70 accounts, so 1 account in c1 equals 10 in c2.
        let expected_cells = ["c1"].into_iter().chain(["c2"; 10]).chain(["c1"]);
        for (number, cell) in (1..).zip(expected_cells) {
            let placed = CommandResult::AccountPlaced { cell: cell_id(cell), epoch: Epoch(1) };
            assert_eq!(directory.create_account(number, &["c1", "c2"]), Ok(placed), "account {number}");
        }
    }
}
