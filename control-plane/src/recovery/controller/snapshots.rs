//! Takes scheduled snapshots of the directory and deletes expired ones.

use crate::{
    context::{
        Context,
        config::{HOUR_MILLIS, SnapshotConfig},
    },
    directory::Directory,
    recovery::{
        read::{SNAPSHOT_PREFIX, SNAPSHOT_SUFFIX, newest_snapshot_age, snapshot_times},
        snapshot::{self, SnapshotError},
    },
};
use bulkhead_hosting::files::create_private_dir;
use bulkhead_model::{Timestamp, clock::is_far_ahead};
use bulkhead_service::{Env, build, durable, jobs::Job};
use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

const DAY_MILLIS: u64 = 24 * HOUR_MILLIS;

/// The job that takes snapshots. Every node takes its own, so that they survive the loss of a machine.
pub struct SnapshotJob(pub Context, pub SnapshotConfig);

impl Job for SnapshotJob {
    const NAME: &'static str = "snapshots";
    type Error = SnapshotError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let Self(cx, config) = self;
        let now = cx.env.clock.wall_time();
        let interval = Duration::from_secs(config.interval_seconds);
        let age = newest_snapshot_age(&config.dir, now).unwrap_or(interval);
        metrics::gauge!("bulkhead_control_plane_backup_age_seconds").set(age.as_secs_f64());
        if age < interval {
            return Ok((interval - age).min(AGE_GAUGE_UPDATE_INTERVAL));
        }

        // The first attempts fail until the Raft group is formed.
        let file = match take_snapshot(config, &cx.directory, &cx.env, now).await {
            Err(SnapshotError::NoFleet) => return Ok(FLEET_ID_POLL_INTERVAL),
            result => result?,
        };
        tracing::info!(file = %file.display(), "took a snapshot of the directory");
        Ok(interval.min(AGE_GAUGE_UPDATE_INTERVAL))
    }
}

/// The longest time between steps, so that the gauge of the last snapshot's age stays current.
const AGE_GAUGE_UPDATE_INTERVAL: Duration = Duration::from_secs(10);
/// The time between attempts while a new fleet does not have its id yet.
const FLEET_ID_POLL_INTERVAL: Duration = Duration::from_secs(1);

async fn take_snapshot(
    config: &SnapshotConfig,
    directory: &Directory,
    env: &Env,
    now: Timestamp,
) -> Result<PathBuf, SnapshotError> {
    let file_error =
        |reason: String| SnapshotError::File { file: config.dir.clone(), reason: io::Error::other(reason) };
    let view = directory.linearizable_view().await.map_err(|error| file_error(error.to_string()))?;
    let dir = config.dir.clone();
    let keep_days = config.keep_days;
    let expiry_time = env.clock.expiry_time();

    let write_task = env.tasks.run_blocking_work(move || {
        let file = snapshot_file(&dir, now);
        write_atomically(&dir, &file, |writer| snapshot::write(&view, build::current_build(), now, writer))?;
        rename_future_snapshots(&dir, now)?;
        for expired_time in snapshots_to_delete_by_both(snapshot_times(&dir), now, expiry_time, keep_days) {
            let expired_file = snapshot_file(&dir, expired_time);
            fs::remove_file(&expired_file).map_err(|reason| SnapshotError::File { file: expired_file, reason })?;
        }
        Ok(file)
    });

    write_task.await.map_err(|error| file_error(error.to_string()))?
}

fn snapshot_file(dir: &Path, time: Timestamp) -> PathBuf {
    dir.join(format!("{SNAPSHOT_PREFIX}{}{SNAPSHOT_SUFFIX}", time.0))
}

/// Moves the snapshots that a wrong clock has dated to just before `now`, so that the last name is the newest snapshot.
fn rename_future_snapshots(dir: &Path, now: Timestamp) -> Result<(), SnapshotError> {
    let mut times = snapshot_times(dir);
    times.sort_unstable();

    let future_times = times.iter().rev().filter(|time| is_far_ahead(**time, now));
    let free_times = (0..now.0).rev().map(Timestamp).filter(|time| !times.contains(time));
    for (time, new_time) in future_times.zip(free_times) {
        let file = snapshot_file(dir, *time);
        durable::sync_and_rename(&file, &snapshot_file(dir, new_time))
            .map_err(|reason| SnapshotError::File { file, reason })?;
    }
    Ok(())
}

