//! Starts, finds and stops local processes through their run files, which record each process's PID and command line. A
//! process that an operator has stopped is *held*: it is not restarted automatically.
//!
//! Starting or stopping a process locks the run directory, so no process is started twice. A child inherits the lock
//! until it calls `exec`. If the parent is killed before it records the PID, the next holder of the lock finds the
//! child by its command line.

use super::run_file::{ProcessInstance, ProcessRecord, ProcessRole};
use crate::limits::{POLL_INTERVAL, STOP_TIMEOUT};
use bulkhead_model::{Az, CellId, NodeId};
use bulkhead_service::{durable, env::Clock, fail_point::FailPoint};
use rustix::process::Signal;
use std::{
    collections::BTreeMap,
    env,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::fs::{MetadataExt as _, fchown},
    path::{Path, PathBuf},
    process::Stdio,
    thread,
};
use tokio::process::Command;

/// An error of a process or of its run file.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    #[error("{name} cannot be started ({program}): {reason}")]
    Start { name: String, program: String, reason: io::Error },
    #[error("{name} cannot be signalled: {reason}")]
    Signal { name: String, reason: io::Error },
    #[error("{name} is still running")]
    StillRunning { name: String },
    #[error("process {name:?} not found; `bulkhead node list` shows: {known_names}")]
    NotFound { name: String, known_names: String },
    #[error("{}: {reason}", file.display())]
    File { file: PathBuf, reason: io::Error },
    #[error("{} is not a run file: {reason}", file.display())]
    Malformed { file: PathBuf, reason: serde_json::Error },
}

/// How to start a process.
#[derive(Debug, Clone)]
pub struct ProcessSpec {
    pub name: String,
    pub role: ProcessRole,
    pub cell: Option<CellId>,
    pub az: Option<Az>,
    pub node: NodeId,
    pub argv: Vec<String>,
    pub addresses: BTreeMap<String, SocketAddr>,
    pub log_file: PathBuf,
}

/// Builds a map from listener name to address.
pub fn listener_addresses<const N: usize>(listeners: [(&str, SocketAddr); N]) -> BTreeMap<String, SocketAddr> {
    listeners.into_iter().map(|(name, address)| (name.to_owned(), address)).collect()
}

/// Converts a path to a string for use as a command-line argument.
pub fn path_to_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Whether to start a process that an operator stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperatorStopPolicy {
    /// Leave the process stopped.
    Respect,
    /// Start the process anyway, because an operator requested it.
    Override,
}

impl From<ProcessRecord> for ProcessSpec {
    fn from(run_file: ProcessRecord) -> Self {
        let ProcessRecord {
            name,
            role,
            cell,
            az,
            node,
            argv,
            addresses,
            log_file: log,
            instance: _,
            is_stopped_by_operator: _,
            last_stopped_instance: _,
        } = run_file;
        Self { name, role, cell, az, node, argv, addresses, log_file: log }
    }
}

/// The result of [`ProcessManager::start`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartOutcome {
    Started,
    /// The process was already running.
    AlreadyRunning,
    /// An operator stopped the process, so it was not started.
    Held,
}

/// How to stop a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopMode {
    /// SIGTERM, then SIGKILL after [`STOP_TIMEOUT`].
    Graceful,
    /// SIGKILL immediately. Used to simulate a crash, or when the process has no work to finish.
    Kill,
}

/// Manages the processes whose run files are in one directory. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ProcessManager {
    run_dir: PathBuf,
    mode: Mode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// A whole fleet shares the machine, so each process gets fewer worker threads.
    Shared,
    Dedicated,
    Supervised,
}

impl ProcessManager {
    /// `run_dir` is the directory of the run files. It is created when the first process starts.
    pub fn new(run_dir: PathBuf) -> Self {
        Self { run_dir, mode: Mode::Shared }
    }

    /// Like [`ProcessManager::new`], for processes that may each use all cores.
    pub fn dedicated(run_dir: PathBuf) -> Self {
        Self { run_dir, mode: Mode::Dedicated }
    }

    /// Like [`ProcessManager::new`], for a child that inherits this process's standard output and error instead of
    /// writing to a log file.
    pub fn supervised(run_dir: PathBuf) -> Self {
        Self { run_dir, mode: Mode::Supervised }
    }

    /// Returns all processes: the control plane first, then routers, then cells.
    ///
    /// # Errors
    /// Fails if a run file cannot be read. The same applies to all methods below.
    pub fn list(&self) -> Result<Vec<ProcessRecord>, ProcessError> {
        let entries = match fs::read_dir(&self.run_dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(reason) => return Err(ProcessError::File { file: self.run_dir.clone(), reason }),
        };

        let mut run_files = Vec::new();
        for entry in entries {
            let file = entry.map_err(|reason| ProcessError::File { file: self.run_dir.clone(), reason })?.path();
            if file.extension().is_some_and(|extension| extension == "json") {
                run_files.extend(read(&file)?);
            }
        }

        run_files.sort_by(|a, b| (a.role, &a.cell, a.node).cmp(&(b.role, &b.cell, b.node)));
        Ok(run_files)
    }

