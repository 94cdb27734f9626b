//! The lifecycle of a cell and its legal transitions. [`CellState`] has the diagram.
//!
//! Each transition is recorded before the next step begins, so that work resumes there after a crash. A cell becomes `Active` in two ways only: with a
//! verified certificate, or because the configuration requires none.

use bulkhead_api::{CellNode, CellState, ClosedBy};
use bulkhead_model::{CellId, restrictions::Restrictions, routing::NodeRoute};

pub use bulkhead_api::dates::time;

/// A name that a new cell may not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a cell cannot be named router or control-plane, because those names are reserved for other processes")]
pub struct ReservedName;

/// The nodes to which routers send requests. `restrictions` are those of the fleet.
pub fn routes(id: &CellId, nodes: Vec<CellNode>, restrictions: &Restrictions) -> Vec<NodeRoute> {
    let current = nodes.into_iter().filter(|node| !restrictions.is_expelled(id, node.node));
    current.map(|node| NodeRoute { node: node.node, az: node.az, s3: node.s3 }).collect()
}

/// Checks the name of a new cell.
///
/// # Errors
/// [`ReservedName`].
pub fn check_name(cell: &CellId) -> Result<(), ReservedName> {
    if matches!(cell.as_str(), "router" | "control-plane") { Err(ReservedName) } else { Ok(()) }
}

