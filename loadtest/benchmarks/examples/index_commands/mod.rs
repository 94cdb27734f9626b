//! Opens the index of one node and applies commands to it, for the benchmarks that run without Raft.

use bulkhead_cell_index::{
    apply::IndexStateMachine,
    command::{CommandEnvelope, CommandResponse, Outcome},
    format,
};
use bulkhead_model::Blueprint;
use bulkhead_raft_store::{ResourceLimits, unreplicated::UnreplicatedStore};
use std::{path::Path, sync::Arc};

/// Opens the index in `dir` with the capacity and sizes of a blueprint.
pub fn open(dir: &Path, blueprint: &Blueprint, resources: ResourceLimits) -> anyhow::Result<UnreplicatedStore> {
    let machine = Arc::new(IndexStateMachine::new(blueprint.capacity.clone()).with_erasure(blueprint.erasure_config()));
    let cache_bytes = usize::try_from(blueprint.sizes.index_cache_bytes)?;
    Ok(UnreplicatedStore::open(dir, machine, cache_bytes, resources, blueprint.sizes.checkpoint_log_bytes)?)
}

/// Applies commands as one batch. Fails if any command is rejected.
pub fn apply(
    store: &mut UnreplicatedStore,
    envelopes: impl Iterator<Item = CommandEnvelope>,
) -> anyhow::Result<Vec<CommandResponse>> {
    let outcomes = store.apply(envelopes.map(|envelope| format::encode(&envelope).into()))?;
    outcomes.iter().map(|outcome| Ok(format::decode::<Outcome>(outcome)??)).collect()
}
