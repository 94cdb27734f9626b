//! Starts and stops the host agent, and lets commands that run as root write files as the agent's user.

use crate::CliError;
use bulkhead_hosting::{
    error::io_error_at,
    host_dir::{self, HostDir},
};
use rustix::{
    process::{Gid, Uid, geteuid},
    thread,
};
use std::{
    fs,
    os::unix::fs::{MetadataExt as _, lchown},
    path::{Path, PathBuf},
    process::Command,
};

const SYSTEMD_UNIT: &str = "bulkhead-host";

/// Returns the user and group ids that should own the host's files. For the default directory, these are the ids of the
/// `bulkhead` user that the package creates. Otherwise they are those of the directory's owner, or of its nearest
/// existing ancestor's owner.
pub fn agent_uid_and_gid(host_dir: &HostDir) -> Option<(u32, u32)> {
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

/// Gives the agent's user the mount points that root has created and their parents, provided that they hold no data.
/// Does nothing unless the process runs as root.
///
/// # Errors
/// Fails if a directory cannot be read or changed.
pub fn give_empty_dirs_to_agent_user(host_dir: &HostDir) -> Result<(), CliError> {
    let Some((user, group)) = agent_uid_and_gid(host_dir).filter(|(user, _)| geteuid().is_root() && *user != 0) else {
        return Ok(());
    };

    for dir in dirs_without_data(host_dir)? {
        if dir.symlink_metadata().map_err(io_error_at(&dir))?.uid() == 0 {
            lchown(&dir, Some(user), Some(group)).map_err(io_error_at(&dir))?;
            eprintln!("Changed the owner of {} from root to the agent's user.", dir.display());
        }
    }
    Ok(())
}

/// Lists the empty mount points, and those of their parents that contain nothing else. Links are not followed.
fn dirs_without_data(host_dir: &HostDir) -> Result<Vec<PathBuf>, CliError> {
    let is_real_dir = |dir: &Path| dir.symlink_metadata().is_ok_and(|metadata| metadata.is_dir());
    let contains_only = |dir: &Path, allowed: &[PathBuf]| {
        let is_allowed = |entry: &PathBuf| allowed.contains(entry) || entry.ends_with("lost+found");
        is_real_dir(dir) && host_dir::sorted_dir_entries(dir).is_ok_and(|entries| entries.iter().all(is_allowed))
    };

    let disks_dir = host_dir.file_path("disks");
    let mut mount_points = Vec::new();
    if is_real_dir(&host_dir.dir) && is_real_dir(&disks_dir) {
        mount_points = host_dir.mount_points()?;
        mount_points.retain(|dir| is_real_dir(dir));
    }

    let mut candidates = Vec::new();
    if host_dir.dir == Path::new(host_dir::DEFAULT_DIR) {
        candidates.extend(host_dir.dir.parent().map(|parent| (parent.to_owned(), vec![host_dir.dir.clone()])));
    }
    candidates.push((host_dir.dir.clone(), vec![disks_dir.clone()]));
    candidates.push((disks_dir, mount_points.clone()));
    candidates.extend(mount_points.into_iter().map(|dir| (dir, Vec::new())));

    Ok(candidates.into_iter().filter(|(dir, allowed)| contains_only(dir, allowed)).map(|(dir, _)| dir).collect())
}

/// Restarts a running agent if it does not see these mounts.
///
/// The agent's sandbox normally receives new mounts, because systemd makes the machine's mounts shared. It does not if
/// they are private, as in some containers.
///
/// # Errors
/// Fails if `systemctl` fails.
pub fn show_mounts_to_agent(host_dir: &HostDir, mount_points: &[PathBuf]) -> Result<(), CliError> {
    if !is_managed_by_systemd(host_dir) {
        return Ok(());
    }

    let pid = systemctl(&["show", "--property=MainPID", "--value"])?;
    let device = |dir: &Path| dir.metadata().ok().map(|metadata| metadata.dev());
    let is_visible = |dir: &PathBuf| device(Path::new(&format!("/proc/{pid}/root{}", dir.display()))) == device(dir);
    if pid == "0" || mount_points.iter().all(is_visible) {
        return Ok(());
    }

    systemctl(&["restart"])?;
    eprintln!(
        "Restarted the agent, because new mounts do not reach its sandbox on this machine. New nodes can use the \
         disks, but a running node must be restarted first."
    );
    Ok(())
}

fn is_managed_by_systemd(host_dir: &HostDir) -> bool {
    host_dir.dir == Path::new(host_dir::DEFAULT_DIR) && Path::new("/run/systemd/system").exists() && geteuid().is_root()
}

fn systemctl(arguments: &[&str]) -> Result<String, CliError> {
    let subcommand = arguments.join(" ");
    let reason = match Command::new("systemctl").args(arguments).arg(SYSTEMD_UNIT).output() {
        Ok(output) if output.status.success() => return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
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
    systemctl(&["enable"])?;
    systemctl(&["restart"]).map(drop)
}

/// Stops the agent's service if systemd manages it.
///
/// # Errors
/// Fails if `systemctl` fails.
pub fn stop_agent(host_dir: &HostDir) -> Result<(), CliError> {
    if is_managed_by_systemd(host_dir) { systemctl(&["stop"]).map(drop) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_is_fixed_only_for_directories_without_data() {
        let dir = tempfile::tempdir().expect("a directory");
        let host_dir = HostDir::new(dir.path()).expect("a path");
        for name in ["disks/1/lost+found", "disks/2/photos"] {
            fs::create_dir_all(host_dir.file_path(name)).expect("writable");
        }

        let expected = [host_dir.dir.clone(), host_dir.file_path("disks"), host_dir.file_path("disks/1")];
        assert_eq!(dirs_without_data(&host_dir).expect("readable"), expected);
    }
}
