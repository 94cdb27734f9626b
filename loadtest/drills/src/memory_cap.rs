//! Limits the memory of a server with a cgroup, as a container runtime does. Requires Linux and root.

use crate::cpu_quota::{CGROUP_V2_ROOT, read_cgroup, write};
use anyhow::Context as _;
use std::{
    fs,
    path::{Path, PathBuf},
};
use tokio::process::Command;

const CGROUP_V1_ROOT: &str = "/sys/fs/cgroup/memory";

/// A cgroup with a memory limit and no swap. Dropping it removes it, so its processes must have exited.
#[derive(Debug)]
pub struct MemoryCap {
    cgroup: PathBuf,
}

impl MemoryCap {
    /// Creates an empty cgroup.
    ///
    /// # Errors
    /// Fails if this program may not create cgroups.
    pub fn new(bytes: u64) -> anyhow::Result<Self> {
        let pid = std::process::id();
        let is_v1 = Path::new(CGROUP_V1_ROOT).join("memory.limit_in_bytes").exists();
        let (parent, limit_file, swap_file) = if is_v1 {
            // Below this program's own group, whose limit then still applies. Version 2 does not allow that.
            let parent = Path::new(CGROUP_V1_ROOT).join(read_cgroup(pid, Some("memory"))?.trim_start_matches('/'));
            (parent, "memory.limit_in_bytes", "memory.swappiness")
        } else {
            write(&Path::new(CGROUP_V2_ROOT).join("cgroup.subtree_control"), "+memory")
                .context("a memory cap needs root")?;
            (CGROUP_V2_ROOT.into(), "memory.max", "memory.swap.max")
        };

        let cgroup = parent.join(format!("bulkhead-loadtest-memory-{pid}"));
        fs::create_dir(&cgroup).with_context(|| format!("a memory cap needs root: creating {}", cgroup.display()))?;
        let cap = Self { cgroup };
        write(&cap.cgroup.join(limit_file), &bytes.to_string())?;
        // A kernel without swap accounting has no such file.
        if cap.cgroup.join(swap_file).try_exists()? {
            write(&cap.cgroup.join(swap_file), "0")?;
        }
        Ok(cap)
    }

    /// A command whose process joins the cgroup before it executes `program`, which can therefore read its limit.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ >"$0" && exec "$@""#]).arg(self.cgroup.join("cgroup.procs")).arg(program);
        command
    }
}

impl Drop for MemoryCap {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.cgroup) {
            eprintln!("the control group {} is left behind: {error}", self.cgroup.display());
        }
    }
}
