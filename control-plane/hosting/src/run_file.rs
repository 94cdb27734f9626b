//! Run files: `<data>/run/<name>.json`, one for each process that was started on this machine.
//!
//! Pids are reused, so a run file also records the boot and the clock tick at which the process started. A process that differs in any of
//! the three is never signalled.
//!
//! The file is written before the process starts. If it has no instance yet, the starter is still at work or was killed: the process is
//! then found by its command line and its log.

#![allow(clippy::disallowed_methods, reason = "the code that `JsonSchema` derives unwraps its own literals")]

use super::process::ProcessError;
use crate::{builds, wire::Running};
use bulkhead_model::{Az, CellId, NodeId};
use bulkhead_service::build;
use rustix::{
    io::Errno,
    process::{Pid, Signal, kill_process},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// The kind of a process. `bulkhead node list` and `dev down` use this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    ControlPlane,
    Router,
    Dns,
    Worker,
    Cell,
    /// A load test that certifies a cell.
    Certification,
}

/// A process that was started, and may have ended since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunFile {
    pub name: String,
    pub role: Role,
    pub cell: Option<CellId>,
    pub az: Option<Az>,
    pub node: NodeId,
    /// `None` until the starter has recorded the pid.
    #[serde(flatten)]
    pub instance: Option<Instance>,
    pub argv: Vec<String>,
    /// Addresses by listener: `s3`, `admin`, `peer`, `api`.
    pub addresses: BTreeMap<String, SocketAddr>,
    /// The file that receives the process's output.
    pub log: PathBuf,
    /// An operator stopped the process: only an operator starts it again.
    pub held: bool,
    /// The last instance that an operator has stopped. A rollout does not take its end for a crash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<Instance>,
}

/// One run of a process, from its start to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Instance {
    pub pid: u32,
    /// Clock ticks from boot to its start (`/proc/<pid>/stat`, field 22).
    pub start_ticks: u64,
    /// The id of the boot in which the process started.
    pub boot: String,
}

impl Instance {
    /// The process that has `pid` now; `None` if there is none, or it has ended and is not reaped yet, or `/proc` cannot be read.
    pub fn of(pid: u32) -> Option<Self> {
        Self::read(Path::new("/proc"), pid).ok()?
    }

    /// A process that was just started. If it has ended already, the result matches no process but still records the start.
    pub fn of_child(pid: u32) -> Option<Self> {
        let ended = Self { pid, start_ticks: 0, boot: String::new() };
        Some(Self::read(Path::new("/proc"), pid).ok()?.unwrap_or(ended))
    }

    fn read(proc: &Path, pid: u32) -> io::Result<Option<Self>> {
        let stat = match fs::read_to_string(proc.join(format!("{pid}/stat"))) {
            Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::SRCH)) => return Ok(None),
            stat => stat?,
        };
        let boot = fs::read_to_string(proc.join("sys/kernel/random/boot_id"))?.trim().to_owned();
        let threads = || fs::read_dir(proc.join(format!("{pid}/task"))).map_or(0, Iterator::count);
        Ok(start_ticks(&stat, threads).map(|start_ticks| Self { pid, start_ticks, boot }))
    }

    /// The process with this command line whose output goes to `log`, if there is one.
    pub fn started_as(argv: &[String], log: &Path) -> Option<Self> {
        let log = fs::canonicalize(log).ok()?;
        let pids = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let is_it = |pid: &u32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let said = line.strip_suffix(&[0]).unwrap_or_default().split(|byte| *byte == 0);
            said.eq(argv.iter().map(String::as_bytes))
                && fs::read_link(format!("/proc/{pid}/fd/1")).is_ok_and(|output| output == log)
        };
        pids.filter(is_it).find_map(Self::of)
    }

    /// Whether this process still runs, and its pid was not reused. If that is unknown it counts as running: it must not be started again or lose its files.
    pub fn is_alive(&self) -> bool {
        self.may_run(Path::new("/proc"))
    }

    fn may_run(&self, proc: &Path) -> bool {
        Self::read(proc, self.pid).map_or(true, |found| found.as_ref() == Some(self))
    }
}

impl RunFile {
    /// With the program of the same name in `binaries`: the recorded one may be older or deleted.
    pub fn with_program_in(mut self, binaries: &Path) -> Self {
        if let Some(program) = self.argv.first_mut()
            && let Some(name) = Path::new(program.as_str()).file_name()
        {
            *program = binaries.join(name).to_string_lossy().into_owned();
        }
        self
    }

    /// The name of its program's directory, which is the build if that is installed.
    pub fn started_with(&self) -> Option<&str> {
        Path::new(self.argv.first()?).parent()?.file_name()?.to_str()
    }

