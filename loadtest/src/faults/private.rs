//! A cluster for one run, started on free ports, and stopped and deleted at the end.

use super::{
    cluster::Cluster,
    disks::Disks,
    network::{self, Network},
    power::Power,
};
use crate::{
    limits::{
        AMPLE_PER_SECOND, BRISK_CENSUS_SECONDS, BRISK_GRACE_SECONDS, BRISK_SCRUB_SECONDS, CLUSTER_FREE_BYTES,
        CLUSTER_PORTS, EXTENT_BYTES, MODEST_BYTES_PER_SECOND, MODEST_OVERLOAD_PERCENT, MODEST_P99_MS,
        MODEST_PER_SECOND, PORT_TRIES, SMALL_CHECKPOINT_LOG_BYTES, SMALL_CLUSTER_FREE_BYTES, SMALL_EXTENT_BYTES,
        UP_TIMEOUT,
    },
    machine,
};
use anyhow::Context;
use bulkhead_model::{Blueprint, certification::Slo};
use std::{
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};
use tempfile::TempDir;

/// The range of ports for clusters. It is below the kernel's range for outgoing connections, and below the ports of the test that stamps cells.
const PORTS_FROM: u16 = 20_000;
const PORTS_TO: u16 = 26_000;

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
    /// Another cell is stamped when the headroom is below this percentage of a cell; 0 never does.
    pub floor_percent: u64,
    /// Processes use mutual TLS with each other.
    pub mutual_tls: bool,
    /// S3 is served with TLS too.
    pub s3_tls: bool,
    /// The control plane has three nodes instead of one.
    pub three_control_planes: bool,
    /// Cells are certified before they take accounts, as with `make up`.
    pub certified: bool,
    /// Cells declare a load so low that certification succeeds even on a slow or busy machine.
    pub modest: bool,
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
        blueprint.sizes.extent_bytes = EXTENT_BYTES;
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
        if self.modest {
            blueprint.capacity.puts_per_second = MODEST_PER_SECOND;
            blueprint.capacity.gets_per_second = MODEST_PER_SECOND;
            blueprint.capacity.lists_per_second = 1;
            blueprint.capacity.bytes_per_second = MODEST_BYTES_PER_SECOND;
            blueprint.slo = Slo {
                put_p99_ms: MODEST_P99_MS,
                get_p99_ms: MODEST_P99_MS,
                list_p99_ms: MODEST_P99_MS,
                ..blueprint.slo
            };
            let certification = &mut blueprint.certification;
            certification.failover_gap_ms = MODEST_P99_MS;
            // The overload is a multiple of what the cell served seconds before, and a busy machine may be much slower by then.
            (certification.overload_percent, certification.goodput_percent) = MODEST_OVERLOAD_PERCENT;
            // A phase shorter than the objective would fail on answers that come in time.
            (certification.quick.overload_ms, certification.quick.recovery_ms) = (MODEST_P99_MS, MODEST_P99_MS);
        }
        if self.ample {
            blueprint.capacity.gets_per_second = AMPLE_PER_SECOND;
        }
        blueprint.isolation.enabled = !self.without_isolation;
        blueprint
    }
}

/// A running cluster. Dropping it stops its processes and deletes its data.
#[derive(Debug)]
pub struct PrivateCluster {
    cluster: Cluster,
    program: PathBuf,
    /// Declared before `directory`, so that volumes are unmounted before it is deleted.
    power: Option<Power>,
    /// As for `power`.
    _disks: Option<Disks>,
    directory: TempDir,
    _ports: PortRange,
}

impl PrivateCluster {
    /// Starts a cluster with the programs in `binaries`. Its data is on the same disk as they are, since an fsync on a memory file system
    /// would cost nothing.
    ///
    /// # Errors
    /// When a program is missing, volumes or disks cannot be mounted, or the cluster does not start. The error has its output.
    pub async fn up_on(binaries: &Path, ground: ClusterOptions) -> anyhow::Result<Self> {
        Self::up_with(binaries, ground, |_| ()).await
    }

