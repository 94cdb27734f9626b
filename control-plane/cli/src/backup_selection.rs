//! Compares the accounts in the backup target with those in the fleet, for `bulkhead backup restore` and `take-over`.

use super::{CliError, Connection, output::format_time, write_off};
use crate::endpoints::{backups, cells};
use bulkhead_api::{Cell, CellState, RestoreKind, StoredBackups};
use bulkhead_model::{AccountId, CellId};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct RestoreSelection {
    pub accounts: Vec<AccountId>,
    /// One line of output for each lost account that cannot be restored.
    pub failures: String,
    /// One line of output for each account that is skipped, for example because it still exists.
    pub skip_messages: String,
}

/// Formats the account's name and id. The name is taken from the backup, because the account may no longer be in the
/// fleet.
pub fn account_label_from_backup(StoredBackups { account_id, display_name, .. }: &StoredBackups) -> String {
    display_name
        .as_ref()
        .map_or_else(|| account_id.to_string(), |name| crate::account_names::account_label(name, *account_id))
}

/// Lists the backups of all accounts in the target.
pub async fn list_stored_backups(api: &Connection) -> Result<Vec<StoredBackups>, CliError> {
    api.fetch_all_pages(|| backups::LIST_STORED.without_ids(), |account_backups| account_backups.account_id).await
}

/// Returns a warning line for each account that another fleet has backed up since the account was restored in this
/// fleet. This happens if the restore was only a test and the original fleet kept running. Also lists the accounts
/// that this fleet lacks, such as those that were created after its snapshot.
pub async fn newer_backup_warnings(api: &Connection) -> Result<String, CliError> {
    let backed_up_accounts =
        api.call(backups::OVERVIEW).await?.accounts.into_iter().filter(|backup| backup.last_backup.is_some());
    let backed_up_accounts: Vec<_> = backed_up_accounts.map(|backup| backup.account_id).collect();

    let mut lines = String::new();
    let stored = list_stored_backups(api).await?;
    for backups in
        stored.iter().filter(|backups| backups.cell.is_none() && !backups.purged && !backups.points.is_empty())
    {
        let label = account_label_from_backup(backups);
        let id = backups.account_id;
        lines +=
            &format!("Account {label} exists only in the backups. To get it, run `bulkhead backup restore {id}`.\n");
    }

    for account_backups in
        stored.iter().filter(|backups| backups.cell.is_some() && !backed_up_accounts.contains(&backups.account_id))
    {
        let Some(restore) = api.call_optional(backups::LAST_RESTORE.with_ids(&account_backups.account_id)).await?
        else {
            continue;
        };
        let newer_backup_time = account_backups
            .points
            .iter()
            .map(|point| point.at)
            .max()
            .filter(|backup_time| *backup_time > restore.started_at);

        if let Some(backup_time) = newer_backup_time.filter(|_| matches!(restore.kind, RestoreKind::Account { .. })) {
            lines += &format!(
                "Account {} lacks the changes in its backup of {}, which was taken after its restore. To get them, \
                 purge the account and restore it again before you start backups. The purge deletes everything that \
                 was written to the account in this fleet, so download that first.\n",
                account_label_from_backup(account_backups),
                format_time(backup_time)
            );
        }
    }

    Ok(lines)
}

/// Selects the accounts to restore: those that were lost with `only_cell`, or all lost accounts if it is `None`.
pub async fn select_accounts_to_restore(
    api: &Connection,
    only_cell: Option<&CellId>,
) -> Result<RestoreSelection, CliError> {
    let mut cells: Vec<Cell> = api.call(cells::LIST).await?;
    let mut lost_accounts = Vec::new();
    cells.retain(|cell| only_cell.is_none_or(|only_cell| *only_cell == cell.cell));
    for Cell { cell, state, .. } in &cells {
        if *state == CellState::Lost {
            return Err(CliError::Failed(format!("cell {cell} is still being written off; try again in a moment")));
        }
        lost_accounts.extend(
            write_off::fetch_written_off_accounts(api, cell).await?.into_iter().map(|account| account.account_id),
        );
    }

    let mut backups_by_account: BTreeMap<_, _> =
        list_stored_backups(api).await?.into_iter().map(|backups| (backups.account_id, backups)).collect();
    let mut candidates = Vec::new();
    for account in lost_accounts {
        candidates.push(match backups_by_account.remove(&account) {
            Some(backups) => backups,
            None => api.call(backups::LIST_STORED_FOR_ACCOUNT.with_ids(&account)).await?,
        });
    }

    // If the cell was written off (declared permanently lost) in this fleet, the control plane has the exact list of
    // its accounts, so restore only those. The cell that a backup records is less reliable, because the account may
    // have moved since the backup was taken.
    let is_removed = |cell: &Cell| matches!(cell.state, CellState::Dismantling { .. } | CellState::Retired);
    let has_write_off_list = only_cell.is_some() && cells.iter().any(is_removed);
    let mut not_written_off_messages = String::new();

    for backups in backups_by_account
        .into_values()
        .filter(|backups| only_cell.is_none_or(|cell| may_have_been_in_cell(backups, cell)))
    {
        if !has_write_off_list || backups.purged {
            candidates.push(backups);
        } else if backups.cell.is_none() {
            let id = backups.account_id;
            let name = account_label_from_backup(&backups);
            not_written_off_messages += &format!(
                "Account {name} was not written off with this cell. If it is lost, run `bulkhead backup restore \
                 {id}`.\n"
            );
        }
    }

    let selection = select_restorable(candidates.iter());
    Ok(RestoreSelection { skip_messages: selection.skip_messages + &not_written_off_messages, ..selection })
}

