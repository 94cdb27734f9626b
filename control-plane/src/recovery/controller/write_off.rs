//! Completes the write-off of a lost cell: removes the cell's accounts, releases their bucket names, and then marks the
//! cell for dismantling.
//!
//! Each pass starts from the current state of the directory, so a new leader continues where the previous one stopped.

use crate::{
    context::{Context, controller::Controller},
    directory::{
        Directory, DirectoryError,
        command::{Command, DisasterRecoveryCommand, Rejection},
        read,
    },
    limits::{RECONCILE_INTERVAL, WRITE_OFF_ACCOUNTS_PER_COMMAND, WRITE_OFF_SCAN_BATCH},
};
use bulkhead_api::CellState;
use bulkhead_model::CellId;
use bulkhead_service::{fail_point::FailPoint, jobs::Job};
use std::{collections::BTreeSet, time::Duration};

/// The controller of write-offs.
pub struct WriteOffController(pub Context);

impl Job for WriteOffController {
    const NAME: &'static str = "write-offs";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let cx = &self.0;
        run_pass(&cx.directory).await.map(|()| RECONCILE_INTERVAL)
    }
}

impl Controller for WriteOffController {}

/// Finishes the write-off of every lost cell.
///
/// # Errors
/// Fails if the directory cannot be read or changed.
pub async fn run_pass(directory: &Directory) -> Result<(), DirectoryError> {
    directory.linearizable_view().await?;
    let cells = directory.local_cells()?;
    for (id, cell) in cells.iter().filter(|(_, cell)| cell.state == CellState::Lost) {
        remove_accounts(directory, id).await?;
        // No account is left that could claim another name, so a single scan of all names finds every one.
        release_bucket_names(directory, id).await?;

        let state_entered_at = cell.state_entered_at;
        let to = CellState::Dismantling { release_name: false };
        let note = "wrote off the cell's accounts and buckets; removing its remaining machines and files".to_owned();
        match directory
            .propose(Command::AdvanceCellState {
                cell: id.clone(),
                expected_state_entered_at: state_entered_at,
                to,
                progress_message: note,
            })
            .await
        {
            Ok(_) => {
                FailPoint::CellStepRecorded.hit();
                tracing::info!(cell = %id, "cell written off");
            }
            // A different leader of the control plane has already changed the cell's state.
            Err(DirectoryError::Rejected(Rejection::CellStateChanged { .. })) => {}
            Err(error) => return Err(error),
        }
    }

    Ok(())
}

async fn remove_accounts(directory: &Directory, id: &CellId) -> Result<(), DirectoryError> {
    let mut after = None;
    loop {
        let batch = read::accounts_after(&directory.linearizable_view().await?, after, WRITE_OFF_SCAN_BATCH)?;
        let Some((last_account, _)) = batch.last() else { return Ok(()) };
        after = Some(*last_account);

        let cell_accounts = batch.iter().filter(|(_, record)| record.cell == *id).map(|(account, _)| *account);
        for group in cell_accounts.collect::<Vec<_>>().chunks(WRITE_OFF_ACCOUNTS_PER_COMMAND) {
            let cell = id.clone();
            let accounts = group.iter().copied().collect();
            directory.propose(DisasterRecoveryCommand::WriteOffAccounts { cell, accounts }).await?;
            FailPoint::CellStepRecorded.hit();
        }
    }
}

async fn release_bucket_names(directory: &Directory, id: &CellId) -> Result<(), DirectoryError> {
    let mut after = String::new();
    loop {
        let view = directory.linearizable_view().await?;
        let batch = crate::recovery::read::bucket_owners_after(&view, &after, WRITE_OFF_SCAN_BATCH)?;
        let Some((last_bucket, _)) = batch.last() else { return Ok(()) };
        after.clone_from(last_bucket);

        let mut buckets = BTreeSet::new();
        for (name, account) in batch {
            if read::written_off_account(&view, account)?.is_some_and(|record| record.cell == *id) {
                buckets.insert(name);
            }
        }

        drop(view);
        if !buckets.is_empty() {
            directory.propose(Command::WriteOffBuckets { cell: id.clone(), buckets }).await?;
            FailPoint::CellStepRecorded.hit();
        }
    }
}
