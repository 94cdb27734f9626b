//! Starts and stops the host agent, and lets commands that run as root write files as the agent's user.

use crate::CliError;
use bulkhead_hosting::host_dir::{self, HostDir};
use rustix::{
    process::{Gid, Uid, geteuid},
    thread,
};
use std::{fs, os::unix::fs::MetadataExt as _, path::Path, process::Command};

const SYSTEMD_UNIT: &str = "bulkhead-host";

/// Returns the user and group ids that should own the host's files. For the default directory, these are the ids of the
/// `bulkhead` user that the package creates. Otherwise they are those of the directory's owner, or of its nearest
/// existing ancestor's owner.
fn agent_uid_and_gid(host_dir: &HostDir) -> Option<(u32, u32)> {
    let passwd = fs::read_to_string("/etc/passwd").ok().filter(|_| host_dir.dir == Path::new(host_dir::DEFAULT_DIR));
    let package_user = passwd.and_then(|passwd| {
        let mut ids =
            passwd.lines().find_map(|line| line.strip_prefix("bulkhead:"))?.split(':').skip(1).map(str::parse);
        ids.next()?.ok().zip(ids.next()?.ok())
    });

    package_user.or_else(|| {
        host_dir.dir.ancestors().find_map(|dir| dir.metadata().ok()).map(|metadata| (metadata.uid(), metadata.gid()))
    })
}

/// Runs `work` as the agent's user, so that the agent can use the files that `work` creates.
///
/// If the process runs as root, `work` runs on a separate thread that switches user. On Linux, this does not affect the
/// other threads.
///
/// # Errors
/// Returns the error of `work`, or fails if the user cannot be changed.
pub fn run_as_agent_user<T: Send>(
    host_dir: &HostDir,
    work: impl FnOnce() -> Result<T, CliError> + Send,
) -> Result<T, CliError> {
    let Some((user, group)) = agent_uid_and_gid(host_dir).filter(|(user, _)| geteuid().is_root() && *user != 0) else {
        return work();
    };
    let work = move || {
        let result = thread::set_thread_groups(&[])
            .and_then(|()| thread::set_thread_gid(Gid::from_raw(group)))
            .and_then(|()| thread::set_thread_uid(Uid::from_raw(user)));
        result.map_err(|error| CliError::Failed(format!("cannot switch to user {user}: {error}")))?;
        work()
    };

    std::thread::scope(|scope| scope.spawn(work).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}

fn is_managed_by_systemd(host_dir: &HostDir) -> bool {
    host_dir.dir == Path::new(host_dir::DEFAULT_DIR) && Path::new("/run/systemd/system").exists() && geteuid().is_root()
}

fn systemctl(subcommand: &str) -> Result<(), CliError> {
    let reason = match Command::new("systemctl").args([subcommand, SYSTEMD_UNIT]).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };

    Err(CliError::Failed(format!(
        "`systemctl {subcommand} {SYSTEMD_UNIT}` failed: {reason}\nCheck `journalctl -u {SYSTEMD_UNIT}`, then run this \
         command again"
    )))
}

/// Enables and restarts the agent's service. Prints instructions if systemd does not manage the agent.
///
/// # Errors
/// Fails if `systemctl` fails.
pub fn start_agent(host_dir: &HostDir) -> Result<(), CliError> {
    if !is_managed_by_systemd(host_dir) {
        eprintln!("Start the agent and configure it to run at boot: {SYSTEMD_UNIT} --data {}", host_dir.dir.display());
        return Ok(());
    }
    systemctl("enable").and_then(|()| systemctl("restart"))
}

/// Stops the agent's service if systemd manages it.
///
/// # Errors
/// Fails if `systemctl` fails.
pub fn stop_agent(host_dir: &HostDir) -> Result<(), CliError> {
    if is_managed_by_systemd(host_dir) { systemctl("stop") } else { Ok(()) }
}
