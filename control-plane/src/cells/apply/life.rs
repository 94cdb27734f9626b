//! The lifecycle of a cell: requested, stamped, certified, closed, drained, removed. The rules are in [`crate::directory::rules::cell`].
//!
//! A change of state is written in the same batch as its step in the operation that users watch.

use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal},
        read,
        record::{Cell, Certified, Vouched},
        rules::cell,
    },
    limits::CELLS_MAX,
    rollouts,
};
use bulkhead_api::{CellState, OperationKind, OperationState};
use bulkhead_model::{CellId, Timestamp, api::control_plane::Figures, routing::Change};
use bulkhead_replica::StoreError;

/// Records a cell to be stamped. For a cell that is known already, returns its operation, or retries it if it failed.
pub fn request(
    set: &mut ChangeSet<'_>,
    id: CellId,
    blueprint: String,
    blueprint_hash: String,
    region: String,
    capacity: Figures,
) -> Decision {
    if let Some(known) = read::cell(set.view, &id)? {
        if known.blueprint_hash != blueprint_hash || known.region != region {
            let blueprint = known.blueprint;
            let blueprint_hash = known.blueprint_hash;
            return Err(Refusal::CellExists { cell: id, blueprint, blueprint_hash }.into());
        }
        return match (&known.state, known.operation) {
            (CellState::Failed { .. }, _) => resume(set, id),
            (CellState::Dismantling { .. } | CellState::Retired | CellState::Lost, _) | (_, None) => {
                wrong_state(id, &known, "new, or being stamped")
            }
            (_, Some(operation)) => Ok(Done::Operation { operation }),
        };
    }
    if set.meta.cells >= CELLS_MAX {
        return Err(Refusal::TooManyCells { cells: set.meta.cells, max: CELLS_MAX }.into());
    }
    let what = format!("requested: blueprint {blueprint}, region {region}");
    let operation = set.begin_operation(OperationKind::StampCell, id.to_string(), &what)?;
    let record = Cell {
        region,
        declared: capacity,
        operation: Some(operation),
        ..Cell::new(blueprint, blueprint_hash, CellState::Requested, capacity.accounts, set.time())
    };
    set.put_cell(&id, &record)?;
    set.meta.cells += 1;
    Ok(Done::Operation { operation })
}

/// Retries stamping a failed cell.
pub fn resume(set: &mut ChangeSet<'_>, id: CellId) -> Decision {
    let mut record = set.require_cell(&id)?;
    if !matches!(record.state, CellState::Failed { .. }) {
        return wrong_state(id, &record, "failed");
    }
    let operation = set.begin_operation(OperationKind::StampCell, id.to_string(), "resumed")?;
    record.operation = Some(operation);
    enter(set, &id, record, CellState::Provisioning)?;
    Ok(Done::Operation { operation })
}

