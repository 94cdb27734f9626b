//! Opens a node's chunk store on the disks that its configuration lists, and those that operators have added.

use crate::{config::Config, node::SimulatedDisks};
use bulkhead_cell_admin::disks::SavedDisks;
use bulkhead_cell_chunks::{Directories, LocalConfig, LocalStore, OpenError, Opener};
use bulkhead_service::Env;
use std::sync::Arc;

fn directories(config: &Config) -> Result<Directories, OpenError> {
    let unreadable = |source| OpenError::Io { what: "listing the disks", source };
    let further = SavedDisks::load(&config.file.data).map_err(unreadable)?.applied_to(&config.file.disks);
    let chunks_on_first = further.is_empty() || !config.blueprint.has_index_disk();
    Ok(Directories { first: config.file.data.join("chunks"), further, chunks_on_first })
}

pub(crate) async fn open(config: &Config, local: LocalConfig, env: &Env) -> Result<LocalStore, OpenError> {
    LocalStore::open_directories(local, directories(config)?, env).await
}

pub(crate) async fn simulate(
    config: &Config,
    local: LocalConfig,
    disks: SimulatedDisks,
    env: &Env,
) -> Result<LocalStore, OpenError> {
    let Some(further) = disks.further else { return LocalStore::open(local, disks.chunks, env).await };
    let directories = directories(config)?;
    let first = directories.first.clone();
    let opener: Opener = Arc::new(move |dir| if dir == first { Arc::clone(&disks.chunks) } else { further(dir) });
    LocalStore::open_disks(local, directories, opener, env).await
}
