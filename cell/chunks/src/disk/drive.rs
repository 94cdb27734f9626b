//! A model of a spinning disk with a known speed, for tests and injected faults.
//!
//! One head serves accesses in the order of their arrival. An access costs a seek unless it starts where the previous
//! one ended. Waits block the calling thread, or take simulated time through [`stall`].

use bulkhead_service::{Env, env::Clock, stall};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

/// The drives of this process that accept injected faults, by directory.
static INJECTABLE: Mutex<BTreeMap<PathBuf, Drive>> = Mutex::new(BTreeMap::new());

/// The speed of a [`Drive`], for both reads and writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Speed {
    pub bytes_per_second: u64,
    pub seek: Duration,
}

/// The work that a [`Drive`] has accepted while it was slowed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DriveUsage {
    pub busy: Duration,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

#[derive(Clone, Copy)]
pub(super) enum Access {
    Read,
    Write,
}

/// Controls a [`SlowDisk`](super::SlowDisk). Clones share one head.
#[derive(Clone)]
pub struct Drive(Arc<Shared>);

struct Shared {
    clock: Clock,
    is_simulated: bool,
    condition: watch::Sender<Condition>,
    head: Mutex<Head>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Condition {
    speed: Option<Speed>,
    is_hung: bool,
    has_failed: bool,
}

#[derive(Default)]
struct Head {
    /// The file and offset at which the last access ends.
    position: Option<(Arc<str>, u64)>,
    busy_until: Option<Instant>,
    usage: DriveUsage,
}

impl Drive {
    /// A drive that adds no delay until it is slowed.
    pub fn new(env: &Env) -> Self {
        Self(Arc::new(Shared {
            clock: env.clock.clone(),
            is_simulated: env.tasks.simulated().is_some(),
            condition: watch::Sender::default(),
            head: Mutex::default(),
        }))
    }

    /// The drive of `dir`, which keeps its faults when the directory is opened again.
    pub(super) fn register(dir: &Path, env: &Env) -> Self {
        if env.tasks.simulated().is_some() {
            // Simulations share a process, and must not affect each other.
            return Self::new(env);
        }
        INJECTABLE.lock().entry(dir.to_owned()).or_insert_with(|| Self::new(env)).clone()
    }

    /// The drives of this process that accept injected faults, by directory.
    pub fn injectable() -> BTreeMap<PathBuf, Self> {
        INJECTABLE.lock().clone()
    }

    /// Slows the drive down. `None` restores its full speed.
    pub fn set_speed(&self, speed: Option<Speed>) {
        self.0.condition.send_modify(|condition| condition.speed = speed);
    }

    /// Sets whether every call waits.
    pub fn set_hung(&self, is_hung: bool) {
        self.0.condition.send_modify(|condition| condition.is_hung = is_hung);
    }

    /// Sets whether every call fails with EIO.
    pub fn set_failed(&self, has_failed: bool) {
        self.0.condition.send_modify(|condition| condition.has_failed = has_failed);
    }

    /// Ends all faults.
    pub fn reset(&self) {
        self.0.condition.send_replace(Condition::default());
    }

    /// Whether the drive is slowed, hung or failed.
    pub fn has_fault(&self) -> bool {
        *self.0.condition.borrow() != Condition::default()
    }

    /// Totals since the drive was created.
    pub fn usage(&self) -> DriveUsage {
        self.0.head.lock().usage
    }

    /// Waits while the drive is hung, and fails if it has failed.
    pub(super) fn respond(&self) -> io::Result<()> {
        if self.0.condition.borrow().is_hung {
            let drive = self.clone();
            let resumed = async move {
                let mut changes = drive.0.condition.subscribe();
                changes.wait_for(|condition| !condition.is_hung).await.map(drop).expect("the drive holds the sender");
            };
            if self.0.is_simulated { stall::on(resumed) } else { futures::executor::block_on(resumed) }
        }
        if self.0.condition.borrow().has_failed { Err(rustix::io::Errno::IO.into()) } else { Ok(()) }
    }

    /// Waits until the head has passed over `len` bytes of `file`.
    #[expect(clippy::disallowed_methods, reason = "a slow disk blocks the thread that waits for it")]
    pub(super) fn transfer(&self, access: Access, file: &Arc<str>, offset: u64, len: u64) -> io::Result<()> {
        self.respond()?;
        let Some(speed) = self.0.condition.borrow().speed else { return Ok(()) };
        let now = self.0.clock.now();
        let mut head = self.0.head.lock();
        let previous = head.position.replace((Arc::clone(file), offset + len));
        let is_sequential = previous.is_some_and(|(name, end)| name == *file && end == offset);
        let seek = if is_sequential { Duration::ZERO } else { speed.seek };
        let busy = seek + Duration::from_nanos(len.saturating_mul(1_000_000_000) / speed.bytes_per_second.max(1));
        let end = head.busy_until.map_or(now, |until| until.max(now)) + busy;
        head.busy_until = Some(end);
        head.usage.busy += busy;
        match access {
            Access::Read => head.usage.read_bytes += len,
            Access::Write => head.usage.written_bytes += len,
        }
        drop(head);
        if self.0.is_simulated {
            stall::until(end);
        } else {
            std::thread::sleep(end - now);
        }
        Ok(())
    }
}
