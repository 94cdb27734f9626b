//! Simulates the timing and faults of a spinning disk with a known speed, for tests and fault injection.
//!
//! A single disk head serves accesses in the order of their arrival. An access costs a seek unless it starts where the
//! previous one ended. A delay normally blocks the calling thread. If the whole process runs in simulated time, the
//! delay is instead recorded with the [`simulated_wait`] module.

use bulkhead_service::{Env, env::Clock, simulated_wait};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

/// The simulators in this process that accept injected faults, by disk directory.
static REGISTERED_SIMULATORS: Mutex<BTreeMap<PathBuf, IoSimulator>> = Mutex::new(BTreeMap::new());

/// The speed of a simulated disk, for both reads and writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpeed {
    pub bytes_per_second: u64,
    pub seek_time: Duration,
}

/// The total I/O that an [`IoSimulator`] has handled while a speed was set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IoUsage {
    pub busy_time: Duration,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

#[derive(Clone, Copy)]
pub(super) enum Access {
    Read,
    Write,
}

/// Determines the speed and faults of a [`SlowDisk`](super::SlowDisk). Clones share their state.
#[derive(Clone)]
pub struct IoSimulator(Arc<SimulatorInner>);

struct SimulatorInner {
    clock: Clock,
    uses_simulated_time: bool,
    faults: watch::Sender<InjectedFaults>,
    head: Mutex<DiskHead>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct InjectedFaults {
    speed: Option<DiskSpeed>,
    is_hung: bool,
    has_failed: bool,
}

#[derive(Default)]
struct DiskHead {
    /// The file and offset at which the last access ends.
    position: Option<(Arc<str>, u64)>,
    busy_until: Option<Instant>,
    usage: IoUsage,
}

impl IoSimulator {
    /// Creates a simulator that adds no delay until a speed is set.
    pub fn new(env: &Env) -> Self {
        Self(Arc::new(SimulatorInner {
            clock: env.clock.clone(),
            uses_simulated_time: env.tasks.simulated_disk_delay().is_some(),
            faults: watch::Sender::default(),
            head: Mutex::default(),
        }))
    }

    /// Returns the simulator for `dir`, and registers a new one if there is none. Faults therefore persist when the
    /// directory is opened again.
    pub(super) fn register(dir: &Path, env: &Env) -> Self {
        if env.tasks.simulated_disk_delay().is_some() {
            // Do not use the global registry, because several simulation runs share a process and must not affect each
            // other.
            return Self::new(env);
        }
        REGISTERED_SIMULATORS.lock().entry(dir.to_owned()).or_insert_with(|| Self::new(env)).clone()
    }

    /// Returns the simulators in this process that accept injected faults, by disk directory.
    pub fn registered_simulators() -> BTreeMap<PathBuf, Self> {
        REGISTERED_SIMULATORS.lock().clone()
    }

    /// Slows the disk down to `speed`. `None` restores its full speed.
    pub fn set_speed(&self, speed: Option<DiskSpeed>) {
        self.0.faults.send_modify(|faults| faults.speed = speed);
    }

    /// Sets whether the disk is hung, so that every call blocks.
    pub fn set_hung(&self, is_hung: bool) {
        self.0.faults.send_modify(|faults| faults.is_hung = is_hung);
    }

    /// Sets whether every call fails with EIO.
    pub fn set_failed(&self, has_failed: bool) {
        self.0.faults.send_modify(|faults| faults.has_failed = has_failed);
    }

    /// Clears all faults.
    pub fn reset(&self) {
        self.0.faults.send_replace(InjectedFaults::default());
    }

    /// Whether the disk is slowed, hung or failed.
    pub fn has_fault(&self) -> bool {
        *self.0.faults.borrow() != InjectedFaults::default()
    }

    /// Returns the I/O totals since the simulator was created.
    pub fn usage(&self) -> IoUsage {
        self.0.head.lock().usage
    }

    /// Waits while the disk is hung, and returns an error if it has failed.
    pub(super) fn wait_if_hung_and_check_failure(&self) -> io::Result<()> {
        if self.0.faults.borrow().is_hung {
            let simulator = self.clone();
            let wait_until_resumed = async move {
                let mut changes = simulator.0.faults.subscribe();
                changes.wait_for(|faults| !faults.is_hung).await.map(drop).expect("the simulator holds the sender");
            };

            if self.0.uses_simulated_time {
                simulated_wait::record_wait_for(wait_until_resumed)
            } else {
                futures::executor::block_on(wait_until_resumed)
            }
        }

        if self.0.faults.borrow().has_failed { Err(rustix::io::Errno::IO.into()) } else { Ok(()) }
    }

    /// Waits for as long as the simulated disk takes to access `len` bytes of `file`, including queueing and seek time.
    #[expect(clippy::disallowed_methods, reason = "a slow disk blocks the thread that waits for it")]
    pub(super) fn simulate_access(&self, access: Access, file: &Arc<str>, offset: u64, len: u64) -> io::Result<()> {
        self.wait_if_hung_and_check_failure()?;
        let Some(speed) = self.0.faults.borrow().speed else { return Ok(()) };
        let now = self.0.clock.now();
        let mut head = self.0.head.lock();
        let previous_position = head.position.replace((Arc::clone(file), offset + len));
        let is_sequential = previous_position.is_some_and(|(name, end)| name == *file && end == offset);
        let seek_time = if is_sequential { Duration::ZERO } else { speed.seek_time };
        let access_time =
            seek_time + Duration::from_nanos(len.saturating_mul(1_000_000_000) / speed.bytes_per_second.max(1));
        let ends_at = head.busy_until.map_or(now, |until| until.max(now)) + access_time;
        head.busy_until = Some(ends_at);
        head.usage.busy_time += access_time;
        match access {
            Access::Read => head.usage.read_bytes += len,
            Access::Write => head.usage.written_bytes += len,
        }

        drop(head);
        if self.0.uses_simulated_time {
            simulated_wait::record_wait_until(ends_at);
        } else {
            std::thread::sleep(ends_at - now);
        }

        Ok(())
    }
}
