//! Starts, finds and stops local processes through their run files.
//!
//! Starting or stopping a process locks the run directory, so no process is started twice. A child inherits the lock until it executes its program.
//! If the parent is killed, the next holder of the lock finds the child by its command line.

use super::run_file::{Instance, Role, RunFile};
use crate::limits::{POLL_PAUSE, STOP_TIMEOUT};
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
    #[error("{name} cannot be started ({program}): {why}")]
    Start { name: String, program: String, why: io::Error },
    #[error("{name} cannot be signalled: {why}")]
    Signal { name: String, why: io::Error },
    #[error("{name} is still running")]
    Immortal { name: String },
    #[error("process {name:?} not found; `bulkhead node list` shows: {known}")]
    NoSuch { name: String, known: String },
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: io::Error },
    #[error("{} is not a run file: {why}", file.display())]
    Malformed { file: PathBuf, why: serde_json::Error },
}

/// How to start a process.
#[derive(Debug, Clone)]
pub struct Spec {
    pub name: String,
    pub role: Role,
    pub cell: Option<CellId>,
    pub az: Option<Az>,
    pub node: NodeId,
    pub argv: Vec<String>,
    pub addresses: BTreeMap<String, SocketAddr>,
    pub log: PathBuf,
}

/// The addresses of a process by the name of the listener.
pub fn addresses<const N: usize>(listeners: [(&str, SocketAddr); N]) -> BTreeMap<String, SocketAddr> {
    listeners.into_iter().map(|(name, address)| (name.to_owned(), address)).collect()
}

/// A path as a command-line argument.
pub fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// Whether to start a process that an operator stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    /// Leave the process stopped.
    Respect,
    /// Start the process: an operator asked for it.
    Lift,
}

impl From<RunFile> for Spec {
    fn from(run: RunFile) -> Self {
        let RunFile { name, role, cell, az, node, argv, addresses, log, instance: _, held: _, stopped: _ } = run;
        Self { name, role, cell, az, node, argv, addresses, log }
    }
}

/// The result of [`Processes::start`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Started {
    Now,
    /// The process was running.
    Already,
    /// An operator stopped the process, so it was not started.
    Held,
}

/// How to end a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// SIGTERM, then SIGKILL after [`STOP_TIMEOUT`].
    Stop,
    /// SIGKILL at once, as an injected fault or when nothing needs to be finished.
    Kill,
}

/// The processes with a run file in one directory. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Processes {
    run: PathBuf,
    mode: Mode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// A whole fleet shares the machine.
    Shared,
    Dedicated,
    Supervised,
}

impl Processes {
    /// `run` is the directory of the run files; it is created when the first process starts.
    pub fn new(run: PathBuf) -> Self {
        Self { run, mode: Mode::Shared }
    }

    /// The same for processes that may each use all cores.
    pub fn dedicated(run: PathBuf) -> Self {
        Self { run, mode: Mode::Dedicated }
    }

    /// The same for a process that writes to the output of this one, and has no log.
    pub fn supervised(run: PathBuf) -> Self {
        Self { run, mode: Mode::Supervised }
    }

