//! Reads the state of a node that a [recovery](crate::recovery) has expelled from its Raft group.
//!
//! A write is acknowledged before the followers learn that it is committed, so an expelled node may hold acknowledged
//! writes that it has not applied. The rest of its log is therefore applied too. That is done only in memory, because
//! the node may later rejoin its old group, whose leader may replace those entries.

use crate::{
    format_version::{self, RaiseFormatVersion},
    handle::{ReadError, Replica},
    machine::{StateMachine, StoreError},
    store::{AppliedState, Overlay, OwnedOverlay, SharedState},
    types::{Entry, position_after},
};
use futures::future::BoxFuture;
use openraft::{
    EntryPayload,
    storage::{RaftLogReader as _, RaftLogStorage as _},
};
use std::sync::Arc;

impl Replica {
    /// Whether this node knows that a recovery has expelled it.
    pub fn is_expelled(&self) -> bool {
        self.inner.peer_rpc.expelled_nodes.contains_self()
    }

    /// Returns the state that results from applying this node's whole log, including entries that may not have been
    /// committed.
    ///
    /// # Errors
    /// Fails if this node is not expelled, or if its state or log cannot be read.
    pub fn state_with_whole_log_applied(&self) -> BoxFuture<'_, Result<SharedState, ReadError>> {
        Box::pin(async move {
            if !self.is_expelled() {
                return Err(read_error("this node has not been expelled"));
            }
            if let Some(damage) = self.damage_reason() {
                return Err(read_error(format!("this node's index is damaged: {damage}")));
            }

            let store = Arc::clone(&self.inner.store);
            let read_state = move || {
                Ok::<_, StoreError>((
                    store.database().applied_state()?,
                    store.view(),
                    store.database().applied_state()?,
                ))
            };
            let tasks = &self.inner.env.tasks;
            let (applied, view, applied_after) =
                tasks.run_blocking_work(read_state).await.map_err(read_error)?.map_err(read_error)?;
            if applied != applied_after {
                return Err(read_error("this node is still applying its log"));
            }

            let entries = self.entries_from(position_after(applied.last_log_id.as_ref())).await?;
            let machine = Arc::clone(&self.inner.format_gate.machine);
            let build =
                move || OwnedOverlay::build(view, |overlay| apply_to_overlay(overlay, &*machine, &applied, &entries));
            let state: SharedState =
                Arc::new(tasks.run_blocking_work(build).await.map_err(read_error)?.map_err(read_error)?);
            Ok(state)
        })
    }

    async fn entries_from(&self, start: u64) -> Result<Vec<Entry>, ReadError> {
        let mut log = self.inner.log.clone();
        let end = position_after(log.get_log_state().await.map_err(read_error)?.last_log_id.as_ref());
        if end <= start {
            return Ok(Vec::new());
        }

        let entries = log.try_get_log_entries(start..end).await.map_err(read_error)?;
        if !entries.iter().map(|entry| entry.log_id.index).eq(start..end) {
            return Err(read_error(format!("this node's log lacks some of the entries from {start} on")));
        }
        Ok(entries)
    }
}

fn apply_to_overlay(
    overlay: &mut Overlay<'_>,
    machine: &dyn StateMachine,
    applied: &AppliedState,
    entries: &[Entry],
) -> Result<(), StoreError> {
    let mut format_version = applied.format_version;
    let mut membership = applied.membership.membership();
    for entry in entries {
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(new) => membership = new,
            EntryPayload::Normal(command) if let Some(raise_command) = RaiseFormatVersion::decode(&command.0)? => {
                format_version = format_version
                    .max(raise_command.resulting_version(format_version, membership.nodes().map(|(id, _)| *id)));
                format_version::check_readable(format_version, machine.newest_format())?;
            }
            EntryPayload::Normal(command) => {
                let mutations = machine.apply_at_version(format_version, &*overlay, &command.0)?.mutations;
                overlay.add(mutations);
            }
        }
    }

    Ok(())
}

fn read_error(reason: impl ToString) -> ReadError {
    ReadError(reason.to_string())
}
