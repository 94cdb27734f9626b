//! Reads process and disk statistics from the kernel: CPU time, memory, device flushes. The functions return `None` on
//! systems other than Linux, and for remote processes.

use rustix::{
    process::{Pid, Resource, Rlimit, getrlimit, setpriority_process, setrlimit},
    thread::{CpuSet, gettid, sched_setaffinity},
};
use std::{fs, io, ops::Range, os::unix::fs::MetadataExt as _, path::Path, process::Command};

/// The identity and CPU time of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessStats {
    /// Start time in clock ticks since boot; together with the pid it identifies the process.
    pub start_ticks: u64,
    /// The user and system time of all threads, in milliseconds.
    pub cpu_millis: u64,
}

/// Returns the stats of process `pid`, or `None` if it does not exist or is a zombie.
pub fn process_stats(pid: u32) -> Option<ProcessStats> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The process name (field 2) is in parentheses and may contain any character. Parsing therefore starts after the
    // last `)`, at field 3, the state.
    let fields: Vec<&str> = stat.get(stat.rfind(')')? + 2..)?.split_ascii_whitespace().collect();
    let numeric_field = |field: usize| fields.get(field - 3).and_then(|text| text.parse::<u64>().ok());
    if matches!(fields.first(), Some(&"Z" | &"X")) {
        return None;
    }

    let ticks_per_second = rustix::param::clock_ticks_per_second();
    Some(ProcessStats {
        start_ticks: numeric_field(22)?,
        cpu_millis: (numeric_field(14)? + numeric_field(15)?) * 1000 / ticks_per_second,
    })
}

/// The process's command line.
pub fn command_line(pid: u32) -> Option<Vec<String>> {
    let bytes = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    Some(
        bytes
            .split(|byte| *byte == 0)
            .filter(|arg| !arg.is_empty())
            .map(|arg| String::from_utf8_lossy(arg).into_owned())
            .collect(),
    )
}

/// Returns the resident memory of process `pid`, in bytes.
pub fn resident_bytes(pid: u32) -> Option<u64> {
    read_size_field(&format!("/proc/{pid}/status"), "VmRSS:")
}

/// Returns the most resident memory that process `pid` has had, in bytes.
pub fn peak_resident_bytes(pid: u32) -> Option<u64> {
    read_size_field(&format!("/proc/{pid}/status"), "VmHWM:")
}

/// Reads a line such as `VmRSS: 1024 kB` from a file of the kernel, and returns the size in bytes.
fn read_size_field(file: &str, label: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(label))?;
    line.split_ascii_whitespace().next()?.parse::<u64>().ok().map(|kib| kib << 10)
}

/// The model name of the first processor.
pub fn cpu_model() -> Option<String> {
    let text = fs::read_to_string("/proc/cpuinfo").ok()?;
    let line = text.lines().find(|line| line.starts_with("model name"))?;
    line.split_once(':').map(|(_, name)| name.trim().to_owned())
}

/// The machine's memory in bytes.
pub fn memory_bytes() -> Option<u64> {
    read_size_field("/proc/meminfo", "MemTotal:")
}

/// The kernel release.
pub fn kernel_release() -> Option<String> {
    fs::read_to_string("/proc/sys/kernel/osrelease").ok().map(|text| text.trim().to_owned())
}

/// Number of CPU cores.
pub fn core_count() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// Restricts all threads of process `pid`, and those that they start, to these cores.
///
/// # Errors
/// Fails if the process does not exist or permission is denied.
pub fn pin_to_cores(pid: u32, cores: Range<usize>) -> io::Result<()> {
    let mut set = CpuSet::new();
    cores.for_each(|core| set.set(core));
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let thread = thread?.file_name().to_string_lossy().parse().ok().and_then(Pid::from_raw);
        match sched_setaffinity(thread, &set) {
            // The thread has ended.
            Err(rustix::io::Errno::SRCH) => {}
            result => result?,
        }
    }

    Ok(())
}

/// Switches this thread to the `SCHED_IDLE` policy. A high nice value is not enough, because a thread with such a value
/// can still run for milliseconds when it wakes up.
///
/// # Errors
/// Fails if permission is denied.
pub fn set_idle_priority() -> io::Result<()> {
    set_scheduling_policy("--idle", "0")
}

/// Switches this thread, and the threads that it starts later, to the `SCHED_FIFO` policy. With a low nice value, a
/// thread can still wait for milliseconds when it wakes up.
///
/// # Errors
/// Fails if permission is denied.
pub fn set_realtime_priority() -> io::Result<()> {
    set_scheduling_policy("--fifo", "1")
}

fn set_scheduling_policy(policy_flag: &str, priority: &str) -> io::Result<()> {
    let thread = gettid().as_raw_nonzero().to_string();
    let result = Command::new("chrt").args([policy_flag, "--pid", priority, &thread]).output()?;
    if result.status.success() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&result.stderr).trim())) }
}

/// Raises this thread's priority until dropped, where the system permits it.
pub struct HighPriorityGuard;

impl HighPriorityGuard {
    /// Raises the priority, or does nothing if permission is denied. Any resulting delay in sending requests appears in
    /// the load test's results.
    pub fn raise() -> Self {
        const NICE_LEVEL: i32 = -15;
        let _ignored = setpriority_process(Some(gettid()), NICE_LEVEL);
        Self
    }
}

impl Drop for HighPriorityGuard {
    fn drop(&mut self) {
        let _ignored = setpriority_process(Some(gettid()), 0);
    }
}