    /// All processes, control plane first, then routers, then cells.
    ///
    /// # Errors
    /// When a run file cannot be read. The same holds for all calls below.
    pub fn list(&self) -> Result<Vec<RunFile>, ProcessError> {
        let entries = match fs::read_dir(&self.run) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(why) => return Err(ProcessError::File { file: self.run.clone(), why }),
        };
        let mut found = Vec::new();
        for entry in entries {
            let file = entry.map_err(|why| ProcessError::File { file: self.run.clone(), why })?.path();
            if file.extension().is_some_and(|extension| extension == "json") {
                found.extend(read(&file)?);
            }
        }
        found.sort_by(|a, b| (a.role, &a.cell, a.node).cmp(&(b.role, &b.cell, b.node)));
        Ok(found)
    }

    /// The process with this name, if there is one.
    pub fn find(&self, name: &str) -> Result<Option<RunFile>, ProcessError> {
        read(&self.file(name))
    }

    /// The process with this name, or an error that lists all names.
    pub fn get(&self, name: &str) -> Result<RunFile, ProcessError> {
        if let Some(run) = self.find(name)? {
            return Ok(run);
        }
        let known = self.list()?.into_iter().map(|run| run.name).collect::<Vec<_>>().join(", ");
        Err(ProcessError::NoSuch { name: name.into(), known })
    }

    /// Starts a detached process: in its own process group, without input, and with its output appended to its log. Must be called within a
    /// tokio runtime, which reaps the process.
    pub fn start(&self, spec: &Spec, hold: Hold) -> Result<Started, ProcessError> {
        let _lock = self.lock()?;
        let stopped = match self.find(&spec.name)? {
            Some(run) if run.is_alive() => return Ok(Started::Already),
            Some(run) if run.held && hold == Hold::Respect => return Ok(Started::Held),
            run => run.and_then(|run| run.stopped),
        };
        let Spec { name, role, cell, az, node, argv, addresses, log } = spec.clone();
        let run = RunFile { name, role, cell, az, node, argv, addresses, log, instance: None, held: false, stopped };
        self.save(&run)?;
        let instance = spawn(spec, self.mode)?;
        FailPoint::ProcessStarted.pass();
        self.save(&RunFile { instance, ..run })?;
        Ok(Started::Now)
    }

    /// Starts a process with the command line in its run file, even if an operator stopped it.
    pub fn start_again(&self, run: RunFile) -> Result<Started, ProcessError> {
        self.start(&run.into(), Hold::Lift)
    }

    /// Starts a process that has ended by itself.
    pub fn revive(&self, run: RunFile) -> Result<Started, ProcessError> {
        self.start(&run.into(), Hold::Respect)
    }

    /// Ends a process and marks it as held, so that only an operator starts it again. Returns once the process has ended.
    pub async fn end(&self, name: &str, end: End, clock: &Clock) -> Result<(), ProcessError> {
        let run = {
            let _lock = self.lock()?;
            let run = self.get(name)?;
            let stopped = run.instance.clone().filter(Instance::is_alive).or(run.stopped);
            let run = RunFile { held: true, stopped, ..run };
            self.save(&run)?;
            run
        };
        run.end(end, clock).await
    }

    /// Lets whoever keeps a held process running start it again.
    pub fn release(&self, name: &str) -> Result<(), ProcessError> {
        let _lock = self.lock()?;
        self.save(&RunFile { held: false, ..self.get(name)? })
    }

    /// Has a process start with the program of its name in another directory, from its next start on.
    pub fn set_programs(&self, name: &str, dir: &Path) -> Result<RunFile, ProcessError> {
        let _lock = self.lock()?;
        let run = self.get(name)?.with_program_in(dir);
        self.save(&run).map(|()| run)
    }

    /// Deletes the run file of a process that has ended, if it exists.
    pub fn forget(&self, name: &str) -> Result<(), ProcessError> {
        let _lock = self.lock()?;
        let file = self.file(name);
        match self.find(name)? {
            Some(run) if run.is_alive() => Err(ProcessError::Immortal { name: name.into() }),
            Some(_) => fs::remove_file(&file).map_err(|why| ProcessError::File { file, why }),
            None => Ok(()),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.run.join(format!("{name}.json"))
    }

    fn save(&self, run: &RunFile) -> Result<(), ProcessError> {
        let file = self.file(&run.name);
        let text =
            serde_json::to_string_pretty(run).map_err(|why| ProcessError::Malformed { file: file.clone(), why })?;
        let written = durable::replace_with(&file, durable::ORDINARY, |new| {
            // With sudo, the file stays readable for the service that keeps the process running.
            if rustix::process::geteuid().is_root() {
                fchown(&*new, Some(self.run.metadata()?.uid()), None)?;
            }
            new.write_all(text.as_bytes())
        });
        written.map_err(|why| ProcessError::File { file: file.clone(), why })
    }

    /// Takes the lock of the run directory. It is released when the file is dropped.
    fn lock(&self) -> Result<File, ProcessError> {
        let file = self.run.join("lock");
        let locked = || -> io::Result<File> {
            fs::create_dir_all(&self.run)?;
            let lock = OpenOptions::new().create(true).append(true).open(&file)?;
            lock.lock()?;
            Ok(lock)
        };
        locked().map_err(|why| ProcessError::File { file: file.clone(), why })
    }
}

