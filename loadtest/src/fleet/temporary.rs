//! A fleet that exists for one test run. It is started on free ports, and is stopped and deleted at the end.

use super::cluster::LocalCluster;
use crate::{
    limits::{DEV_UP_TIMEOUT, PORT_RANGE_ATTEMPTS_MAX, TEMPORARY_FLEET_EXTENT_BYTES, TEMPORARY_FLEET_PORT_COUNT},
    machine,
};
use anyhow::Context;
use bulkhead_model::Blueprint;
use std::{
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
};
use tempfile::TempDir;

/// The range of ports for temporary fleets. It is below the kernel's range for outgoing connections, and below the
/// ports used by the integration test for stamping cells.
const PORTS_FROM: u16 = 20_000;
const PORTS_TO: u16 = 26_000;

/// A running fleet. Dropping it stops its processes. Its directory is deleted when the last `Arc` that refers to it is
/// dropped.
#[derive(Debug)]
pub struct TemporaryFleet {
    cluster: LocalCluster,
    program: PathBuf,
    directory: Arc<TempDir>,
    ports: PortRange,
}

impl TemporaryFleet {
    /// Returns the `dev` blueprint, with smaller extents.
    ///
    /// # Errors
    /// Fails if the built-in blueprint is invalid.
    pub fn blueprint() -> anyhow::Result<Blueprint> {
        let mut blueprint = Blueprint::parse(include_str!("../../../blueprints/dev.toml"))?;
        blueprint.sizes.extent_bytes = TEMPORARY_FLEET_EXTENT_BYTES;
        Ok(blueprint)
    }

    /// Creates a data directory on the same disk as the programs in `binaries`. The system's temporary directory is not
    /// used, because it may be in memory, where an fsync costs nothing.
    ///
    /// # Errors
    /// Fails if a program is missing, or less than `needed_bytes` are free.
    pub fn create_directory(binaries: &Path, needed_bytes: u64) -> anyhow::Result<Arc<TempDir>> {
        for name in ["bulkhead", "bulkhead-control-plane", "bulkhead-router", "bulkhead-cell"] {
            let file = binaries.join(name);
            anyhow::ensure!(file.exists(), "{} is missing: `cargo build --workspace --bins`", file.display());
        }

        let parent = binaries.parent().unwrap_or(binaries).join("tmp");
        std::fs::create_dir_all(&parent).with_context(|| format!("creating {}", parent.display()))?;
        machine::check_free_space(&parent, needed_bytes)
            .context("free some disk space, or set BULKHEAD_BIN_DIR to a directory on another disk")?;
        Ok(Arc::new(tempfile::Builder::new().prefix("cluster-").tempdir_in(&parent)?))
    }

    /// Starts an uncertified fleet in `directory`. `arguments` are added to `bulkhead dev up`.
    ///
    /// # Errors
    /// Fails if the fleet does not start. The error includes its logs.
    pub async fn start(
        binaries: &Path,
        directory: Arc<TempDir>,
        blueprint: &Blueprint,
        arguments: &[String],
    ) -> anyhow::Result<Self> {
        let blueprints = directory.path().join("blueprints");
        std::fs::create_dir_all(&blueprints)?;
        std::fs::write(blueprints.join("dev.toml"), toml::to_string(blueprint)?)?;

        let program = binaries.join("bulkhead");
        let cluster = LocalCluster::new(program.clone(), directory.path().to_owned());
        // Construct the value before starting the fleet, so that its `Drop` also cleans up after a failed start.
        let fleet = Self { cluster, program, directory, ports: PortRange::reserve()? };

        let up_command = tokio::process::Command::new(&fleet.program)
            .args(["dev", "up", "--uncertified", "--floor", "0", "--port", &fleet.ports.first.to_string(), "--data"])
            .arg(fleet.data_dir())
            .arg("--blueprints")
            .arg(blueprints)
            .args(arguments)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();

        let output =
            tokio::time::timeout(DEV_UP_TIMEOUT, up_command).await.context("`bulkhead dev up` took too long")??;
        let stderr = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(output.status.success(), "`bulkhead dev up` failed: {}\n{}", stderr.trim(), fleet.log_tails());
        Ok(fleet)
    }

    /// Returns the handle that controls the fleet's processes.
    pub fn cluster(&self) -> &LocalCluster {
        &self.cluster
    }

    /// Returns the fleet's data directory, which contains `dev.env`.
    pub fn data_dir(&self) -> &Path {
        self.directory.path()
    }

    /// The last lines of each log, for failure reports.
    pub fn log_tails(&self) -> String {
        const LINES: usize = 15;
        let mut text = String::new();
        for file in log_files(self.data_dir(), 4) {
            let log = std::fs::read_to_string(&file).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last_lines = lines[lines.len().saturating_sub(LINES)..].join("\n");
            text.push_str(&format!("--- {}\n{last_lines}\n", file.display()));
        }

        text
    }
}

impl Drop for TemporaryFleet {
    fn drop(&mut self) {
        let down_status = Command::new(&self.program)
            .args(["dev", "down", "--data"])
            .arg(self.directory.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .status();

        if !down_status.is_ok_and(|status| status.success()) {
            eprintln!("the cluster in {} could not be stopped", self.directory.path().display());
        }
    }
}

/// Returns the directory with the programs: `BULKHEAD_BIN_DIR` if set, otherwise the directory of this program.
///
/// # Errors
/// Fails if the path of this program is not known.
pub fn binaries_dir() -> anyhow::Result<PathBuf> {
    if let Some(directory) = std::env::var_os("BULKHEAD_BIN_DIR") {
        return Ok(directory.into());
    }
    let current_exe = std::env::current_exe()?;
    Ok(current_exe.parent().context("this program is in no directory")?.to_owned())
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

/// The reserved ports of a temporary fleet. Other runs skip this range when they search for free ports.
#[derive(Debug)]
pub struct PortRange {
    pub first: u16,
    /// Reserves the range by listening on its last port, which the fleet does not use.
    _reservation: TcpListener,
}

impl PortRange {
    /// Reserves a free range. Concurrent runs start their search at different ports.
    ///
    /// # Errors
    /// Fails if no range is free.
    pub fn reserve() -> anyhow::Result<Self> {
        let range_count = (PORTS_TO - PORTS_FROM) / TEMPORARY_FLEET_PORT_COUNT;
        let start_index = u16::try_from(std::process::id() % u32::from(range_count)).unwrap_or(0);
        let listen = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
        for attempt in 0..PORT_RANGE_ATTEMPTS_MAX.min(range_count) {
            let first = PORTS_FROM + (start_index + attempt) % range_count * TEMPORARY_FLEET_PORT_COUNT;
            let last = first + TEMPORARY_FLEET_PORT_COUNT - 1;
            if let Some(reservation) = listen(last)
                && (first..last).all(|port| listen(port).is_some())
            {
                return Ok(Self { first, _reservation: reservation });
            }
        }

        anyhow::bail!("no {TEMPORARY_FLEET_PORT_COUNT} free ports in a row between {PORTS_FROM} and {PORTS_TO}")
    }
}
