//! Compares the accounts in the backup target with those in the fleet, for `bulkhead backup restore` and `take-over`.

use super::{CliError, Connection, output::time, write_off};
use crate::endpoints::{backups, cells};
use bulkhead_api::{Cell, CellState, Restored, StoredBackups};
use bulkhead_model::{AccountId, CellId};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Selected {
    pub accounts: Vec<AccountId>,
    /// A line for each account that is lost and cannot be restored.
    pub failures: String,
    /// A line for each account that needs no restore.
    pub notes: String,
}

/// The account's name and id. The name comes with the backup, because the account may no longer be in the fleet.
pub fn label(StoredBackups { account_id, display_name, .. }: &StoredBackups) -> String {
    display_name.as_ref().map_or_else(|| account_id.to_string(), |name| crate::names::label(name, *account_id))
}

/// Lists the backups of all accounts in the target.
pub async fn all_stored(api: &Connection) -> Result<Vec<StoredBackups>, CliError> {
    api.all_pages(|| backups::LIST_STORED.target(), |stored| stored.account_id).await
}

/// A line for each account that another fleet has backed up since it was restored here, as after a rehearsal.
pub async fn outdated(api: &Connection) -> Result<String, CliError> {
    let own = api.call(backups::LIST).await?.accounts.into_iter().filter(|backup| backup.last.is_some());
    let own: Vec<_> = own.map(|backup| backup.account_id).collect();

    let mut lines = String::new();
    for stored in all_stored(api).await?.iter().filter(|one| one.cell.is_some() && !own.contains(&one.account_id)) {
        let Some(restore) = api.find(backups::LAST_RESTORE.of(&stored.account_id)).await? else { continue };
        let newer = stored.points.iter().map(|point| point.at).max().filter(|at| *at > restore.began);
        if let Some(at) = newer.filter(|_| matches!(restore.what, Restored::Account { .. })) {
            lines += &format!(
                "Account {} lacks the changes in its backup of {}, which was taken after its restore. To get them, \
                 purge the account and restore it again before you start backups. The purge deletes everything that \
                 was written to the account in this fleet, so download that first.\n",
                label(stored),
                time(at)
            );
        }
    }
    Ok(lines)
}

/// The lost accounts of a cell, or of the whole fleet.
pub async fn select(api: &Connection, only: Option<&CellId>) -> Result<Selected, CliError> {
    let mut cells: Vec<Cell> = api.call(cells::LIST).await?;
    let mut lost = Vec::new();
    cells.retain(|cell| only.is_none_or(|only| *only == cell.cell));
    for Cell { cell, state, .. } in &cells {
        if *state == CellState::Lost {
            return Err(CliError::Refused(format!("cell {cell} is still being written off; try again in a moment")));
        }
        lost.extend(write_off::accounts(api, cell).await?.into_iter().map(|one| one.account_id));
    }
    let mut stored: BTreeMap<_, _> = all_stored(api).await?.into_iter().map(|one| (one.account_id, one)).collect();
    let mut candidates = Vec::new();
    for account in lost {
        candidates.push(match stored.remove(&account) {
            Some(one) => one,
            None => api.call(backups::STORED.of(&account)).await?,
        });
    }
    // The directory knows which accounts a cell had when it was written off. A backup only says where its account was earlier.
    let is_gone = |cell: &Cell| matches!(cell.state, CellState::Dismantling { .. } | CellState::Retired);
    let has_list = only.is_some() && cells.iter().any(is_gone);
    let mut unlisted = String::new();
    for one in stored.into_values().filter(|one| only.is_none_or(|cell| may_have_been_in(one, cell))) {
        if !has_list || one.purged {
            candidates.push(one);
        } else if one.cell.is_none() {
            let id = one.account_id;
            let name = label(&one);
            unlisted += &format!(
                "Account {name} was not written off with this cell. If it is lost, run `bulkhead backup restore {id}`.\n"
            );
        }
    }
    let selected = sort(candidates.iter());
    Ok(Selected { notes: selected.notes + &unlisted, ..selected })
}

/// Whether the account's last backup was made in the cell. If none can be read, that is unknown.
fn may_have_been_in(stored: &StoredBackups, cell: &CellId) -> bool {
    stored.points.last().map_or(!stored.damaged.is_empty(), |last| last.cell == *cell)
}

fn sort<'s>(candidates: impl Iterator<Item = &'s StoredBackups>) -> Selected {
    let mut selected = Selected::default();
    for stored in candidates {
        let StoredBackups { account_id, points, damaged, purged, cell, .. } = stored;
        let account = format!("Account {}", label(stored));
        if let Some(cell) = cell {
            selected.notes += &format!("{account} exists in cell {cell}. If that cell is lost, write it off first.\n");
        } else if *purged {
            selected.notes +=
                &format!("{account} was deleted. To restore it anyway, run `bulkhead backup restore {account_id}`.\n");
        } else if points.is_empty() {
            let why = damaged.first().map_or("it has no complete backup", String::as_str);
            selected.failures += &format!("{account} was not restored: {why}\n");
        } else {
            selected.accounts.push(*account_id);
        }
    }
    selected
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::BackupPoint;
    use bulkhead_model::Timestamp;

    #[test]
    fn only_lost_accounts_are_restored_and_one_without_a_backup_is_a_failure() {
        let cell: CellId = "c1".parse().expect("a label");
        let at = Timestamp(1);
        let chain = "1-a".to_owned();
        let point = BackupPoint { at, chain, index: 0, cell: cell.clone(), objects: 0, bytes: 0, written: 0 };
        let stored = |n, name: &str| StoredBackups {
            account_id: AccountId::new(AccountId::FIRST + n).expect("in range"),
            points: vec![point.clone()],
            damaged: Vec::new(),
            display_name: Some(name.into()),
            purged: false,
            cell: None,
        };
        let all = [
            stored(0, "lost"),
            StoredBackups { purged: true, ..stored(1, "erased") },
            StoredBackups { cell: Some(cell), ..stored(2, "alive") },
            StoredBackups { points: Vec::new(), ..stored(3, "unprotected") },
        ];
        let late = BackupPoint {
            at: Timestamp(2),
            chain: "0-a".into(),
            cell: "c2".parse().expect("a label"),
            ..point.clone()
        };
        let failed_over = StoredBackups { points: vec![late, point.clone()], ..stored(4, "failed-over") };
        assert!(may_have_been_in(&failed_over, &point.cell), "the newest chain counts, not the latest date");
        let Selected { accounts, failures, notes } = sort(all.iter());
        assert_eq!(accounts, [all[0].account_id]);
        assert!(notes.contains(&format!("erased ({}) was deleted", all[1].account_id)), "{notes}");
        assert!(notes.contains(&format!("alive ({}) exists in cell c1", all[2].account_id)), "{notes}");
        assert_eq!(
            failures,
            format!("Account unprotected ({}) was not restored: it has no complete backup\n", all[3].account_id)
        );
    }
}
