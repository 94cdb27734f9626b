//! Takes scheduled snapshots of the directory and deletes expired ones.

use crate::{
    context::{
        Context,
        config::{HOUR, SnapshotConfig},
    },
    directory::Directory,
    recovery::{
        read::{PREFIX, SUFFIX, age, times},
        snapshot::{self, SnapshotError},
    },
};
use bulkhead_hosting::files::private_dir;
use bulkhead_model::Timestamp;
use bulkhead_service::{Env, build, durable, jobs::Job};
use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

const DAY: u64 = 24 * HOUR;

/// Takes the snapshots. Every node takes its own, so that they survive the loss of a machine.
pub struct TakeSnapshots(pub Context, pub SnapshotConfig);

impl Job for TakeSnapshots {
    const NAME: &'static str = "snapshots";
    type Error = SnapshotError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let Self(cx, config) = self;
        let now = cx.env.clock.wall();
        let every = Duration::from_secs(config.every_seconds);
        let age = age(&config.dir, now).unwrap_or(every);
        metrics::gauge!("bulkhead_control_plane_backup_age_seconds").set(age.as_secs_f64());
        if age < every {
            return Ok((every - age).min(GAUGE_INTERVAL));
        }
        // The first attempts fail until the group is formed and the fleet has its identity.
        let file = make(config, &cx.directory, &cx.env, now).await?;
        tracing::info!(file = %file.display(), "took a snapshot of the directory");
        Ok(every.min(GAUGE_INTERVAL))
    }
}

/// The longest pause, so that the gauge shows the age of the last snapshot.
const GAUGE_INTERVAL: Duration = Duration::from_secs(10);

async fn make(
    config: &SnapshotConfig,
    directory: &Directory,
    env: &Env,
    now: Timestamp,
) -> Result<PathBuf, SnapshotError> {
    let failed = |why: String| SnapshotError::File { file: config.dir.clone(), why: io::Error::other(why) };
    let view = directory.view().await.map_err(|error| failed(error.to_string()))?;
    let dir = config.dir.clone();
    let keep_days = config.keep_days;
    let written = env.tasks.blocking(move || {
        let file = dir.join(format!("{PREFIX}{}{SUFFIX}", now.0));
        save(&dir, &file, |to| snapshot::write(&view, build::own(), now, to))?;
        for old in surplus(times(&dir), now, keep_days) {
            let old = dir.join(format!("{PREFIX}{}{SUFFIX}", old.0));
            fs::remove_file(&old).map_err(|why| SnapshotError::File { file: old, why })?;
        }
        Ok(file)
    });
    written.await.map_err(|error| failed(error.to_string()))?
}

/// Writes a file that appears only when it is whole and on stable storage.
///
/// # Errors
/// When it cannot be written.
pub fn save(
    dir: &Path,
    file: &Path,
    write: impl FnOnce(&mut dyn io::Write) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    let failed = |why: io::Error| SnapshotError::File { file: file.into(), why };
    private_dir(dir).map_err(|error| failed(io::Error::other(error.to_string())))?;
    // Always use the same name, so that the next snapshot overwrites an interrupted one.
    let temporary = dir.join("unfinished");
    let mut to = io::BufWriter::new(fs::File::create(&temporary).map_err(failed)?);
    write(&mut to)?;
    io::Write::flush(&mut to).and_then(|()| durable::publish(&temporary, file)).map_err(failed)
}

/// Selects the snapshots to delete: expired ones, and all but the last of each day once they are a day old. The newest is always kept.
fn surplus(mut times: Vec<Timestamp>, now: Timestamp, keep_days: u64) -> Vec<Timestamp> {
    times.sort_unstable();
    let newest = times.last().copied();
    let last_of_its_day = |time: &Timestamp| times.iter().rfind(|other| other.0 / DAY == time.0 / DAY) == Some(time);
    let is_kept = |time: &Timestamp| {
        let age = now.0.saturating_sub(time.0);
        Some(*time) == newest || age < DAY || (age < keep_days * DAY && last_of_its_day(time))
    };
    times.iter().copied().filter(|time| !is_kept(time)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_copies_is_kept_whole_then_one_a_day_for_weeks() {
        let now = Timestamp(100 * DAY + DAY / 2);
        let hourly: Vec<Timestamp> = (0..40 * 24).map(|hours| Timestamp(now.0 - hours * HOUR)).collect();
        let gone = surplus(hourly.clone(), now, 28);
        let kept: Vec<u64> = hourly.iter().filter(|time| !gone.contains(time)).map(|time| now.0 - time.0).collect();
        assert_eq!(kept.iter().filter(|age| **age < DAY).count(), 24);
        let daily: Vec<u64> = kept.iter().copied().filter(|age| *age >= DAY).collect();
        assert!((26..=28).contains(&daily.len()), "{daily:?}");
        assert!(daily.windows(2).all(|pair| pair[1] - pair[0] == DAY), "{daily:?}");
    }

    #[test]
    fn the_last_copy_is_kept_however_old_it_is() {
        assert_eq!(surplus(vec![Timestamp(1), Timestamp(2)], Timestamp(400 * DAY), 28), [Timestamp(1)]);
    }
}
