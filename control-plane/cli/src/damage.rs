//! `bulkhead cell damaged`, and the list of damaged objects that transfers print.

use super::{CliError, Connection, Output};
use crate::endpoints::{backups, moves};
use bulkhead_api::MoveState;
use bulkhead_model::{AccountId, CellId, api::control_plane::DamagedObject};

pub async fn list(api: &Connection, cell: Option<CellId>) -> Result<Output, CliError> {
    let mut all = api.call(backups::DAMAGED_OBJECTS).await?;
    all.retain(|object| cell.as_ref().is_none_or(|cell| object.cell == *cell));
    let text = if all.is_empty() { "No damaged objects reported.\n".to_owned() } else { text(&all) };
    let text = api.with_names(&text).await;
    Ok(Output::new(text, &all))
}

/// The damaged objects that `is_wanted` selects, except deleted ones.
pub async fn objects(
    api: &Connection,
    is_wanted: impl Fn(&DamagedObject) -> bool,
) -> Result<Vec<DamagedObject>, CliError> {
    match api.call(backups::DAMAGED_OBJECTS).await {
        // A control plane without the route skips no objects.
        Err(CliError::Refused(_)) if !api.offers(&backups::DAMAGED_OBJECTS.call).await? => Ok(Vec::new()),
        all => Ok(all?.into_iter().filter(|object| !object.is_deleted && is_wanted(object)).collect()),
    }
}

/// Lists the objects. Returns an empty string if there are none.
pub fn text(objects: &[DamagedObject]) -> String {
    let line = |object: &DamagedObject| {
        let state = if object.is_unrecoverable { "no intact copy exists" } else { "searching for an intact copy" };
        format!("  {object}, in cell {}: {state}\n", object.cell)
    };
    let head = if objects.is_empty() { "" } else { "These objects are damaged on all nodes and cannot be read:\n" };
    objects.iter().map(line).fold(head.to_owned(), |text, line| text + &line)
}

/// Fails the transfer of these accounts if one has damaged objects, and lists them on standard error.
pub async fn check(api: &Connection, accounts: &[AccountId], output: Output) -> Result<Output, CliError> {
    let damaged = objects(api, |object| accounts.contains(&object.account_id)).await?;
    if damaged.is_empty() {
        return Ok(output);
    }
    let listed = api.with_names(&text(&damaged)).await;
    eprintln!("{listed}The damaged data cannot be copied; see docs/operators/runbooks.md#data-unreadable.");
    Ok(output.ending_with(1))
}

/// Runs [`check`] for the accounts that moved out of a drained cell.
pub async fn check_drain(api: &Connection, cell: &CellId, output: Output) -> Result<Output, CliError> {
    let all = api.call(moves::LIST).await?;
    let moved = all.moves.iter().filter(|one| one.from == *cell && one.state == MoveState::Done);
    check(api, &moved.map(|one| one.account_id).collect::<Vec<_>>(), output).await
}
