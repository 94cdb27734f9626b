//! Confines the processes that a certificate has authorised to their own role, cell and accounts. The checks pass for
//! all other callers, such as operators and holders of the machine token.

use super::error::HttpError;
use crate::directory::read;
use bulkhead_api::CellState;
use bulkhead_model::{
    AccountId, CellId,
    api::endpoint::{FRESHNESS_MARKER_PATH, ROUTE_LOOKUP_PATH},
};
use bulkhead_raft_store::StateReader;
use bulkhead_service::access::Role;

tokio::task_local! {
    static ROLE: Option<Role>;
}

/// Runs a request on behalf of a process with this role.
pub(super) async fn run_as<F: Future>(role: Option<Role>, work: F) -> F::Output {
    ROLE.scope(role, work).await
}

fn confined_role() -> Option<Role> {
    ROLE.try_with(Clone::clone).ok().flatten().filter(|role| *role != Role::ControlPlane)
}

/// Refuses the nodes of a cell that was written off or removed. They may only learn that they must not serve.
pub fn check_cell_exists(view: &dyn StateReader, role: &Role, path: &str) -> Result<(), HttpError> {
    let Role::Node(id) = role else { return Ok(()) };
    let is_gone = read::cell(view, id)?
        .is_some_and(|cell| matches!(cell.state, CellState::Lost | CellState::Dismantling { .. } | CellState::Retired));
    if is_gone && path != ROUTE_LOOKUP_PATH && path != FRESHNESS_MARKER_PATH {
        return Err(HttpError::forbidden(format!("cell {id} was written off or removed")));
    }
    Ok(())
}

/// Whether a certificate with this role has authorised the request. False for all holders of tokens.
pub fn has_role(role: &Role) -> bool {
    confined_role().as_ref() == Some(role)
}

pub fn require_role(role: &Role) -> Result<(), HttpError> {
    match confined_role() {
        Some(own) if own != *role => Err(HttpError::forbidden(format!("the role {own} cannot act for {role}"))),
        Some(_) | None => Ok(()),
    }
}

pub fn require_cell(cell: &CellId) -> Result<(), HttpError> {
    require_role(&Role::Node(cell.clone()))
}

/// Fails unless the account lives in the caller's cell.
pub async fn require_account(directory: &crate::directory::Directory, account: AccountId) -> Result<(), HttpError> {
    let Some(role) = confined_role() else { return Ok(()) };
    match read::account(&directory.linearizable_view().await?, account)? {
        Some(record) => require_cell(&record.cell),
        None => Err(HttpError::forbidden(format!("the role {role} cannot act for the unknown account {account}"))),
    }
}
