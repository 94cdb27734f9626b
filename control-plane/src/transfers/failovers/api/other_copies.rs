//! Compares the copy that is about to take over in a failover with the account's other copies that receive changes from
//! the same cell.

use crate::{
    context::Context,
    directory::{read, record::moves::CopyState},
    http::error::HttpError,
    limits::DOWN_CELL_RECHECK_TIMEOUT,
    transfers::moves::{self, plan::copy_feed_position},
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_transfer::{AccountPresence, CellClient, MoveStep};
use futures::future::join_all;

#[derive(Default)]
pub(super) struct CopyComparison {
    /// The complete copy that has received the most changes, if it has more than the copy that was chosen for the
    /// failover.
    pub newer_copy: Option<CellClient>,
    unreachable_cells: Vec<CellId>,
}

impl CopyComparison {
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        let newer_warning = self
            .newer_copy
            .iter()
            .map(|cell_client| format!("the copy in cell {} is newer and will be kept", cell_client.cell));
        let unreachable_warning =
            |cell| format!("the copy in cell {cell} cannot be reached, and will be kept if it is newer");
        newer_warning.chain(self.unreachable_cells.iter().map(unreachable_warning))
    }
}

pub(super) async fn compare_with_chosen_copy(
    cx: &Context,
    account: AccountId,
    chosen_cell: &CellId,
) -> Result<CopyComparison, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let copies =
        read::moves::account_copies(&view, account)?.into_iter().filter(|(_, copy)| copy.state == CopyState::Following);
    let mut other_copies: Vec<_> = copies.map(|(cell, copy)| (cell, [Some(copy.start_epoch), None])).collect();
    if let Some(running_move) = read::moves::running_move(&view, account)?.map(|record| record.state)
        && !matches!(running_move.step, MoveStep::Switched { .. })
    {
        other_copies.push((running_move.to, [Some(running_move.start_epoch), running_move.kept_copy_epoch]));
    }

    other_copies.retain(|(cell, _)| cell != chosen_cell);
    drop(view);

    let mut comparison = CopyComparison::default();
    let mut furthest_position = moves::plan::fetch_account_status(cx, chosen_cell, account)
        .await
        .map_err(HttpError::unavailable)?
        .next_feed_entry;
    for (cell, start_epochs) in other_copies {
        let Some(cell_client) = cx.cell_admin.transfer_client(&cell, account).await? else { continue };
        match tokio::time::timeout(DOWN_CELL_RECHECK_TIMEOUT, copy_feed_position(&cell_client, &start_epochs)).await {
            Ok(Ok(position)) if position > furthest_position => {
                furthest_position = position;
                comparison.newer_copy = Some(cell_client);
            }
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => comparison.unreachable_cells.push(cell),
        }
    }

    Ok(comparison)
}

/// Rejects the failover if the account has data in a cell whose contents a running recovery has not yet compared with
/// the directory. Returns warnings about such cells that do not respond.
pub(super) async fn check_unrecorded_copies(
    cx: &Context,
    account: AccountId,
    current_cell: &CellId,
) -> Result<Vec<String>, HttpError> {
    let unresponsive_cells =
        read::directory_hold(&cx.directory.local_view())?.map(|hold| hold.awaited_cells).unwrap_or_default();
    let other_cells: Vec<_> = unresponsive_cells.iter().filter(|cell| *cell != current_cell).collect();
    let fetch_status =
        |cell| tokio::time::timeout(DOWN_CELL_RECHECK_TIMEOUT, moves::plan::fetch_account_status(cx, cell, account));
    let responses = join_all(other_cells.iter().copied().map(fetch_status)).await;

    let mut warnings = Vec::new();
    for (cell, response) in other_cells.into_iter().zip(responses) {
        let Ok(Ok(status)) = response else {
            warnings.push(format!(
                "cell {cell} cannot be reached, and the recovered directory may lack a newer copy there"
            ));
            continue;
        };

        if !matches!(status.presence, AccountPresence::Absent { .. }) {
            let reason = format!("the recovery has yet to compare its copy in cell {cell}; try again in a moment");
            return Err(super::copies::failover_rejection(account, reason));
        }
    }

    Ok(warnings)
}
