//! Opens the disks of a node, all at the same time.

use super::{DiskSet, LocalConfig, LocalStore, monitor};
use crate::{
    DiskStore, OpenError,
    disk::{Disk, LinkedDisk, Links, RealDisk, SlowDisk, is_out_of_files},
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

/// Returns the disk that has a directory. Must not block: the first I/O is [`Disk::attach`].
pub type Opener = Arc<dyn Fn(&Path) -> Arc<dyn Disk> + Send + Sync>;

/// The chunk directories of a node, one on each disk.
#[derive(Debug, Clone)]
pub struct Directories {
    /// On the disk of the node's index.
    pub first: PathBuf,
    pub further: Vec<PathBuf>,
    /// Whether the first directory gets new chunks. Those that it has are served in any case.
    pub chunks_on_first: bool,
}

impl LocalStore {
    /// Opens a store of one fixed disk, which is not monitored and never taken out of service.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn open(config: LocalConfig, disk: Arc<dyn Disk>, env: &Env) -> BoxFuture<'_, Result<Self, OpenError>> {
        Box::pin(async move {
            let set = DiskSet::new(config, None, None, env)?;
            let disk = DiskStore::new(&set, Path::new("chunks"), disk, true);
            disk.open(false).await?;
            disk.parts.health.set_outage(|_| true, None);
            set.disks.store(Arc::new(vec![disk]));
            Ok(Self { set })
        })
    }

    /// Opens the disks that `opener` returns. A further disk that fails or hangs starts out of service.
    ///
    /// # Errors
    /// When the first disk cannot be opened, any disk has extents of another node or a newer build, or the process may
    /// not open enough files.
    pub async fn open_disks(
        config: LocalConfig,
        directories: Directories,
        opener: Opener,
        env: &Env,
    ) -> Result<Self, OpenError> {
        let set = DiskSet::new(config, Some(Arc::clone(&opener)), None, env)?;
        Self { set }.start(directories, Vec::new(), &opener).await
    }

    /// Opens real directories. One that has extents but is no longer listed is opened too, and gets no new chunks.
    ///
    /// # Errors
    /// As [`LocalStore::open_disks`].
    pub async fn open_directories(config: LocalConfig, directories: Directories, env: &Env) -> Result<Self, OpenError> {
        let failed = |source| OpenError::Io { what: "opening", source };
        let further = directories.further.iter().map(absolute).collect::<io::Result<_>>().map_err(failed)?;
        let first = absolute(&directories.first).map_err(failed)?;
        let dir = first.clone();
        let rng = env.rng.clone();
        let opened = env.tasks.blocking(move || Ok((RealDisk::open(&dir)?, Links::open(dir, config.node, rng)?)));
        let (first_disk, (links, linked)) = opened.await.map_err(io::Error::other).flatten().map_err(failed)?;
        let links = Arc::new(links);
        let opener = real_opener(first.clone(), Arc::new(first_disk), Arc::clone(&links), env.clone());
        let set = DiskSet::new(config, Some(Arc::clone(&opener)), Some(links), env)?;
        Self { set }.start(Directories { first, further, ..directories }, linked, &opener).await
    }

    fn start(
        self,
        directories: Directories,
        linked: Vec<PathBuf>,
        opener: &Opener,
    ) -> BoxFuture<'_, Result<Self, OpenError>> {
        Box::pin(async move {
            let Directories { first, further, chunks_on_first } = directories;
            let mut disks = vec![DiskStore::new(&self.set, &first, opener(&first), chunks_on_first)];
            for path in further.iter().chain(&linked) {
                if disks.iter().all(|disk| disk.path() != path) {
                    disks.push(DiskStore::new(&self.set, path, opener(path), further.contains(path)));
                }
            }
            self.set.disks.store(Arc::new(disks.clone()));
            let openings: Vec<_> = disks.iter().map(|disk| monitor::start(disk, false)).collect();
            for (position, opening) in openings.into_iter().enumerate() {
                // The monitor has logged the failure of a disk that the node can do without.
                match opening.await {
                    Ok(Err(OpenError::Io { source, .. })) if position > 0 && !is_out_of_files(&source) => {}
                    Ok(Err(error)) => {
                        self.shutdown().await;
                        return Err(error);
                    }
                    Ok(Ok(())) | Err(_) => {}
                }
            }
            self.set.losses.store(0, SeqCst);
            Ok(self)
        })
    }
}

fn real_opener(first: PathBuf, first_disk: Arc<dyn Disk>, links: Arc<Links>, env: Env) -> Opener {
    Arc::new(move |dir| {
        let disk =
            if dir == first { Arc::clone(&first_disk) } else { Arc::new(LinkedDisk::new(dir, Arc::clone(&links))) };
        Arc::new(SlowDisk::injectable(disk, dir, &env))
    })
}

impl DiskSet {
    fn new(
        config: LocalConfig,
        opener: Option<Opener>,
        links: Option<Arc<Links>>,
        env: &Env,
    ) -> Result<Arc<Self>, OpenError> {
        let chunk = config.chunk_bytes.clamp(1, CHUNK_BYTES_MAX);
        let needed = PAGE_BYTES + record_bytes(chunk) + footer_bytes(1);
        if config.extent_bytes < needed || chunk != config.chunk_bytes {
            return Err(OpenError::ExtentTooSmall { extent: config.extent_bytes, needed, chunk: config.chunk_bytes });
        }
        Ok(Arc::new(Self {
            config,
            env: env.clone(),
            numbers: links.as_ref().map(|links| Arc::clone(&links.numbers)).unwrap_or_default(),
            opener,
            objective: DEFAULT_LATENCY_OBJECTIVE.into(),
            links,
            disks: Default::default(),
            leaving: Default::default(),
            suspects: Default::default(),
            deciding: Default::default(),
            losses: 0.into(),
            shard_reserve: 0.into(),
            is_stopping: false.into(),
        }))
    }
}
