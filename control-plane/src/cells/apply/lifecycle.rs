//! Applies the commands of a cell's lifecycle: requested, stamped (created from a blueprint), certified, closed,
//! drained, removed. The rules are in [`crate::directory::rules::cell`].
//!
//! Users follow the progress through an operation record. Each state change and its entry in that record are written in
//! one batch.
//!
//! A temporary cell is never opened, and so never receives accounts, moves, standbys or restores. A trial cell is
//! removed when it is certified. The cell of a drill skips certification and enters `Draining`, the state in which a
//! cell runs but is not in service.

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection, placement::RequestCellForPurpose},
        keys, read,
        record::{
            Cell, CertificateRecord, CertificateStatus, CertificateSummary,
            placement::{CellPurpose, StoredCellPurpose},
        },
        rules::{cell, standalone},
    },
    limits::CELLS_MAX,
    rollouts,
};
use bulkhead_api::{CellState, OperationKind, OperationState};
use bulkhead_model::{CellId, Timestamp, api::control_plane::ResourceAmounts, routing::RoutingChange};
use bulkhead_raft_store::StoreError;

/// Records a cell to be stamped. If the cell already exists, returns the id of its latest operation, or retries
/// stamping if that failed.
pub fn request_cell(
    changes: &mut ChangeSet<'_>,
    id: CellId,
    blueprint: String,
    blueprint_hash: String,
    region: String,
    capacity: ResourceAmounts,
) -> ApplyResult {
    if standalone::is_blueprint_hash(&blueprint_hash) {
        let reason = format!("cell {id} cannot be stamped, because only `bulkhead server` creates a standalone cell");
        return Err(Rejection::Conflict { reason }.into());
    }

    if let Some(existing) = read::cell(changes.view, &id)? {
        if existing.blueprint_hash != blueprint_hash || existing.region != region {
            let blueprint = existing.blueprint;
            let blueprint_hash = existing.blueprint_hash;
            return Err(Rejection::CellExists { cell: id, blueprint, blueprint_hash }.into());
        }

        return match (&existing.state, existing.last_operation_id) {
            (CellState::Failed { .. }, _) => resume(changes, id),
            (CellState::Dismantling { .. } | CellState::Retired | CellState::Lost, _) | (_, None) => {
                reject_wrong_state(id, &existing, "new, or being stamped")
            }
            (_, Some(operation)) => Ok(CommandResult::OperationStarted { operation }),
        };
    }

    if changes.meta.cell_count >= CELLS_MAX {
        return Err(Rejection::TooManyCells { cells: changes.meta.cell_count, max: CELLS_MAX }.into());
    }

    let description = format!("requested: blueprint {blueprint}, region {region}");
    let operation = changes.start_operation(OperationKind::StampCell, id.to_string(), &description)?;
    let record = Cell {
        region,
        declared_capacity: capacity,
        last_operation_id: Some(operation),
        ..Cell::new(blueprint, blueprint_hash, CellState::Requested, capacity.accounts, changes.command_time())
    };

    changes.put_cell(&id, &record)?;
    changes.meta.cell_count += 1;
    Ok(CommandResult::OperationStarted { operation })
}

/// Like [`request_cell`], for a cell that has a special purpose.
pub fn request_cell_for_purpose(changes: &mut ChangeSet<'_>, request: RequestCellForPurpose) -> ApplyResult {
    let RequestCellForPurpose { cell: id, blueprint, blueprint_hash, region, capacity, purpose } = request;
    if purpose == CellPurpose::Drill
        && let Some((other, _)) = read::placement::drill_cell(changes.view)?
    {
        let reason = format!("another drill is using the temporary cell {other}; try again when it has been removed");
        return Err(Rejection::Conflict { reason }.into());
    }

    match read::cell(changes.view, &id)? {
        None => {
            let stored = StoredCellPurpose { cell_created: changes.command_time(), purpose };
            changes.put(keys::META, keys::cell_purpose(&id), &stored);
        }
        Some(_) if read::placement::cell_purpose(changes.view, &id)? == Some(purpose) => {}
        Some(_) => return Err(Rejection::Conflict { reason: format!("cell {id} already exists") }.into()),
    }

    request_cell(changes, id, blueprint, blueprint_hash, region, capacity)
}

/// Retries stamping a failed cell.
pub fn resume(changes: &mut ChangeSet<'_>, id: CellId) -> ApplyResult {
    let mut record = changes.require_cell(&id)?;
    if !matches!(record.state, CellState::Failed { .. }) {
        return reject_wrong_state(id, &record, "failed");
    }
    let operation = changes.start_operation(OperationKind::StampCell, id.to_string(), "resumed")?;
    record.last_operation_id = Some(operation);
    enter_state(changes, &id, record, CellState::Provisioning)?;
    Ok(CommandResult::OperationStarted { operation })
}