/// Returns whether the account's last backup was made in the cell. Also returns true if all its backups are damaged,
/// because the cell is then unknown.
fn may_have_been_in_cell(account_backups: &StoredBackups, cell: &CellId) -> bool {
    account_backups.points.last().map_or(!account_backups.damaged_files.is_empty(), |last| last.cell == *cell)
}

fn select_restorable<'s>(candidates: impl Iterator<Item = &'s StoredBackups>) -> RestoreSelection {
    let mut selection = RestoreSelection::default();
    for account_backups in candidates {
        let StoredBackups { account_id, points, damaged_files, purged, cell, .. } = account_backups;
        let account = format!("Account {}", account_label_from_backup(account_backups));
        if let Some(cell) = cell {
            selection.skip_messages +=
                &format!("{account} exists in cell {cell}. If that cell is lost, write it off first.\n");
        } else if *purged {
            selection.skip_messages +=
                &format!("{account} was deleted. To restore it anyway, run `bulkhead backup restore {account_id}`.\n");
        } else if points.is_empty() {
            let reason = damaged_files.first().map_or("it has no complete backup", String::as_str);
            selection.failures += &format!("{account} was not restored: {reason}\n");
        } else {
            selection.accounts.push(*account_id);
        }
    }

    selection
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::BackupPoint;
    use bulkhead_model::Timestamp;

    #[test]
    fn only_lost_accounts_are_selected_and_missing_backup_is_a_failure() {
        let cell: CellId = "c1".parse().expect("a valid cell name");
        let backup_time = Timestamp(1);
        let chain = "1-a".to_owned();
        let point = BackupPoint {
            at: backup_time,
            chain,
            last_index_number: 0,
            cell: cell.clone(),
            objects: 0,
            bytes: 0,
            written_bytes: 0,
        };

        let make_backups = |n, name: &str| StoredBackups {
            account_id: AccountId::new(AccountId::FIRST + n).expect("in range"),
            points: vec![point.clone()],
            damaged_files: Vec::new(),
            display_name: Some(name.into()),
            purged: false,
            expires_at: None,
            cell: None,
        };

        let candidates = [
            make_backups(0, "lost"),
            StoredBackups { purged: true, ..make_backups(1, "erased") },
            StoredBackups { cell: Some(cell), ..make_backups(2, "alive") },
            StoredBackups { points: Vec::new(), ..make_backups(3, "unprotected") },
        ];

        let later_dated_point = BackupPoint {
            at: Timestamp(2),
            chain: "0-a".into(),
            cell: "c2".parse().expect("a valid cell name"),
            ..point.clone()
        };

        let failed_over =
            StoredBackups { points: vec![later_dated_point, point.clone()], ..make_backups(4, "failed-over") };
        assert!(
            may_have_been_in_cell(&failed_over, &point.cell),
            "the cell of the newest chain must be used, even if an older chain has a later timestamp"
        );

        let RestoreSelection { accounts, failures, skip_messages } = select_restorable(candidates.iter());
        assert_eq!(accounts, [candidates[0].account_id]);
        assert!(
            skip_messages.contains(&format!("erased ({}) was deleted", candidates[1].account_id)),
            "{skip_messages}"
        );
        assert!(
            skip_messages.contains(&format!("alive ({}) exists in cell c1", candidates[2].account_id)),
            "{skip_messages}"
        );
        assert_eq!(
            failures,
            format!("Account unprotected ({}) was not restored: it has no complete backup\n", candidates[3].account_id)
        );
    }
}