    /// Like [`Self::up_on`], with further changes to the blueprint.
    ///
    /// # Errors
    /// See [`Self::up_on`].
    pub async fn up_with(
        binaries: &Path,
        ground: ClusterOptions,
        change: impl FnOnce(&mut Blueprint),
    ) -> anyhow::Result<Self> {
        for name in ["bulkhead", "bulkhead-control-plane", "bulkhead-router", "bulkhead-cell"] {
            let file = binaries.join(name);
            anyhow::ensure!(file.exists(), "{} is missing: `cargo build --workspace --bins`", file.display());
        }
        let beside = binaries.parent().unwrap_or(binaries).join("tmp");
        std::fs::create_dir_all(&beside).with_context(|| format!("creating {}", beside.display()))?;
        has_room(&beside, &ground)?;
        let directory = tempfile::Builder::new().prefix("cluster-").tempdir_in(&beside)?;
        let binaries = match ground.network {
            Some(network) => network::wrap(network, binaries, directory.path().join("bin"))?,
            None => binaries.to_owned(),
        };
        let program = binaries.join("bulkhead");
        let cluster = Cluster::new(program.clone(), directory.path().to_owned());
        let power = ground.power.map(|seed| Power::install(directory.path(), seed)).transpose()?;
        let disks = ground.disk_bytes.map(|bytes| Disks::install(directory.path(), bytes)).transpose()?;
        let ports = PortRange::take()?;
        let port = ports.first.to_string();
        // Created before the start, so that dropping it cleans up after a failed start too.
        let private = Self { cluster, program, power, _disks: disks, directory, _ports: ports };
        let blueprints = private.blueprints(&ground, change)?;
        let up = tokio::process::Command::new(&private.program)
            .args(["dev", "up", "--floor", &ground.floor_percent.to_string(), "--port", &port, "--data"])
            .arg(private.data())
            .arg("--blueprints")
            .arg(blueprints)
            .args(ground.mutual_tls.then_some("--mutual-tls"))
            .args(ground.s3_tls.then_some("--tls"))
            .args(ground.three_control_planes.then_some(["--control-planes", "3"]).into_iter().flatten())
            .args((!ground.certified).then_some("--uncertified"))
            .args(ground.network.map(hosts).into_iter().flatten())
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let patience = if ground.certified { UP_TIMEOUT * 2 } else { UP_TIMEOUT };
        let output = tokio::time::timeout(patience, up).await.context("`bulkhead dev up` took too long")??;
        let said = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(output.status.success(), "`bulkhead dev up` failed: {}\n{}", said.trim(), private.logs());
        private.check_power().await?;
        if ground.brisk {
            let off = ["setting", "set", "cell.undo-days", "0", "--expected-version", "1", "--bake-seconds", "0"];
            private.cluster().command(&off).await?;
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
        let copy = self.data().with_extension("failed");
        std::fs::create_dir_all(&copy)?;
        // The content of volumes and disks is copied from where they are mounted.
        let whole = std::fs::read_dir(self.data())?.collect::<std::io::Result<Vec<_>>>()?;
        let apart = |path: &PathBuf| path.ends_with("volumes") || path.ends_with("disks");
        let kept = whole.iter().map(std::fs::DirEntry::path).filter(|path| !apart(path));
        let copied = Command::new("cp").args(["-a", "--sparse=always"]).args(kept).arg(&copy).status()?;
        anyhow::ensure!(copied.success(), "cp ended with {copied}");
        Ok(copy)
    }

    async fn check_power(&self) -> anyhow::Result<()> {
        let Some(power) = &self.power else { return Ok(()) };
        // Workers store nothing.
        for row in self.cluster.list().await?.iter().filter(|row| row.role != super::cluster::Role::Worker) {
            power.covers(&row.name, &row.data()?)?;
        }
        Ok(())
    }

    /// The directory with the blueprint `dev`, after the options were applied.
    fn blueprints(&self, ground: &ClusterOptions, change: impl FnOnce(&mut Blueprint)) -> anyhow::Result<PathBuf> {
        let mut dev = ground.shape(Blueprint::parse(include_str!("../../../blueprints/dev.toml"))?);
        change(&mut dev);
        let directory = self.data().join("blueprints");
        std::fs::create_dir_all(&directory)?;
        std::fs::write(directory.join("dev.toml"), toml::to_string(&dev)?)?;
        Ok(directory)
    }

    /// Controls the processes of the cluster.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The data directory, which has `dev.env`.
    pub fn data(&self) -> &Path {
        self.directory.path()
    }

    /// The last lines of each log, for failure reports.
    pub fn logs(&self) -> String {
        const LINES: usize = 15;
        let mut text = String::new();
        for file in log_files(self.data(), 4) {
            let log = std::fs::read_to_string(&file).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(LINES)..].join("\n");
            text.push_str(&format!("--- {}\n{last}\n", file.display()));
        }
        text
    }
}

