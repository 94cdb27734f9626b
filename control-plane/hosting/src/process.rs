//! Starts, finds and stops local processes through their process records: files that hold each process's PID and
//! command line. The directory of these files is called the run directory. A process that an operator has stopped is
//! not restarted automatically.
//!
//! Starting or stopping a process locks the run directory, so no process is started twice. A child inherits the lock
//! until it calls `exec`. If the parent is killed before it records the PID, the next holder of the lock finds the
//! child by its command line.

use super::process_record::{self, ProcessInstance, ProcessRecord, ProcessRole};
use crate::limits::{POLL_INTERVAL, PROCESS_STOP_TIMEOUT};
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

/// An error in starting or stopping a process, or in accessing its record.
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
    LeaveStopped,
    /// Start the process anyway, because an operator requested it.
    StartAnyway,
}

impl From<ProcessRecord> for ProcessSpec {
    fn from(record: ProcessRecord) -> Self {
        let ProcessRecord { name, role, cell, az, node, argv, addresses, log_file, .. } = record;
        Self { name, role, cell, az, node, argv, addresses, log_file }
    }
}

/// The result of [`ProcessManager::start`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartOutcome {
    Started,
    /// The process was already running.
    AlreadyRunning,
    /// An operator stopped the process, so it was not started.
    StoppedByOperator,
}

/// How to stop a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopMode {
    /// SIGTERM, then SIGKILL after [`PROCESS_STOP_TIMEOUT`].
    Graceful,
    /// SIGKILL immediately. Used to simulate a crash, or when the process has no work to finish.
    Kill,
}

/// Manages the processes whose records are in one directory. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ProcessManager {
    run_dir: PathBuf,
    mode: LaunchMode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LaunchMode {
    /// A whole fleet shares the machine, so each process gets fewer worker threads.
    SharedMachine,
    DedicatedMachine,
    InheritOutput,
}

impl ProcessManager {
    /// `run_dir` is the directory of the process records. It is created when the first process starts.
    pub fn new(run_dir: PathBuf) -> Self {
        Self { run_dir, mode: LaunchMode::SharedMachine }
    }

    /// Like [`ProcessManager::new`], for a machine that is not shared by a whole fleet, so that each process may use
    /// all cores.
    pub fn for_dedicated_machine(run_dir: PathBuf) -> Self {
        Self { run_dir, mode: LaunchMode::DedicatedMachine }
    }

    /// Like [`ProcessManager::new`], for a child that inherits this process's standard output and error instead of
    /// writing to a log file.
    pub fn with_inherited_output(run_dir: PathBuf) -> Self {
        Self { run_dir, mode: LaunchMode::InheritOutput }
    }

    /// Returns all processes: the control plane first, then routers, then cell nodes.
    ///
    /// # Errors
    /// Fails if a process record cannot be read. The same applies to all methods below.
    pub fn list(&self) -> Result<Vec<ProcessRecord>, ProcessError> {
        let entries = match fs::read_dir(&self.run_dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(reason) => return Err(ProcessError::File { file: self.run_dir.clone(), reason }),
        };

        let mut records = Vec::new();
        for entry in entries {
            let file = entry.map_err(|reason| ProcessError::File { file: self.run_dir.clone(), reason })?.path();
            if file.extension().is_some_and(|extension| extension == "json") {
                records.extend(read_record(&file)?);
            }
        }

        records.sort_by(|a, b| (a.role, &a.cell, a.node).cmp(&(b.role, &b.cell, b.node)));
        Ok(records)
    }

    /// The process with this name, if there is one.
    pub fn find(&self, name: &str) -> Result<Option<ProcessRecord>, ProcessError> {
        read_record(&self.record_path(name))
    }

    /// Returns the process with this name, or an error that lists the names of all processes.
    pub fn get(&self, name: &str) -> Result<ProcessRecord, ProcessError> {
        if let Some(record) = self.find(name)? {
            return Ok(record);
        }
        let known_names = self.list()?.into_iter().map(|record| record.name).collect::<Vec<_>>().join(", ");
        Err(ProcessError::NotFound { name: name.into(), known_names })
    }

