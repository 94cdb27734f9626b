//! Opens a node's chunk store on the disks that its configuration lists, and those that operators have added.

use crate::{config::Config, node::SimulatedDisks};
use bulkhead_cell_admin::disks::SavedDiskChanges;
use bulkhead_cell_chunks::{ChunkDirectories, DiskFactory, LocalStore, LocalStoreConfig, OpenError};
use bulkhead_service::Env;
use std::{io, path::Path, sync::Arc};

/// Scales the chunk store of a standalone node to the file system that holds `data_dir`.
pub(crate) fn scale_to_disk(store_config: LocalStoreConfig, data_dir: &Path) -> io::Result<LocalStoreConfig> {
    let stat = rustix::fs::statvfs(data_dir)?;
    let [total_bytes, free_bytes] = [stat.f_blocks, stat.f_bavail].map(|blocks| blocks.saturating_mul(stat.f_frsize));
    Ok(store_config.scaled_to_shared_disk(total_bytes, free_bytes))
}

fn chunk_directories(config: &Config) -> Result<ChunkDirectories, OpenError> {
    let unreadable_error = |source| OpenError::Io { operation: "listing the disks", source };
    let additional_dirs =
        SavedDiskChanges::load(&config.file.data).map_err(unreadable_error)?.apply_to(&config.file.disks);
    let first_accepts_writes = additional_dirs.is_empty() || !config.blueprint.has_index_disk();
    Ok(ChunkDirectories {
        first_dir: config.file.data.join("chunks"),
        additional_dirs,
        first_dir_accepts_writes: first_accepts_writes,
    })
}

pub(crate) async fn open(config: &Config, store_config: LocalStoreConfig, env: &Env) -> Result<LocalStore, OpenError> {
    LocalStore::open_directories(store_config, chunk_directories(config)?, env).await
}

pub(crate) async fn open_simulated(
    config: &Config,
    store_config: LocalStoreConfig,
    disks: SimulatedDisks,
    env: &Env,
) -> Result<LocalStore, OpenError> {
    let Some(open_additional_disk) = disks.disk_opener else {
        return LocalStore::open(store_config, disks.chunk_disk, env).await;
    };
    let chunk_directories = chunk_directories(config)?;
    let first_dir = chunk_directories.first_dir.clone();
    let opener: DiskFactory =
        Arc::new(move |dir| if dir == first_dir { Arc::clone(&disks.chunk_disk) } else { open_additional_disk(dir) });
    LocalStore::open_disks(store_config, chunk_directories, opener, env).await
}
