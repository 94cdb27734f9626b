//! openraft's state machine: applies committed entries to the state store, one write per batch.
//!
//! The commands of a batch run in order on an [`Overlay`], so each sees the changes of the earlier ones. Outcomes are returned only after the write. An error
//! here stops this node, because going on would make it diverge. Must not know what commands mean.

use crate::{
    digests,
    limits::{APPLY_BYTES_MAX, APPLY_ENTRIES_MAX, APPLY_HERE_BYTES_MAX, APPLY_HERE_ENTRIES_MAX},
    log::payload_bytes,
    machine::{Machine, StoreError},
    snapshot::{Checkpoints, Saved},
    store::{Overlay, Stall, Store},
    types::{Entry, LogId, Outcome, SnapshotMeta, StoredMembership, TypeConfig},
    version::{self, Raise},
};
use bulkhead_service::{env::Tasks, fail_point::FailPoint};
use futures::{Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
    type_config::alias::SnapshotOf,
};
use std::{io, sync::Arc};

/// The state store as openraft's state machine.
pub(crate) struct StateMachine {
    pub store: Arc<Store>,
    pub machine: Arc<dyn Machine>,
    pub checkpoints: Arc<Checkpoints>,
    pub tasks: Tasks,
}

/// Takes one checkpoint.
pub(crate) struct Builder {
    store: Arc<Store>,
    checkpoints: Arc<Checkpoints>,
    tasks: Tasks,
}