/// Writes a file that appears only when it is complete and on stable storage.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_atomically(
    dir: &Path,
    file: &Path,
    write: impl FnOnce(&mut dyn io::Write) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    let file_error = |reason: io::Error| SnapshotError::File { file: file.into(), reason };
    create_private_dir(dir).map_err(|error| file_error(io::Error::other(error.to_string())))?;
    // Always use the same temporary name, so that the next snapshot overwrites an interrupted one.
    let temp_file = dir.join("unfinished");
    let mut writer = io::BufWriter::new(fs::File::create(&temp_file).map_err(file_error)?);
    write(&mut writer)?;
    io::Write::flush(&mut writer).and_then(|()| durable::sync_and_rename(&temp_file, file)).map_err(file_error)
}

/// Ages the snapshots by `expiry_time`. Those that a jumped clock has dated age by the date, or they would pile up.
fn snapshots_to_delete_by_both(
    times: Vec<Timestamp>,
    now: Timestamp,
    expiry_time: Timestamp,
    keep_days: u64,
) -> Vec<Timestamp> {
    let (earlier, later) =
        times.into_iter().partition(|time| bulkhead_model::clock::limit_stored_time(*time, expiry_time) == *time);
    [snapshots_to_delete(earlier, expiry_time, keep_days), snapshots_to_delete(later, now, keep_days)].concat()
}

/// Selects the snapshots to delete. All snapshots are kept for a day. After that, only the last of each day is kept,
/// until it is `keep_days` old. The newest snapshot is always kept.
fn snapshots_to_delete(mut times: Vec<Timestamp>, now: Timestamp, keep_days: u64) -> Vec<Timestamp> {
    times.sort_unstable();
    let newest = times.last().copied();
    let is_last_of_its_day =
        |time: &Timestamp| times.iter().rfind(|other| other.0 / DAY_MILLIS == time.0 / DAY_MILLIS) == Some(time);
    let is_kept = |time: &Timestamp| {
        let age = now.0.saturating_sub(time.0);
        Some(*time) == newest || age < DAY_MILLIS || (age < keep_days * DAY_MILLIS && is_last_of_its_day(time))
    };
    times.iter().copied().filter(|time| !is_kept(time)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_snapshots_are_kept_for_a_day_then_one_per_day() {
        let now = Timestamp(100 * DAY_MILLIS + DAY_MILLIS / 2);
        let hourly: Vec<Timestamp> = (0..40 * 24).map(|hours| Timestamp(now.0 - hours * HOUR_MILLIS)).collect();
        let deleted = snapshots_to_delete(hourly.clone(), now, 28);
        let kept: Vec<u64> = hourly.iter().filter(|time| !deleted.contains(time)).map(|time| now.0 - time.0).collect();
        assert_eq!(kept.iter().filter(|age| **age < DAY_MILLIS).count(), 24);
        let daily: Vec<u64> = kept.iter().copied().filter(|age| *age >= DAY_MILLIS).collect();
        assert!((26..=28).contains(&daily.len()), "{daily:?}");
        assert!(daily.windows(2).all(|pair| pair[1] - pair[0] == DAY_MILLIS), "{daily:?}");
    }

    #[test]
    fn snapshot_from_the_future_neither_delays_nor_hides_the_next() {
        let temp_dir = tempfile::tempdir().expect("a directory");
        let dir = temp_dir.path();
        let now = Timestamp(DAY_MILLIS);
        fs::write(snapshot_file(dir, Timestamp(100 * DAY_MILLIS)), "older").expect("written");
        assert_eq!(newest_snapshot_age(dir, now), None);

        fs::write(snapshot_file(dir, now), "newer").expect("written");
        rename_future_snapshots(dir, now).expect("renamed");
        let mut times = snapshot_times(dir);
        times.sort_unstable();
        assert_eq!(times, [Timestamp(now.0 - 1), now]);
    }

    #[test]
    fn newest_snapshot_is_kept_regardless_of_age() {
        assert_eq!(
            snapshots_to_delete(vec![Timestamp(1), Timestamp(2)], Timestamp(400 * DAY_MILLIS), 28),
            [Timestamp(1)]
        );
    }
}
