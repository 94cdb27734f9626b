//! The lifecycle of a cell and its valid transitions. [`CellState`] has the diagram.
//!
//! Each transition is recorded before the next step begins, so that work resumes there after a crash. A cell becomes
//! `Active` in two ways only: with a verified certificate, or because the configuration requires none.

use bulkhead_api::{CellNode, CellState, ClosedBy};
use bulkhead_model::{CellId, restrictions::Restrictions, routing::NodeRoute};

pub use bulkhead_api::{dates::format_time, is_being_stamped, is_routed, is_routed_or_being_stamped, state_name};

/// The error for a name that a new cell may not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a cell cannot be named router or control-plane, because those names are reserved for other processes")]
pub struct ReservedName;

/// Returns the nodes to which routers send requests. `restrictions` must be the fleet-wide restrictions.
pub fn node_routes(id: &CellId, nodes: Vec<CellNode>, restrictions: &Restrictions) -> Vec<NodeRoute> {
    let serving_nodes = nodes.into_iter().filter(|node| !restrictions.is_expelled(id, node.node));
    serving_nodes.map(|node| NodeRoute { node: node.node, az: node.az, s3_address: node.s3 }).collect()
}

/// Checks the name of a new cell.
///
/// # Errors
/// Returns [`ReservedName`] if the name belongs to another kind of process.
pub fn check_name(cell: &CellId) -> Result<(), ReservedName> {
    if matches!(cell.as_str(), "router" | "control-plane") { Err(ReservedName) } else { Ok(()) }
}

/// Whether a cell may change from one state to another. For the first activation of a cell, see
/// [`is_opened_by_certificate`] instead.
pub fn is_valid_transition(from: &CellState, to: &CellState) -> bool {
    use CellState::{
        Active, Certifying, Closed, Dismantling, Draining, Failed, Forming, Lost, Provisioning, Requested, Retired,
    };

    match (from, to) {
        (Requested, Provisioning | Failed { .. }) => true,
        (Provisioning, Forming | Failed { .. }) => true,
        (Forming, Certifying | Failed { .. }) => true,
        (Certifying, Failed { .. }) => true,
        (Failed { .. }, Provisioning) => true,
        (Active, Closed { .. } | Draining) => true,
        // The reason for closing a cell may change, except that an operator's decision is never replaced by an
        // automatic reason (a soft limit or an invalid certificate).
        (Closed { by: ClosedBy::Operator }, Closed { .. }) => false,
        (Closed { .. }, Active | Draining | Closed { .. }) => true,
        (Dismantling { release_name: false }, Retired) => true,
        // A cell that is written off never serves again.
        (Lost, Dismantling { release_name: false }) => true,
        (
            Requested
            | Provisioning
            | Forming
            | Certifying
            | Failed { .. }
            | Active
            | Closed { .. }
            | Draining
            | Dismantling { .. }
            | Retired
            | Lost,
            _,
        ) => false,
    }
}

/// The states from which a cell can enter the state named `to`, for error messages.
pub fn valid_source_states(to: &str) -> String {
    use CellState::{
        Active, Certifying, Closed, Dismantling, Draining, Failed, Forming, Provisioning, Requested, Retired,
    };

    let closed_by_operator = || Closed { by: ClosedBy::Operator };
    let all_states = || {
        let dismantling = Dismantling { release_name: false };
        let failed = Failed { reason: String::new() };
        [
            Requested,
            Provisioning,
            Forming,
            Certifying,
            Active,
            closed_by_operator(),
            Draining,
            dismantling,
            Retired,
            failed,
        ]
    };

    let can_reach_target =
        |from: &CellState| all_states().iter().any(|next| state_name(next) == to && is_valid_transition(from, next));
    all_states().iter().filter(|from| can_reach_target(from)).map(state_name).collect::<Vec<_>>().join(" or ")
}

/// Whether a cell in this state is opened to new accounts when it gets a certificate, or when the configuration
/// requires none.
pub fn is_opened_by_certificate(from: &CellState) -> bool {
    matches!(from, CellState::Certifying | CellState::Closed { by: ClosedBy::Certificate { .. } })
}

/// Whether a cell in this state accepts a certificate.
pub fn may_be_certified(state: &CellState) -> bool {
    matches!(state, CellState::Certifying | CellState::Active | CellState::Closed { .. })
}

/// Whether a cell in this state may be removed. A cell that was never active must be removed with `delete_record`,
/// which frees its name. A drained cell must be removed without it, and is then retired.
pub fn may_be_dismantled(from: &CellState, delete_record: bool) -> bool {
    match from {
        CellState::Failed { .. }
        | CellState::Requested
        | CellState::Provisioning
        | CellState::Forming
        | CellState::Certifying => delete_record,
        CellState::Draining => !delete_record,
        CellState::Active
        | CellState::Closed { .. }
        | CellState::Dismantling { .. }
        | CellState::Retired
        | CellState::Lost => false,
    }
}

