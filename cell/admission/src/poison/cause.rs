//! Finds out whether the last process crashed by itself. If it was killed from outside, no request is blamed.
//!
//! Two signs outlive a process: a byte written when it aborts (failed allocations, stack overflows and C++ exceptions end in an
//! abort), and the machine's count of out-of-memory kills.

use std::{
    fs::{File, OpenOptions},
    io,
    path::Path,
};

/// The file with the last known count.
const KILLS: &str = "memory-kills";

/// The machine's count of out-of-memory kills, and the boot that it counts from.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Kills {
    boot: String,
    count: u64,
}

/// Reads the signs that the last process left in `dir`, and prepares those of this one. Returns whether the last one crashed by
/// itself.
///
/// # Errors
/// When a file cannot be read or written, or the signal handler cannot be installed.
pub fn arm(dir: &Path) -> io::Result<bool> {
    let aborted = dir.join("aborted");
    let kills = dir.join(KILLS);
    let ended_itself = std::fs::metadata(&aborted).is_ok_and(|file| file.len() > 0);
    let before = Kills::saved(&kills);
    let now = Kills::now();
    let out_of_memory = match (&before, &now) {
        (Some(before), Some(now)) => before.boot == now.boot && before.count < now.count,
        (None, _) | (_, None) => false,
    };
    if let Some(now) = now {
        now.save(&kills)?;
    }
    let mark: File = OpenOptions::new().create(true).write(true).truncate(true).open(&aborted)?;
    mark_aborts(mark)?;
    Ok(ended_itself || out_of_memory)
}

/// Saves the current count of out-of-memory kills. All of them were other processes, since this one lives, and must not be
/// blamed if this one is killed from outside later.
///
/// # Errors
/// When the file cannot be written.
pub fn remember(dir: &Path) -> io::Result<()> {
    let kills = dir.join(KILLS);
    match Kills::now() {
        Some(now) if Kills::saved(&kills).as_ref() != Some(&now) => now.save(&kills),
        Some(_) | None => Ok(()),
    }
}

/// Writes one byte to `mark` when the process aborts.
fn mark_aborts(mark: File) -> io::Result<()> {
    // Kept open for the life of the process: nothing can be opened during an abort.
    signal_hook::low_level::pipe::register(signal_hook::consts::SIGABRT, mark).map(|_| ())
}

impl Kills {
    fn now() -> Option<Self> {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_owned();
        let counts = std::fs::read_to_string("/proc/vmstat").ok()?;
        let count = counts.lines().find_map(|line| line.strip_prefix("oom_kill "))?.trim().parse().ok()?;
        Some(Self { boot, count })
    }

    fn saved(file: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(file).ok()?;
        let (boot, count) = text.split_once(' ')?;
        Some(Self { boot: boot.to_owned(), count: count.trim().parse().ok()? })
    }

    fn save(&self, file: &Path) -> io::Result<()> {
        std::fs::write(file, format!("{} {}", self.boot, self.count))
    }
}
