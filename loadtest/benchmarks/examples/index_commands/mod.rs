//! Applies commands to the index of one node, for the benchmarks that run without Raft.

use bulkhead_cell_index::{
    command::{CommandEnvelope, CommandResponse, Outcome},
    format,
};
use bulkhead_raft_store::unreplicated::UnreplicatedStore;

/// Applies commands as one batch. Fails if any command is rejected.
pub fn apply(
    store: &mut UnreplicatedStore,
    envelopes: impl Iterator<Item = CommandEnvelope>,
) -> anyhow::Result<Vec<CommandResponse>> {
    let outcomes = store.apply(envelopes.map(|envelope| format::encode(&envelope).into()))?;
    outcomes.iter().map(|outcome| Ok(format::decode::<Outcome>(outcome)??)).collect()
}