/// Moves a cell to another state. May be repeated.
pub fn advance(set: &mut ChangeSet<'_>, id: CellId, seen: Timestamp, to: CellState, note: String) -> Decision {
    let record = set.require_cell(&id)?;
    if record.state == to {
        return Ok(Done::Ok);
    }
    if record.since != seen {
        return Err(Refusal::CellMoved { cell: id, state: cell::name(&record.state).into() }.into());
    }
    if !cell::may_become(&record.state, &to) {
        let from = cell::name(&record.state).into();
        let to = cell::name(&to).into();
        return Err(Refusal::IllegalCellMove { cell: id, from, to }.into());
    }
    if matches!(to, CellState::Draining | CellState::Dismantling { .. }) && record.accounts > 0 {
        return Err(Refusal::CellHasAccounts { cell: id, accounts: record.accounts }.into());
    }
    if let Some(why) = record.unvouched(set.time()).filter(|_| to == CellState::Active) {
        return Err(Refusal::CellUnvouched { cell: id, why }.into());
    }
    let state = match &to {
        CellState::Failed { why } => OperationState::Failed { why: why.clone() },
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
    set.note_operation(record.operation, Some(note), state)?;
    enter(set, &id, record, to)?;
    Ok(Done::Ok)
}

/// Stores the certificate of a cell. A cell that lacked only the certificate takes accounts from now on.
pub fn certify(set: &mut ChangeSet<'_>, id: CellId, certified: Certified, document: String) -> Decision {
    let mut record = set.require_cell(&id)?;
    if !cell::may_be_certified(&record.state) {
        return wrong_state(id, &record, "certifying, active or closed");
    }
    let digest = certified.digest.clone();
    record.vouched = Vouched::By(certified);
    // The proposer has verified the signature. Every replica repeats the checks that need no key.
    if let Some(why) = record.unvouched(set.time()) {
        return Err(Refusal::CellUnvouched { cell: id, why }.into());
    }
    set.put_certificate(&id, document);
    open(set, &id, record, format!("certified: {digest}"))
}

/// Opens a cell that needs no certificate.
pub fn waive(set: &mut ChangeSet<'_>, id: CellId, seen: Timestamp) -> Decision {
    let mut record = set.require_cell(&id)?;
    if record.state != CellState::Certifying || record.since != seen {
        return Err(Refusal::CellMoved { cell: id, state: cell::name(&record.state).into() }.into());
    }
    record.vouched = Vouched::Waived;
    open(set, &id, record, "not certified: certification is disabled in the configuration".into())
}

fn open(set: &mut ChangeSet<'_>, id: &CellId, record: Cell, note: String) -> Decision {
    if !cell::may_be_opened(&record.state) {
        set.put_cell(id, &record)?;
        return Ok(Done::Ok);
    }
    if record.state == CellState::Certifying && rollouts::apply::end_trial(set, id, record.proof(id))? {
        set.note_operation(record.operation, Some(note), OperationState::Running)?;
        enter(set, id, record, CellState::Dismantling { forget: true })?;
        return Ok(Done::Ok);
    }
    // The latest operation of a closed cell is not about its certificate.
    if record.state == CellState::Certifying {
        set.note_operation(record.operation, Some(note), OperationState::Succeeded)?;
    }
    enter(set, id, record, CellState::Active)?;
    Ok(Done::Ok)
}

/// Starts removing a cell.
pub fn dismantle(set: &mut ChangeSet<'_>, id: CellId, forget: bool) -> Decision {
    let mut record = set.require_cell(&id)?;
    if let (CellState::Dismantling { .. }, Some(operation)) = (&record.state, record.operation) {
        return Ok(Done::Operation { operation });
    }
    if record.accounts > 0 {
        return Err(Refusal::CellHasAccounts { cell: id, accounts: record.accounts }.into());
    }
    if !cell::may_be_dismantled(&record.state, forget) {
        let accepted = if forget { "failed, or being stamped" } else { "draining (bulkhead cell drain)" };
        return wrong_state(id, &record, accepted);
    }
    // A running operation on the cell ends here.
    let why = "the cell is being removed".to_owned();
    set.note_operation(record.operation, None, OperationState::Failed { why })?;
    let operation = set.begin_operation(OperationKind::DismantleCell, id.to_string(), "removing processes and data")?;
    record.operation = Some(operation);
    record.replacement = None;
    enter(set, &id, record, CellState::Dismantling { forget })?;
    Ok(Done::Operation { operation })
}

/// Deletes the record of a cell whose processes and data are gone. May be repeated.
pub fn forget(set: &mut ChangeSet<'_>, id: CellId) -> Decision {
    let Some(record) = read::cell(set.view, &id)? else { return Ok(Done::Ok) };
    if record.state != (CellState::Dismantling { forget: true }) {
        return wrong_state(id, &record, "dismantling");
    }
    let done = Some("removed the cell".to_owned());
    set.note_operation(record.operation, done, OperationState::Succeeded)?;
    set.delete_cell(&id)?;
    set.meta.cells = set.meta.cells.saturating_sub(1);
    Ok(Done::Ok)
}

/// Stores the new state of a cell, and tells routers when the cell becomes routed or stops being so.
pub fn enter(set: &mut ChangeSet<'_>, id: &CellId, mut record: Cell, to: CellState) -> Result<(), StoreError> {
    let was = cell::is_routed(&record.state);
    let is = cell::is_routed(&to);
    record.state = to;
    record.since = set.time();
    if record.state == CellState::Retired {
        record.nodes = Vec::new();
    }
    set.put_cell(id, &record)?;
    match (was, is) {
        (false, true) => super::publish(set, id.clone(), record.nodes)?,
        (true, false) => set.publish(&Change::CellGone { cell: id.clone() }),
        (true, true) | (false, false) => {}
    }
    Ok(())
}

/// Refuses a command because the cell is not in one of the `accepted` states.
pub fn wrong_state<T>(id: CellId, record: &Cell, accepted: &str) -> Decision<T> {
    Err(Refusal::CellCannot { cell: id, state: cell::name(&record.state).into(), accepted: accepted.into() }.into())
}
