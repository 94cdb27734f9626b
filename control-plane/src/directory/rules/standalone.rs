//! Pure rules for the cell of a standalone server. It keeps one copy of its data, so it is chosen automatically only
//! while the fleet has no other cell.

use super::cell;
use crate::directory::record::Cell;
use bulkhead_api::CellState;
use bulkhead_model::Blueprint;

/// The name of the account that a standalone server creates for its root credentials.
pub const ROOT_ACCOUNT_NAME: &str = "root";

/// Why the standalone cell was not chosen.
pub const NOT_REQUESTED_REASON: &str =
    "it is standalone and keeps only one copy, so it is used only if you specify it by name";

/// Returns whether this is the hash of the standalone cell's blueprint. Its name is no proof, because an operator may
/// have given that name to an ordinary blueprint.
pub fn is_blueprint_hash(hash: &str) -> bool {
    hash == Blueprint::standalone().hash()
}

/// Returns whether the fleet has a standalone cell and no ordinary one. An ordinary cell counts from its request until
/// its removal, even while it accepts no accounts, unless stamping it has failed.
pub fn is_only_cell<'c>(cells: impl IntoIterator<Item = &'c Cell>) -> bool {
    let exists = |record: &&Cell| cell::should_run(&record.state) || record.state == CellState::Requested;
    let mut existing_cells = cells.into_iter().filter(exists).peekable();
    existing_cells.peek().is_some() && existing_cells.all(Cell::is_standalone)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::record::CertificateStatus;
    use bulkhead_api::ClosedBy;
    use bulkhead_model::Timestamp;

    fn ordinary_cell(state: CellState) -> Cell {
        Cell::new("dev".into(), "h".into(), state, 10, Timestamp(0))
    }

    #[test]
    fn ordinary_cell_counts_from_its_request_until_its_removal() {
        let standalone = Cell { certificate: CertificateStatus::Standalone, ..ordinary_cell(CellState::Active) };
        assert!(is_only_cell([&standalone]));
        assert!(!is_only_cell([&ordinary_cell(CellState::Retired)]));

        for (state, expected) in [
            (CellState::Requested, false),
            (CellState::Certifying, false),
            (CellState::Closed { by: ClosedBy::Operator }, false),
            (CellState::Draining, false),
            (CellState::Failed { reason: String::new() }, true),
            (CellState::Retired, true),
        ] {
            let ordinary = ordinary_cell(state);
            assert_eq!(is_only_cell([&standalone, &ordinary]), expected, "{:?}", ordinary.state);
        }
    }
}
