//! Reads the state of a node that a [recovery](crate::recovery) has expelled.
//!
//! A write is acknowledged before the followers learn that it is committed, and an expelled node never learns that.
//! The rest of its log is therefore applied too, but only in memory: the node may form its old group again, whose
//! leader may replace those entries.

use crate::{
    handle::{ReadError, Replica},
    machine::{Machine, StoreError},
    store::{AppliedState, Overlay, OwnedOverlay, SharedState},
    types::{Entry, position},
    version::{self, Raise},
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
        self.parts.peers.expulsions.contains_self()
    }

    /// The state after all entries of this node's log, including those that may not have been committed.
    ///
    /// # Errors
    /// When this node is not expelled, or its state or its log cannot be read.
    pub fn expelled_state(&self) -> BoxFuture<'_, Result<SharedState, ReadError>> {
        Box::pin(async move {
            if !self.is_expelled() {
                return Err(failed("this node has not been expelled"));
            }
            if let Some(damage) = self.damage() {
                return Err(failed(format!("this node's index is damaged: {damage}")));
            }

            let store = Arc::clone(&self.parts.store);
            let read =
                move || Ok::<_, StoreError>((store.database().applied()?, store.view(), store.database().applied()?));
            let tasks = &self.parts.env.tasks;
            let (applied, view, applied_after) = tasks.blocking(read).await.map_err(failed)?.map_err(failed)?;
            if applied != applied_after {
                return Err(failed("this node is still applying its log"));
            }

            let entries = self.entries_from(position(applied.last.as_ref())).await?;
            let machine = Arc::clone(&self.parts.gate.machine);
            let build = move || OwnedOverlay::build(view, |overlay| apply(overlay, &*machine, &applied, &entries));
            let state: SharedState = Arc::new(tasks.blocking(build).await.map_err(failed)?.map_err(failed)?);
            Ok(state)
        })
    }

    async fn entries_from(&self, start: u64) -> Result<Vec<Entry>, ReadError> {
        let mut log = self.parts.log.clone();
        let end = position(log.get_log_state().await.map_err(failed)?.last_log_id.as_ref());
        if end <= start {
            return Ok(Vec::new());
        }

        let entries = log.try_get_log_entries(start..end).await.map_err(failed)?;
        if !entries.iter().map(|entry| entry.log_id.index).eq(start..end) {
            return Err(failed(format!("this node's log lacks some of the entries from {start} on")));
        }
        Ok(entries)
    }
}

fn apply(
    overlay: &mut Overlay<'_>,
    machine: &dyn Machine,
    applied: &AppliedState,
    entries: &[Entry],
) -> Result<(), StoreError> {
    let mut version = applied.version;
    let mut membership = applied.membership.membership();
    for entry in entries {
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(new) => membership = new,
            EntryPayload::Normal(command) if let Some(raise) = Raise::decode(&command.0)? => {
                version = version.max(raise.decide(version, membership.nodes().map(|(id, _)| *id)));
                version::check(version, machine.newest_format())?;
            }
            EntryPayload::Normal(command) => {
                let mutations = machine.apply_at_version(version, &*overlay, &command.0)?.mutations;
                overlay.add(mutations);
            }
        }
    }
    Ok(())
}

fn failed(why: impl ToString) -> ReadError {
    ReadError(why.to_string())
}