impl Drop for PrivateCluster {
    fn drop(&mut self) {
        let down = Command::new(&self.program)
            .args(["dev", "down", "--data"])
            .arg(self.directory.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .status();
        if !down.is_ok_and(|status| status.success()) {
            eprintln!("the cluster in {} could not be stopped", self.directory.path().display());
        }
    }
}

/// The directory with the programs: `BULKHEAD_BIN_DIR`, else the directory of this program, or its parent if this is a test.
///
/// # Errors
/// When the path of this program is not known.
pub fn binaries() -> anyhow::Result<PathBuf> {
    if let Some(directory) = std::env::var_os("BULKHEAD_BIN_DIR") {
        return Ok(directory.into());
    }
    let own = std::env::current_exe()?;
    let beside = own.parent().context("this program is in no directory")?;
    let is_test = beside.file_name().is_some_and(|name| name == "deps");
    Ok(if is_test { beside.parent().unwrap_or(beside).to_owned() } else { beside.to_owned() })
}

/// Checks that the disk has enough free space: nodes on a full disk refuse writes, which would look like a bug.
fn has_room(directory: &Path, ground: &ClusterOptions) -> anyhow::Result<()> {
    let needed = if ground.small { SMALL_CLUSTER_FREE_BYTES } else { CLUSTER_FREE_BYTES };
    let free = machine::free_bytes(directory).unwrap_or(needed);
    let gib = |bytes: u64| bytes as f64 / f64::from(1 << 30);
    anyhow::ensure!(
        free >= needed,
        "{} has {:.1} GiB free, and a private cluster needs {:.1} GiB: free some, or set BULKHEAD_BIN_DIR to where there is more",
        directory.display(),
        gib(free),
        gib(needed)
    );
    Ok(())
}

fn hosts(network: Network) -> [String; 2] {
    let hosts: Vec<String> = network.hosts().iter().map(ToString::to_string).collect();
    ["--hosts".to_owned(), hosts.join(",")]
}

fn log_files(directory: &Path, depth: usize) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(directory) else { return Vec::new() };
    let mut files = Vec::new();
    for path in entries.flatten().map(|entry| entry.path()) {
        if path.is_dir() && depth > 0 {
            files.extend(log_files(&path, depth - 1));
        } else if path.extension().is_some_and(|extension| extension == "log") {
            files.push(path);
        }
    }
    files.sort();
    files
}

/// The ports of a cluster. Others that look for a range pass this one by.
#[derive(Debug)]
struct PortRange {
    first: u16,
    /// Listens on the last port, which the cluster does not use.
    _taken: TcpListener,
}

impl PortRange {
    /// Takes a free range. Concurrent runs begin their search at different ports.
    fn take() -> anyhow::Result<Self> {
        let ranges = (PORTS_TO - PORTS_FROM) / CLUSTER_PORTS;
        let begin = u16::try_from(std::process::id() % u32::from(ranges)).unwrap_or(0);
        let listen = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
        for attempt in 0..PORT_TRIES.min(ranges) {
            let first = PORTS_FROM + (begin + attempt) % ranges * CLUSTER_PORTS;
            let last = first + CLUSTER_PORTS - 1;
            if let Some(taken) = listen(last)
                && (first..last).all(|port| listen(port).is_some())
            {
                return Ok(Self { first, _taken: taken });
            }
        }
        anyhow::bail!("no {CLUSTER_PORTS} free ports in a row between {PORTS_FROM} and {PORTS_TO}")
    }
}