/// Whether a cell may change from one state to another. A cell that was never active opens by [`may_be_opened`] instead.
pub fn may_become(from: &CellState, to: &CellState) -> bool {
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
        // The reason of a closed cell may change, but neither a soft limit nor a certificate replaces an operator's decision.
        (Closed { by: ClosedBy::Operator }, Closed { .. }) => false,
        (Closed { .. }, Active | Draining | Closed { .. }) => true,
        (Dismantling { forget: false }, Retired) => true,
        // Nothing leads back: a cell that is written off never serves again.
        (Lost, Dismantling { forget: false }) => true,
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
pub fn before(to: &str) -> String {
    use CellState::{
        Active, Certifying, Closed, Dismantling, Draining, Failed, Forming, Provisioning, Requested, Retired,
    };
    let by_hand = || Closed { by: ClosedBy::Operator };
    let all = || {
        let removed = Dismantling { forget: false };
        let failed = Failed { why: String::new() };
        [Requested, Provisioning, Forming, Certifying, Active, by_hand(), Draining, removed, Retired, failed]
    };
    let leads = |from: &CellState| all().iter().any(|next| name(next) == to && may_become(from, next));
    all().iter().filter(|from| leads(from)).map(name).collect::<Vec<_>>().join(" or ")
}

/// Whether a certificate, or a configuration that requires none, opens a cell in this state to accounts.
pub fn may_be_opened(from: &CellState) -> bool {
    matches!(from, CellState::Certifying | CellState::Closed { by: ClosedBy::Certificate { .. } })
}

/// Whether a cell in this state accepts a certificate.
pub fn may_be_certified(state: &CellState) -> bool {
    matches!(state, CellState::Certifying | CellState::Active | CellState::Closed { .. })
}

/// Whether a cell in this state may be removed: forgotten if it was never active, retired once it is drained.
pub fn may_be_dismantled(from: &CellState, forget: bool) -> bool {
    match from {
        CellState::Failed { .. }
        | CellState::Requested
        | CellState::Provisioning
        | CellState::Forming
        | CellState::Certifying => forget,
        CellState::Draining => !forget,
        CellState::Active
        | CellState::Closed { .. }
        | CellState::Dismantling { .. }
        | CellState::Retired
        | CellState::Lost => false,
    }
}

/// Whether a cell in this state may be written off because its data is lost. One that was never active has no tenants' data: it is torn down.
pub fn may_be_written_off(from: &CellState) -> bool {
    matches!(from, CellState::Active | CellState::Closed { .. } | CellState::Draining)
}

/// Whether a cell that has this state in an old snapshot of the directory may have been opened to accounts since.
pub fn may_be_outdated(state: &CellState) -> bool {
    may_be_dismantled(state, true) || matches!(state, CellState::Dismantling { forget: true })
}

/// Whether the cell's processes should run.
pub fn runs(state: &CellState) -> bool {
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

/// Whether routers know the cell.
pub fn is_routed(state: &CellState) -> bool {
    matches!(state, CellState::Active | CellState::Closed { .. })
}

/// Whether the cell is being stamped.
pub fn is_being_stamped(state: &CellState) -> bool {
    matches!(state, CellState::Requested | CellState::Provisioning | CellState::Forming | CellState::Certifying)
}

/// Whether the cell serves accounts, or will once it is stamped.
pub fn is_in_service(state: &CellState) -> bool {
    is_routed(state) || is_being_stamped(state)
}

/// The name of a state in one word, for tables and messages.
pub fn name(state: &CellState) -> &'static str {
    match state {
        CellState::Requested => "requested",
        CellState::Provisioning => "provisioning",
        CellState::Forming => "forming",
        CellState::Certifying => "certifying",
        CellState::Active => "active",
        CellState::Closed { .. } => "closed",
        CellState::Draining => "draining",
        CellState::Dismantling { .. } => "dismantling",
        CellState::Retired => "retired",
        CellState::Failed { .. } => "failed",
        CellState::Lost => "lost",
    }
}

/// Transitions of version 1. Its commands must keep their behaviour.
pub mod v1 {
    use super::CellState;

    /// Whether a cell could go from one state to another.
    pub fn may_become(from: &CellState, to: &CellState) -> bool {
        match (from, to) {
            (CellState::Provisioning, CellState::Forming | CellState::Failed { .. })
            | (CellState::Forming, CellState::Active | CellState::Failed { .. })
            | (CellState::Failed { .. }, CellState::Provisioning) => true,
            (_, _) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn states() -> Vec<CellState> {
        let why = || "w".to_owned();
        vec![
            CellState::Requested,
            CellState::Provisioning,
            CellState::Forming,
            CellState::Certifying,
            CellState::Active,
            CellState::Closed { by: ClosedBy::Operator },
            CellState::Closed { by: ClosedBy::SoftLimit { why: why() } },
            CellState::Closed { by: ClosedBy::Certificate { why: why() } },
            CellState::Draining,
            CellState::Dismantling { forget: true },
            CellState::Dismantling { forget: false },
            CellState::Retired,
            CellState::Failed { why: why() },
            CellState::Lost,
        ]
    }

    #[test]
    fn only_the_drawn_moves_are_legal() {
        let legal = [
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
                assert_eq!(may_become(from, to), legal.contains(&(i, j)), "{from:?} to {to:?}");
            }
        }
    }

    #[test]
    fn who_asks_for_a_move_that_is_not_legal_is_told_from_where_it_is() {
        let table = [("active", "closed"), ("closed", "active"), ("draining", "active or closed")];
        for (to, from) in table {
            assert_eq!(before(to), from, "to {to}");
        }
    }

    #[test]
    fn no_plain_move_makes_a_cell_active_that_never_was() {
        for from in states() {
            let opens = may_become(&from, &CellState::Active);
            assert!(!opens || matches!(from, CellState::Closed { .. }), "{from:?}");
        }
        let opened: Vec<_> = states().iter().map(may_be_opened).collect();
        assert_eq!(opened.iter().filter(|may| **may).count(), 2);
    }

    #[test]
    fn a_cell_that_may_hold_something_is_never_forgotten_and_only_a_drained_one_is_retired() {
        for state in states() {
            let held = is_routed(&state) || state == CellState::Draining || state == CellState::Retired;
            assert!(!held || !may_be_dismantled(&state, true), "{state:?}");
            assert_eq!(may_be_dismantled(&state, false), state == CellState::Draining, "{state:?}");
        }
    }

    #[test]
    fn what_may_have_had_tenants_may_be_written_off_and_then_serves_nobody() {
        let written_off: Vec<_> = states().iter().map(may_be_written_off).collect();
        assert_eq!(written_off.iter().filter(|may| **may).count(), 5);
        assert!(!runs(&CellState::Lost) && !is_routed(&CellState::Lost) && !may_be_opened(&CellState::Lost));
    }

    #[test]
    fn version_1_goes_on_to_mean_what_it_meant() {
        let legal = [(1, 2), (1, 12), (2, 4), (2, 12), (12, 1)];
        for (i, from) in states().iter().enumerate() {
            for (j, to) in states().iter().enumerate() {
                assert_eq!(v1::may_become(from, to), legal.contains(&(i, j)), "{from:?} to {to:?}");
            }
        }
    }
}