/// Raises this process's limit of open files to the system's maximum.
///
/// # Errors
/// Fails if the maximum is below `needed`.
pub fn raise_open_file_limit(needed: usize) -> anyhow::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })?;
    let max_files = limit.maximum.unwrap_or(u64::MAX);
    anyhow::ensure!(max_files >= needed as u64, "{needed} open files are needed, the limit is {max_files}");
    Ok(())
}

/// Free bytes of the file system that holds `path`.
pub fn free_bytes(path: &Path) -> Option<u64> {
    let stat = rustix::fs::statvfs(path).ok()?;
    Some(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Checks that enough disk space is free. Nodes on a full disk reject writes, which would look like a bug.
///
/// # Errors
/// Fails if less than `needed_bytes` is free, or if the free space is unknown.
pub fn check_free_space(directory: &Path, needed_bytes: u64) -> anyhow::Result<()> {
    let path = directory.display();
    let Some(free_bytes) = free_bytes(directory) else { anyhow::bail!("the free space in {path} is unknown") };
    let gib = |bytes: u64| bytes as f64 / f64::from(1 << 30);
    anyhow::ensure!(
        free_bytes >= needed_bytes,
        "{path} has {:.1} GiB free, but the test needs {:.1} GiB",
        gib(free_bytes),
        gib(needed_bytes)
    );
    Ok(())
}

/// Disk space of all files below `path`, as `du` counts it. Files that vanish meanwhile do not count.
pub fn disk_usage_bytes(path: &Path) -> u64 {
    let Ok(metadata) = fs::symlink_metadata(path) else { return 0 };
    let own_bytes = metadata.blocks() * 512;
    let Ok(entries) = fs::read_dir(path) else { return own_bytes };
    own_bytes + entries.flatten().map(|entry| disk_usage_bytes(&entry.path())).sum::<u64>()
}

/// Counters of a block device since boot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeviceCounters {
    pub flushes: u64,
    pub bytes_written: u64,
}

/// The counters of the block device that holds `path`.
pub fn device_counters(path: &Path) -> Option<DeviceCounters> {
    let device_number = rustix::fs::stat(path).ok()?.st_dev;
    let major = rustix::fs::major(device_number);
    let minor = rustix::fs::minor(device_number);
    let link = format!("/sys/dev/block/{major}:{minor}");

    // The kernel counts flushes only for whole disks, so for a partition read the stats of its disk.
    let stat = if Path::new(&format!("{link}/partition")).exists() {
        format!("{link}/../stat")
    } else {
        format!("{link}/stat")
    };

    parse_device_stat(&fs::read_to_string(stat).ok()?)
}

fn parse_device_stat(stat: &str) -> Option<DeviceCounters> {
    const SECTOR_BYTES: u64 = 512;
    let fields: Vec<u64> = stat.split_ascii_whitespace().filter_map(|text| text.parse().ok()).collect();
    Some(DeviceCounters { flushes: *fields.get(15)?, bytes_written: fields.get(6)? * SECTOR_BYTES })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn current_process_is_alive_and_uses_memory() {
        let pid = std::process::id();
        assert!(process_stats(pid).is_some());
        assert!(resident_bytes(pid).is_some_and(|bytes| bytes > 1 << 20));
        assert!(command_line(pid).is_some_and(|line| !line.is_empty()));
    }

    #[test]
    fn too_little_or_unknown_free_space_is_an_error() {
        let directory = tempfile::tempdir().expect("a directory");
        assert!(check_free_space(directory.path(), 0).is_ok());
        assert!(check_free_space(directory.path(), u64::MAX).is_err());
        assert!(check_free_space(&directory.path().join("missing"), 0).is_err());
    }

    #[test]
    fn disk_usage_counts_allocated_blocks_but_not_holes() {
        let directory = tempfile::tempdir().expect("a directory");
        let before = disk_usage_bytes(directory.path());
        fs::create_dir(directory.path().join("below")).expect("the directory is created");
        fs::write(directory.path().join("below/full"), vec![1; 1 << 20]).expect("written");

        let hole = fs::File::create(directory.path().join("hole")).expect("the file is created");
        hole.set_len(1 << 30).expect("the sparse file is extended");
        let used_bytes = disk_usage_bytes(directory.path()) - before;
        assert!((1 << 20..2 << 20).contains(&used_bytes), "{used_bytes}");
        assert!(free_bytes(directory.path()).is_some());
    }

    #[test]
    fn set_idle_priority_selects_sched_idle() {
        const SCHED_IDLE: &str = "5";
        let thread = std::thread::spawn(|| {
            set_idle_priority().expect("idle priority is permitted");
            fs::read_to_string("/proc/thread-self/stat").expect("readable")
        });

        let stat = thread.join().expect("no panic");
        // The policy is field 41 in proc(5). The name, field 2, may contain spaces and ends with the last parenthesis.
        let policy = stat.rsplit(')').next().and_then(|rest| rest.split_whitespace().nth(38));
        assert_eq!(policy, Some(SCHED_IDLE), "{stat}");
    }

    #[test]
    fn unused_pid_has_no_process() {
        assert_eq!(process_stats(u32::MAX >> 1), None);
    }

    #[test]
    fn disk_stat_line_yields_flushes_and_bytes() {
        let line = "1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17";
        assert_eq!(parse_device_stat(line), Some(DeviceCounters { flushes: 16, bytes_written: 7 * 512 }));
        assert_eq!(parse_device_stat("1 2 3"), None);
    }
}