    /// The process with this name, if there is one.
    pub fn find(&self, name: &str) -> Result<Option<ProcessRecord>, ProcessError> {
        read(&self.file(name))
    }

    /// The process with this name, or an error that lists all names.
    pub fn get(&self, name: &str) -> Result<ProcessRecord, ProcessError> {
        if let Some(run_file) = self.find(name)? {
            return Ok(run_file);
        }
        let known_names = self.list()?.into_iter().map(|run_file| run_file.name).collect::<Vec<_>>().join(", ");
        Err(ProcessError::NotFound { name: name.into(), known_names })
    }

    /// Starts a detached process: in its own process group, without input, and with its output appended to its log.
    /// Must be called within a tokio runtime, which reaps the process.
    pub fn start(&self, spec: &ProcessSpec, hold_policy: OperatorStopPolicy) -> Result<StartOutcome, ProcessError> {
        let _lock = self.lock()?;
        let stopped_instance = match self.find(&spec.name)? {
            Some(run_file) if run_file.is_alive() => return Ok(StartOutcome::AlreadyRunning),
            Some(run_file) if run_file.is_stopped_by_operator && hold_policy == OperatorStopPolicy::Respect => {
                return Ok(StartOutcome::Held);
            }
            run_file => run_file.and_then(|run_file| run_file.last_stopped_instance),
        };

        let ProcessSpec { name, role, cell, az, node, argv, addresses, log_file: log } = spec.clone();
        let run_file = ProcessRecord {
            name,
            role,
            cell,
            az,
            node,
            argv,
            addresses,
            log_file: log,
            instance: None,
            is_stopped_by_operator: false,
            last_stopped_instance: stopped_instance,
        };

        self.save(&run_file)?;
        let instance = spawn(spec, self.mode)?;
        FailPoint::ProcessStarted.hit();
        self.save(&ProcessRecord { instance, ..run_file })?;
        Ok(StartOutcome::Started)
    }

    /// Starts a process with the command line in its run file, even if an operator stopped it.
    pub fn force_start(&self, run_file: ProcessRecord) -> Result<StartOutcome, ProcessError> {
        self.start(&run_file.into(), OperatorStopPolicy::Override)
    }

    /// Restarts a process that has exited by itself.
    pub fn restart_unless_stopped(&self, run_file: ProcessRecord) -> Result<StartOutcome, ProcessError> {
        self.start(&run_file.into(), OperatorStopPolicy::Respect)
    }

    /// Stops a process and marks it as held, so that only an operator starts it again. Returns once the process has
    /// exited.
    pub async fn stop(&self, name: &str, stop: StopMode, clock: &Clock) -> Result<(), ProcessError> {
        let run_file = {
            let _lock = self.lock()?;
            let run_file = self.get(name)?;
            let stopped_instance =
                run_file.instance.clone().filter(ProcessInstance::is_alive).or(run_file.last_stopped_instance);
            let run_file =
                ProcessRecord { is_stopped_by_operator: true, last_stopped_instance: stopped_instance, ..run_file };
            self.save(&run_file)?;
            run_file
        };

        run_file.stop(stop, clock).await
    }

    /// Clears the held mark of a process, so that it can be restarted automatically.
    pub fn release(&self, name: &str) -> Result<(), ProcessError> {
        let _lock = self.lock()?;
        self.save(&ProcessRecord { is_stopped_by_operator: false, ..self.get(name)? })
    }

    /// Changes a process to use the program of the same name in `dir` from its next start on.
    pub fn set_program_dir(&self, name: &str, dir: &Path) -> Result<ProcessRecord, ProcessError> {
        let _lock = self.lock()?;
        let run_file = self.get(name)?.with_program_in(dir);
        self.save(&run_file).map(|()| run_file)
    }

