//! Applies the command that assigns a new account to a cell. It compares the free capacity (bytes, objects, request
//! rate and so on) of the cells that are certified or need no certificate, and records the reason for the choice.

use super::rules::headroom;
use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::{CandidateCell, CommandResult, PlaceAccount, Rejection},
    keys::PendingItem,
    read,
    record::{AccessKeyRecord, Account, Cell, KeyState},
    rules::{account, load},
};
use bulkhead_api::{PlacementCandidate, PlacementDecision};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId,
    api::control_plane::{AccountState, Quota, ResourceAmounts},
};
use bulkhead_raft_store::StoreError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlacementRules {
    /// The proposer has checked the allowed regions, because only it knows the region of cells that record none.
    Current,
    /// The replicas check the regions, and the cell is not told of the reservation.
    BeforeFormat7,
}

/// Creates the record of a new account in the candidate cell with the most free capacity, and records why that cell was
/// chosen. This reserves the account's id, email address, access key id and capacity.
///
/// `default_quotas` has one quota for each candidate cell, which supplies the values that the account's own quota
/// leaves unset. `reserved` is the capacity to reserve.
pub fn place_account(
    changes: &mut ChangeSet<'_>,
    command: PlaceAccount,
    default_quotas: &[Quota],
    reserved: ResourceAmounts,
    rules: PlacementRules,
) -> ApplyResult {
    let normalized_email = account::normalize_email(&command.email);
    check_identifiers_unused(changes, &normalized_email, command.account, &command.key)?;
    let regions: &[String] = if rules == PlacementRules::BeforeFormat7 { &command.regions } else { &[] };
    let has_reservation = rules == PlacementRules::Current && reserved != ResourceAmounts::default();
    let requested = ResourceAmounts { accounts: 1, ..reserved };
    let mut evaluations = Vec::new();
    for candidate in &command.candidates {
        evaluations.push(evaluate_candidate(changes, &command, regions, candidate, requested)?);
    }

    let mut eligible: Vec<&EvaluatedCell> =
        evaluations.iter().filter(|evaluation| evaluation.placement_candidate.rejection_reason.is_none()).collect();
    let capacity_usages: Vec<_> = eligible.iter().map(|evaluation| evaluation.capacity_usage).collect();
    let Some(chosen) =
        headroom::choose_cell(&capacity_usages, requested).map(|position| eligible.swap_remove(position))
    else {
        return Err(
            Rejection::NoCellFits { reason: explain_why_no_cell_fits(&evaluations, &command.excluded_cells) }.into()
        );
    };
    let cell = chosen.placement_candidate.cell.clone();
    let mut cell_record = chosen.cell.clone();
    let position = command.candidates.iter().position(|candidate| candidate.cell == cell);
    let quota = command.quota.or(position.and_then(|index| default_quotas.get(index)).copied().unwrap_or_default());
    cell_record.account_count += 1;
    cell_record.reserved = cell_record.reserved.zip_with(reserved, u64::saturating_add);
    changes.put_cell_without_audit(&cell, &cell_record);
    if let Some(group) = &command.anti_affinity_group {
        changes.put_anti_affinity(group, &cell);
    }

    changes.put_email(&normalized_email, command.account);
    let created_at = changes.command_time();
    let key = AccessKeyRecord { account: command.account, state: KeyState::Creating, created_at, disabled: false };
    changes.put_access_key(&command.key, &key)?;

    let considered = evaluations.into_iter().map(|evaluation| evaluation.placement_candidate).collect();
    let record = Account {
        keys: vec![command.key],
        limits: command.limits,
        limits_version: u64::from(!command.limits.is_default()),
        quota,
        reserved,
        allowed_regions: command.regions,
        anti_affinity_group: command.anti_affinity_group,
        placement: Some(PlacementDecision { at: created_at, candidates: considered, excluded: command.excluded_cells }),
        settings_version: u64::from(has_reservation || !quota.is_default()),
        ..Account::new(command.display_name, command.email, cell.clone(), created_at)
    };

    changes.put_account(command.account, &record)?;
    changes.mark_pending(&PendingItem::Account(command.account));
    changes.meta.account_count += 1;
    Ok(CommandResult::AccountPlaced { cell, epoch: record.epoch })
}

