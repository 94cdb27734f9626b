//! A temporary standalone server (`bulkhead server`) that a fault test can kill, or whose power it can cut.

use crate::{
    limits::{LOG_TAIL_LINES, SMALL_CLUSTER_FREE_BYTES_MIN},
    powercut::{Mount, PowerCutLosses, Volume},
};
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::{Credentials, S3Target},
    clock,
    fleet::{PortRange, TemporaryFleet, binaries_dir},
    limits::RESTART_TIMEOUT,
};
use std::{
    fs::{self, File},
    path::PathBuf,
    process::Stdio,
    sync::Arc,
    time::Duration,
};
use tempfile::TempDir;
use tokio::process::{Child, Command};

const ROOT_USER: &str = "minioadmin";
const ROOT_PASSWORD: &str = "only-for-drills";

/// A server and its data. Dropping it kills the server and deletes the data.
#[derive(Debug)]
pub struct StandaloneServer {
    // Dropped in this order: the process is killed, its volume is unmounted, and the directory is deleted.
    process: Option<Child>,
    power_cut_volume: Option<Mount>,
    directory: Arc<TempDir>,
    program: PathBuf,
    ports: PortRange,
}

impl StandaloneServer {
    /// The bucket that the server creates before it becomes ready.
    pub const BUCKET: &str = "drill";

    /// Creates an empty data directory, but does not start the server. With `power_cut_seed`, the directory is a volume
    /// that loses unsynced data in a crash.
    ///
    /// # Errors
    /// Fails if a program is missing, or the directory cannot be created or mounted.
    pub fn new(power_cut_seed: Option<u64>) -> anyhow::Result<Self> {
        let binaries = binaries_dir()?;
        let directory = TemporaryFleet::create_directory(&binaries, SMALL_CLUSTER_FREE_BYTES_MIN)?;
        let ports = PortRange::reserve()?;
        let program = binaries.join("bulkhead");
        let mut server = Self { process: None, power_cut_volume: None, directory, program, ports };

        fs::create_dir(server.path("data"))?;
        if let Some(seed) = power_cut_seed {
            fs::create_dir(server.path("volume"))?;
            let volume = Volume::new(&server.path("volume"), seed);
            server.power_cut_volume = Some(Mount::new(volume, &server.path("data")).context("mounting the volume")?);
        }

        Ok(server)
    }

    /// Returns the server's address, which is the same after every start, with the root credentials.
    ///
    /// # Errors
    /// Fails if the address is invalid.
    pub fn target(&self) -> anyhow::Result<Arc<S3Target>> {
        let credentials = Credentials {
            access_key_id: ROOT_USER.to_owned(),
            secret_access_key: ROOT_PASSWORD.to_owned(),
            region: "us-east-1".to_owned(),
        };
        Ok(Arc::new(S3Target::new(&format!("http://{}", self.address(0)), credentials)?))
    }

    /// Starts the server without waiting for it.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn spawn(&mut self) -> anyhow::Result<()> {
        // A killed server leaves its ready file behind.
        if self.path("ready").try_exists()? {
            fs::remove_file(self.path("ready"))?;
        }

        let log = File::options().create(true).append(true).open(self.path("server.log"))?;
        let process = Command::new(&self.program)
            .arg("server")
            .arg(self.path("data"))
            .arg(format!("--address={}", self.address(0)))
            .arg(format!("--console-address={}", self.address(1)))
            .env("BULKHEAD_READY_FILE", self.path("ready"))
            .env("BULKHEAD_ROOT_USER", ROOT_USER)
            .env("BULKHEAD_ROOT_PASSWORD", ROOT_PASSWORD)
            .env("BULKHEAD_DEFAULT_BUCKETS", Self::BUCKET)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("starting {}", self.program.display()))?;

        self.process = Some(process);
        Ok(())
    }

    /// Starts the server, and returns the time that it took to become ready.
    ///
    /// # Errors
    /// Fails if the server exits, or is not ready in time.
    pub async fn start(&mut self) -> anyhow::Result<Duration> {
        let started_at = clock::now();
        self.spawn()?;

        let ready_file = self.path("ready");
        clock::wait_until(RESTART_TIMEOUT, async || ready_file.exists() || self.running_process().is_err()).await;
        self.running_process()?;
        anyhow::ensure!(ready_file.exists(), "the server is not ready {RESTART_TIMEOUT:?} after its start");
        Ok(clock::now() - started_at)
    }

    /// Kills the server. If it has a power-cut volume, also cuts the power and returns the losses.
    ///
    /// # Errors
    /// Fails if the server has already exited, or its volume cannot be mounted again.
    pub async fn crash(&mut self) -> anyhow::Result<Option<PowerCutLosses>> {
        self.running_process()?.kill().await.context("killing the server")?;
        match &mut self.power_cut_volume {
            Some(volume) => Ok(Some(volume.cut_power().await.context("cutting the power")?)),
            None => Ok(None),
        }
    }

    /// The last lines of the server's log, for failure reports.
    pub fn log_tail(&self) -> String {
        let log = fs::read_to_string(self.path("server.log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }

    fn running_process(&mut self) -> anyhow::Result<&mut Child> {
        let process = self.process.as_mut().context("the server was not started")?;
        if let Some(status) = process.try_wait()? {
            anyhow::bail!("the server exited by itself ({status})");
        }
        Ok(process)
    }

    fn address(&self, port_offset: u16) -> String {
        format!("127.0.0.1:{}", self.ports.first + port_offset)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }
}
