//! openraft's state machine: applies committed entries to the state store, one write per batch.
//!
//! The commands of a batch run in order on an [`Overlay`], so each sees the changes of the earlier ones. Outcomes are
//! returned only after the write. An error here stops Raft on this node, because continuing would make it diverge. This
//! module must treat commands as opaque.

use crate::{
    format_version::{self, RaiseFormatVersion},
    limits::{APPLY_BATCH_BYTES_MAX, APPLY_BATCH_ENTRIES_MAX, APPLY_INLINE_BYTES_MAX, APPLY_INLINE_ENTRIES_MAX},
    log::payload_bytes,
    machine::{StateMachine, StoreError},
    mutation_digests,
    snapshot::{Checkpoints, StoredCheckpoint},
    store::{Overlay, Store, WriteStallPolicy},
    types::{Entry, LogId, Outcome, SnapshotMeta, StoredMembership, TypeConfig, position_after},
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
pub(crate) struct StateMachineAdapter {
    pub store: Arc<Store>,
    pub machine: Arc<dyn StateMachine>,
    pub checkpoints: Arc<Checkpoints>,
    pub tasks: Tasks,
}

/// Creates one checkpoint, which openraft calls a snapshot.
pub(crate) struct CheckpointBuilder {
    store: Arc<Store>,
    checkpoints: Arc<Checkpoints>,
    tasks: Tasks,
}

impl StateMachineAdapter {
    /// Applies a batch. A small batch is applied on the current thread, because waking another thread costs more than
    /// the work, unless the store has to wait for its disk.
    async fn apply_batch(&self, batch: Vec<Entry>) -> io::Result<Vec<Outcome>> {
        let bytes: usize = batch.iter().map(|entry| payload_bytes(&entry.payload)).sum();
        let is_small = batch.len() <= APPLY_INLINE_ENTRIES_MAX && bytes <= APPLY_INLINE_BYTES_MAX;
        // Simulations never apply inline, so that every write runs as a blocking task and takes simulated time.
        if is_small && self.tasks.simulated_disk_delay().is_none() {
            let maybe_outcomes =
                apply_batch(&self.store, &*self.machine, &batch, WriteStallPolicy::Reject).map_err(io::Error::other)?;
            if let Some(outcomes) = maybe_outcomes {
                return Ok(outcomes);
            }
        }

        let store = Arc::clone(&self.store);
        let machine = Arc::clone(&self.machine);
        let maybe_outcomes =
            run_blocking(&self.tasks, move || apply_batch(&store, &*machine, &batch, WriteStallPolicy::Wait)).await?;
        maybe_outcomes.ok_or_else(|| io::Error::other("the state store refused a write that may wait"))
    }
}

impl RaftStateMachine<TypeConfig> for StateMachineAdapter {
    type SnapshotData = Arc<StoredCheckpoint>;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let store = Arc::clone(&self.store);
        let state = run_blocking(&self.tasks, move || store.database().applied_state()).await?;
        Ok((state.last_log_id, state.membership))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        // Fuse the stream, because the final call of `next_batch` polls it again after it has ended.
        let mut entries = entries.fuse();
        loop {
            let (batch, responders) = next_batch(&mut entries, self.store.next_requested_position()).await?;
            let Some(last_log_id) = batch.last().map(|entry| entry.log_id) else { return Ok(()) };
            metrics::histogram!("bulkhead_replica_apply_batch_entries").record(count_as_f64(batch.len()));

            let outcomes = self.apply_batch(batch).await?;
            FailPoint::StateWritten.hit();
            self.store.publish_applied(&last_log_id);
            for (responder, outcome) in responders.into_iter().zip(outcomes) {
                if let Some(responder) = responder {
                    responder.send(outcome);
                }
            }
        }
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        CheckpointBuilder {
            store: Arc::clone(&self.store),
            checkpoints: Arc::clone(&self.checkpoints),
            tasks: self.tasks.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        checkpoint: Arc<StoredCheckpoint>,
    ) -> Result<(), io::Error> {
        let store = Arc::clone(&self.store);
        let checkpoints = Arc::clone(&self.checkpoints);
        let last_log_id = meta.last_log_id;
        let newest_format = self.machine.newest_format();
        run_blocking(&self.tasks, move || {
            format_version::check_readable(checkpoint.applied_state().format_version, newest_format)?;
            let database = store.install_checkpoint(&checkpoint.database_dir(), last_log_id.as_ref())?;
            checkpoints.create(&database, store.families()).map(drop)
        })
        .await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, Arc<StoredCheckpoint>>>, io::Error> {
        Ok(self.checkpoints.current().map(to_raft_snapshot))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for CheckpointBuilder {
    type SnapshotData = Arc<StoredCheckpoint>;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, Arc<StoredCheckpoint>>, io::Error> {
        let store = Arc::clone(&self.store);
        let checkpoints = Arc::clone(&self.checkpoints);
        let take_checkpoint = move || {
            let checkpoint = checkpoints.create(&store.database(), store.families())?;
            // Once this function returns, the log may be purged up to the checkpoint's last entry. A purge first
            // requires a sync of the state. Syncing now means that log writes do not have to wait for it later.
            checkpoint.applied_state().last_log_id.as_ref().map_or(Ok(()), |last| store.make_durable(last))?;
            Ok(checkpoint)
        };

        run_blocking(&self.tasks, take_checkpoint).await.map(to_raft_snapshot)
    }
}

fn to_raft_snapshot(checkpoint: Arc<StoredCheckpoint>) -> SnapshotOf<TypeConfig, Arc<StoredCheckpoint>> {
    openraft::Snapshot { meta: checkpoint.meta(), snapshot: checkpoint }
}

type Responder = Option<ApplyResponder<TypeConfig>>;

/// Takes the next entries from the stream, up to the count and size limits of one batch, and up to `end_position`.
async fn next_batch<Strm>(
    entries: &mut Strm,
    end_position: Option<u64>,
) -> Result<(Vec<Entry>, Vec<Responder>), io::Error>
where
    Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin,
{
    let mut batch = Vec::new();
    let mut responders = Vec::new();
    let mut bytes = 0;
    while batch.len() < APPLY_BATCH_ENTRIES_MAX && bytes < APPLY_BATCH_BYTES_MAX {
        let Some(item) = entries.next().await else { break };
        let (entry, responder) = item?;
        bytes += payload_bytes(&entry.payload);
        let is_last = end_position == Some(position_after(Some(&entry.log_id)));
        batch.push(entry);
        responders.push(responder);
        if is_last {
            break;
        }
    }

    Ok((batch, responders))
}

/// Runs the commands of a batch in order and writes all their changes at once. Returns one outcome per entry, or `None`
/// if nothing was written because the store would have to wait and `stall_policy` forbids that.
pub(crate) fn apply_batch(
    store: &Store,
    machine: &dyn StateMachine,
    entries: &[Entry],
    stall_policy: WriteStallPolicy,
) -> Result<Option<Vec<Outcome>>, StoreError> {
    let database = &*store.database();
    let mut overlay = Overlay::new(database);
    let mut outcomes = Vec::with_capacity(entries.len());
    let mut last_log_id = None;
    let mut membership = None;
    let mut raised_format_version = None;
    let mut entry_digests = vec![0; entries.len()];

    for (entry, digest) in entries.iter().zip(&mut entry_digests) {
        last_log_id = Some(entry.log_id);
        outcomes.push(match &entry.payload {
            EntryPayload::Blank => Outcome::default(),
            EntryPayload::Membership(new_membership) => {
                membership = Some(StoredMembership::new(Some(entry.log_id), new_membership.clone()));
                Outcome::default()
            }
            EntryPayload::Normal(command) if let Some(raise_command) = RaiseFormatVersion::decode(&command.0)? => {
                let current_membership = match &membership {
                    Some(new_membership) => StoredMembership::clone(new_membership),
                    None => database.applied_state()?.membership,
                };

                let new_format_version = raise_command.resulting_version(
                    store.format_version(),
                    current_membership.membership().nodes().map(|(id, _)| *id),
                );
                format_version::check_readable(new_format_version, machine.newest_format())?;
                raised_format_version = Some(new_format_version.max(raised_format_version.unwrap_or_default()));
                Outcome::default()
            }
            EntryPayload::Normal(command) => {
                let apply_output = machine.apply_at_version(
                    raised_format_version.unwrap_or(store.format_version()),
                    &overlay,
                    &command.0,
                );
                let apply_output = apply_output.inspect_err(|_| store.record_failed_command())?;
                *digest = mutation_digests::entry_digest(&apply_output.mutations);
                overlay.add(apply_output.mutations);
                Outcome(apply_output.outcome)
            }
        });
    }

    // Write only the final value of each row, because nearly every command changes the same few counter rows.
    let mut write_batch = database.new_batch();
    store.add_pending_time(database, &mut write_batch)?;
    for (family, keys) in overlay.deleted_ranges() {
        database.delete_range(&mut write_batch, *family, keys)?;
    }

    for (family, key, value) in overlay.changed_rows() {
        match value {
            Some(value) => database.put(&mut write_batch, family, key, value)?,
            None => database.delete(&mut write_batch, family, key)?,
        }
    }

    if let Some(last_log_id) = last_log_id
        && !database.commit(write_batch, &last_log_id, membership.as_ref(), raised_format_version, stall_policy)?
    {
        return Ok(None);
    }

    if let Some(raised_format_version) = raised_format_version {
        store.record_format_version(raised_format_version);
    }

    for observer in store.observers.read().iter() {
        if overlay.deleted_ranges().is_empty() {
            observer.on_rows_written(&mut overlay.changed_rows());
        } else {
            observer.on_state_replaced();
        }
    }

    let mut digests = store.mutation_digests.lock();
    entries.iter().zip(entry_digests).for_each(|(entry, digest)| digests.add(entry.log_id.index, digest));
    Ok(Some(outcomes))
}

/// Runs disk work on a thread that may block.
async fn run_blocking<T: Send + 'static>(
    tasks: &Tasks,
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> io::Result<T> {
    tasks.run_blocking_work(work).await.map_err(io::Error::other)?.map_err(io::Error::other)
}

fn count_as_f64(n: usize) -> f64 {
    u32::try_from(n).map_or(f64::INFINITY, f64::from)
}
