//! Starts and stops the host agent, and lets commands that run as root write files as the agent's user.

use crate::CliError;
use bulkhead_hosting::home::{self, Home};
use rustix::{
    process::{Gid, Uid, geteuid},
    thread,
};
use std::{fs, os::unix::fs::MetadataExt as _, path::Path, process::Command};

const UNIT: &str = "bulkhead-host";

/// The package's user for the package's directory, else the owner of the directory or of the nearest one above.
fn owner(home: &Home) -> Option<(u32, u32)> {
    let users = fs::read_to_string("/etc/passwd").ok().filter(|_| home.dir == Path::new(home::DEFAULT));
    let of_package = users.and_then(|users| {
        let mut ids = users.lines().find_map(|line| line.strip_prefix("bulkhead:"))?.split(':').skip(1).map(str::parse);
        ids.next()?.ok().zip(ids.next()?.ok())
    });
    of_package
        .or_else(|| home.dir.ancestors().find_map(|dir| dir.metadata().ok()).map(|found| (found.uid(), found.gid())))
}

/// Does `work` as the user of the agent, so that the agent can use its files. On Linux each thread has its own user.
///
/// # Errors
/// Returns the error of `work`, or fails if the user cannot be changed.
pub fn as_owner<T: Send>(home: &Home, work: impl FnOnce() -> Result<T, CliError> + Send) -> Result<T, CliError> {
    let Some((user, group)) = owner(home).filter(|(user, _)| geteuid().is_root() && *user != 0) else { return work() };
    let work = move || {
        let changed = thread::set_thread_groups(&[])
            .and_then(|()| thread::set_thread_gid(Gid::from_raw(group)))
            .and_then(|()| thread::set_thread_uid(Uid::from_raw(user)));
        changed.map_err(|why| CliError::Refused(format!("cannot switch to user {user}: {why}")))?;
        work()
    };
    std::thread::scope(|scope| scope.spawn(work).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}

fn is_of_systemd(home: &Home) -> bool {
    home.dir == Path::new(home::DEFAULT) && Path::new("/run/systemd/system").exists() && geteuid().is_root()
}

fn systemctl(verb: &str) -> Result<(), CliError> {
    let why = match Command::new("systemctl").args([verb, UNIT]).output() {
        Ok(said) if said.status.success() => return Ok(()),
        Ok(said) => String::from_utf8_lossy(&said.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(CliError::Refused(format!(
        "`systemctl {verb} {UNIT}` failed: {why}\nCheck `journalctl -u {UNIT}`, then run this command again"
    )))
}

/// Enables and restarts the agent's service. Prints instructions if systemd does not manage the agent.
///
/// # Errors
/// When systemd refuses.
pub fn start_agent(home: &Home) -> Result<(), CliError> {
    if !is_of_systemd(home) {
        eprintln!("Start the agent and configure it to run at boot: {UNIT} --data {}", home.dir.display());
        return Ok(());
    }
    systemctl("enable").and_then(|()| systemctl("restart"))
}

/// # Errors
/// When systemd refuses.
pub fn stop_agent(home: &Home) -> Result<(), CliError> {
    if is_of_systemd(home) { systemctl("stop") } else { Ok(()) }
}
