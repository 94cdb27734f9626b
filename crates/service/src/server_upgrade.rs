//! The upgrade of a standalone server, which has no rollout to put its build [on trial](crate::build::is_on_trial).
//!
//! A server's build is on trial unless `upgrade.json` says that the upgrade to its storage formats is finished. A
//! missing or damaged file therefore never ends the way back. Like the build, the upgrade belongs to the whole process.

use crate::{build::current_build, durable, limits::UPGRADE_HEALTHY_TIME};
use bulkhead_model::text::format_duration;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

const FILE_NAME: &str = "upgrade.json";

/// What waits until an upgrade to this release is finished.
const WAITING_FEATURES: &str = "erasing history, undo periods and options of single buckets, the permission \
    admin:ReadUndoLog, the expiry of purged accounts' backups, setting back dates that a wrong clock left in the \
    future, and adding hosts";

static CURRENT: OnceLock<ServerUpgrade> = OnceLock::new();

/// The newest storage formats of a build.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Formats {
    pub index: u8,
    pub directory: u8,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredUpgrade {
    /// The formats of the last upgrade that was finished.
    finished: Option<Formats>,
    /// The build that has run for `healthy_seconds`.
    build: String,
    healthy_seconds: u64,
}

#[derive(Debug)]
pub struct ServerUpgrade {
    /// The server's data directory.
    pub dir: PathBuf,
    pub formats: Formats,
    /// Whether the process started before the upgrade was finished.
    pub started_on_trial: bool,
    /// Whether only an operator may finish the upgrade.
    is_held: bool,
    is_finished: AtomicBool,
    stored: Mutex<StoredUpgrade>,
    /// Orders the writes of the file. Readers of `stored` do not wait for the disk.
    write_lock: Mutex<()>,
}

/// Returns the upgrade of this process, if it is a standalone server.
pub fn current() -> Option<&'static ServerUpgrade> {
    CURRENT.get()
}

/// Like [`current`], but only while the previous program can still open the data.
pub fn unfinished() -> Option<&'static ServerUpgrade> {
    current().filter(|upgrade| !upgrade.is_finished())
}

impl ServerUpgrade {
    /// Reads the upgrade of the server in `dir`. The healthy time of another build does not count.
    ///
    /// # Errors
    /// Fails if the file exists and cannot be read.
    pub fn load(dir: &Path, formats: Formats, is_held: bool) -> io::Result<Self> {
        let bytes = durable::not_found_as_none(fs::read(dir.join(FILE_NAME)))?;
        let parsed = bytes.map(|bytes| serde_json::from_slice::<StoredUpgrade>(&bytes)).transpose();
        let parsed = parsed.inspect_err(|error| tracing::warn!(%error, "{FILE_NAME} is damaged and will be replaced"));
        let mut stored = parsed.ok().flatten().unwrap_or_default();
        if stored.build != current_build() {
            stored = StoredUpgrade { build: current_build().into(), healthy_seconds: 0, ..stored };
        }

        let is_finished = stored.finished == Some(formats);
        Ok(Self {
            dir: dir.to_owned(),
            formats,
            started_on_trial: !is_finished,
            is_held,
            is_finished: AtomicBool::new(is_finished),
            stored: Mutex::new(stored),
            write_lock: Mutex::new(()),
        })
    }

    /// Makes this the upgrade of the process. Call it once, before the index and the directory are opened.
    pub fn install(mut self) -> &'static Self {
        self.started_on_trial = !self.is_finished();
        CURRENT.get_or_init(|| self)
    }

    pub fn is_finished(&self) -> bool {
        self.is_finished.load(Ordering::Acquire)
    }

    /// Lets the index and the directory switch to the newest formats. Blocks until that decision is durable.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The same applies to [`Self::save`].
    pub fn finish(&self) -> io::Result<()> {
        self.write(|stored| stored.finished = Some(self.formats))?;
        self.is_finished.store(true, Ordering::Release);
        Ok(())
    }

    /// Counts time in which the server was healthy. Returns the total.
    pub fn add_healthy_time(&self, time: Duration) -> Duration {
        let mut stored = self.stored.lock();
        stored.healthy_seconds = stored.healthy_seconds.saturating_add(time.as_secs());
        Duration::from_secs(stored.healthy_seconds)
    }

    /// Makes the healthy time durable. Blocks.
    pub fn save(&self) -> io::Result<()> {
        self.write(|_| ())
    }

    fn write(&self, change: impl Fn(&mut StoredUpgrade)) -> io::Result<()> {
        let _guard = self.write_lock.lock();
        let mut changed = self.stored.lock().clone();
        change(&mut changed);
        durable::replace(&self.dir.join(FILE_NAME), durable::DEFAULT_MODE, &serde_json::to_vec_pretty(&changed)?)?;
        change(&mut self.stored.lock());
        Ok(())
    }

    /// The healthy time after which the upgrade finishes by itself, unless it is held.
    pub fn remaining_time(&self) -> Option<Duration> {
        let healthy_time = Duration::from_secs(self.stored.lock().healthy_seconds);
        (!self.is_held).then(|| UPGRADE_HEALTHY_TIME.saturating_sub(healthy_time))
    }

    /// Describes the state for an operator, without a final full stop.
    pub fn describe(&self) -> String {
        let build = current_build();
        if self.is_finished() {
            return format!("the server runs {build}, and its upgrade is finished");
        }

        let schedule = match self.remaining_time() {
            Some(time) => {
                format!("or it finishes by itself after another {} of healthy running", format_duration(time))
            }
            None => "because --hold-upgrade keeps it from finishing by itself".to_owned(),
        };
        format!(
            "the upgrade to {build} is not finished, so starting the previous program undoes it. These features wait \
             for it: {WAITING_FEATURES}. Finish it with `bulkhead rollout finish`, {schedule}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMATS: Formats = Formats { index: 16, directory: 14 };
    const DAY: Duration = Duration::from_hours(24);

    fn load(dir: &Path) -> ServerUpgrade {
        ServerUpgrade::load(dir, FORMATS, false).expect("readable")
    }

    #[test]
    fn healthy_time_adds_up_across_restarts_of_one_build() {
        let dir = tempfile::tempdir().expect("a directory");
        for _ in 0..2 {
            let upgrade = load(dir.path());
            upgrade.add_healthy_time(DAY);
            upgrade.save().expect("writable");
        }
        assert_eq!(load(dir.path()).remaining_time(), Some(UPGRADE_HEALTHY_TIME - 2 * DAY));
        assert_eq!(ServerUpgrade::load(dir.path(), FORMATS, true).expect("readable").remaining_time(), None);

        for text in [r#"{"build": "another", "healthy_seconds": 600000}"#, "damaged"] {
            fs::write(dir.path().join(FILE_NAME), text).expect("writable");
            let upgrade = load(dir.path());
            assert_eq!((upgrade.is_finished(), upgrade.remaining_time()), (false, Some(UPGRADE_HEALTHY_TIME)));
        }
    }

    #[test]
    fn finished_upgrade_covers_only_its_own_formats() {
        let dir = tempfile::tempdir().expect("a directory");
        load(dir.path()).finish().expect("writable");
        assert!(load(dir.path()).is_finished());

        let newer_formats = Formats { index: 17, ..FORMATS };
        assert!(!ServerUpgrade::load(dir.path(), newer_formats, false).expect("readable").is_finished());
    }
}
