//! Shows the progress of a run: one line that is rewritten on a terminal, plain lines elsewhere, or JSON.

use super::engine::Progress;
use serde::Serialize;
use std::{
    cell::Cell,
    io::{IsTerminal as _, Write as _},
};

/// The interval between progress lines in the plain style, in seconds.
const PLAIN_INTERVAL_SECONDS: f64 = 5.0;

/// How progress is shown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum ProgressMode {
    /// A live status line on a terminal, plain lines otherwise.
    #[default]
    Auto,
    /// One line every 5 seconds.
    Plain,
    /// One JSON object per line, every second.
    Json,
    /// No progress output.
    Silent,
}

/// Shows the progress of a load run on standard error.
pub struct ProgressDisplay {
    /// [`ProgressMode::Auto`] only if standard error is a terminal.
    mode: ProgressMode,
    last_shown_seconds: Cell<Option<f64>>,
}

/// One line of progress in the JSON style. `shed` counts requests that were rejected with `503 SlowDown`.
#[derive(Serialize)]
struct ProgressLine<'a> {
    at_seconds: f64,
    phase: &'a str,
    done: u64,
    shed: u64,
    failed: u64,
    p50_ms: f64,
    p99_ms: f64,
    #[serde(rename = "left_seconds")]
    remaining_seconds: f64,
}

#[derive(Serialize)]
struct MessageLine<'a> {
    #[serde(rename = "said")]
    message: &'a str,
}

impl ProgressDisplay {
    pub fn new() -> Self {
        Self::with_mode(ProgressMode::Auto)
    }

    pub fn with_mode(mode: ProgressMode) -> Self {
        let needs_plain_lines = mode == ProgressMode::Auto && !std::io::stderr().is_terminal();
        Self { mode: if needs_plain_lines { ProgressMode::Plain } else { mode }, last_shown_seconds: Cell::new(None) }
    }

    /// Prints the stats of the last complete tick (sampling interval), unless the style or the time since the last line
    /// suppresses it.
    pub fn print_tick(&self, progress: &Progress<'_>) {
        let elapsed_seconds = progress.elapsed.as_secs_f64();
        // `elapsed_seconds < last_shown_seconds` means that a new run has started.
        let is_due = match self.mode {
            ProgressMode::Silent => false,
            ProgressMode::Auto | ProgressMode::Json => true,
            ProgressMode::Plain => self.last_shown_seconds.get().is_none_or(|last_shown_seconds| {
                elapsed_seconds >= last_shown_seconds + PLAIN_INTERVAL_SECONDS || elapsed_seconds < last_shown_seconds
            }),
        };

        let Some(last_tick) = progress.last_tick().filter(|_| is_due) else { return };
        self.last_shown_seconds.set(Some(elapsed_seconds));
        let (phase, remaining) = progress.phase_and_remaining_time();
        let line = match self.mode {
            ProgressMode::Json => json(&ProgressLine {
                at_seconds: elapsed_seconds,
                phase,
                done: last_tick.succeeded,
                shed: last_tick.shed,
                failed: last_tick.failed,
                p50_ms: last_tick.p50_ms,
                p99_ms: last_tick.p99_ms,
                remaining_seconds: remaining.as_secs_f64(),
            }),
            ProgressMode::Auto | ProgressMode::Plain | ProgressMode::Silent => {
                let rate = |count: u64| count as f64 / progress.tick_duration().as_secs_f64();
                format!(
                    "{elapsed_seconds:>6.1} s  {phase:<16} {:>8.0}/s done {:>6.0} shed {:>6.0} failed   p50 {:>8.2} \
                     ms  p99 {:>8.2} ms   {:.0} s left",
                    rate(last_tick.succeeded),
                    rate(last_tick.shed),
                    rate(last_tick.failed),
                    last_tick.p50_ms,
                    last_tick.p99_ms,
                    remaining.as_secs_f64()
                )
            }
        };

        self.write(&line, self.mode == ProgressMode::Auto);
    }

    /// Prints a line that is not overwritten.
    pub fn print_line(&self, text: &str) {
        match self.mode {
            ProgressMode::Silent => {}
            ProgressMode::Json => self.write(&json(&MessageLine { message: text.trim() }), false),
            ProgressMode::Auto => self.write(&format!("\r\x1b[K{text}\n"), true),
            ProgressMode::Plain => self.write(text, false),
        }
    }

    /// Moves past the live status line on a terminal, so that later output does not overwrite it.
    pub fn finish(&self) {
        if self.mode == ProgressMode::Auto {
            eprintln!();
        }
    }

    fn write(&self, line: &str, overwrite: bool) {
        let mut out = std::io::stderr().lock();
        // A run continues even if its progress cannot be written.
        let _ignored = if overwrite { write!(out, "\r\x1b[K{line}") } else { writeln!(out, "{line}") };
        let _ignored = out.flush();
    }
}

fn json<T: Serialize>(line: &T) -> String {
    serde_json::to_string(line).unwrap_or_default()
}

impl Default for ProgressDisplay {
    fn default() -> Self {
        Self::new()
    }
}
