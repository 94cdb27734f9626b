//! Faults that are injected through the operating system. Called on a marked node only.

use bulkhead_service::durable;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use rustix::process::{Signal, getpid, kill_process};
use std::{
    fs::OpenOptions,
    io,
    os::unix::fs::FileExt as _,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

/// The longest time that a process is paused.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// The most bits that one call flips.
const BITS_MAX: u64 = 100_000;

/// Ends this process as `kill -9` does.
pub(super) fn kill() -> io::Result<()> {
    Ok(kill_process(getpid(), Signal::KILL)?)
}

/// Stops this process. A shell lets it continue, since a stopped process cannot do that itself.
pub(super) fn pause(lasts: Duration) -> io::Result<()> {
    let own = getpid().as_raw_nonzero();
    let seconds = lasts.min(PAUSE_MAX).as_secs_f64();
    let script = format!("kill -STOP {own}; sleep {seconds:.3}; kill -CONT {own}");
    let mut shell = Command::new("sh").args(["-c", &script]).stdin(Stdio::null()).stdout(Stdio::null()).spawn()?;
    // Waits for the shell, so that no zombie is left. The thread stops and continues with the process.
    std::thread::Builder::new().name("drill-pause".into()).spawn(move || drop(shell.wait()))?;
    Ok(())
}

/// Flips random bits in the files of `directory`.
pub(super) fn corrupt(directory: &Path, bits: u64, seed: u64) -> io::Result<()> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let found = entry.metadata()?;
        if found.is_file() && found.len() > 0 {
            files.push((entry.path(), found.len()));
        }
    }
    files.sort();
    let mut dice = StdRng::seed_from_u64(seed);
    for _ in 0..bits.min(BITS_MAX) {
        if files.is_empty() {
            return Err(io::Error::other("there is no chunk to damage"));
        }
        let (path, len) = &files[dice.random_range(0..files.len())];
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let at = dice.random_range(0..*len);
        let mut byte = [0];
        file.read_exact_at(&mut byte, at)?;
        byte[0] ^= 1 << dice.random_range(0..8_u32);
        file.write_all_at(&byte, at)?;
    }
    Ok(())
}

/// Fills the disk with one file until no more than `leave` bytes are free.
pub(super) fn fill(file: &Path, leave: u64) -> io::Result<()> {
    let filler = OpenOptions::new().create(true).truncate(false).write(true).open(file)?;
    let held = filler.metadata()?.len();
    let stat = rustix::fs::fstatvfs(&filler)?;
    let free = stat.f_bavail.saturating_mul(stat.f_frsize).saturating_add(held);
    let wanted = free.saturating_sub(leave);
    if wanted <= held {
        return filler.set_len(wanted);
    }
    Ok(rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, wanted)?)
}

/// Writes a small file so that it is complete and durable on return.
pub(super) fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    durable::replace(path, durable::ORDINARY, bytes)
}
