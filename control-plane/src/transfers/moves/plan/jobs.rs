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
    [source_terms, target_terms]: [Option<JobTerms>; 2],
    task: T,
) -> Job<T> {
    let access = |(cell, grant): (&CellId, TicketGrant), peer: &CellId, terms| TransferAccess {
        cell: cell.clone(),
        account,
        grant,
        peer_cell: Some(peer.clone()),
        terms,
    };
    let source_cell = from.0;
    let source = access(from, to.0, source_terms);
    let target = access(to, source_cell, target_terms);
    cx.transfer_dispatcher.create_job(account, vec![source, target], task)
}
