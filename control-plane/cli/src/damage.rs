//! `bulkhead cell damaged`, and the list of damaged objects that is printed after a data transfer such as a move or a
//! backup.

use super::{CliError, Connection, Output};
use crate::endpoints::{backups, moves};
use bulkhead_api::MoveState;
use bulkhead_model::{AccountId, CellId, api::control_plane::DamagedObject};

pub async fn list(api: &Connection, cell: Option<CellId>) -> Result<Output, CliError> {
    let mut damaged = api.call(backups::DAMAGED_OBJECTS).await?;
    damaged.retain(|object| cell.as_ref().is_none_or(|cell| object.cell == *cell));
    let text = if damaged.is_empty() { "No damaged objects reported.\n".to_owned() } else { format_objects(&damaged) };
    let text = api.add_account_names(&text).await;
    Ok(Output::new(text, &damaged))
}

/// Returns the damaged objects that `is_selected` accepts, except deleted ones.
pub async fn fetch_damaged_objects(
    api: &Connection,
    is_selected: impl Fn(&DamagedObject) -> bool,
) -> Result<Vec<DamagedObject>, CliError> {
    let objects = api.call(backups::DAMAGED_OBJECTS).await?;
    Ok(objects.into_iter().filter(|object| !object.is_deleted && is_selected(object)).collect())
}

/// Formats the objects as a list. Returns an empty string if there are none.
pub fn format_objects(objects: &[DamagedObject]) -> String {
    let format_line = |object: &DamagedObject| {
        let state = if object.is_unrecoverable { "no intact copy exists" } else { "searching for an intact copy" };
        format!("  {object}, in cell {}: {state}\n", object.cell)
    };
    let heading = if objects.is_empty() { "" } else { "These objects are damaged and cannot be read:\n" };
    objects.iter().map(format_line).fold(heading.to_owned(), |text, line| text + &line)
}

/// Makes the command fail if any of these transferred accounts has damaged objects, and lists the objects on standard
/// error.
pub async fn fail_if_damaged(api: &Connection, accounts: &[AccountId], output: Output) -> Result<Output, CliError> {
    let damaged = fetch_damaged_objects(api, |object| accounts.contains(&object.account_id)).await?;
    if damaged.is_empty() {
        return Ok(output);
    }
    let listing = api.add_account_names(&format_objects(&damaged)).await;
    eprintln!("{listing}The damaged data cannot be copied; see docs/operators/runbooks.md#data-unreadable.");
    Ok(output.with_exit_status(1))
}

/// Runs [`fail_if_damaged`] for the accounts that moved out of a drained cell.
pub async fn fail_if_drained_accounts_damaged(
    api: &Connection,
    cell: &CellId,
    output: Output,
) -> Result<Output, CliError> {
    let overview = api.call(moves::LIST).await?;
    let completed_moves = overview
        .moves
        .iter()
        .filter(|account_move| account_move.from == *cell && account_move.state == MoveState::Done);
    fail_if_damaged(api, &completed_moves.map(|account_move| account_move.account_id).collect::<Vec<_>>(), output).await
}