    /// Starts a detached process: in its own process group, without input, and with its output appended to its log.
    /// Must be called within a tokio runtime, which reaps the process.
    pub fn start(&self, spec: &ProcessSpec, stop_policy: OperatorStopPolicy) -> Result<StartOutcome, ProcessError> {
        let _lock = self.lock()?;
        let stopped_instance = match self.find(&spec.name)? {
            Some(record) if record.is_alive() => return Ok(StartOutcome::AlreadyRunning),
            Some(record) if record.is_stopped_by_operator && stop_policy == OperatorStopPolicy::LeaveStopped => {
                return Ok(StartOutcome::StoppedByOperator);
            }
            record => record.and_then(|record| record.last_stopped_instance),
        };

        let ProcessSpec { name, role, cell, az, node, argv, addresses, log_file: log } = spec.clone();
        let record = ProcessRecord {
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

        self.save(&record)?;
        let instance = spawn(spec, self.mode)?;
        FailPoint::ProcessStarted.hit();
        self.save(&ProcessRecord { instance, ..record })?;
        Ok(StartOutcome::Started)
    }

    /// Starts a process with the command line in its record, even if an operator stopped it.
    pub fn force_start(&self, record: ProcessRecord) -> Result<StartOutcome, ProcessError> {
        self.start(&record.into(), OperatorStopPolicy::StartAnyway)
    }

    /// Starts a process with the command line in its record, unless an operator stopped it.
    pub fn restart_unless_stopped(&self, record: ProcessRecord) -> Result<StartOutcome, ProcessError> {
        self.start(&record.into(), OperatorStopPolicy::LeaveStopped)
    }

    /// Stops a process and marks it as stopped by an operator, so that only an operator starts it again. Returns once
    /// the process has exited.
    pub async fn stop(&self, name: &str, stop: StopMode, clock: &Clock) -> Result<(), ProcessError> {
        let record = {
            let _lock = self.lock()?;
            let record = self.get(name)?;
            let stopped_instance =
                record.instance.clone().filter(process_record::is_alive).or(record.last_stopped_instance);
            let record =
                ProcessRecord { is_stopped_by_operator: true, last_stopped_instance: stopped_instance, ..record };
            self.save(&record)?;
            record
        };

        record.stop(stop, clock).await
    }

    /// Clears the mark that an operator stopped the process, so that it can be restarted automatically.
    pub fn clear_operator_stop(&self, name: &str) -> Result<(), ProcessError> {
        let _lock = self.lock()?;
        self.save(&ProcessRecord { is_stopped_by_operator: false, ..self.get(name)? })
    }

    /// Changes a process's record so that its next start runs the program with the same file name in `dir`.
    pub fn set_program_dir(&self, name: &str, dir: &Path) -> Result<ProcessRecord, ProcessError> {
        let _lock = self.lock()?;
        let record = self.get(name)?.with_program_in(dir);
        self.save(&record).map(|()| record)
    }

    /// Deletes the record of a process that has exited, if the record exists.
    pub fn remove_record(&self, name: &str) -> Result<(), ProcessError> {
        let _lock = self.lock()?;
        let file = self.record_path(name);
        match self.find(name)? {
            Some(record) if record.is_alive() => Err(ProcessError::StillRunning { name: name.into() }),
            Some(_) => fs::remove_file(&file).map_err(|reason| ProcessError::File { file, reason }),
            None => Ok(()),
        }
    }

    fn record_path(&self, name: &str) -> PathBuf {
        self.run_dir.join(format!("{name}.json"))
    }

    fn save(&self, record: &ProcessRecord) -> Result<(), ProcessError> {
        let file = self.record_path(&record.name);
        let text = serde_json::to_string_pretty(record)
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
    pub async fn stop(&self, stop_mode: StopMode, clock: &Clock) -> Result<(), ProcessError> {
        let first_signal = match stop_mode {
            StopMode::Graceful => Signal::TERM,
            StopMode::Kill => Signal::KILL,
        };

        for signal in [first_signal, Signal::KILL] {
            self.send_signal(signal)?;
            let deadline = clock.now() + PROCESS_STOP_TIMEOUT;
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

fn read_record(file: &Path) -> Result<Option<ProcessRecord>, ProcessError> {
    let text = match fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(reason) => return Err(ProcessError::File { file: file.to_owned(), reason }),
    };

    let record: ProcessRecord =
        serde_json::from_str(&text).map_err(|reason| ProcessError::Malformed { file: file.to_owned(), reason })?;
    let instance = record.instance.or_else(|| process_record::find_by_command_line(&record.argv, &record.log_file));
    Ok(Some(ProcessRecord { instance, ..record }))
}

/// Starts a process, which may already have exited when this function returns. Returns `None` if `/proc` cannot be
/// read.
fn spawn(spec: &ProcessSpec, mode: LaunchMode) -> Result<Option<ProcessInstance>, ProcessError> {
    let (program, arguments) =
        spec.argv.split_first().map_or(("", &[][..]), |(program, rest)| (program.as_str(), rest));
    let start_error = |reason| ProcessError::Start { name: spec.name.clone(), program: program.into(), reason };
    let mut command = Command::new(program);
    if mode != LaunchMode::InheritOutput {
        spec.log_file.parent().map_or(Ok(()), fs::create_dir_all).map_err(start_error)?;
        let log = OpenOptions::new().create(true).append(true).open(&spec.log_file).map_err(start_error)?;
        command.stderr(log.try_clone().map_err(start_error)?).stdout(log);
    }

    command.args(arguments).process_group(0).kill_on_drop(false);
    // Keep the child from sending readiness notifications to systemd on behalf of this service.
    command.env_remove("NOTIFY_SOCKET");
    if mode == LaunchMode::SharedMachine && env::var_os(WORKER_THREADS_VAR).is_none() {
        command.env(
            WORKER_THREADS_VAR,
            worker_threads(thread::available_parallelism().map_or(1, usize::from)).to_string(),
        );
    }

    let child = command.stdin(Stdio::null()).spawn().map_err(start_error)?;
    Ok(child.id().and_then(process_record::instance_of_child))
}

/// The variable that sets the number of tokio worker threads in each process. It is inherited if set; otherwise
/// [`worker_threads`] chooses the number.
const WORKER_THREADS_VAR: &str = "TOKIO_WORKER_THREADS";

/// Returns half the number of cores, because all of the fleet's processes share the machine. When measured on two
/// cores, running one thread per core instead used about 17% more CPU for a small PUT.
fn worker_threads(cores: usize) -> usize {
    cores.div_ceil(2)
}

#[cfg(test)]
mod tests;

/// Returns the lines that follow the last JSON event in a log. They contain the error that a process printed when it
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
