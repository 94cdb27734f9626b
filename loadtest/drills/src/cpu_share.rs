//! Limits the CPU time of some processes together by a control group, so that they run as on a smaller machine than their clients. Needs
//! Linux and root. Dropping it moves the processes back.

use anyhow::Context as _;
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

/// Period of the quota. Short, so that throttled processes do not wait long.
const PERIOD: Duration = Duration::from_millis(10);

/// Directories of control groups, by version.
const V1: &str = "/sys/fs/cgroup/cpu";
const V2: &str = "/sys/fs/cgroup";

/// A control group with a CPU quota.
#[derive(Debug)]
pub struct CpuShare {
    group: PathBuf,
    /// The previous group of each process.
    before: Vec<(u32, PathBuf)>,
}

impl CpuShare {
    /// Limits the processes `pids` together to `percent` of one core.
    ///
    /// # Errors
    /// When this program may not create control groups, or a process has ended.
    pub fn of(pids: &[u32], percent: u32) -> anyhow::Result<Self> {
        let group = format!("bulkhead-loadtest-{}", std::process::id());
        let quota = PERIOD.as_micros() * u128::from(percent) / 100;
        let is_v1 = Path::new(V1).join("cpu.cfs_quota_us").exists();
        let root = Path::new(if is_v1 { V1 } else { V2 });
        let group = root.join(group);
        let files = if is_v1 {
            vec![
                (group.join("cpu.cfs_period_us"), PERIOD.as_micros().to_string()),
                (group.join("cpu.cfs_quota_us"), quota.to_string()),
            ]
        } else {
            write(&root.join("cgroup.subtree_control"), "+cpu")?;
            vec![(group.join("cpu.max"), format!("{quota} {}", PERIOD.as_micros()))]
        };
        fs::create_dir(&group).with_context(|| format!("a control group in {} needs root", root.display()))?;
        let mut share = Self { group, before: Vec::new() };
        for (file, text) in files {
            write(&file, &text)?;
        }
        for pid in pids {
            let before = root.join(group_of(*pid, is_v1)?.trim_start_matches('/'));
            write(&share.group.join("cgroup.procs"), &pid.to_string())?;
            share.before.push((*pid, before));
        }
        Ok(share)
    }
}

impl Drop for CpuShare {
    fn drop(&mut self) {
        for (pid, before) in &self.before {
            // Fails if the process has ended, which does not matter.
            let _gone_or_not = fs::write(before.join("cgroup.procs"), pid.to_string());
        }
        if let Err(error) = fs::remove_dir(&self.group) {
            eprintln!("the control group {} is left behind: {error}", self.group.display());
        }
    }
}

fn write(file: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(file, text).with_context(|| format!("writing {text:?} to {}", file.display()))
}

/// A process's control group, relative to the root of its hierarchy.
fn group_of(pid: u32, is_v1: bool) -> anyhow::Result<String> {
    let file = format!("/proc/{pid}/cgroup");
    let text = fs::read_to_string(&file).with_context(|| format!("reading {file}"))?;
    let of_line = |line: &str| {
        let mut fields = line.splitn(3, ':');
        let (_, controllers, group) = (fields.next()?, fields.next()?, fields.next()?);
        let is_it = if is_v1 { controllers.split(',').any(|one| one == "cpu") } else { controllers.is_empty() };
        is_it.then(|| group.to_owned())
    };
    text.lines().find_map(of_line).with_context(|| format!("{file} names no group for CPU"))
}
