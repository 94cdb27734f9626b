//! Shows the progress of long operations on standard error: a bar on a terminal, and plain lines elsewhere.
//!
//! The caller's polling loop redraws the bar. There is no background thread, because the commands also run in
//! deterministic simulation tests.

use crate::{limits::PROGRESS_LINE_INTERVAL, output::format_time};
use bulkhead_model::{
    Timestamp,
    text::{format_bytes, format_duration},
};
use bulkhead_service::env::Clock;
use indicatif::{ProgressBar, ProgressStyle};
use std::{io::IsTerminal as _, time::Duration};
use tokio::time::Instant;

const BAR_TEMPLATE: &str = "{spinner} {wide_msg}\n  {bar:16} {prefix}";
const SPINNER_TEMPLATE: &str = "{spinner} {wide_msg}\n  {prefix}";

/// How much of an operation is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgressAmount {
    Unknown,
    Bytes {
        done: u64,
        total: Option<u64>,
    },
    Accounts {
        done: u64,
        total: u64,
    },
    /// A number of steps. Steps differ in duration, so the caller estimates the remaining time if it can.
    Steps {
        done: u64,
        total: u64,
        label: &'static str,
        remaining_time: Option<Duration>,
    },
}

impl ProgressAmount {
    /// Returns the amount done and the total. The total is only an estimate, so it is `None` if it is zero or less than
    /// the amount done.
    fn done_and_total(self) -> Option<(u64, Option<u64>)> {
        let (done, total) = match self {
            Self::Unknown => return None,
            Self::Bytes { done, total } => (done, total),
            Self::Accounts { done, total } | Self::Steps { done, total, .. } => (done, Some(total)),
        };
        Some((done, total.filter(|total| *total >= done.max(1))))
    }

    /// Formats the amount, the rate, and the remaining or elapsed time. `rate` is per second.
    fn format_stats(self, rate: Option<f64>, elapsed: Duration) -> String {
        let (done, total) = self.done_and_total().unwrap_or_default();
        let format_done_of_total = |format_number: fn(u64) -> String| match total {
            Some(total) => format!("{} of {}", format_number(done), format_number(total)),
            None => format_number(done),
        };

        let format_labelled_count =
            |label: &str| Some(format!("{label}: {}", format_done_of_total(|number| number.to_string())));
        let estimated_remaining_time =
            total.zip(rate).map(|(total, rate)| Duration::from_secs(((total - done) as f64 / rate) as u64));
        let (amount, speed, remaining_time) = match self {
            Self::Unknown => (None, None, None),
            Self::Bytes { .. } => (
                Some(format_done_of_total(format_bytes)),
                rate.map(|rate| format!("{}/s", format_bytes(rate as u64))),
                estimated_remaining_time,
            ),
            Self::Accounts { .. } => (
                format_labelled_count("accounts"),
                rate.map(|rate| format!("{:.0}/h", rate * 3_600.0)),
                estimated_remaining_time,
            ),
            Self::Steps { label, remaining_time, .. } => {
                (format_labelled_count(label), rate.map(|rate| format!("{:.1}/min", rate * 60.0)), remaining_time)
            }
        };

        let timing = match remaining_time.filter(|remaining_time| remaining_time.as_secs() > 0) {
            Some(remaining_time) => format!("about {} left", format_duration(remaining_time)),
            None => format!("{} elapsed", format_duration(elapsed)),
        };
        [amount, speed, Some(timing)].into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}

/// The progress display of one operation. Dropping it clears the bar.
pub struct Progress {
    bar: Option<ProgressBar>,
    clock: Clock,
    started_at: Instant,
    last_line_at: Instant,
    /// The time and value of the first reported amount. The rate is measured from here, so that it excludes work done
    /// before the command started.
    baseline: Option<(Instant, u64)>,
}

impl Progress {
    pub fn start() -> Self {
        let bar = std::io::stderr().is_terminal().then(ProgressBar::no_length);
        Self { bar: bar.filter(|bar| !bar.is_hidden()), ..Self::without_bar() }
    }

    /// Creates a display that prints lines even on a terminal. Use it for concurrent operations, whose bars would
    /// overwrite each other.
    pub fn without_bar() -> Self {
        let clock = Clock::system();
        let now = clock.now();
        Self { bar: None, clock, started_at: now, last_line_at: now, baseline: None }
    }

