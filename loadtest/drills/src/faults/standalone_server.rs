//! A temporary standalone server (`bulkhead server`) that a fault test can kill, or whose power it can cut.

use super::disks::LoopDisks;
use crate::{
    limits::{LOG_TAIL_LINES, SMALL_CLUSTER_FREE_BYTES_MIN},
    memory_cap::MemoryCap,
    powercut::{Mount, PowerCutLosses, Volume},
};
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::{Credentials, S3Target},
    clock,
    fleet::{LocalCluster, PortRange, TemporaryFleet, binaries_dir},
    limits::RESTART_TIMEOUT,
    load::LoadAccount,
    machine,
};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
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

/// The machine of a server. The server itself always has its default settings.
#[derive(Debug, Clone, Copy, Default)]
pub struct ServerOptions {
    /// If set, the data directory is a volume that loses unsynced data in a crash.
    pub power_cut_seed: Option<u64>,
    /// If set, the data directory is a disk of this size. Needs root.
    pub disk_bytes: Option<u64>,
    /// If set, the server runs in a cgroup with this memory limit. Needs root.
    pub memory_bytes: Option<u64>,
    /// Free space that the drill needs for its objects.
    pub required_bytes: u64,
}

/// A server and its data. Dropping it kills the server and deletes the data.
#[derive(Debug)]
pub struct StandaloneServer {
    // Dropped in this order: the process is killed, its volume is unmounted, and the directory is deleted.
    process: Option<Child>,
    power_cut_volume: Option<Mount>,
    disk: Option<LoopDisks>,
    memory_cap: Option<MemoryCap>,
    directory: Arc<TempDir>,
    program: PathBuf,
    ports: PortRange,
}

impl Drop for StandaloneServer {
    fn drop(&mut self) {
        // A disk cannot be unmounted, and a cgroup cannot be removed, until the process has exited.
        if let Some(process) = &mut self.process
            && let Some(pid) = process.id().and_then(|pid| Pid::from_raw(pid.cast_signed()))
            && process.start_kill().is_ok()
            && let Err(error) = waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)
        {
            eprintln!("cannot wait for the server to exit: {error}");
        }
    }
}

impl StandaloneServer {
    /// The bucket that the server creates before it becomes ready.
    pub const BUCKET: &str = "drill";

    /// Creates an empty data directory, but does not start the server.
    ///
    /// # Errors
    /// Fails if a program is missing, or the directory cannot be created or mounted.
    pub fn new(options: ServerOptions) -> anyhow::Result<Self> {
        let binaries = binaries_dir()?;
        let required_bytes = options.required_bytes.max(options.disk_bytes.unwrap_or(0));
        let directory =
            TemporaryFleet::create_directory(&binaries, required_bytes.saturating_add(SMALL_CLUSTER_FREE_BYTES_MIN))?;
        let memory_cap = options.memory_bytes.map(MemoryCap::new).transpose()?;
        let ports = PortRange::reserve()?;
        let program = binaries.join("bulkhead");
        let mut server =
            Self { process: None, power_cut_volume: None, disk: None, memory_cap, directory, program, ports };

        fs::create_dir(server.path("data"))?;
        if let Some(bytes) = options.disk_bytes {
            server.disk = Some(LoopDisks::mount_one(&server.path("disk"), &server.path("data"), bytes)?);
        }
        if let Some(seed) = options.power_cut_seed {
            fs::create_dir(server.path("volume"))?;
            let volume = Volume::new(&server.path("volume"), seed);
            server.power_cut_volume = Some(Mount::new(volume, &server.path("data")).context("mounting the volume")?);
        }

        Ok(server)
    }

    /// Starts a server and runs `drill`. If that fails, prints the end of the server's log.
    ///
    /// # Errors
    /// Fails if the drill fails, or the server exits.
    pub async fn run(
        options: ServerOptions,
        drill: impl AsyncFnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut server = Self::new(options)?;
        let result = async {
            server.start().await?;
            let result = drill(&mut server).await;
            // An exit explains the drill's failure.
            server.running_process()?;
            result
        };
        result.await.inspect_err(|_| eprintln!("{}", server.log_tail()))
    }

    /// Returns a handle that runs commands on the server.
    pub fn cluster(&self) -> LocalCluster {
        LocalCluster::new(self.program.clone(), self.path("data"))
    }

    /// The server's resident memory.
    ///
    /// # Errors
    /// Fails if the server has exited.
    pub fn resident_bytes(&mut self) -> anyhow::Result<u64> {
        self.running_process()?.id().and_then(machine::resident_bytes).context("the server is exiting")
    }

    /// Like [`Self::resident_bytes`], for the most since the server's start.
    pub fn peak_resident_bytes(&mut self) -> anyhow::Result<u64> {
        self.running_process()?.id().and_then(machine::peak_resident_bytes).context("the server is exiting")
    }

    /// Returns the root account with [`Self::BUCKET`]. The server's address is the same after every start.
    ///
    /// # Errors
    /// Fails if the address is invalid.
    pub fn account(&self) -> anyhow::Result<LoadAccount> {
        let credentials = Credentials {
            access_key_id: ROOT_USER.to_owned(),
            secret_access_key: ROOT_PASSWORD.to_owned(),
            region: "us-east-1".to_owned(),
        };
        let target = Arc::new(S3Target::new(&format!("http://{}", self.address(0)), credentials)?);
        Ok(LoadAccount { target, bucket: Self::BUCKET.into() })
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
        let mut command =
            self.memory_cap.as_ref().map_or_else(|| Command::new(&self.program), |cap| cap.command(&self.program));
        let process = command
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