/// Changes the state of a cell. Idempotent.
pub fn advance_state(
    changes: &mut ChangeSet<'_>,
    id: CellId,
    expected_state_entered_at: Timestamp,
    to: CellState,
    note: String,
) -> ApplyResult {
    let record = changes.require_cell(&id)?;
    if record.state == to {
        return Ok(CommandResult::Ok);
    }
    if record.state_entered_at != expected_state_entered_at {
        return Err(Rejection::CellStateChanged { cell: id, state: cell::state_name(&record.state).into() }.into());
    }

    if to == CellState::Active && read::placement::is_temporary_cell(changes.view, &id)? {
        let reason = format!("cell {id} is temporary, so it cannot be opened; add a cell with `bulkhead cell stamp`");
        return Err(Rejection::Conflict { reason }.into());
    }

    if !cell::is_valid_transition(&record.state, &to) {
        let from = cell::state_name(&record.state).into();
        let to = cell::state_name(&to).into();
        return Err(Rejection::InvalidCellTransition { cell: id, from, to }.into());
    }

    if matches!(to, CellState::Draining | CellState::Dismantling { .. }) && record.account_count > 0 {
        return Err(Rejection::CellHasAccounts { cell: id, accounts: record.account_count }.into());
    }
    if let Some(reason) = record.invalid_certificate_reason(changes.command_time()).filter(|_| to == CellState::Active)
    {
        return Err(Rejection::CellNotCertified { cell: id, reason }.into());
    }

    if to == CellState::Certifying && read::placement::cell_purpose(changes.view, &id)? == Some(CellPurpose::Drill) {
        changes.update_operation(record.last_operation_id, Some(note), OperationState::Succeeded)?;
        enter_state(changes, &id, record, CellState::Draining)?;
        return Ok(CommandResult::Ok);
    }

    let state = match &to {
        CellState::Failed { reason } => OperationState::Failed { reason: reason.clone() },
        CellState::Retired => OperationState::Succeeded,
        CellState::Requested
        | CellState::Provisioning
        | CellState::Forming
        | CellState::Certifying
        | CellState::Active
        | CellState::Closed { .. }
        | CellState::Draining
        | CellState::Dismantling { .. }
        | CellState::Lost => OperationState::Running,
    };

    changes.update_operation(record.last_operation_id, Some(note), state)?;
    enter_state(changes, &id, record, to)?;
    Ok(CommandResult::Ok)
}

/// Stores the certificate of a cell. A cell that was waiting only for the certificate starts to accept accounts.
pub fn certify(
    changes: &mut ChangeSet<'_>,
    id: CellId,
    certificate_summary: CertificateSummary,
    document: String,
) -> ApplyResult {
    let mut record = changes.require_cell(&id)?;
    if record.is_standalone() {
        return Err(never_certified_rejection(&id).into());
    }
    if !cell::may_be_certified(&record.state) {
        return reject_wrong_state(id, &record, "certifying, active or closed");
    }

    let digest = certificate_summary.digest.clone();
    record.certificate = CertificateStatus::Certified(certificate_summary);
    // The node that proposed this command has verified the signature. Every replica repeats the checks that do not need
    // the signing key.
    if let Some(reason) = record.invalid_certificate_reason(changes.command_time()) {
        return Err(Rejection::CellNotCertified { cell: id, reason }.into());
    }

    changes.put(keys::CERTIFICATES, keys::cell(&id), &CertificateRecord { document });
    open_if_allowed(changes, &id, record, format!("certified: {digest}"))
}

/// Returns the rejection of a request that concerns the certificate of a standalone cell.
pub fn never_certified_rejection(id: &CellId) -> Rejection {
    Rejection::Conflict { reason: format!("cell {id} is standalone, so it needs no certificate and cannot have one") }
}

/// Opens a cell to new accounts without a certificate, because the configuration requires none.
pub fn waive_certification(
    changes: &mut ChangeSet<'_>,
    id: CellId,
    expected_state_entered_at: Timestamp,
) -> ApplyResult {
    let mut record = changes.require_cell(&id)?;
    if record.state != CellState::Certifying || record.state_entered_at != expected_state_entered_at {
        return Err(Rejection::CellStateChanged { cell: id, state: cell::state_name(&record.state).into() }.into());
    }
    record.certificate = CertificateStatus::Waived;
    open_if_allowed(changes, &id, record, "not certified: certification is disabled in the configuration".into())
}

fn open_if_allowed(changes: &mut ChangeSet<'_>, id: &CellId, record: Cell, note: String) -> ApplyResult {
    let is_temporary = read::placement::is_temporary_cell(changes.view, id)?;
    if !cell::is_opened_by_certificate(&record.state) || is_temporary && record.state != CellState::Certifying {
        changes.put_cell(id, &record)?;
        return Ok(CommandResult::Ok);
    }

    if record.state == CellState::Certifying
        && (rollouts::apply::finish_certification_cell_wave(changes, id, record.build_proof(id))? || is_temporary)
    {
        changes.update_operation(record.last_operation_id, Some(note), OperationState::Running)?;
        enter_state(changes, id, record, CellState::Dismantling { release_name: true })?;
        return Ok(CommandResult::Ok);
    }

    // Complete the operation only during stamping. If a closed cell is being reopened, its latest operation is
    // unrelated to this certificate.
    if record.state == CellState::Certifying {
        changes.update_operation(record.last_operation_id, Some(note), OperationState::Succeeded)?;
    }

    enter_state(changes, id, record, CellState::Active)?;
    Ok(CommandResult::Ok)
}

