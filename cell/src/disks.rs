//! Opens a node's chunk store on the disks that its configuration lists, and those that operators have added.

use crate::config::Config;
use bulkhead_cell_admin::disks::SavedDisks;
use bulkhead_cell_chunks::{Directories, LocalConfig, LocalStore, OpenError};
use bulkhead_service::Env;

fn directories(config: &Config) -> Result<Directories, OpenError> {
    let unreadable = |source| OpenError::Io { what: "listing the disks", source };
    let further = SavedDisks::load(&config.file.data).map_err(unreadable)?.applied_to(&config.file.disks);
    let chunks_on_first = further.is_empty() || !config.blueprint.has_index_disk();
    Ok(Directories { first: config.file.data.join("chunks"), further, chunks_on_first })
}

pub(crate) async fn open(config: &Config, local: LocalConfig, env: &Env) -> Result<LocalStore, OpenError> {
    LocalStore::open_directories(local, directories(config)?, env).await
}

#[cfg(debug_assertions)]
pub(crate) async fn simulate(
    config: &Config,
    local: LocalConfig,
    disks: crate::node::SimulatedDisks,
    env: &Env,
) -> Result<LocalStore, OpenError> {
    use bulkhead_cell_chunks::Opener;
    use std::sync::Arc;

    let Some(further) = disks.further else { return LocalStore::open(local, Arc::new(disks.chunks), env).await };
    let directories = directories(config)?;
    let first = directories.first.clone();
    let opener: Opener = Arc::new(move |dir| if dir == first { Arc::new(disks.chunks.clone()) } else { further(dir) });
    LocalStore::open_disks(local, directories, opener, env).await
}
