//! Tells the operator during an outage which copies could take over.

use super::Found;
use bulkhead_api::health::{Kind, Severity};
use bulkhead_model::{AccountId, CellId, error_text::ProblemSubject};
use std::collections::BTreeSet;

/// A complete copy of an account, to which the account can fail over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Spare {
    pub account: AccountId,
    /// The cell that serves the account.
    pub home: CellId,
    /// The cell that has the copy.
    pub cell: CellId,
    /// Otherwise a move has left the copy behind.
    pub is_standby: bool,
}

/// The cell, if the problem is that it serves no requests.
pub fn down_cell(one: &Found) -> Option<CellId> {
    let is_down = one.severity == Severity::Outage && matches!(one.kind, Kind::CellDown | Kind::ProbesFail);
    let ProblemSubject::Cell(cell) = ProblemSubject::from_text(&one.subject) else { return None };
    cell.parse().ok().filter(|_| is_down)
}

/// Adds the command for a failover to the outage of each cell whose accounts have a spare in a working cell.
pub fn suggest_failover(found: &mut [Found], spares: &[Spare]) {
    let down: BTreeSet<_> = found.iter().filter_map(down_cell).collect();
    for outage in found {
        let Some(lost) = down_cell(outage) else { continue };
        let is_usable = |spare: &&Spare| spare.home == lost && !down.contains(&spare.cell);
        let usable: Vec<_> = spares.iter().filter(is_usable).collect();
        let Some(Spare { account, home, cell, is_standby }) = usable.iter().max_by_key(|spare| spare.is_standby) else {
            continue;
        };
        let copy = if *is_standby { "a standby" } else { "a copy from a move" };
        let advice = match usable.iter().map(|spare| spare.account).collect::<BTreeSet<_>>().len() {
            1 => format!(
                "account {account} has {copy} in cell {cell} that can take over: bulkhead account failover {account} --to {cell}"
            ),
            accounts => format!(
                "{accounts} accounts have a standby or a copy from a move that can take over: bulkhead account failover --cell {home}"
            ),
        };
        outage.help = format!("{}. If that takes too long, {advice}", outage.help);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::outage, *};

    fn spare(account: u64, home: &str, cell: &str, is_standby: bool) -> Spare {
        let account = AccountId::new(AccountId::FIRST + account).expect("in range");
        Spare { account, home: home.parse().expect("a label"), cell: cell.parse().expect("a label"), is_standby }
    }

    /// The advice for c1 while c1 and c2 are down.
    fn help(spares: &[Spare]) -> String {
        let mut found = ["cell c1", "cell c2"].map(|cell| outage(Kind::CellDown, cell, "", "", "start its nodes"));
        suggest_failover(&mut found, spares);
        found[0].help.clone()
    }

    #[test]
    fn an_outage_mentions_the_copies_that_can_take_over_with_the_command() {
        let one = help(&[spare(1, "c1", "c3", true), spare(1, "c1", "c4", false)]);
        assert!(one.contains("a standby") && one.ends_with("account failover 100000000001 --to c3"), "{one}");
        assert!(help(&[spare(1, "c1", "c4", false)]).contains("a copy from a move in cell c4"));
        let two = help(&[spare(1, "c1", "c3", true), spare(2, "c1", "c4", false)]);
        assert!(two.contains("2 accounts") && two.ends_with("account failover --cell c1"), "{two}");
    }

    #[test]
    fn copies_in_a_cell_that_is_down_and_of_other_accounts_are_not_suggested() {
        assert_eq!(help(&[spare(1, "c1", "c2", true), spare(2, "c3", "c4", true)]), "start its nodes");
    }
}
