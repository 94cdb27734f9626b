//! Shows the progress of long operations on standard error: a bar on a terminal, and plain lines elsewhere.
//!
//! The bar is redrawn by the caller's polling loop. No thread is started, because commands also run in the simulation.

use crate::{limits::PROGRESS_LINE_INTERVAL, output::time};
use bulkhead_model::{
    Timestamp,
    text::{bytes, duration},
};
use bulkhead_service::env::Clock;
use indicatif::{ProgressBar, ProgressStyle};
use std::{io::IsTerminal as _, time::Duration};
use tokio::time::Instant;

const BAR: &str = "{spinner} {wide_msg}\n  {bar:16} {prefix}";
const SPINNER: &str = "{spinner} {wide_msg}\n  {prefix}";

/// How much of an operation is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Amount {
    Unknown,
    Bytes {
        done: u64,
        total: Option<u64>,
    },
    Accounts {
        done: u64,
        total: u64,
    },
    /// Steps differ in length, so the caller estimates the time left if it can.
    Steps {
        done: u64,
        total: u64,
        label: &'static str,
        left: Option<Duration>,
    },
}

impl Amount {
    /// The amount done and the total. A total that has been exceeded was only an estimate, and is dropped.
    fn position(self) -> Option<(u64, Option<u64>)> {
        let (done, total) = match self {
            Self::Unknown => return None,
            Self::Bytes { done, total } => (done, total),
            Self::Accounts { done, total } | Self::Steps { done, total, .. } => (done, Some(total)),
        };
        Some((done, total.filter(|total| *total >= done.max(1))))
    }

    /// The amount, rate and time left. `rate` is per second.
    fn figures(self, rate: Option<f64>, elapsed: Duration) -> String {
        let (done, total) = self.position().unwrap_or_default();
        let of = |show: fn(u64) -> String| match total {
            Some(total) => format!("{} of {}", show(done), show(total)),
            None => show(done),
        };
        let counted = |label: &str| Some(format!("{label}: {}", of(|number| number.to_string())));
        let at_rate = total.zip(rate).map(|(total, rate)| Duration::from_secs(((total - done) as f64 / rate) as u64));
        let (amount, speed, left) = match self {
            Self::Unknown => (None, None, None),
            Self::Bytes { .. } => (Some(of(bytes)), rate.map(|rate| format!("{}/s", bytes(rate as u64))), at_rate),
            Self::Accounts { .. } => {
                (counted("accounts"), rate.map(|rate| format!("{:.0}/h", rate * 3_600.0)), at_rate)
            }
            Self::Steps { label, left, .. } => {
                (counted(label), rate.map(|rate| format!("{:.1}/min", rate * 60.0)), left)
            }
        };
        let timing = match left.filter(|left| left.as_secs() > 0) {
            Some(left) => format!("about {} left", duration(left)),
            None => format!("{} elapsed", duration(elapsed)),
        };
        [amount, speed, Some(timing)].into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}

/// The progress display of one operation. Dropping it clears the bar.
pub struct Progress {
    bar: Option<ProgressBar>,
    clock: Clock,
    started: Instant,
    last_line: Instant,
    /// The first amount seen. Work that was done before the command started does not count towards the rate.
    baseline: Option<(Instant, u64)>,
}

impl Progress {
    pub fn start() -> Self {
        let bar = std::io::stderr().is_terminal().then(ProgressBar::no_length);
        Self { bar: bar.filter(|bar| !bar.is_hidden()), ..Self::plain() }
    }

    /// Prints lines even on a terminal, for operations that run concurrently.
    pub fn plain() -> Self {
        let clock = Clock::system();
        let now = clock.now();
        Self { bar: None, clock, started: now, last_line: now, baseline: None }
    }

    pub fn has_bar(&self) -> bool {
        self.bar.is_some()
    }

    /// Prints a line that stays above the bar.
    pub fn log(&self, at: Timestamp, line: &str) {
        let print = || eprintln!("{}  {}", time(at), line.trim_end());
        match &self.bar {
            Some(bar) => bar.suspend(print),
            None => print(),
        }
    }

    /// Redraws the bar, or prints a line every few seconds if there is no bar.
    pub fn update(&mut self, message: &str, amount: Amount) {
        if self.has_bar() {
            return self.draw(message, amount);
        }
        let figures = self.measure(amount);
        let now = self.clock.now();
        if now >= self.last_line + PROGRESS_LINE_INTERVAL {
            self.last_line = now;
            self.log(self.clock.wall(), &format!("{message} ({figures})"));
        }
    }

    /// Only redraws the bar, for callers that log each step.
    pub fn draw(&mut self, message: &str, amount: Amount) {
        let Some(bar) = self.bar.clone() else { return };
        let (done, total) = amount.position().unwrap_or_default();
        let template = if total.is_some() { BAR } else { SPINNER };
        bar.set_style(ProgressStyle::with_template(template).expect("both templates are valid"));
        bar.set_message(message.to_owned());
        bar.set_prefix(self.measure(amount));
        bar.update(|state| {
            state.set_len(total.unwrap_or(done));
            state.set_pos(done);
        });
        // The setters above use up the redraws that `indicatif` allows per second.
        bar.force_draw();
    }

    fn measure(&mut self, amount: Amount) -> String {
        let now = self.clock.now();
        let rate = amount.position().and_then(|(done, _)| self.rate(now, done));
        amount.figures(rate, now - self.started)
    }

    fn rate(&mut self, now: Instant, done: u64) -> Option<f64> {
        let (since, first) = self.baseline.filter(|(_, first)| *first <= done).unwrap_or((now, done));
        self.baseline = Some((since, first));
        (done > first && now > since).then(|| (done - first) as f64 / (now - since).as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_is_shown_only_if_it_can_be_estimated() {
        for (amount, expected) in [
            (Amount::Bytes { done: 10, total: Some(130) }, "10 B of 130 B, 2 B/s, about 1m left"),
            (Amount::Bytes { done: 10, total: Some(9) }, "10 B, 2 B/s, 5s elapsed"),
            (Amount::Accounts { done: 10, total: 14 }, "accounts: 10 of 14, 7200/h, about 2s left"),
            (Amount::Steps { done: 1, total: 3, label: "steps", left: None }, "steps: 1 of 3, 120.0/min, 5s elapsed"),
            (Amount::Unknown, "5s elapsed"),
        ] {
            assert_eq!(amount.figures(Some(2.0), Duration::from_secs(5)), expected);
        }
    }

    #[tokio::test]
    async fn earlier_work_does_not_count_towards_the_rate() {
        let mut progress = Progress::plain();
        let started = progress.started;
        assert_eq!(progress.rate(started, 1_000), None);
        assert_eq!(progress.rate(started + Duration::from_secs(2), 1_010), Some(5.0));
        assert_eq!(progress.rate(started + Duration::from_secs(3), 0), None);
    }

    #[tokio::test]
    async fn the_bar_follows_the_amount() {
        let bar = ProgressBar::hidden();
        let mut progress = Progress { bar: Some(bar.clone()), ..Progress::plain() };
        progress.update("Moving", Amount::Unknown);
        progress.update("Moving", Amount::Bytes { done: 3, total: Some(8) });
        assert_eq!((bar.position(), bar.length()), (3, Some(8)));
    }
}
