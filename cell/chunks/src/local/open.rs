//! Opens the disks of a node concurrently.

use super::{DiskSet, LocalStore, LocalStoreConfig, monitor};
use crate::{
    DiskStore, OpenError,
    disk::{Disk, ExtentSymlinks, LinkedDisk, RealDisk, SlowDisk, is_out_of_file_descriptors},
    format::{PAGE_BYTES, footer_bytes, record_bytes},
};
use bulkhead_cell_limits::{CHUNK_BYTES_MAX, DEFAULT_LATENCY_OBJECTIVE};
use bulkhead_service::Env;
use futures::future::BoxFuture;
use std::{
    io,
    path::{Path, PathBuf, absolute},
    sync::{Arc, atomic::Ordering::SeqCst},
};

/// A function that creates the [`Disk`] for a directory. It must not block, so the first I/O happens later, in
/// [`Disk::attach`].
pub type DiskFactory = Arc<dyn Fn(&Path) -> Arc<dyn Disk> + Send + Sync>;

/// The chunk directories of a node, one on each disk.
#[derive(Debug, Clone)]
pub struct ChunkDirectories {
    /// The directory on the first disk, which also holds the node's metadata index.
    pub first_dir: PathBuf,
    pub additional_dirs: Vec<PathBuf>,
    /// Whether the first directory gets new chunks. Its existing chunks are served in any case.
    pub first_dir_accepts_writes: bool,
}

impl LocalStore {
    /// Opens a store with one fixed disk, which has no monitor task and is never taken out of service.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(config: LocalStoreConfig, disk: Arc<dyn Disk>, env: &Env) -> BoxFuture<'_, Result<Self, OpenError>> {
        Box::pin(async move {
            let disk_set = DiskSet::new(config, None, None, env)?;
            let disk = DiskStore::new(&disk_set, Path::new("chunks"), disk, true);
            disk.open(false).await?;
            disk.components.health.set_outage_if(|_| true, None);
            disk_set.disks.store(Arc::new(vec![disk]));
            Ok(Self { disk_set })
        })
    }

    /// Opens the disks that `disk_factory` returns. An additional disk that fails or hangs is initially out of service.
    ///
    /// # Errors
    /// Fails if the first disk cannot be opened, if any disk has extents of another node or a newer build, or if the
    /// process cannot open enough files.
    pub async fn open_disks(
        config: LocalStoreConfig,
        directories: ChunkDirectories,
        disk_factory: DiskFactory,
        env: &Env,
    ) -> Result<Self, OpenError> {
        let disk_set = DiskSet::new(config, Some(Arc::clone(&disk_factory)), None, env)?;
        Self { disk_set }.open_and_monitor_disks(directories, Vec::new(), &disk_factory).await
    }

    /// Opens directories on the real file system. A directory that is no longer in `directories` but still has extents
    /// of this node is opened too, but gets no new chunks.
    ///
    /// # Errors
    /// Fails in the same cases as [`LocalStore::open_disks`].
    pub async fn open_directories(
        config: LocalStoreConfig,
        directories: ChunkDirectories,
        env: &Env,
    ) -> Result<Self, OpenError> {
        let open_error = |source| OpenError::Io { operation: "opening", source };
        let additional_dirs =
            directories.additional_dirs.iter().map(absolute).collect::<io::Result<_>>().map_err(open_error)?;
        let first_dir = absolute(&directories.first_dir).map_err(open_error)?;
        let dir = first_dir.clone();
        let rng = env.rng.clone();
        let open_task = env
            .tasks
            .run_blocking_work(move || Ok((RealDisk::open(&dir)?, ExtentSymlinks::open(dir, config.node, rng)?)));
        let (first_disk, (extent_symlinks, symlink_target_dirs)) =
            open_task.await.map_err(io::Error::other).flatten().map_err(open_error)?;
        let extent_symlinks = Arc::new(extent_symlinks);
        let disk_factory =
            real_disk_factory(first_dir.clone(), Arc::new(first_disk), Arc::clone(&extent_symlinks), env.clone());
        let disk_set = DiskSet::new(config, Some(Arc::clone(&disk_factory)), Some(extent_symlinks), env)?;
        Self { disk_set }
            .open_and_monitor_disks(
                ChunkDirectories { first_dir, additional_dirs, ..directories },
                symlink_target_dirs,
                &disk_factory,
            )
            .await
    }

    fn open_and_monitor_disks(
        self,
        directories: ChunkDirectories,
        symlink_target_dirs: Vec<PathBuf>,
        disk_factory: &DiskFactory,
    ) -> BoxFuture<'_, Result<Self, OpenError>> {
        Box::pin(async move {
            let ChunkDirectories { first_dir, additional_dirs, first_dir_accepts_writes } = directories;
            let mut disks =
                vec![DiskStore::new(&self.disk_set, &first_dir, disk_factory(&first_dir), first_dir_accepts_writes)];
            for path in additional_dirs.iter().chain(&symlink_target_dirs) {
                if disks.iter().all(|disk| disk.path() != path) {
                    disks.push(DiskStore::new(
                        &self.disk_set,
                        path,
                        disk_factory(path),
                        additional_dirs.contains(path),
                    ));
                }
            }

            self.disk_set.disks.store(Arc::new(disks.clone()));
            let open_results: Vec<_> = disks.iter().map(|disk| monitor::start(disk, false)).collect();
            for (position, open_result) in open_results.into_iter().enumerate() {
                // Ignore an I/O error on an additional disk, because the node can start without that disk. The disk's
                // monitor has already logged the error.
                match open_result.await {
                    Ok(Err(OpenError::Io { source, .. })) if position > 0 && !is_out_of_file_descriptors(&source) => {}
                    Ok(Err(error)) => {
                        self.shutdown().await;
                        return Err(error);
                    }
                    Ok(Ok(())) | Err(_) => {}
                }
            }

            self.disk_set.census_request_count.store(0, SeqCst);
            Ok(self)
        })
    }
}

