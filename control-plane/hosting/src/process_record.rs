//! Process records: one file (`<data>/run/<name>.json`) for each process that was started on this machine.
//!
//! PIDs are reused, so a record also contains the boot id and the clock tick at which the process started. Together
//! these three values form a [`ProcessInstance`]. A process is signalled only if all three match.
//!
//! The file is written before the process starts. If it has no instance yet, the parent is still starting the process,
//! or the parent was killed first. The process is then identified by its command line and its log file.

use super::process::ProcessError;
use crate::{builds, protocol::RunningProcess};
use bulkhead_model::{Az, CellId, NodeId};
use bulkhead_service::build;
use rustix::{
    io::Errno,
    process::{Pid, Signal, kill_process},
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
};

pub use crate::protocol::ProcessInstance;

/// The kind of a process. `bulkhead node list` lists processes, and `dev down` stops them, in the order of these
/// variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProcessRole {
    ControlPlane,
    Router,
    Dns,
    Worker,
    Cell,
    /// A load test that certifies a cell.
    Certification,
}

/// The record of a process that was started, and may have exited since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessRecord {
    pub name: String,
    pub role: ProcessRole,
    pub cell: Option<CellId>,
    pub az: Option<Az>,
    pub node: NodeId,
    /// `None` until the parent has recorded the pid.
    #[serde(flatten)]
    pub instance: Option<ProcessInstance>,
    pub argv: Vec<String>,
    /// The address of each of the process's listening sockets, by name, such as `s3`, `admin`, `peer` or `api`.
    pub addresses: BTreeMap<String, SocketAddr>,
    /// The file that receives the process's output.
    #[serde(rename = "log")]
    pub log_file: PathBuf,
    /// Whether an operator stopped the process. If so, only an operator starts it again.
    #[serde(rename = "held")]
    pub is_stopped_by_operator: bool,
    /// The last instance that an operator has stopped. A rollout does not count its exit as a crash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "stopped")]
    pub last_stopped_instance: Option<ProcessInstance>,
}

/// Returns the process that currently has `pid`. Returns `None` if there is none, if it has exited but is not
/// reaped yet, or if `/proc` cannot be read.
pub fn instance_of_pid(pid: u32) -> Option<ProcessInstance> {
    read_instance(Path::new("/proc"), pid).ok()?
}

/// Identifies a process that was just started. If it has already exited, returns a placeholder that matches no
/// process, so that callers can still count the exit.
pub fn instance_of_child(pid: u32) -> Option<ProcessInstance> {
    let exited_placeholder = ProcessInstance { pid, start_ticks: 0, boot_id: String::new() };
    Some(read_instance(Path::new("/proc"), pid).ok()?.unwrap_or(exited_placeholder))
}

fn read_instance(proc_dir: &Path, pid: u32) -> io::Result<Option<ProcessInstance>> {
    let stat = match fs::read_to_string(proc_dir.join(format!("{pid}/stat"))) {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::SRCH)) => return Ok(None),
        stat => stat?,
    };
    let boot_id = fs::read_to_string(proc_dir.join("sys/kernel/random/boot_id"))?.trim().to_owned();
    let thread_count = || fs::read_dir(proc_dir.join(format!("{pid}/task"))).map_or(0, Iterator::count);
    Ok(start_ticks_unless_exited(&stat, thread_count).map(|start_ticks| ProcessInstance { pid, start_ticks, boot_id }))
}

/// The process with this command line whose output goes to `log`, if there is one.
pub fn find_by_command_line(argv: &[String], log: &Path) -> Option<ProcessInstance> {
    let log = fs::canonicalize(log).ok()?;
    let pids = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let is_match = |pid: &u32| {
        let command_line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let arguments = command_line.strip_suffix(&[0]).unwrap_or_default().split(|byte| *byte == 0);
        arguments.eq(argv.iter().map(String::as_bytes))
            && fs::read_link(format!("/proc/{pid}/fd/1")).is_ok_and(|output| output == log)
    };

    pids.filter(is_match).find_map(instance_of_pid)
}

/// Whether the process is still running, and its pid was not reused. If that is unknown, the process counts as
/// running, so that it is not started again and its files are not deleted.
pub fn is_alive(instance: &ProcessInstance) -> bool {
    may_be_running(instance, Path::new("/proc"))
}

fn may_be_running(instance: &ProcessInstance, proc_dir: &Path) -> bool {
    read_instance(proc_dir, instance.pid).map_or(true, |current| current.as_ref() == Some(instance))
}

impl ProcessRecord {
    /// Replaces the recorded program with the program of the same name in `program_dir`. Callers use this when the
    /// recorded program may be outdated or deleted.
    pub fn with_program_in(mut self, program_dir: &Path) -> Self {
        if let Some(program) = self.argv.first_mut()
            && let Some(name) = Path::new(program.as_str()).file_name()
        {
            *program = program_dir.join(name).to_string_lossy().into_owned();
        }
        self
    }

    /// The name of the directory that contains the program. For an installed build, this is the build's name.
    pub fn program_dir_name(&self) -> Option<&str> {
        Path::new(self.argv.first()?).parent()?.file_name()?.to_str()
    }

    /// Whether the program is located under `dir`.
    pub fn has_program_under(&self, dir: &Path) -> bool {
        self.argv.first().is_some_and(|program| Path::new(program).starts_with(dir))
    }

