//! Opens a node's chunk store on the disks that its configuration lists, and those that operators have added.

use crate::{config::Config, node::SimulatedDisks};
use bulkhead_cell_admin::disks::SavedDisks;
use bulkhead_cell_chunks::{Directories, LocalConfig, LocalStore, OpenError, Opener};
use bulkhead_service::Env;
use std::sync::Arc;

fn directories(config: &Config) -> Result<Directories, OpenError> {
    let unreadable_error = |source| OpenError::Io { operation: "listing the disks", source };
    let additional_dirs = SavedDisks::load(&config.file.data).map_err(unreadable_error)?.applied_to(&config.file.disks);
    let chunks_on_first = additional_dirs.is_empty() || !config.blueprint.has_index_disk();
    Ok(Directories {
        first: config.file.data.join("chunks"),
        additional: additional_dirs,
        writes_to_first: chunks_on_first,
    })
}

pub(crate) async fn open(config: &Config, store_config: LocalConfig, env: &Env) -> Result<LocalStore, OpenError> {
    LocalStore::open_directories(store_config, directories(config)?, env).await
}

pub(crate) async fn open_simulated(
    config: &Config,
    store_config: LocalConfig,
    disks: SimulatedDisks,
    env: &Env,
) -> Result<LocalStore, OpenError> {
    let Some(open_additional) = disks.additional else {
        return LocalStore::open(store_config, disks.chunks, env).await;
    };
    let directories = directories(config)?;
    let first_dir = directories.first.clone();
    let opener: Opener =
        Arc::new(move |dir| if dir == first_dir { Arc::clone(&disks.chunks) } else { open_additional(dir) });
    LocalStore::open_disks(store_config, directories, opener, env).await
}