impl RunFile {
    /// Ends the process, and returns once it has.
    ///
    /// # Errors
    /// When it cannot be signalled, or does not end.
    pub async fn end(&self, end: End, clock: &Clock) -> Result<(), ProcessError> {
        let first = match end {
            End::Stop => Signal::TERM,
            End::Kill => Signal::KILL,
        };
        for signal in [first, Signal::KILL] {
            self.signal(signal)?;
            let deadline = clock.now() + STOP_TIMEOUT;
            while self.is_alive() && clock.now() < deadline {
                tokio::time::sleep(POLL_PAUSE).await;
            }
            if !self.is_alive() {
                return Ok(());
            }
        }
        Err(ProcessError::Immortal { name: self.name.clone() })
    }
}

fn read(file: &Path) -> Result<Option<RunFile>, ProcessError> {
    let text = match fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(why) => return Err(ProcessError::File { file: file.to_owned(), why }),
    };
    let run: RunFile =
        serde_json::from_str(&text).map_err(|why| ProcessError::Malformed { file: file.to_owned(), why })?;
    let instance = run.instance.or_else(|| Instance::started_as(&run.argv, &run.log));
    Ok(Some(RunFile { instance, ..run }))
}

/// Starts a process, which may already have ended when this returns. Returns `None` if `/proc` cannot be read.
fn spawn(spec: &Spec, mode: Mode) -> Result<Option<Instance>, ProcessError> {
    let (program, arguments) =
        spec.argv.split_first().map_or(("", &[][..]), |(program, rest)| (program.as_str(), rest));
    let failed = |why| ProcessError::Start { name: spec.name.clone(), program: program.into(), why };
    let mut command = Command::new(program);
    if mode != Mode::Supervised {
        spec.log.parent().map_or(Ok(()), fs::create_dir_all).map_err(failed)?;
        let log = OpenOptions::new().create(true).append(true).open(&spec.log).map_err(failed)?;
        command.stderr(log.try_clone().map_err(failed)?).stdout(log);
    }
    command.args(arguments).process_group(0).kill_on_drop(false);
    // Only the service itself talks to systemd.
    command.env_remove("NOTIFY_SOCKET");
    if mode == Mode::Shared && env::var_os(WORKERS).is_none() {
        command.env(WORKERS, workers(thread::available_parallelism().map_or(1, usize::from)).to_string());
    }
    let child = command.stdin(Stdio::null()).spawn().map_err(failed)?;
    Ok(child.id().and_then(Instance::of_child))
}

/// Number of tokio worker threads in each process. Passed on if set, else [`workers`] chooses it.
const WORKERS: &str = "TOKIO_WORKER_THREADS";

/// Half a thread per core, since all processes share the machine: one per core costs a sixth more CPU for a small PUT, on two cores.
fn workers(cores: usize) -> usize {
    cores.div_ceil(2)
}

#[cfg(test)]
mod tests;

/// What a process printed when it ended: the last lines of its log that are no events.
pub fn log_tail(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let said = text.lines().rev().take_while(|line| !line.starts_with('{')).take(LAST_LINES);
    let mut said: Vec<&str> = said.collect();
    said.reverse();
    // A process that was started several times said the same each time.
    said.dedup();
    if said.is_empty() { format!("nothing; its log is {}", log.display()) } else { said.join("\n") }
}

/// Lines of a log that are shown when a process ends during its start.
const LAST_LINES: usize = 12;