fn real_disk_factory(
    first_dir: PathBuf,
    first_disk: Arc<dyn Disk>,
    extent_symlinks: Arc<ExtentSymlinks>,
    env: Env,
) -> DiskFactory {
    Arc::new(move |dir| {
        let disk = if dir == first_dir {
            Arc::clone(&first_disk)
        } else {
            Arc::new(LinkedDisk::new(dir, Arc::clone(&extent_symlinks)))
        };
        Arc::new(SlowDisk::with_registered_simulator(disk, dir, &env))
    })
}

impl DiskSet {
    fn new(
        config: LocalStoreConfig,
        disk_factory: Option<DiskFactory>,
        extent_symlinks: Option<Arc<ExtentSymlinks>>,
        env: &Env,
    ) -> Result<Arc<Self>, OpenError> {
        let chunk_bytes = config.chunk_bytes.clamp(1, CHUNK_BYTES_MAX);
        let required_bytes = PAGE_BYTES + record_bytes(chunk_bytes) + footer_bytes(1);
        if config.extent_bytes < required_bytes || chunk_bytes != config.chunk_bytes {
            return Err(OpenError::ExtentTooSmall {
                extent: config.extent_bytes,
                needed: required_bytes,
                chunk: config.chunk_bytes,
            });
        }

        Ok(Arc::new(Self {
            config,
            env: env.clone(),
            extent_id_allocator: extent_symlinks
                .as_ref()
                .map(|extent_symlinks| Arc::clone(&extent_symlinks.extent_id_allocator))
                .unwrap_or_default(),
            disk_factory,
            latency_objective: DEFAULT_LATENCY_OBJECTIVE.into(),
            extent_symlinks,
            disks: Default::default(),
            readable_removed_disks: Default::default(),
            previously_damaged_chunks: Default::default(),
            placement_lock: Default::default(),
            census_request_count: 0.into(),
            shard_reserve_bytes: 0.into(),
            is_stopping: false.into(),
        }))
    }
}
