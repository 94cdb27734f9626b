//! `bulkhead cell write-off` and `bulkhead cell written-off`. To write off a cell is to declare it permanently lost and
//! to release the names that its accounts held.

use super::{
    CliError, Connection, Output,
    operation::{self, WaitOption},
    output::{format_time, render_table},
    prompt::TypedConfirmation,
};
use crate::endpoints::recovery;
use bulkhead_api::{AffectedCopy, RecoveryStatus, WriteOffImpact, WrittenOffAccount};
use bulkhead_model::{
    CellId,
    text::{format_bytes, format_count},
};

const DISCONNECTED_CELL_WARNING: &str = "The cell's nodes must be stopped or destroyed. If they are only disconnected, \
    their endpoints keep accepting writes, which are saved only if the cell is reconnected.\n";

pub async fn discard_unsent_writes(
    api: &Connection,
    cell: &CellId,
    confirmation: TypedConfirmation,
) -> Result<Output, CliError> {
    if confirmation.will_warn() {
        let amount = crate::deleted_amount::of_written_off_cell(api, cell).await;
        let warning = format!("This gives up all data that only cell {cell} has, including locked versions.\n{amount}");
        confirmation.confirm(&warning, cell.as_str())?;
    }

    api.call(recovery::DISCARD_UNSENT_WRITES.with_ids(&cell)).await?;
    Ok(Output::message(format!("Gave up the data of cell {cell}.")))
}

/// Shows the data that will be lost, and writes off the cell after confirmation.
pub async fn start(
    api: &Connection,
    cell: &CellId,
    confirmation: TypedConfirmation,
    wait: WaitOption,
) -> Result<Output, CliError> {
    let write_off_impact = api.call(recovery::WRITE_OFF_IMPACT.with_ids(&cell)).await?;
    if let Some(reason) = write_off_impact.rejection_reason {
        return Err(CliError::Failed(reason));
    }

    let warning = api.add_account_names(&format_impact(&write_off_impact)).await;
    confirmation.confirm(&warning, cell.as_str())?;
    let notes =
        api.add_account_names(&format_affected_copies(&write_off_impact.copies)).await + DISCONNECTED_CELL_WARNING;
    let write_off_operation = api.call(recovery::WRITE_OFF.with_ids(&cell)).await?;
    let RecoveryStatus { unresponsive_cells, .. } = api.call(recovery::SHOW).await?;
    let other_cells: Vec<String> =
        unresponsive_cells.iter().filter(|other| *other != cell).map(ToString::to_string).collect();

    if !other_cells.is_empty() {
        let text = format!(
            "Wrote off cell {cell}. Its bucket names will be freed when the recovery finishes. The recovery is waiting \
             for: {}.\n",
            other_cells.join(", ")
        );
        return Ok(Output::new(text + &notes, &write_off_operation));
    }

    let final_operation = operation::watch(api, write_off_operation, wait, "").await?;
    let hint = format!("List the affected accounts with `bulkhead cell written-off {cell}`.\n");
    Ok(Output::new(operation::format_after_watch(&final_operation) + &hint + &notes, &final_operation))
}

fn format_affected_copies(copies: &[AffectedCopy]) -> String {
    let format_line = |AffectedCopy { account_id, cell, receives_changes: is_up_to_date }: &AffectedCopy| {
        let (copy_qualifier, force_flag) =
            if *is_up_to_date { ("a", "") } else { ("an old or incomplete", " --force") };
        format!(
            "Cell {cell} has {copy_qualifier} copy of account {account_id}, so the account's bucket names stay \
             reserved. If the copy is complete, `bulkhead account failover {account_id} --to {cell}{force_flag}` puts \
             it in service.\n"
        )
    };
    copies.iter().map(format_line).collect()
}

