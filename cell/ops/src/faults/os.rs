//! Faults that are injected through the operating system. Called only on a node on which fault injection is enabled.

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
/// The maximum number of bits that one call flips.
const FLIPPED_BITS_MAX: u64 = 100_000;

/// Kills this process as `kill -9` does.
pub(super) fn kill() -> io::Result<()> {
    Ok(kill_process(getpid(), Signal::KILL)?)
}

/// Suspends this process. A child shell resumes it, because a stopped process cannot resume itself.
pub(super) fn pause(duration: Duration) -> io::Result<()> {
    let pid = getpid().as_raw_nonzero();
    let seconds = duration.min(PAUSE_MAX).as_secs_f64();
    let script = format!("kill -STOP {pid}; sleep {seconds:.3}; kill -CONT {pid}");
    let mut shell = Command::new("sh").args(["-c", &script]).stdin(Stdio::null()).stdout(Stdio::null()).spawn()?;
    // Reap the shell in a separate thread, so that it does not become a zombie. The thread is suspended and resumed
    // with the rest of the process.
    std::thread::Builder::new().name("drill-pause".into()).spawn(move || drop(shell.wait()))?;
    Ok(())
}

/// Flips random bits in the files of `directory`.
pub(super) fn flip_random_bits(directory: &Path, bit_count: u64, seed: u64) -> io::Result<()> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_file() && metadata.len() > 0 {
            files.push((entry.path(), metadata.len()));
        }
    }

    files.sort();
    let mut rng = StdRng::seed_from_u64(seed);
    for _ in 0..bit_count.min(FLIPPED_BITS_MAX) {
        if files.is_empty() {
            return Err(io::Error::other("there is no chunk to damage"));
        }

        let (path, len) = &files[rng.random_range(0..files.len())];
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let offset = rng.random_range(0..*len);
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset)?;
        byte[0] ^= 1 << rng.random_range(0..8_u32);
        file.write_all_at(&byte, offset)?;
    }

    Ok(())
}

/// Fills the disk with one file until no more than `leave_bytes` bytes are free.
pub(super) fn fill_disk(path: &Path, leave_bytes: u64) -> io::Result<()> {
    let filler_file = OpenOptions::new().create(true).truncate(false).write(true).open(path)?;
    let current_len = filler_file.metadata()?.len();
    let stat = rustix::fs::fstatvfs(&filler_file)?;
    let free_bytes = stat.f_bavail.saturating_mul(stat.f_frsize).saturating_add(current_len);
    let target_len = free_bytes.saturating_sub(leave_bytes);
    if target_len <= current_len {
        return filler_file.set_len(target_len);
    }
    Ok(rustix::fs::fallocate(&filler_file, rustix::fs::FallocateFlags::empty(), 0, target_len)?)
}

/// Writes a small file so that it is complete and durable on return.
pub(super) fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    durable::replace(path, durable::DEFAULT_MODE, bytes)
}
