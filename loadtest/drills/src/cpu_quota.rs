//! Limits the combined CPU time of some server processes with a cgroup, so that they run as if on a smaller machine
//! than their clients. Requires Linux and root.

use anyhow::Context as _;
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

/// The period over which the CPU quota is enforced. It is short, so that throttled processes do not wait long.
const PERIOD: Duration = Duration::from_millis(10);

/// The root directories of cgroup v1 and cgroup v2.
const CGROUP_V1_ROOT: &str = "/sys/fs/cgroup/cpu";
pub const CGROUP_V2_ROOT: &str = "/sys/fs/cgroup";

/// A cgroup with a CPU quota. Dropping it moves the processes back to their previous cgroups.
#[derive(Debug)]
pub struct CpuQuota {
    cgroup: PathBuf,
    /// The previous cgroup of each process.
    previous_cgroups: Vec<(u32, PathBuf)>,
}

impl CpuQuota {
    /// Limits the processes `pids` together to `percent` of one core.
    ///
    /// # Errors
    /// Fails if this program may not create cgroups, or a process has exited.
    pub fn new(pids: &[u32], percent: u32) -> anyhow::Result<Self> {
        let cgroup_name = format!("bulkhead-loadtest-{}", std::process::id());
        let quota_micros = PERIOD.as_micros() * u128::from(percent) / 100;
        let is_v1 = Path::new(CGROUP_V1_ROOT).join("cpu.cfs_quota_us").exists();
        let root = Path::new(if is_v1 { CGROUP_V1_ROOT } else { CGROUP_V2_ROOT });
        let cgroup = root.join(cgroup_name);

        let files = if is_v1 {
            vec![
                (cgroup.join("cpu.cfs_period_us"), PERIOD.as_micros().to_string()),
                (cgroup.join("cpu.cfs_quota_us"), quota_micros.to_string()),
            ]
        } else {
            write(&root.join("cgroup.subtree_control"), "+cpu")?;
            vec![(cgroup.join("cpu.max"), format!("{quota_micros} {}", PERIOD.as_micros()))]
        };

        fs::create_dir(&cgroup).with_context(|| format!("a control group in {} needs root", root.display()))?;
        let mut cpu_quota = Self { cgroup, previous_cgroups: Vec::new() };
        for (file, text) in files {
            write(&file, &text)?;
        }

        for pid in pids {
            let previous_cgroup = root.join(read_cgroup(*pid, is_v1.then_some("cpu"))?.trim_start_matches('/'));
            write(&cpu_quota.cgroup.join("cgroup.procs"), &pid.to_string())?;
            cpu_quota.previous_cgroups.push((*pid, previous_cgroup));
        }

        Ok(cpu_quota)
    }
}

impl Drop for CpuQuota {
    fn drop(&mut self) {
        for (pid, previous_cgroup) in &self.previous_cgroups {
            // This fails if the process has exited, which is harmless.
            let _ignored = fs::write(previous_cgroup.join("cgroup.procs"), pid.to_string());
        }
        if let Err(error) = fs::remove_dir(&self.cgroup) {
            eprintln!("the control group {} is left behind: {error}", self.cgroup.display());
        }
    }
}

pub fn write(file: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(file, text).with_context(|| format!("writing {text:?} to {}", file.display()))
}

/// Returns the path of a process's cgroup, relative to the root of its hierarchy: that of `v1_controller`, or else that
/// of version 2.
pub fn read_cgroup(pid: u32, v1_controller: Option<&str>) -> anyhow::Result<String> {
    let file = format!("/proc/{pid}/cgroup");
    let text = fs::read_to_string(&file).with_context(|| format!("reading {file}"))?;
    let parse_line = |line: &str| {
        let mut fields = line.splitn(3, ':');
        let _hierarchy = fields.next()?;
        let controllers = fields.next()?;
        let cgroup = fields.next()?;
        controllers
            .split(',')
            .any(|controller| controller == v1_controller.unwrap_or_default())
            .then(|| cgroup.to_owned())
    };

    text.lines().find_map(parse_line).with_context(|| format!("{file} lists no such group"))
}
