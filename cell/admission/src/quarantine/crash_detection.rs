//! Determines whether the previous process crashed, as opposed to being stopped or killed by another process. Only
//! after a crash are the requests that were in flight suspected of causing it.
//!
//! Two indicators outlive a process: a byte that it writes when it aborts (failed allocations, stack overflows and C++
//! exceptions all end in an abort), and the machine's count of out-of-memory kills.

use std::{
    fs::{File, OpenOptions},
    io,
    path::Path,
};

/// The file that stores the last known count of out-of-memory kills.
const OOM_KILLS_FILE: &str = "memory-kills";

/// The machine's count of out-of-memory kills, and the id of the boot that the count belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
struct OomKillCount {
    boot_id: String,
    count: u64,
}

/// Reads the crash indicators that the previous process left in `dir`, and sets them up for this process. Returns
/// whether the previous process crashed, as opposed to being stopped or killed by another process.
///
/// # Errors
/// Fails if a file cannot be read or written, or if the signal handler cannot be installed.
pub fn detect_crash_and_reset_indicators(dir: &Path) -> io::Result<bool> {
    let abort_marker = dir.join("aborted");
    let count_path = dir.join(OOM_KILLS_FILE);
    let did_abort = std::fs::metadata(&abort_marker).is_ok_and(|file| file.len() > 0);
    let previous = OomKillCount::load(&count_path);
    let current = OomKillCount::current();
    let was_oom_killed = match (&previous, &current) {
        (Some(previous), Some(current)) => previous.boot_id == current.boot_id && previous.count < current.count,
        (None, _) | (_, None) => false,
    };

    if let Some(current) = current {
        current.save(&count_path)?;
    }

    let marker_file: File = OpenOptions::new().create(true).write(true).truncate(true).open(&abort_marker)?;
    install_abort_handler(marker_file)?;
    Ok(did_abort || was_oom_killed)
}

/// Saves the current count of out-of-memory kills. This process is alive, so all of those kills ended other processes.
/// Saving the count keeps them from being taken for a crash if this process is later killed from outside.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn save_oom_kill_count(dir: &Path) -> io::Result<()> {
    let count_path = dir.join(OOM_KILLS_FILE);
    match OomKillCount::current() {
        Some(current) if OomKillCount::load(&count_path).as_ref() != Some(&current) => current.save(&count_path),
        Some(_) | None => Ok(()),
    }
}

/// Installs a signal handler that writes one byte to `marker_file` when the process aborts.
fn install_abort_handler(marker_file: File) -> io::Result<()> {
    // The file stays open until the process exits, because nothing can be opened during an abort.
    signal_hook::low_level::pipe::register(signal_hook::consts::SIGABRT, marker_file).map(|_| ())
}

impl OomKillCount {
    fn current() -> Option<Self> {
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned();
        let vmstat = std::fs::read_to_string("/proc/vmstat").ok()?;
        let count = vmstat.lines().find_map(|line| line.strip_prefix("oom_kill "))?.trim().parse().ok()?;
        Some(Self { boot_id, count })
    }

    fn load(file: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(file).ok()?;
        let (boot_id, count) = text.split_once(' ')?;
        Some(Self { boot_id: boot_id.to_owned(), count: count.trim().parse().ok()? })
    }

    fn save(&self, file: &Path) -> io::Result<()> {
        std::fs::write(file, format!("{} {}", self.boot_id, self.count))
    }
}
