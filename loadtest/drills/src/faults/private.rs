//! A temporary fleet with the blueprint, disks and network that a drill needs.

use super::{
    disks::Disks,
    network::{self, Network},
    power::Power,
};
use crate::limits::{
    AMPLE_PER_SECOND, BRISK_CENSUS_SECONDS, BRISK_GRACE_SECONDS, BRISK_SCRUB_SECONDS, SMALL_CHECKPOINT_LOG_BYTES,
    SMALL_CLUSTER_FREE_BYTES, SMALL_EXTENT_BYTES,
};
use bulkhead_loadtest::{
    fleet::{Role, TemporaryFleet},
    limits::CLUSTER_FREE_BYTES,
};
use bulkhead_model::Blueprint;
use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};
use tempfile::TempDir;

/// The options of a private cluster.
#[derive(Debug, Clone, Copy, Default)]
pub struct ClusterOptions {
    /// Every process has a volume whose power can be cut. The seed decides which writes survive a cut.
    pub power: Option<u64>,
    /// Small logs and extents: checkpoints, log purges and new extents come after a few MiB.
    pub small: bool,
    /// Cells run without admission control and limits.
    pub without_isolation: bool,
    /// Nodes run in their own network namespaces.
    pub network: Option<Network>,
    /// Scrub, garbage collection and census run at the shortest intervals that a blueprint allows, and no undo log keeps what is deleted.
    pub brisk: bool,
    /// The capacity of a cell, instead of the blueprint's.
    pub capacity: Option<CapacityLimits>,
    /// Every node has its own disk of this size, in bytes. Needs root.
    pub disk_bytes: Option<u64>,
    /// S3 is served with TLS too.
    pub s3_tls: bool,
    /// The control plane has three nodes instead of one.
    pub three_control_planes: bool,
    /// Cells declare more requests than this machine can send, so that no load closes them to new accounts.
    pub ample: bool,
}

/// The capacity of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CapacityLimits {
    pub bytes: u64,
    pub objects: u64,
}

impl ClusterOptions {
    /// Applies the options to a blueprint.
    fn shape(&self, mut blueprint: Blueprint) -> Blueprint {
        if self.small {
            blueprint.sizes.checkpoint_log_bytes = SMALL_CHECKPOINT_LOG_BYTES;
            blueprint.sizes.extent_bytes = SMALL_EXTENT_BYTES;
        }
        if self.brisk {
            blueprint.background.grace_seconds = BRISK_GRACE_SECONDS;
            blueprint.background.scrub_seconds = BRISK_SCRUB_SECONDS;
            blueprint.background.census_seconds = BRISK_CENSUS_SECONDS;
        }
        if let Some(CapacityLimits { bytes, objects }) = self.capacity {
            blueprint.capacity.bytes = bytes;
            blueprint.capacity.objects = objects;
        }
        if self.ample {
            blueprint.capacity.gets_per_second = AMPLE_PER_SECOND;
        }
        blueprint.isolation.enabled = !self.without_isolation;
        blueprint
    }

    /// The additional arguments for `bulkhead dev up`.
    fn arguments(&self) -> Vec<String> {
        let mut arguments = Vec::new();
        if self.s3_tls {
            arguments.push("--tls".to_owned());
        }
        if self.three_control_planes {
            arguments.push("--control-planes=3".to_owned());
        }
        if let Some(network) = self.network {
            let hosts: Vec<String> = network.hosts().iter().map(ToString::to_string).collect();
            arguments.push(format!("--hosts={}", hosts.join(",")));
        }
        arguments
    }
}

/// A running cluster. Dropping it stops its processes and deletes its data.
#[derive(Debug)]
pub struct PrivateCluster {
    // Dropped in this order: the processes stop, their disks are unmounted, and the directory is deleted.
    fleet: TemporaryFleet,
    power: Option<Power>,
    _disks: Option<Disks>,
    _directory: Arc<TempDir>,
}

impl PrivateCluster {
    /// Starts a cluster with the programs in `binaries`.
    ///
    /// # Errors
    /// When a program is missing, volumes or disks cannot be mounted, or the cluster does not start. The error has its output.
    pub async fn up_on(binaries: &Path, options: ClusterOptions) -> anyhow::Result<Self> {
        Self::up_with(binaries, options, |_| ()).await
    }

    /// Like [`Self::up_on`], with further changes to the blueprint.
    ///
    /// # Errors
    /// See [`Self::up_on`].
    pub async fn up_with(
        binaries: &Path,
        options: ClusterOptions,
        change: impl FnOnce(&mut Blueprint),
    ) -> anyhow::Result<Self> {
        let mut blueprint = options.shape(TemporaryFleet::blueprint()?);
        change(&mut blueprint);

        let needed_bytes = if options.small { SMALL_CLUSTER_FREE_BYTES } else { CLUSTER_FREE_BYTES };
        let directory = TemporaryFleet::create_directory(binaries, needed_bytes)?;
        let binaries = match options.network {
            Some(network) => network::wrap(network, binaries, directory.path().join("bin"))?,
            None => binaries.to_owned(),
        };
        let power = options.power.map(|seed| Power::install(directory.path(), seed)).transpose()?;
        let disks = options.disk_bytes.map(|bytes| Disks::install(directory.path(), bytes)).transpose()?;

        let fleet = TemporaryFleet::start(&binaries, Arc::clone(&directory), &blueprint, &options.arguments()).await?;
        let private = Self { fleet, power, _disks: disks, _directory: directory };
        private.check_power().await?;
        if options.brisk {
            let off = ["setting", "set", "cell.undo-days", "0", "--expected-version", "1", "--bake-seconds", "0"];
            private.fleet.cluster().command(&off).await?;
        }
        Ok(private)
    }

    /// Cuts the power of processes. `None` if the cluster was started without [`ClusterOptions::power`].
    pub fn power(&mut self) -> Option<&mut Power> {
        self.power.as_mut()
    }

    /// Copies all files, to diagnose a failure. Returns the directory of the copy.
    ///
    /// # Errors
    /// When the files cannot be copied.
    pub fn keep(&self) -> anyhow::Result<PathBuf> {
        let copy = self.fleet.data().with_extension("failed");
        std::fs::create_dir_all(&copy)?;
        // The content of volumes and disks is copied from where they are mounted.
        let whole = std::fs::read_dir(self.fleet.data())?.collect::<std::io::Result<Vec<_>>>()?;
        let apart = |path: &PathBuf| path.ends_with("volumes") || path.ends_with("disks");
        let kept = whole.iter().map(std::fs::DirEntry::path).filter(|path| !apart(path));
        let copied = Command::new("cp").args(["-a", "--sparse=always"]).args(kept).arg(&copy).status()?;
        anyhow::ensure!(copied.success(), "cp ended with {copied}");
        Ok(copy)
    }

    async fn check_power(&self) -> anyhow::Result<()> {
        let Some(power) = &self.power else { return Ok(()) };
        // Workers store nothing.
        for row in self.fleet.cluster().list().await?.iter().filter(|row| row.role != Role::Worker) {
            power.covers(&row.name, &row.data()?)?;
        }
        Ok(())
    }

    /// The processes of the cluster.
    pub fn fleet(&self) -> &TemporaryFleet {
        &self.fleet
    }
}
