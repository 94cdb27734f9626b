//! Signals a process only if it is still the one that `bulkhead node list` reported.
//!
//! A process may exit after it was listed, and its pid may be reused. Its command line is therefore compared with the
//! listing first, and its start time is checked before each signal.

use bulkhead_loadtest::{clock, fleet::ProcessInfo, machine};
use rustix::process::{Pid, Signal, kill_process};
use std::time::Duration;

/// The reason why a process could not be signalled or did not exit.
#[derive(Debug, thiserror::Error)]
pub enum SignalError {
    #[error("{0} is not running")]
    NotRunning(String),
    #[error("process {pid} is no longer {name}: refusing to signal it")]
    PidReused { name: String, pid: u32 },
    #[error("cannot signal process {pid}: {source}")]
    Kill { pid: u32, source: rustix::io::Errno },
    #[error("process {0} was killed and did not end")]
    StillRunning(u32),
}

/// A process from `bulkhead node list` that a test will signal. Its start time distinguishes it from a later process
/// with the same pid.
#[derive(Debug, Clone)]
pub struct VictimProcess {
    pub name: String,
    pid: u32,
    start_time_ticks: u64,
}

/// A process that is paused, with its connections open, until this value is dropped.
pub struct PausedProcess(VictimProcess);

impl Drop for PausedProcess {
    fn drop(&mut self) {
        if let Err(error) = self.0.send_signal(Signal::CONT) {
            eprintln!("{} could not be resumed: {error}", self.0.name);
        }
    }
}

impl VictimProcess {
    /// Checks that the listed process is still running with the listed command line, and records its start time.
    ///
    /// # Errors
    /// Fails if the process is not running, or its pid was reused.
    pub fn identify(listed_process: &ProcessInfo) -> Result<Self, SignalError> {
        let not_running = || SignalError::NotRunning(listed_process.name.clone());
        let pid = listed_process.pid.filter(|_| listed_process.alive).ok_or_else(not_running)?;
        let start_time_ticks = machine::process_stats(pid).ok_or_else(not_running)?.start_ticks;

        // The command line of a process that is exiting, or is a zombie, is empty.
        let command_line = machine::command_line(pid).filter(|line| !line.is_empty()).ok_or_else(not_running)?;
        if listed_process.argv.is_empty() || command_line != listed_process.argv {
            return Err(SignalError::PidReused { name: listed_process.name.clone(), pid });
        }
        Ok(Self { name: listed_process.name.clone(), pid, start_time_ticks })
    }

    /// Sends SIGKILL.
    ///
    /// # Errors
    /// Fails if the process has exited, or the kernel rejects the signal.
    pub fn kill(&self) -> Result<(), SignalError> {
        self.send_signal(Signal::KILL)
    }

    /// Sends SIGSTOP. Fails in the same cases as [`Self::kill`].
    pub fn pause(&self) -> Result<PausedProcess, SignalError> {
        self.send_signal(Signal::STOP).map(|()| PausedProcess(self.clone()))
    }

    fn send_signal(&self, signal: Signal) -> Result<(), SignalError> {
        if !self.is_alive() {
            return Err(SignalError::PidReused { name: self.name.clone(), pid: self.pid });
        }
        let raw_pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let pid = raw_pid.ok_or_else(|| SignalError::NotRunning(self.name.clone()))?;
        kill_process(pid, signal).map_err(|source| SignalError::Kill { pid: self.pid, source })
    }

    /// Waits until the process has exited.
    ///
    /// # Errors
    /// Fails if the process is still running after `timeout`.
    pub async fn wait_for_exit(&self, timeout: Duration) -> Result<(), SignalError> {
        let has_exited = clock::wait_until(timeout, async || !self.is_alive()).await;
        if has_exited { Ok(()) } else { Err(SignalError::StillRunning(self.pid)) }
    }

    fn is_alive(&self) -> bool {
        machine::process_stats(self.pid).is_some_and(|process| process.start_ticks == self.start_time_ticks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_loadtest::fleet::ProcessRole;
    use std::{
        collections::BTreeMap,
        process::{Child, Command},
    };

    fn process_info(pid: u32, argv: &[&str]) -> ProcessInfo {
        ProcessInfo {
            name: "c1-1".into(),
            role: ProcessRole::Cell,
            cell: None,
            az: None,
            node: None,
            pid: Some(pid),
            alive: true,
            addresses: BTreeMap::new(),
            argv: argv.iter().map(|arg| (*arg).to_owned()).collect(),
        }
    }

    /// Starts `sleep`, and waits until the kernel shows its command line.
    async fn spawn_sleep() -> Child {
        let child = Command::new("sleep").arg("100").spawn().expect("sleep exists");
        let has_command_line = async || machine::command_line(child.id()).is_some_and(|line| line == ["sleep", "100"]);
        assert!(clock::wait_until(Duration::from_secs(5), has_command_line).await);
        child
    }

    #[tokio::test]
    async fn listed_process_is_killed_and_exits() {
        let mut child = spawn_sleep().await;
        let victim = VictimProcess::identify(&process_info(child.id(), &["sleep", "100"]))
            .expect("the process matches the listing");
        victim.kill().expect("the child can be signalled");
        victim.wait_for_exit(Duration::from_secs(5)).await.expect("the child exits");
        child.wait().expect("the child is reaped");
        assert!(
            matches!(victim.kill(), Err(SignalError::PidReused { .. })),
            "a process that has exited must not be signalled again"
        );
    }

    #[tokio::test]
    async fn zombie_process_counts_as_not_running() {
        let mut child = spawn_sleep().await;
        let pid = child.id();
        child.kill().expect("the child can be killed");
        let has_empty_command_line = async || machine::command_line(pid).is_none_or(|line| line.is_empty());
        assert!(clock::wait_until(Duration::from_secs(5), has_empty_command_line).await);
        let result = VictimProcess::identify(&process_info(pid, &["sleep", "100"]));
        assert!(matches!(result, Err(SignalError::NotRunning(_))), "{result:?}");
        child.wait().expect("the child is reaped");
    }

    #[tokio::test]
    async fn pid_with_a_different_command_line_is_rejected() {
        let mut child = spawn_sleep().await;
        let wrong_argv_result = VictimProcess::identify(&process_info(child.id(), &["bulkhead-cell", "--config", "x"]));
        let empty_argv_result = VictimProcess::identify(&process_info(child.id(), &[]));
        assert!(matches!(wrong_argv_result, Err(SignalError::PidReused { .. })));
        assert!(matches!(empty_argv_result, Err(SignalError::PidReused { .. })));
        child.kill().expect("the child can be killed");
        child.wait().expect("the child is reaped");
    }
}