    /// Returns the build and memory use of the process, or `None` if it is not running.
    pub fn inspect_running(&self) -> Option<RunningProcess> {
        let instance = self.instance.clone()?;
        let program = PathBuf::from(format!("/proc/{}/exe", instance.pid));
        // Prefer the name of the program's directory if it refers to the same build. That name includes the version,
        // whereas only the linker's build id can be read from the program file.
        let path = fs::read_link(&program).ok()?;
        let program_file_build = build::build_of_program(&program).ok()?;
        let installed_build = path.parent().and_then(Path::file_name).and_then(|name| name.to_str());
        let installed_build = installed_build.filter(|name| {
            builds::linker_build_id(name).is_some()
                && builds::linker_build_id(name) == builds::linker_build_id(&program_file_build)
        });
        let build = installed_build.map_or_else(|| program_file_build.clone(), str::to_owned);
        let status = fs::read_to_string(format!("/proc/{}/status", instance.pid)).ok()?;
        let kibibytes =
            status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB")?.trim().parse().ok());
        let memory_bytes = kibibytes.unwrap_or(0_u64) << 10;
        is_alive(&instance).then_some(RunningProcess { build, instance, memory_bytes })
    }

    /// Whether the process still runs.
    pub fn is_alive(&self) -> bool {
        self.instance.as_ref().is_some_and(is_alive)
    }

    /// Sends a signal, but only if the process is certainly still running.
    ///
    /// # Errors
    /// Fails if the operating system rejects the signal.
    pub fn send_signal(&self, signal: Signal) -> Result<(), ProcessError> {
        let live_instance =
            self.instance.as_ref().filter(|instance| instance_of_pid(instance.pid).as_ref() == Some(instance));
        match live_instance.and_then(|instance| i32::try_from(instance.pid).ok()).and_then(Pid::from_raw) {
            Some(pid) => match kill_process(pid, signal) {
                // The process exited after the check above.
                Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
                Err(reason) => Err(ProcessError::Signal { name: self.name.clone(), reason: reason.into() }),
            },
            None => Ok(()),
        }
    }
}

/// Returns the start time in a process's `stat` line, in clock ticks since boot, or `None` if the process has exited
/// and is waiting to be reaped.
///
/// The second field is the command in parentheses and may itself contain spaces and parentheses, so fields are counted
/// from the last closing parenthesis.
///
/// The kernel lists a killed process as a zombie as soon as its main thread exits. Its other threads may still be
/// blocked on disk I/O and hold its files and ports, so it counts as exited only when no other thread remains.
fn start_ticks_unless_exited(stat: &str, thread_count: impl FnOnce() -> usize) -> Option<u64> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_ascii_whitespace();
    let state = fields.next()?;
    if matches!(state, "Z" | "X" | "x") && thread_count() < 2 {
        return None;
    }
    fields.nth(18)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_time_is_parsed_after_any_command_name() {
        let rest = "1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 987654 20";
        assert_eq!(start_ticks_unless_exited(&format!("42 (cell) S {rest}"), || 1), Some(987_654));
        assert_eq!(start_ticks_unless_exited(&format!("42 (a) R (b) c) S {rest}"), || 1), Some(987_654));
        assert_eq!(start_ticks_unless_exited(&format!("42 (cell) Z {rest}"), || 1), None);
        assert_eq!(
            start_ticks_unless_exited(&format!("42 (cell) Z {rest}"), || 2),
            Some(987_654),
            "a zombie with a remaining thread counts as running"
        );

        assert_eq!(start_ticks_unless_exited("nonsense", || 1), None);
    }

    #[test]
    fn moved_program_is_started_from_new_directory() {
        let record: ProcessRecord = serde_json::from_str(
            r#"{"name":"c1-1","role":"cell","cell":"c1","az":"az-a","node":1,"argv":["/old/bulkhead-cell","--config","c"],"addresses":{},"log":"l","held":false}"#,
        )
        .expect("a valid process record");
        assert_eq!(record.with_program_in(Path::new("/new/bin")).argv, ["/new/bin/bulkhead-cell", "--config", "c"]);
    }

    #[test]
    fn reused_pid_is_not_mistaken_for_the_process() {
        let instance = instance_of_pid(std::process::id()).expect("this process runs");
        assert!(is_alive(&instance));
        let stale_instance = ProcessInstance { start_ticks: instance.start_ticks - 1, ..instance.clone() };
        let before_reboot = ProcessInstance { boot_id: "another".into(), ..instance };
        assert!(!is_alive(&stale_instance) && !is_alive(&before_reboot));
    }

    #[test]
    fn child_that_has_already_exited_is_still_recorded() {
        let exited_instance = instance_of_child(u32::MAX)
            .expect("an exited child must still have an instance, so that its exit is counted");
        assert!(!is_alive(&exited_instance));
    }

    #[test]
    fn process_with_unreadable_state_counts_as_running() {
        let proc_dir = tempfile::tempdir().expect("a directory");
        let instance = instance_of_pid(std::process::id()).expect("runs");
        assert!(!may_be_running(&instance, proc_dir.path()));
        fs::create_dir_all(proc_dir.path().join(format!("{}/stat", instance.pid))).expect("writable");
        assert!(may_be_running(&instance, proc_dir.path()));
    }
}
