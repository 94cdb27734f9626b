//! Completes write-offs: removes the cell's accounts, releases their bucket names, then has the cell dismantled like a retired one.
//!
//! Each pass starts from the current state of the directory, so a new leader continues where the previous one stopped.

use crate::{
    context::{Context, controller::Controller},
    directory::{
        Directory, DirectoryError,
        command::{Command, DisasterCommand, Proposal, Refusal},
        format, read,
    },
    limits::{RECONCILE_INTERVAL, WRITE_OFF_ACCOUNTS, WRITE_OFF_SCAN},
};
use bulkhead_api::CellState;
use bulkhead_model::CellId;
use bulkhead_service::{fail_point::FailPoint, jobs::Job};
use std::{collections::BTreeSet, time::Duration};

/// The controller of write-offs.
pub struct WriteOffCells(pub Context);

impl Job for WriteOffCells {
    const NAME: &'static str = "write-offs";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let cx = &self.0;
        pass(&cx.directory).await.map(|()| RECONCILE_INTERVAL)
    }
}

impl Controller for WriteOffCells {}

/// Finishes every cell that is being written off.
///
/// # Errors
/// When the directory cannot be read or changed.
pub async fn pass(directory: &Directory) -> Result<(), DirectoryError> {
    directory.view().await?;
    let cells = directory.local_cells()?;
    for (id, cell) in cells.iter().filter(|(_, cell)| cell.state == CellState::Lost) {
        remove_accounts(directory, id).await?;
        // No account is left that could claim another name, so one walk through all names finds every one.
        free_buckets(directory, id).await?;
        let seen = cell.since;
        let to = CellState::Dismantling { forget: false };
        let note = "wrote off the cell's accounts and buckets; removing its remaining machines and files".to_owned();
        match directory.propose(Command::AdvanceCell { cell: id.clone(), seen, to, note }).await {
            Ok(_) => {
                FailPoint::CellStepRecorded.pass();
                tracing::info!(cell = %id, "cell written off");
            }
            // Another leader was faster.
            Err(DirectoryError::Refused(Refusal::CellMoved { .. })) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn remove_accounts(directory: &Directory, id: &CellId) -> Result<(), DirectoryError> {
    let mut after = None;
    loop {
        let batch = read::accounts_after(&directory.view().await?, after, WRITE_OFF_SCAN)?;
        let Some((last, _)) = batch.last() else { return Ok(()) };
        after = Some(*last);
        let here = batch.iter().filter(|(_, record)| record.cell == *id).map(|(account, _)| *account);
        for some in here.collect::<Vec<_>>().chunks(WRITE_OFF_ACCOUNTS) {
            let cell = id.clone();
            let accounts = some.iter().copied().collect();
            let command: Proposal = if directory.replica().version() >= format::V12 {
                DisasterCommand::WriteOffAccounts { cell, accounts }.into()
            } else {
                Command::WriteOffAccounts { cell, accounts }.into()
            };
            directory.propose(command).await?;
            FailPoint::CellStepRecorded.pass();
        }
    }
}

async fn free_buckets(directory: &Directory, id: &CellId) -> Result<(), DirectoryError> {
    let mut after = String::new();
    loop {
        let view = directory.view().await?;
        let batch = crate::recovery::read::owners_after(&view, &after, WRITE_OFF_SCAN)?;
        let Some((last, _)) = batch.last() else { return Ok(()) };
        after.clone_from(last);
        let mut buckets = BTreeSet::new();
        for (name, account) in batch {
            if read::written_off(&view, account)?.is_some_and(|record| record.cell == *id) {
                buckets.insert(name);
            }
        }
        drop(view);
        if !buckets.is_empty() {
            directory.propose(Command::WriteOffBuckets { cell: id.clone(), buckets }).await?;
            FailPoint::CellStepRecorded.pass();
        }
    }
}