/// Lists the accounts that were written off with a cell.
pub async fn fetch_written_off_accounts(api: &Connection, cell: &CellId) -> Result<Vec<WrittenOffAccount>, CliError> {
    api.fetch_all_pages(|| recovery::LIST_WRITTEN_OFF_ACCOUNTS.with_ids(cell), |account| account.account_id).await
}

pub async fn list(api: &Connection, cell: &CellId) -> Result<Output, CliError> {
    let written_off_accounts = fetch_written_off_accounts(api, cell).await?;
    let format_row = |account: &WrittenOffAccount| {
        let buckets = if account.bucket_names.is_empty() { "-".into() } else { account.bucket_names.join(" ") };
        [
            account.account_id.to_string(),
            account.display_name.clone(),
            account.email.clone(),
            format_time(account.written_off_at),
            buckets,
        ]
    };

    let empty_message = format!("No account was written off with cell {cell}.");
    Ok(Output::new(
        render_table(
            ["account", "name", "email", "written off", "buckets"],
            written_off_accounts.iter().map(format_row),
            &empty_message,
        ),
        &written_off_accounts,
    ))
}

fn format_impact(write_off_impact: &WriteOffImpact) -> String {
    let WriteOffImpact {
        cell,
        rejection_reason: _,
        account_count: accounts,
        bucket_count: buckets,
        last_reported_storage: storage,
        largest_accounts,
        copies,
    } = write_off_impact;

    let copies = format_affected_copies(copies);
    let storage_text = storage.map_or_else(
        || "Its size is not known because it has not reported since the control plane started.".to_owned(),
        |storage| {
            format!("It last held {} in {}.", format_bytes(storage.bytes), format_count(storage.objects, "object"))
        },
    );

    let format_row = |account: &bulkhead_api::AffectedAccount| {
        [
            account.account_id.to_string(),
            account.display_name.clone(),
            account.email.clone(),
            account.bucket_count.to_string(),
        ]
    };

    let unlisted_count = accounts.saturating_sub(largest_accounts.len() as u64);
    let unlisted_text = if unlisted_count > 0 {
        format!("and {}\n", format_count(unlisted_count, "more account"))
    } else {
        String::new()
    };
    let accounts_text = render_table(
        ["account", "name", "email", "buckets"],
        largest_accounts.iter().map(format_row),
        "It has no accounts.",
    );
    let accounts = format_count(accounts, "account");
    let buckets = format_count(buckets, "bucket");

    format!(
        "This permanently writes off cell {cell} with {accounts} and {buckets}. \
         {storage_text}\n{accounts_text}{unlisted_text}{copies}The accounts' access keys and email addresses will be \
         freed, and so will the bucket names of those without a backup. The cell's machines and files will be \
         removed.\n{DISCONNECTED_CELL_WARNING}By continuing, you confirm that no client can reach them."
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::AffectedAccount;
    use bulkhead_model::{AccountId, api::cell::StorageAmount};

    #[test]
    fn write_off_warning_lists_affected_accounts_and_data() {
        let account_id = AccountId::new(AccountId::FIRST).expect("in range");
        let display_name = "team-a".into();
        let email = "team-a@example.org".into();
        let write_off_impact = WriteOffImpact {
            cell: "c3".parse().expect("a valid cell name"),
            rejection_reason: None,
            account_count: 3,
            bucket_count: 9,
            last_reported_storage: Some(StorageAmount { bytes: 4_096, objects: 2 }),
            largest_accounts: vec![AffectedAccount { account_id, display_name, email, bucket_count: 7 }],
            copies: Vec::new(),
        };

        let text = format_impact(&write_off_impact);
        for part in ["cell c3", "3 accounts and 9 buckets", "4.0 KiB", "team-a@example.org", "and 2 more accounts"] {
            assert!(text.contains(part), "{part} is not in\n{text}");
        }

        let text = format_impact(&WriteOffImpact { last_reported_storage: None, ..write_off_impact });
        assert!(text.contains("is not known"), "{text}");
    }
}