    pub fn has_bar(&self) -> bool {
        self.bar.is_some()
    }

    /// Prints a line that stays above the bar.
    pub fn log(&self, at: Timestamp, line: &str) {
        self.above_bar(|| eprintln!("{}  {}", format_time(at), line.trim_end()));
    }

    /// Hides the bar while `print` writes to the terminal.
    pub fn above_bar(&self, print: impl FnOnce()) {
        match &self.bar {
            Some(bar) => bar.suspend(print),
            None => print(),
        }
    }

    /// Redraws the bar, or prints a line every few seconds if there is no bar.
    pub fn update(&mut self, message: &str, amount: ProgressAmount) {
        if self.has_bar() {
            return self.update_bar_only(message, amount);
        }

        let stats = self.measure_rate_and_format_stats(amount);
        let now = self.clock.now();
        if now >= self.last_line_at + PROGRESS_LINE_INTERVAL {
            self.last_line_at = now;
            self.log(self.clock.wall_time(), &format!("{message} ({stats})"));
        }
    }

    /// Redraws the bar, or does nothing if there is no bar. Use this if the caller already logs each step and needs no
    /// periodic lines.
    pub fn update_bar_only(&mut self, message: &str, amount: ProgressAmount) {
        let Some(bar) = self.bar.clone() else { return };
        let (done, total) = amount.done_and_total().unwrap_or_default();
        let template = if total.is_some() { BAR_TEMPLATE } else { SPINNER_TEMPLATE };
        bar.set_style(ProgressStyle::with_template(template).expect("both templates are valid"));
        bar.set_message(bulkhead_model::text::escape_line(message));
        bar.set_prefix(self.measure_rate_and_format_stats(amount));
        bar.update(|state| {
            state.set_len(total.unwrap_or(done));
            state.set_pos(done);
        });

        // Force the redraw, because `indicatif` limits how often it redraws and the setters above have reached that
        // limit.
        bar.force_draw();
    }

    fn measure_rate_and_format_stats(&mut self, amount: ProgressAmount) -> String {
        let now = self.clock.now();
        let rate = amount.done_and_total().and_then(|(done, _)| self.rate(now, done));
        amount.format_stats(rate, now - self.started_at)
    }

    fn rate(&mut self, now: Instant, done: u64) -> Option<f64> {
        let (baseline_at, baseline_amount) =
            self.baseline.filter(|(_, baseline_amount)| *baseline_amount <= done).unwrap_or((now, done));
        self.baseline = Some((baseline_at, baseline_amount));
        (done > baseline_amount && now > baseline_at)
            .then(|| (done - baseline_amount) as f64 / (now - baseline_at).as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_shown_only_if_it_can_be_estimated() {
        for (amount, expected) in [
            (ProgressAmount::Bytes { done: 10, total: Some(130) }, "10 B of 130 B, 2 B/s, about 1m left"),
            (ProgressAmount::Bytes { done: 10, total: Some(9) }, "10 B, 2 B/s, 5s elapsed"),
            (ProgressAmount::Accounts { done: 10, total: 14 }, "accounts: 10 of 14, 7200/h, about 2s left"),
            (
                ProgressAmount::Steps { done: 1, total: 3, label: "steps", remaining_time: None },
                "steps: 1 of 3, 120.0/min, 5s elapsed",
            ),
            (ProgressAmount::Unknown, "5s elapsed"),
        ] {
            assert_eq!(amount.format_stats(Some(2.0), Duration::from_secs(5)), expected);
        }
    }

    #[tokio::test]
    async fn earlier_work_does_not_count_towards_the_rate() {
        let mut progress = Progress::without_bar();
        let started_at = progress.started_at;
        assert_eq!(progress.rate(started_at, 1_000), None);
        assert_eq!(progress.rate(started_at + Duration::from_secs(2), 1_010), Some(5.0));
        assert_eq!(progress.rate(started_at + Duration::from_secs(3), 0), None);
    }

    #[tokio::test]
    async fn bar_position_tracks_amount() {
        let bar = ProgressBar::hidden();
        let mut progress = Progress { bar: Some(bar.clone()), ..Progress::without_bar() };
        progress.update("Moving", ProgressAmount::Unknown);
        progress.update("Moving", ProgressAmount::Bytes { done: 3, total: Some(8) });
        assert_eq!((bar.position(), bar.length()), (3, Some(8)));
    }
}
