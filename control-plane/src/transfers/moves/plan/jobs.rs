//! Creates the jobs with which transfer workers copy data from one cell to another.

use crate::{cell_client::tickets::TransferAccess, context::Context, dispatch::Job};
use bulkhead_model::{AccountId, CellId};
use bulkhead_transfer::{terms::JobTerms, ticket::TicketGrant};
use bulkhead_worker::task::Task;

/// Creates a job that transfers data between two cells. Each cell is told which the other cell is, so that it can
/// encrypt secrets for that cell.
pub fn create_job_between_cells<T: Task>(
    cx: &Context,
    account: AccountId,
    [from, to]: [(&CellId, TicketGrant); 2],
    source_terms: Option<JobTerms>,
    task: T,
) -> Job<T> {
    let source = TransferAccess {
        cell: from.0.clone(),
        account,
        grant: from.1,
        peer_cell: Some(to.0.clone()),
        terms: source_terms,
    };
    let target =
        TransferAccess { cell: to.0.clone(), account, grant: to.1, peer_cell: Some(from.0.clone()), terms: None };
    cx.transfer_dispatcher.create_job(account, vec![source, target], task)
}