/// Starts removing a cell. A temporary cell can also be removed while it runs, and its record is always deleted.
pub fn start_removal(changes: &mut ChangeSet<'_>, id: CellId, delete_record: bool) -> ApplyResult {
    let mut record = changes.require_cell(&id)?;
    if let (CellState::Dismantling { .. }, Some(operation)) = (&record.state, record.last_operation_id) {
        return Ok(CommandResult::OperationStarted { operation });
    }
    if record.account_count > 0 {
        return Err(Rejection::CellHasAccounts { cell: id, accounts: record.account_count }.into());
    }

    let is_temporary = read::placement::is_temporary_cell(changes.view, &id)?;
    let delete_record = delete_record || is_temporary;
    let is_running_temporary_cell = is_temporary && cell::should_run(&record.state);
    if !cell::may_be_dismantled(&record.state, delete_record) && !is_running_temporary_cell {
        let accepted_states = if delete_record { "failed, or being stamped" } else { "draining (bulkhead cell drain)" };
        return reject_wrong_state(id, &record, accepted_states);
    }

    // Removal fails any operation that is still running on the cell.
    let reason = "the cell is being removed".to_owned();
    changes.update_operation(record.last_operation_id, None, OperationState::Failed { reason })?;

    let operation =
        changes.start_operation(OperationKind::DismantleCell, id.to_string(), "removing processes and data")?;
    record.last_operation_id = Some(operation);
    record.replacement = None;
    enter_state(changes, &id, record, CellState::Dismantling { release_name: delete_record })?;
    Ok(CommandResult::OperationStarted { operation })
}

/// Starts removing the cell that a finished drill has used, if it is temporary. Leaves a cell that has accounts or has
/// been written off.
pub fn remove_if_drill_cell(changes: &mut ChangeSet<'_>, id: &CellId) -> ApplyResult<()> {
    let is_removable =
        |record: Cell| record.account_count == 0 && !matches!(record.state, CellState::Lost | CellState::Retired);
    if read::placement::cell_purpose(changes.view, id)? == Some(CellPurpose::Drill)
        && read::cell(changes.view, id)?.is_some_and(is_removable)
    {
        start_removal(changes, id.clone(), true)?;
    }
    Ok(())
}

/// Deletes the record of a cell whose processes and data were removed. Idempotent.
pub fn delete_cell_record(changes: &mut ChangeSet<'_>, id: CellId) -> ApplyResult {
    let Some(record) = read::cell(changes.view, &id)? else { return Ok(CommandResult::Ok) };
    if record.state != (CellState::Dismantling { release_name: true }) {
        return reject_wrong_state(id, &record, "dismantling");
    }

    let final_step = Some("removed the cell".to_owned());
    changes.update_operation(record.last_operation_id, final_step, OperationState::Succeeded)?;
    if read::placement::cell_purpose(changes.view, &id)?.is_some() {
        changes.delete(keys::META, keys::cell_purpose(&id));
    }
    changes.delete_cell(&id)?;
    changes.meta.cell_count = changes.meta.cell_count.saturating_sub(1);
    Ok(CommandResult::Ok)
}

/// Stores the new state of a cell, and notifies routers when the cell enters or leaves the routing table.
pub fn enter_state(
    changes: &mut ChangeSet<'_>,
    id: &CellId,
    mut record: Cell,
    to: CellState,
) -> Result<(), StoreError> {
    let was_routed = cell::is_routed(&record.state);
    let is_routed = cell::is_routed(&to);
    record.state = to;
    record.state_entered_at = changes.command_time();
    if record.state == CellState::Retired {
        record.nodes = Vec::new();
    }

    changes.put_cell(id, &record)?;
    match (was_routed, is_routed) {
        (false, true) => super::publish_to_routers(changes, id.clone(), record.nodes)?,
        (true, false) => changes.publish_routing_change(&RoutingChange::CellRemoved { cell: id.clone() }),
        (true, true) | (false, false) => {}
    }

    Ok(())
}

/// Rejects a command because the cell is not in one of the `accepted_states`.
pub fn reject_wrong_state<T>(id: CellId, record: &Cell, accepted_states: &str) -> ApplyResult<T> {
    Err(Rejection::WrongCellState {
        cell: id,
        state: cell::state_name(&record.state).into(),
        accepted_states: accepted_states.into(),
    }
    .into())
}
