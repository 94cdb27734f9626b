//! Tells the operator, during a cell outage, to which copies the cell's accounts could fail over.

use super::DetectedProblem;
use bulkhead_api::health::{ProblemKind, Severity};
use bulkhead_model::{AccountId, CellId, error_text::ProblemSubject};
use std::collections::BTreeSet;

/// A complete copy of an account, to which the account can fail over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailoverCandidate {
    pub account: AccountId,
    /// The cell that serves the account.
    pub current_cell: CellId,
    /// The cell that has the copy.
    pub copy_cell: CellId,
    /// Whether the copy is a standby. Otherwise it is a copy that was kept after a move.
    pub is_standby: bool,
}

/// Returns the cell if `problem` reports that the cell serves no requests.
pub fn down_cell(problem: &DetectedProblem) -> Option<CellId> {
    let is_down = problem.severity == Severity::Outage
        && matches!(problem.kind, ProblemKind::CellDown | ProblemKind::ProbesFailing);
    let ProblemSubject::Cell(cell) = ProblemSubject::from_text(&problem.subject) else { return None };
    cell.parse().ok().filter(|_| is_down)
}

/// Adds the failover command to the outage of each cell whose accounts have a failover candidate in a working cell.
pub fn suggest_failover(problems: &mut [DetectedProblem], candidates: &[FailoverCandidate]) {
    let down_cells: BTreeSet<_> = problems.iter().filter_map(down_cell).collect();
    for problem in problems {
        let Some(failed_cell) = down_cell(problem) else { continue };
        let is_usable = |candidate: &&FailoverCandidate| {
            candidate.current_cell == failed_cell && !down_cells.contains(&candidate.copy_cell)
        };
        let usable_candidates: Vec<_> = candidates.iter().filter(is_usable).collect();

        let Some(FailoverCandidate { account, current_cell, copy_cell: cell, is_standby }) =
            usable_candidates.iter().max_by_key(|candidate| candidate.is_standby)
        else {
            continue;
        };

        let copy_description = if *is_standby { "a standby" } else { "a copy from a move" };
        let advice = match usable_candidates.iter().map(|candidate| candidate.account).collect::<BTreeSet<_>>().len() {
            1 => format!(
                "account {account} has {copy_description} in cell {cell} that can take over: bulkhead account failover \
                 {account} --to {cell}"
            ),
            account_count => format!(
                "{account_count} accounts have a standby or a copy from a move that can take over: bulkhead account \
                 failover --cell {current_cell}"
            ),
        };

        problem.remediation = format!("{}. If that takes too long, {advice}", problem.remediation);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::outage, *};

    fn candidate(account: u64, current_cell: &str, cell: &str, is_standby: bool) -> FailoverCandidate {
        let account = AccountId::new(AccountId::FIRST + account).expect("in range");
        FailoverCandidate {
            account,
            current_cell: current_cell.parse().expect("a valid name"),
            copy_cell: cell.parse().expect("a valid name"),
            is_standby,
        }
    }

    /// Returns the remediation text for the outage of cell c1 while cells c1 and c2 are down.
    fn remediation_for(candidates: &[FailoverCandidate]) -> String {
        let mut problems =
            ["cell c1", "cell c2"].map(|cell| outage(ProblemKind::CellDown, cell, "", "", "start its nodes"));
        suggest_failover(&mut problems, candidates);
        problems[0].remediation.clone()
    }

    #[test]
    fn outage_advice_lists_failover_candidates_and_command() {
        let one_account_advice = remediation_for(&[candidate(1, "c1", "c3", true), candidate(1, "c1", "c4", false)]);
        assert!(
            one_account_advice.contains("a standby")
                && one_account_advice.ends_with("account failover 100000000001 --to c3"),
            "{one_account_advice}"
        );

        assert!(remediation_for(&[candidate(1, "c1", "c4", false)]).contains("a copy from a move in cell c4"));
        let two_accounts_advice = remediation_for(&[candidate(1, "c1", "c3", true), candidate(2, "c1", "c4", false)]);
        assert!(
            two_accounts_advice.contains("2 accounts") && two_accounts_advice.ends_with("account failover --cell c1"),
            "{two_accounts_advice}"
        );
    }

    #[test]
    fn copies_in_down_cells_or_of_unaffected_accounts_are_not_suggested() {
        assert_eq!(
            remediation_for(&[candidate(1, "c1", "c2", true), candidate(2, "c3", "c4", true)]),
            "start its nodes"
        );
    }
}