/// Returns whether a cell in this state may be written off because its data is lost. A cell that was never active has
/// no tenant data, and is simply removed instead.
pub fn may_be_written_off(from: &CellState) -> bool {
    matches!(from, CellState::Active | CellState::Closed { .. } | CellState::Draining)
}

/// Whether a cell in this state has never been opened to accounts. In an old snapshot of the directory, such a state
/// may be out of date.
pub fn was_never_opened(state: &CellState) -> bool {
    may_be_dismantled(state, true) || matches!(state, CellState::Dismantling { release_name: true })
}

/// Whether the cell's processes should run.
pub fn should_run(state: &CellState) -> bool {
    match state {
        CellState::Provisioning
        | CellState::Forming
        | CellState::Certifying
        | CellState::Active
        | CellState::Closed { .. }
        | CellState::Draining => true,
        CellState::Requested
        | CellState::Failed { .. }
        | CellState::Dismantling { .. }
        | CellState::Retired
        | CellState::Lost => false,
    }
}

/// Whether one of the node's listeners has this address.
pub fn has_address(node: &CellNode, address: std::net::IpAddr) -> bool {
    [node.s3, node.admin, node.peer].iter().any(|listener| listener.ip() == address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn states() -> Vec<CellState> {
        let reason = || "w".to_owned();
        vec![
            CellState::Requested,
            CellState::Provisioning,
            CellState::Forming,
            CellState::Certifying,
            CellState::Active,
            CellState::Closed { by: ClosedBy::Operator },
            CellState::Closed { by: ClosedBy::SoftLimit { reason: reason() } },
            CellState::Closed { by: ClosedBy::Certificate { reason: reason() } },
            CellState::Draining,
            CellState::Dismantling { release_name: true },
            CellState::Dismantling { release_name: false },
            CellState::Retired,
            CellState::Failed { reason: reason() },
            CellState::Lost,
        ]
    }

    #[test]
    fn only_documented_cell_transitions_are_valid() {
        let valid_transitions = [
            (0, 1),
            (0, 12),
            (1, 2),
            (1, 12),
            (2, 3),
            (2, 12),
            (3, 12),
            (12, 1),
            (4, 5),
            (4, 6),
            (4, 7),
            (4, 8),
            (5, 4),
            (5, 8),
            (6, 4),
            (6, 5),
            (6, 6),
            (6, 7),
            (6, 8),
            (7, 4),
            (7, 5),
            (7, 6),
            (7, 7),
            (7, 8),
            (10, 11),
            (13, 10),
        ];

        for (i, from) in states().iter().enumerate() {
            for (j, to) in states().iter().enumerate() {
                assert_eq!(is_valid_transition(from, to), valid_transitions.contains(&(i, j)), "{from:?} to {to:?}");
            }
        }
    }

    #[test]
    fn error_message_lists_valid_source_states() {
        let table = [("active", "closed"), ("closed", "active"), ("draining", "active or closed")];
        for (to, from) in table {
            assert_eq!(valid_source_states(to), from, "to {to}");
        }
    }

    #[test]
    fn only_closed_cell_has_valid_transition_to_active() {
        for from in states() {
            let can_activate = is_valid_transition(&from, &CellState::Active);
            assert!(!can_activate || matches!(from, CellState::Closed { .. }), "{from:?}");
        }
        let can_open: Vec<_> = states().iter().map(is_opened_by_certificate).collect();
        assert_eq!(can_open.iter().filter(|allowed| **allowed).count(), 2);
    }

    #[test]
    fn cell_that_was_active_keeps_its_record_and_retires_only_if_drained() {
        for state in states() {
            let may_hold_data = is_routed(&state) || state == CellState::Draining || state == CellState::Retired;
            assert!(!may_hold_data || !may_be_dismantled(&state, true), "{state:?}");
            assert_eq!(may_be_dismantled(&state, false), state == CellState::Draining, "{state:?}");
        }
    }

    #[test]
    fn only_opened_cells_can_be_written_off_and_then_never_serve() {
        let can_write_off: Vec<_> = states().iter().map(may_be_written_off).collect();
        assert_eq!(can_write_off.iter().filter(|allowed| **allowed).count(), 5);
        assert!(
            !should_run(&CellState::Lost)
                && !is_routed(&CellState::Lost)
                && !is_opened_by_certificate(&CellState::Lost)
        );
    }
}
