//! Copies the writes that an account has lost, in a failover or a cell recovery, to the cell that serves it.

use crate::{context::Context, limits::standbys::UNSENT_PAGE_COPY_ATTEMPTS, transfers::moves::plan::jobs};
use bulkhead_transfer::{
    response::FailureWithCode,
    terms::JobTerms,
    ticket::TicketGrant,
    unsent_writes::{CopyFailures, UnsentCandidate, UnsentWriteSearch},
};
use bulkhead_worker::standbys::task::{CopyUnsentWrites, UnsentWritesReport};

/// Copies all unsent writes to the serving cell, and returns the failures, if any.
///
/// The arrival of each page is confirmed before the next page is copied. A copied queue message may be consumed in the
/// meantime, and the serving cell's nodes remember only a limited number of consumed messages.
pub async fn copy_unsent_writes(
    cx: &Context,
    mut search: UnsentWriteSearch<'_>,
) -> Result<Option<CopyFailures>, FailureWithCode> {
    let mut failures = None;
    loop {
        let task = CopyUnsentWrites { cursor: search.cursor.clone(), failed_over_at: search.failed_over_at };
        let Some(missing_writes) = search.next_missing_candidates().await? else { return Ok(failures) };
        let page_failures = copy_page(cx, &search, task, missing_writes).await?;
        failures = failures.into_iter().chain(page_failures).reduce(CopyFailures::combine);
    }
}

/// Runs a worker job that copies `missing_writes`, and then confirms with the serving cell that they have arrived.
async fn copy_page(
    cx: &Context,
    search: &UnsentWriteSearch<'_>,
    task: CopyUnsentWrites,
    mut missing_writes: Vec<UnsentCandidate>,
) -> Result<Option<CopyFailures>, FailureWithCode> {
    let account = search.serving_cell.account;
    let serving_cell = &search.serving_cell.cell;
    for _ in 0..UNSENT_PAGE_COPY_ATTEMPTS {
        if missing_writes.is_empty() {
            break;
        }

        let deposed_cell_grant = search
            .deposed_cell
            .expelled_node()
            .map_or(TicketGrant::SendUnsentWrites, |node| TicketGrant::SendFromExpelledNode { node });
        let grants =
            [(&search.deposed_cell.cell, deposed_cell_grant), (serving_cell, TicketGrant::ReceiveUnsentWrites)];
        let terms = JobTerms::UnsentWrites { failed_over_at: search.failed_over_at };
        missing_writes = match jobs::create_job_between_cells(cx, account, grants, [Some(terms), None], task.clone())
            .run_with_error_code()
            .await?
        {
            UnsentWritesReport::Complete => search.find_missing_on_all_nodes(missing_writes).await?,
            UnsentWritesReport::Incomplete(failures) => return Ok(Some(failures)),
        };
    }

    Ok(missing_writes.first().map(|UnsentCandidate { name, .. }| CopyFailures {
        count: missing_writes.len() as u64,
        first_error: format!(
            "{name}: a transfer worker reported it as copied, but cell {serving_cell} does not have it"
        ),
        is_permanent: false,
    }))
}
