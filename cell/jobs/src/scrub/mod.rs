//! Scrub: reads every chunk of this node from the medium and verifies it, once within a period. A damaged one goes to repair.
//!
//! A pass over all chunks takes at most half the period, and the next begins half a period after it began, so that no chunk waits longer
//! than the period. Reads are spread evenly over that time. They are faster while tenants do not use the disk, but never faster than a
//! bound.

mod saved;

use super::{
    Context, Job, Progress,
    figures::Scrub as Counts,
    pace::{Pacer, at_rate},
};
use bulkhead_cell_chunks::{ChunkId, Health, ReadError};
use bulkhead_cell_limits::{
    SCRUB_BYTES_PER_SECOND_MAX, SCRUB_IDLE_BYTES_PER_SECOND, SCRUB_PAGE, SCRUB_SAVE_INTERVAL, SCRUB_TIMEOUT,
};
use bulkhead_model::Timestamp;
use saved::Saved;
use std::{path::PathBuf, time::Duration, vec};
use tokio::time::Instant;

/// Time for one chunk of `bytes`, when `chunks` are to be read within `left`. Pure.
fn share(left: Duration, chunks: u64, bytes: u32, is_busy: bool) -> Duration {
    let even = left / u32::try_from(chunks.max(1)).unwrap_or(u32::MAX);
    let quick = at_rate(bytes.into(), SCRUB_IDLE_BYTES_PER_SECOND);
    let wanted = if is_busy { even } else { even.min(quick) };
    wanted.max(at_rate(bytes.into(), SCRUB_BYTES_PER_SECOND_MAX))
}

/// A running pass over all chunks.
struct Pass {
    began: Timestamp,
    /// When it should be done.
    until: Instant,
    /// The last chunk that it has read.
    after: Option<ChunkId>,
    /// Chunks that follow it. After the last page the pass ends, even if more chunks were written meanwhile.
    page: vec::IntoIter<ChunkId>,
    is_last_page: bool,
    read: u64,
    /// Number of chunks when it began or was resumed.
    of: u64,
    pacer: Pacer,
    saved: Instant,
}

pub struct Scrub {
    cx: Context,
    /// The period within which every chunk is read.
    period: Duration,
    /// The file with the saved progress.
    path: PathBuf,
    /// `None` until the file was read.
    saved: Option<Saved>,
    pass: Option<Pass>,
}

impl Job for Scrub {
    const NAME: &'static str = "scrub";
    type Error = ReadError;

    /// Reads one chunk. The pause after it keeps the rate.
    async fn step(&mut self) -> Result<Duration, ReadError> {
        let Some(mut pass) = self.pass.take() else { return Ok(self.begin().await) };
        if pass.page.as_slice().is_empty() && !pass.is_last_page {
            let page = self.cx.chunks.local().page(pass.after, SCRUB_PAGE);
            (pass.is_last_page, pass.page) = (page.len() < SCRUB_PAGE, page.into_iter());
        }
        let Some(chunk) = pass.page.as_slice().first().copied() else { return Ok(self.end(pass.began).await) };
        let is_busy = self.cx.tenants.use_node();
        let bytes = match self.verify(chunk).await {
            Ok(bytes) => bytes,
            Err(error) => {
                self.pass = Some(pass);
                return Err(error);
            }
        };
        (pass.after, pass.read) = (pass.page.next(), pass.read + 1);
        self.cx.figures.scrub(|scrub| (scrub.began, scrub.read, scrub.of) = (Some(pass.began), pass.read, pass.of));
        let now = self.cx.env.clock.now();
        if now >= pass.saved + SCRUB_SAVE_INTERVAL {
            let whole_since = self.saved.as_ref().and_then(|saved| saved.whole_since);
            self.save(Saved { whole_since, under_way: Some((pass.began, chunk)) }).await;
            pass.saved = now;
        }
        let left = pass.until.saturating_duration_since(now);
        let share = share(left, pass.of.saturating_sub(pass.read), bytes, is_busy);
        let at = pass.pacer.slot(now, share);
        self.pass = Some(pass);
        Ok(at.saturating_duration_since(now))
    }