struct EvaluatedCell {
    cell: Cell,
    capacity_usage: load::CapacityUsage,
    placement_candidate: PlacementCandidate,
}

fn evaluate_candidate(
    changes: &ChangeSet<'_>,
    command: &PlaceAccount,
    regions: &[String],
    candidate: &CandidateCell,
    requested: ResourceAmounts,
) -> Result<EvaluatedCell, StoreError> {
    let id = &candidate.cell;
    let Some(cell) = read::cell(changes.view, id)? else {
        return Err(StoreError::Corrupt { subject: "candidate", reason: format!("cell {id} not found") });
    };
    let capacity_usage = cell.capacity_usage(candidate.usage);

    let group_conflict = match &command.anti_affinity_group {
        Some(group) => read::has_anti_affinity_member(changes.view, group, id)?
            .then(|| format!("it already has an account in anti-affinity group {group}")),
        None => None,
    };

    let is_wrong_region = !regions.is_empty() && !regions.contains(&cell.region);
    let region_conflict = is_wrong_region.then(|| format!("it is in {}", cell.region));
    let rejection_reason = cell
        .closed_reason(changes.command_time())
        .or(region_conflict)
        .or(group_conflict)
        .or_else(|| capacity_usage.rejection_reason(requested));

    let scarcest = capacity_usage.scarcest_dimension();
    let placement_candidate = PlacementCandidate {
        cell: id.clone(),
        scarcest_dimension: scarcest.dimension,
        free_permille: scarcest.free_permille(),
        rejection_reason,
    };

    Ok(EvaluatedCell { cell, capacity_usage, placement_candidate })
}

/// Lists the reason why each candidate was rejected and each other cell was excluded.
fn explain_why_no_cell_fits(evaluations: &[EvaluatedCell], excluded_cells: &[(CellId, String)]) -> String {
    let considered = evaluations.iter().map(|evaluation| &evaluation.placement_candidate);
    let considered = considered
        .filter_map(|entry| entry.rejection_reason.as_ref().map(|reason| format!("{}: {reason}", entry.cell)));
    let reasons: Vec<_> =
        considered.chain(excluded_cells.iter().map(|(cell, reason)| format!("{cell}: {reason}"))).collect();
    if reasons.is_empty() {
        return "the fleet has no cells; stamp one with `bulkhead cell stamp`".into();
    }
    format!("{}; stamp another with `bulkhead cell stamp`", reasons.join("; "))
}

/// Replaces the capacity that is reserved for an account in its cell. Does nothing for a command in directory format 1,
/// which has no reservations. Such a command can be recognised by not recording its caller.
pub fn set_reservation(
    changes: &mut ChangeSet<'_>,
    record: &mut Account,
    requested: ResourceAmounts,
) -> Result<(), StoreError> {
    if !changes.has_caller() || requested == record.reserved {
        return Ok(());
    }

    if let Some(mut cell) = read::cell(changes.view, &record.cell)? {
        let reserved_by_others = cell.reserved.zip_with(record.reserved, u64::saturating_sub);
        cell.reserved = reserved_by_others.zip_with(requested, u64::saturating_add);
        changes.put_cell_without_audit(&record.cell, &cell);
    }

    record.reserved = requested;
    Ok(())
}

/// Rejects a new account whose email address, id or key id is already in use.
pub fn check_identifiers_unused(
    changes: &ChangeSet<'_>,
    normalized_email: &str,
    id: AccountId,
    key: &AccessKeyId,
) -> ApplyResult<()> {
    if let Some(holder) = read::account_id_by_email(changes.view, normalized_email)? {
        let state = read::account(changes.view, holder)?.map_or(AccountState::Deleting, |record| record.state);
        return Err(Rejection::EmailTaken { account: holder, state }.into());
    }

    // The id of a written-off account cannot be reused, because its bucket names are released by account id.
    if read::account(changes.view, id)?.is_some() || read::written_off_account(changes.view, id)?.is_some() {
        return Err(Rejection::AccountIdTaken(id).into());
    }
    if read::access_key(changes.view, key)?.is_some() {
        return Err(Rejection::KeyIdTaken.into());
    }
    Ok(())
}
