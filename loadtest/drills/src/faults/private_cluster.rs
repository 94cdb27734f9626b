//! A private cluster: a temporary local fleet with the blueprint, disks and network that a fault test needs.

use super::{
    disks::LoopDisks,
    network::{self, Network},
    power::PowerCutVolumes,
};
use crate::limits::{
    FAST_CENSUS_SECONDS, FAST_GC_GRACE_SECONDS, FAST_SCRUB_SECONDS, FAULT_INJECTION_ALLOWED_DURATION,
    HIGH_CAPACITY_GETS_PER_SECOND, SMALL_CHECKPOINT_LOG_BYTES, SMALL_CLUSTER_FREE_BYTES_MIN, SMALL_EXTENT_BYTES,
};
use crate::powercut::PowerCutLosses;
use anyhow::Context as _;
use bulkhead_loadtest::{
    certify::CellUnderTest,
    fleet::{ProcessRole, TemporaryFleet, binaries_dir},
    limits::TEMPORARY_FLEET_FREE_BYTES_MIN,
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
    /// If set, every process has a volume whose power can be cut. The seed decides which writes survive a cut.
    pub power_cut_seed: Option<u64>,
    /// Uses small Raft logs and extents, so that a node takes checkpoints, truncates its log and starts new extents
    /// after a few MiB.
    pub small_logs_and_extents: bool,
    /// Cells run without admission control and without per-account limits.
    pub without_admission_control: bool,
    /// Nodes run in their own network namespaces.
    pub network: Option<Network>,
    /// Runs scrub, garbage collection and census (the comparison of a node's chunks with the index) at the shortest
    /// intervals that a blueprint allows. Also disables the undo log, so that deleted data is freed.
    pub fast_background_jobs: bool,
    /// The capacity of a cell, instead of the blueprint's.
    pub capacity: Option<CapacityLimits>,
    /// Every node has its own disk of this size, in bytes. Needs root.
    pub disk_bytes: Option<u64>,
    /// S3 is served with TLS too.
    pub s3_tls: bool,
    /// The control plane has three nodes instead of one.
    pub three_control_plane_nodes: bool,
    /// Cells declare a higher request capacity than this machine can generate, so that test load never makes a cell
    /// stop accepting new accounts.
    pub high_request_capacity: bool,
    /// The fleet has only the cell `c1`.
    pub one_cell: bool,
    /// Cells use the erasure coding of the blueprint `dev-coded`.
    pub erasure_coding: bool,
}

/// The capacity of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CapacityLimits {
    pub bytes: u64,
    pub objects: u64,
}

impl ClusterOptions {
    /// The default options, with small logs and extents.
    pub fn small() -> Self {
        Self { small_logs_and_extents: true, ..Self::default() }
    }

    /// Like [`Self::small`], with fast background jobs.
    pub fn small_and_fast() -> Self {
        Self { fast_background_jobs: true, ..Self::small() }
    }

    /// Applies the options to a blueprint.
    fn apply_to(&self, mut blueprint: Blueprint) -> Blueprint {
        if self.small_logs_and_extents {
            blueprint.sizes.checkpoint_log_bytes = SMALL_CHECKPOINT_LOG_BYTES;
        }
        // A blueprint that is proposed for hosts with small disks has small extents too.
        if self.small_logs_and_extents || self.disk_bytes.is_some() {
            blueprint.sizes.extent_bytes = SMALL_EXTENT_BYTES;
        }

        if self.fast_background_jobs {
            blueprint.background.grace_seconds = FAST_GC_GRACE_SECONDS;
            blueprint.background.scrub_seconds = FAST_SCRUB_SECONDS;
            blueprint.background.census_seconds = FAST_CENSUS_SECONDS;
        }

        if let Some(CapacityLimits { bytes, objects }) = self.capacity {
            blueprint.capacity.bytes = bytes;
            blueprint.capacity.objects = objects;
        }

        if self.high_request_capacity {
            blueprint.capacity.gets_per_second = HIGH_CAPACITY_GETS_PER_SECOND;
        }

        blueprint.isolation.enabled = !self.without_admission_control;
        blueprint
    }