    fn progress(&self) -> Progress {
        let Counts { read, of, damaged, .. } = self.cx.figures.snapshot().scrub;
        let doing = if self.pass.is_some() { "verifying all chunks" } else { "waiting for the next pass" };
        Progress { doing: doing.to_owned(), counts: vec![("read", read), ("of", of), ("damaged", damaged)] }
    }
}

impl Scrub {
    pub fn new(cx: Context, period: Duration, path: PathBuf) -> Self {
        Self { cx, period, path, saved: None, pass: None }
    }

    /// Begins the next pass, or continues the one that was interrupted, if it is time. Returns the pause before the next step.
    async fn begin(&mut self) -> Duration {
        let Context { chunks, figures, env, .. } = &self.cx;
        if self.saved.is_none() {
            self.saved = Some(Saved::load(&self.path, &env.tasks).await);
        }
        let saved = self.saved.clone().unwrap_or_default();
        figures.scrub(|scrub| scrub.whole_since = saved.whole_since);
        let (now, wall) = (env.clock.now(), env.clock.wall());
        let pause = until_next(&saved, self.period, wall);
        if !pause.is_zero() {
            return pause;
        }
        let (began, after) = saved.under_way.map_or((wall, None), |(began, done)| (began, Some(done)));
        let spent = Duration::from_millis(wall.0.saturating_sub(began.0));
        self.pass = Some(Pass {
            began,
            until: now + (self.period / 2).saturating_sub(spent),
            after,
            page: Vec::new().into_iter(),
            is_last_page: false,
            read: 0,
            of: chunks.local().figures().chunks as u64,
            pacer: Pacer::new(now),
            saved: now,
        });
        Duration::ZERO
    }

    /// Ends a pass. Returns the pause before the next one.
    async fn end(&mut self, began: Timestamp) -> Duration {
        self.cx.figures.scrub(|scrub| (scrub.began, scrub.whole_since) = (None, Some(began)));
        let saved = Saved { whole_since: Some(began), under_way: None };
        let pause = until_next(&saved, self.period, self.cx.env.clock.wall());
        self.save(saved).await;
        pause
    }

    /// Reads a chunk. Returns its length.
    async fn verify(&self, chunk: ChunkId) -> Result<u32, ReadError> {
        let Context { chunks, figures, env, .. } = &self.cx;
        match chunks.local().verify(chunk, env.clock.now() + SCRUB_TIMEOUT).await? {
            Health::Whole { bytes } => Ok(bytes),
            Health::Missing => Ok(0),
            Health::Damaged { why } => {
                tracing::error!(%chunk, why, "a chunk is damaged on this disk; queued for repair");
                chunks.lacks_here(chunk);
                figures.scrub(|scrub| scrub.damaged += 1);
                Ok(chunks.local().chunk_bytes())
            }
        }
    }

    async fn save(&mut self, saved: Saved) {
        if let Err(error) = saved.save(&self.path, &self.cx.env.tasks).await {
            tracing::warn!(%error, "the progress of scrub could not be saved");
        }
        self.saved = Some(saved);
    }
}

/// Pause before the next pass. A pass that was interrupted continues at once.
fn until_next(saved: &Saved, period: Duration, now: Timestamp) -> Duration {
    let Some(last) = saved.whole_since.filter(|_| saved.under_way.is_none()) else { return Duration::ZERO };
    (period / 2).saturating_sub(Duration::from_millis(now.0.saturating_sub(last.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn reading_is_spread_evenly_while_tenants_use_the_disk_and_goes_faster_when_they_do_not() {
        let even = share(HOUR, 3_600, 1 << 20, true);
        assert_eq!(even, Duration::from_secs(1));
        let idle = share(HOUR, 3_600, 1 << 20, false);
        assert_eq!(idle, at_rate(1 << 20, SCRUB_IDLE_BYTES_PER_SECOND));
        assert!(idle < even);
    }

    #[test]
    fn a_reading_that_is_late_hurries_up_to_a_bound() {
        let bound = at_rate(4 << 20, SCRUB_BYTES_PER_SECOND_MAX);
        for (left, chunks) in [(Duration::ZERO, 1_000_000), (Duration::from_secs(1), 1_000_000), (Duration::ZERO, 0)] {
            assert_eq!(share(left, chunks, 4 << 20, true), bound);
        }
    }
}