impl StateMachine {
    /// Applies a batch. A small one is applied here, because waking another thread costs more than the work, unless the store has to wait for its disk.
    async fn apply_batch(&self, batch: Vec<Entry>) -> io::Result<Vec<Outcome>> {
        let bytes: usize = batch.iter().map(|entry| payload_bytes(&entry.payload)).sum();
        let is_small = batch.len() <= APPLY_HERE_ENTRIES_MAX && bytes <= APPLY_HERE_BYTES_MAX;
        // In a simulation every write takes simulated time.
        if is_small && self.tasks.simulated().is_none() {
            let applied = apply_batch(&self.store, &*self.machine, &batch, Stall::Refuse).map_err(io::Error::other)?;
            if let Some(outcomes) = applied {
                return Ok(outcomes);
            }
        }
        let store = Arc::clone(&self.store);
        let machine = Arc::clone(&self.machine);
        let applied = blocking(&self.tasks, move || apply_batch(&store, &*machine, &batch, Stall::Wait)).await?;
        applied.ok_or_else(|| io::Error::other("the state store refused a write that may wait"))
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Arc<Saved>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let store = Arc::clone(&self.store);
        let state = blocking(&self.tasks, move || store.database().applied()).await?;
        Ok((state.last, state.membership))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        // The last `next_batch` polls the stream again after its end.
        let mut entries = entries.fuse();
        loop {
            let (batch, responders) = next_batch(&mut entries).await?;
            let Some(last) = batch.last().map(|entry| entry.log_id) else { return Ok(()) };
            metrics::histogram!("bulkhead_replica_apply_batch_entries").record(count(batch.len()));
            let outcomes = self.apply_batch(batch).await?;
            FailPoint::StateWritten.pass();
            self.store.announce(&last);
            for (responder, outcome) in responders.into_iter().zip(outcomes) {
                if let Some(responder) = responder {
                    responder.send(outcome);
                }
            }
        }
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            store: Arc::clone(&self.store),
            checkpoints: Arc::clone(&self.checkpoints),
            tasks: self.tasks.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, from: Arc<Saved>) -> Result<(), io::Error> {
        let store = Arc::clone(&self.store);
        let checkpoints = Arc::clone(&self.checkpoints);
        let last = meta.last_log_id;
        let newest = self.machine.newest_format();
        blocking(&self.tasks, move || {
            version::check(from.applied().version, newest)?;
            let database = store.replace(&from.database(), last.as_ref())?;
            checkpoints.take(&database, store.families()).map(drop)
        })
        .await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, Arc<Saved>>>, io::Error> {
        Ok(self.checkpoints.current().map(snapshot))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Arc<Saved>;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, Arc<Saved>>, io::Error> {
        let store = Arc::clone(&self.store);
        let checkpoints = Arc::clone(&self.checkpoints);
        let take = move || {
            let saved = checkpoints.take(&store.database(), store.families())?;
            // Once this returns the log may be purged up to here. Syncing now spares log writes the wait for it then.
            saved.applied().last.as_ref().map_or(Ok(()), |last| store.harden(last))?;
            Ok(saved)
        };
        blocking(&self.tasks, take).await.map(snapshot)
    }
}

fn snapshot(saved: Arc<Saved>) -> SnapshotOf<TypeConfig, Arc<Saved>> {
    openraft::Snapshot { meta: saved.meta(), snapshot: saved }
}

type Responder = Option<ApplyResponder<TypeConfig>>;

/// The next entries, up to the limits of one batch.
async fn next_batch<Strm>(entries: &mut Strm) -> Result<(Vec<Entry>, Vec<Responder>), io::Error>
where
    Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin,
{
    let mut batch = Vec::new();
    let mut responders = Vec::new();
    let mut bytes = 0;
    while batch.len() < APPLY_ENTRIES_MAX && bytes < APPLY_BYTES_MAX {
        let Some(item) = entries.next().await else { break };
        let (entry, responder) = item?;
        bytes += payload_bytes(&entry.payload);
        batch.push(entry);
        responders.push(responder);
    }
    Ok((batch, responders))
}

/// Runs the commands of a batch in order and writes all their changes at once. Returns one outcome per entry, or `None` if nothing was written because the
/// store would have to wait and `stall` forbids it.
pub(crate) fn apply_batch(
    store: &Store,
    machine: &dyn Machine,
    entries: &[Entry],
    stall: Stall,
) -> Result<Option<Vec<Outcome>>, StoreError> {
    let database = &*store.database();
    let mut overlay = Overlay::new(database);
    let mut outcomes = Vec::with_capacity(entries.len());
    let mut last = None;
    let mut membership = None;
    let mut version = None;
    let mut changes = vec![0; entries.len()];
    for (entry, digest) in entries.iter().zip(&mut changes) {
        last = Some(entry.log_id);
        outcomes.push(match &entry.payload {
            EntryPayload::Blank => Outcome::default(),
            EntryPayload::Membership(new) => {
                membership = Some(StoredMembership::new(Some(entry.log_id), new.clone()));
                Outcome::default()
            }
            EntryPayload::Normal(command) if let Some(raise) = Raise::decode(&command.0)? => {
                let now = match &membership {
                    Some(new) => StoredMembership::clone(new),
                    None => database.applied()?.membership,
                };
                let raised = raise.decide(store.version(), now.membership().nodes().map(|(id, _)| *id));
                version::check(raised, machine.newest_format())?;
                version = Some(raised.max(version.unwrap_or_default()));
                Outcome::default()
            }
            EntryPayload::Normal(command) => {
                let applied = machine.apply_at_version(version.unwrap_or(store.version()), &overlay, &command.0)?;
                *digest = digests::of_entry(&applied.mutations);
                overlay.add(applied.mutations);
                Outcome(applied.outcome)
            }
        });
    }
    // Nearly every command changes the same few rows of totals. Only their last values are written.
    let mut write = database.batch();
    for (family, keys) in overlay.deleted_ranges() {
        database.delete_range(&mut write, *family, keys)?;
    }
    for (family, key, value) in overlay.rows() {
        match value {
            Some(value) => database.put(&mut write, family, key, value)?,
            None => database.delete(&mut write, family, key)?,
        }
    }
    if let Some(last) = last
        && !database.commit(write, &last, membership.as_ref(), version, stall)?
    {
        return Ok(None);
    }
    if let Some(version) = version {
        store.raised(version);
    }
    for observer in store.observers.read().iter() {
        if overlay.deleted_ranges().is_empty() {
            observer.written(&mut overlay.rows());
        } else {
            observer.replaced();
        }
    }
    let mut digests = store.digests.lock();
    entries.iter().zip(changes).for_each(|(entry, digest)| digests.add(entry.log_id.index, digest));
    Ok(Some(outcomes))
}

/// Runs disk work on a thread that may block.
async fn blocking<T: Send + 'static>(
    tasks: &Tasks,
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> io::Result<T> {
    tasks.blocking(work).await.map_err(io::Error::other)?.map_err(io::Error::other)
}

fn count(n: usize) -> f64 {
    u32::try_from(n).map_or(f64::INFINITY, f64::from)
}