    /// The additional arguments for `bulkhead dev up`.
    fn dev_up_arguments(&self) -> Vec<String> {
        let mut arguments = Vec::new();
        if self.s3_tls {
            arguments.push("--tls".to_owned());
        }
        if self.one_cell {
            arguments.push("--one-cell".to_owned());
        }
        if self.three_control_plane_nodes {
            arguments.push("--control-planes=3".to_owned());
        }

        if let Some(network) = self.network {
            let hosts: Vec<String> = network.host_addresses().iter().map(ToString::to_string).collect();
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
    power_cut_volumes: Option<PowerCutVolumes>,
    _disks: Option<LoopDisks>,
    _directory: Arc<TempDir>,
}

impl PrivateCluster {
    /// Starts a cluster with the programs in `binaries_dir`.
    ///
    /// # Errors
    /// Fails if a program is missing, volumes or disks cannot be mounted, or the cluster does not start. The error
    /// includes the cluster's output.
    pub async fn start(binaries_dir: &Path, options: ClusterOptions) -> anyhow::Result<Self> {
        Self::start_with_modified_blueprint(binaries_dir, options, |_| ()).await
    }

    /// Starts a cluster with a modified blueprint. Also returns its first cell, with fault injection allowed.
    pub async fn start_with_tested_cell(
        options: ClusterOptions,
        modify_blueprint: impl FnOnce(&mut Blueprint),
    ) -> anyhow::Result<(Self, CellUnderTest)> {
        let cluster = Self::start_with_modified_blueprint(&binaries_dir()?, options, modify_blueprint).await?;
        let tested_cell = CellUnderTest::connect_local(cluster.fleet.cluster(), &"c1".parse()?).await?;
        tested_cell.allow_faults(FAULT_INJECTION_ALLOWED_DURATION).await?;
        Ok((cluster, tested_cell))
    }

    async fn start_with_modified_blueprint(
        binaries_dir: &Path,
        options: ClusterOptions,
        modify_blueprint: impl FnOnce(&mut Blueprint),
    ) -> anyhow::Result<Self> {
        let mut blueprint = options.apply_to(TemporaryFleet::blueprint()?);
        if options.erasure_coding {
            blueprint.redundancy = Blueprint::parse(include_str!("../../../../blueprints/dev-coded.toml"))?.redundancy;
        }
        modify_blueprint(&mut blueprint);

        let required_free_bytes =
            if options.small_logs_and_extents { SMALL_CLUSTER_FREE_BYTES_MIN } else { TEMPORARY_FLEET_FREE_BYTES_MIN };
        let directory = TemporaryFleet::create_directory(binaries_dir, required_free_bytes)?;
        let binaries_dir = match options.network {
            Some(network) => network::create_wrapper_dir(network, binaries_dir, directory.path().join("bin"))?,
            None => binaries_dir.to_owned(),
        };

        let power_cut_volumes =
            options.power_cut_seed.map(|seed| PowerCutVolumes::mount_all(directory.path(), seed)).transpose()?;
        let cells: &[&str] = if options.one_cell { &["c1"] } else { &["c1", "c2"] };
        let disks = options.disk_bytes.map(|bytes| LoopDisks::mount_all(directory.path(), cells, bytes)).transpose()?;

        let fleet =
            TemporaryFleet::start(&binaries_dir, Arc::clone(&directory), &blueprint, &options.dev_up_arguments())
                .await?;
        let cluster = Self { fleet, power_cut_volumes, _disks: disks, _directory: directory };
        cluster.check_data_on_volumes().await?;
        if options.fast_background_jobs {
            let disable_undo_log =
                ["setting", "set", "cell.undo-days", "0", "--expected-version", "1", "--bake-seconds", "0"];
            cluster.fleet.cluster().run_cli(&disable_undo_log).await?;
        }

        Ok(cluster)
    }

    /// Kills processes and cuts the power of their volumes. Requires [`ClusterOptions::power_cut_seed`].
    pub async fn cut_power(&mut self, process_names: &[&str]) -> anyhow::Result<PowerCutLosses> {
        self.fleet.cluster().kill(process_names).await?;
        self.power_cut_volumes.as_mut().context("there is no power to cut")?.cut_power(process_names).await
    }

    /// Copies the cluster's data directory, so that a failure can be diagnosed. Returns the directory of the copy.
    ///
    /// # Errors
    /// Fails if the files cannot be copied.
    pub fn preserve_files(&self) -> anyhow::Result<PathBuf> {
        let copy = self.fleet.data_dir().with_extension("failed");
        std::fs::create_dir_all(&copy)?;
        // The content of volumes and disks is copied from their mount points, so their backing files are skipped.
        let entries = std::fs::read_dir(self.fleet.data_dir())?.collect::<std::io::Result<Vec<_>>>()?;
        let is_backing_storage = |path: &PathBuf| path.ends_with("volumes") || path.ends_with("disks");
        let sources = entries.iter().map(std::fs::DirEntry::path).filter(|path| !is_backing_storage(path));
        let status = Command::new("cp").args(["-a", "--sparse=always"]).args(sources).arg(&copy).status()?;
        anyhow::ensure!(status.success(), "cp ended with {status}");
        Ok(copy)
    }

    async fn check_data_on_volumes(&self) -> anyhow::Result<()> {
        let Some(volumes) = &self.power_cut_volumes else { return Ok(()) };
        // Transfer workers are stateless, so they have no volume.
        for process in
            self.fleet.cluster().all_processes().await?.iter().filter(|process| process.role != ProcessRole::Worker)
        {
            volumes.check_on_volume(&process.name, &process.data_dir()?)?;
        }
        Ok(())
    }

    /// The fleet that runs in this cluster.
    pub fn fleet(&self) -> &TemporaryFleet {
        &self.fleet
    }
}