    /// Whether its program lies below a directory.
    pub fn starts_below(&self, dir: &Path) -> bool {
        self.argv.first().is_some_and(|program| Path::new(program).starts_with(dir))
    }

    /// `None` if the process does not run.
    pub fn running(&self) -> Option<Running> {
        let instance = self.instance.clone()?;
        let program = PathBuf::from(format!("/proc/{}/exe", instance.pid));
        // The directory of an installed build has its version too. The program's file has only the id.
        let path = fs::read_link(&program).ok()?;
        let found = build::of(&program).ok()?;
        let installed = path.parent().and_then(Path::file_name).and_then(|name| name.to_str());
        let installed = installed.filter(|name| builds::id(name).is_some() && builds::id(name) == builds::id(&found));
        let build = installed.map_or_else(|| found.clone(), str::to_owned);
        let status = fs::read_to_string(format!("/proc/{}/status", instance.pid)).ok()?;
        let kibibytes =
            status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB")?.trim().parse().ok());
        let memory_bytes = kibibytes.unwrap_or(0_u64) << 10;
        instance.is_alive().then_some(Running { build, instance, memory_bytes })
    }

    /// Whether the process still runs.
    pub fn is_alive(&self) -> bool {
        self.instance.as_ref().is_some_and(Instance::is_alive)
    }

    /// Sends a signal, if the process certainly still runs.
    ///
    /// # Errors
    /// When the system refuses.
    pub fn signal(&self, signal: Signal) -> Result<(), ProcessError> {
        let living = self.instance.as_ref().filter(|instance| Instance::of(instance.pid).as_ref() == Some(instance));
        match living.and_then(|instance| i32::try_from(instance.pid).ok()).and_then(Pid::from_raw) {
            Some(pid) => match kill_process(pid, signal) {
                // The process ended after the check above.
                Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
                Err(why) => Err(ProcessError::Signal { name: self.name.clone(), why: why.into() }),
            },
            None => Ok(()),
        }
    }
}

/// The start time in a process's `stat` line, in clock ticks since boot; `None` if the process has ended and waits to be reaped.
///
/// The second field is the command in parentheses and may itself hold spaces and parentheses, so fields count from the last one.
///
/// A killed process is listed as ended when its first thread has, while the others may still wait for the disk and hold its files and ports.
fn start_ticks(stat: &str, threads: impl FnOnce() -> usize) -> Option<u64> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_ascii_whitespace();
    let state = fields.next()?;
    if matches!(state, "Z" | "X" | "x") && threads() < 2 {
        return None;
    }
    fields.nth(18)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_is_found_behind_any_command_name() {
        let rest = "1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 987654 20";
        assert_eq!(start_ticks(&format!("42 (cell) S {rest}"), || 1), Some(987_654));
        assert_eq!(start_ticks(&format!("42 (a) R (b) c) S {rest}"), || 1), Some(987_654));
        assert_eq!(start_ticks(&format!("42 (cell) Z {rest}"), || 1), None);
        assert_eq!(
            start_ticks(&format!("42 (cell) Z {rest}"), || 2),
            Some(987_654),
            "a thread still waits for the disk"
        );
        assert_eq!(start_ticks("nonsense", || 1), None);
    }

    #[test]
    fn a_process_whose_program_moved_is_started_with_the_one_that_is_there() {
        let run: RunFile = serde_json::from_str(
            r#"{"name":"c1-1","role":"cell","cell":"c1","az":"az-a","node":1,"argv":["/old/bulkhead-cell","--config","c"],"addresses":{},"log":"l","held":false}"#,
        )
        .expect("a run file");
        assert_eq!(run.with_program_in(Path::new("/new/bin")).argv, ["/new/bin/bulkhead-cell", "--config", "c"]);
    }

    #[test]
    fn a_reused_pid_is_not_mistaken_for_the_process() {
        let own = Instance::of(std::process::id()).expect("this process runs");
        assert!(own.is_alive());
        let earlier = Instance { start_ticks: own.start_ticks - 1, ..own.clone() };
        let before_reboot = Instance { boot: "another".into(), ..own };
        assert!(!earlier.is_alive() && !before_reboot.is_alive());
    }

    #[test]
    fn child_that_has_already_ended_is_still_recorded() {
        let ended = Instance::of_child(u32::MAX).expect("`dev up` counts the exits of a node by its instances");
        assert!(!ended.is_alive());
    }

    #[test]
    fn a_process_that_cannot_be_looked_up_counts_as_running() {
        let proc = tempfile::tempdir().expect("a directory");
        let instance = Instance::of(std::process::id()).expect("runs");
        assert!(!instance.may_run(proc.path()));
        fs::create_dir_all(proc.path().join(format!("{}/stat", instance.pid))).expect("writable");
        assert!(instance.may_run(proc.path()));
    }
}