    /// Deletes the run file of a process that has exited, if the file exists.
    pub fn remove_record(&self, name: &str) -> Result<(), ProcessError> {
        let _lock = self.lock()?;
        let file = self.file(name);
        match self.find(name)? {
            Some(run_file) if run_file.is_alive() => Err(ProcessError::StillRunning { name: name.into() }),
            Some(_) => fs::remove_file(&file).map_err(|reason| ProcessError::File { file, reason }),
            None => Ok(()),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.run_dir.join(format!("{name}.json"))
    }

    fn save(&self, run_file: &ProcessRecord) -> Result<(), ProcessError> {
        let file = self.file(&run_file.name);
        let text = serde_json::to_string_pretty(run_file)
            .map_err(|reason| ProcessError::Malformed { file: file.clone(), reason })?;
        let result = durable::replace_with(&file, durable::DEFAULT_MODE, |new_file| {
            // Under sudo, give the file to the run directory's owner, so that the service that restarts the process can
            // still read it.
            if rustix::process::geteuid().is_root() {
                fchown(&*new_file, Some(self.run_dir.metadata()?.uid()), None)?;
            }
            new_file.write_all(text.as_bytes())
        });

        result.map_err(|reason| ProcessError::File { file: file.clone(), reason })
    }

    /// Takes the lock of the run directory. It is released when the file is dropped.
    fn lock(&self) -> Result<File, ProcessError> {
        let file = self.run_dir.join("lock");
        let acquire = || -> io::Result<File> {
            fs::create_dir_all(&self.run_dir)?;
            let lock = OpenOptions::new().create(true).append(true).open(&file)?;
            lock.lock()?;
            Ok(lock)
        };
        acquire().map_err(|reason| ProcessError::File { file: file.clone(), reason })
    }
}

impl ProcessRecord {
    /// Stops the process, and returns once it has exited.
    ///
    /// # Errors
    /// Fails if the process cannot be signalled or does not exit.
    pub async fn stop(&self, stop: StopMode, clock: &Clock) -> Result<(), ProcessError> {
        let first_signal = match stop {
            StopMode::Graceful => Signal::TERM,
            StopMode::Kill => Signal::KILL,
        };

        for signal in [first_signal, Signal::KILL] {
            self.send_signal(signal)?;
            let deadline = clock.now() + STOP_TIMEOUT;
            while self.is_alive() && clock.now() < deadline {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            if !self.is_alive() {
                return Ok(());
            }
        }

        Err(ProcessError::StillRunning { name: self.name.clone() })
    }
}

fn read(file: &Path) -> Result<Option<ProcessRecord>, ProcessError> {
    let text = match fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(reason) => return Err(ProcessError::File { file: file.to_owned(), reason }),
    };

    let run_file: ProcessRecord =
        serde_json::from_str(&text).map_err(|reason| ProcessError::Malformed { file: file.to_owned(), reason })?;
    let instance =
        run_file.instance.or_else(|| ProcessInstance::find_by_command_line(&run_file.argv, &run_file.log_file));
    Ok(Some(ProcessRecord { instance, ..run_file }))
}

/// Starts a process, which may already have exited when this function returns. Returns `None` if `/proc` cannot be
/// read.
fn spawn(spec: &ProcessSpec, mode: Mode) -> Result<Option<ProcessInstance>, ProcessError> {
    let (program, arguments) =
        spec.argv.split_first().map_or(("", &[][..]), |(program, rest)| (program.as_str(), rest));
    let start_error = |reason| ProcessError::Start { name: spec.name.clone(), program: program.into(), reason };
    let mut command = Command::new(program);
    if mode != Mode::Supervised {
        spec.log_file.parent().map_or(Ok(()), fs::create_dir_all).map_err(start_error)?;
        let log = OpenOptions::new().create(true).append(true).open(&spec.log_file).map_err(start_error)?;
        command.stderr(log.try_clone().map_err(start_error)?).stdout(log);
    }

    command.args(arguments).process_group(0).kill_on_drop(false);
    // Keep the child from sending readiness notifications to systemd on behalf of this service.
    command.env_remove("NOTIFY_SOCKET");
    if mode == Mode::Shared && env::var_os(WORKER_THREADS_VAR).is_none() {
        command.env(
            WORKER_THREADS_VAR,
            worker_threads(thread::available_parallelism().map_or(1, usize::from)).to_string(),
        );
    }

    let child = command.stdin(Stdio::null()).spawn().map_err(start_error)?;
    Ok(child.id().and_then(ProcessInstance::from_child_pid))
}

/// The variable that sets the number of tokio worker threads in each process. It is inherited if set; otherwise
/// [`worker_threads`] chooses the number.
const WORKER_THREADS_VAR: &str = "TOKIO_WORKER_THREADS";

/// Returns half the number of cores, because all of the fleet's processes share the machine. In a measurement on two
/// cores, one thread per core used about 17% more CPU for a small PUT.
fn worker_threads(cores: usize) -> usize {
    cores.div_ceil(2)
}

#[cfg(test)]
mod tests;

/// Returns the last lines of a log that are not JSON events. They contain the error that a process printed when it
/// exited.
pub fn log_tail(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines = text.lines().rev().take_while(|line| !line.starts_with('{')).take(LOG_TAIL_LINES);
    let mut lines: Vec<&str> = lines.collect();
    lines.reverse();
    // A process that was started several times prints the same message each time.
    lines.dedup();
    if lines.is_empty() { format!("nothing; its log is {}", log.display()) } else { lines.join("\n") }
}

/// The number of log lines that are displayed when a process exits during startup.
const LOG_TAIL_LINES: usize = 12;
