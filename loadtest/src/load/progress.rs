//! Shows the progress of a run: one line that is rewritten on a terminal, plain lines elsewhere, or JSON.

use super::engine::Progress;
use serde::Serialize;
use std::io::{IsTerminal as _, Write as _};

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
    style: Style,
    last_shown_seconds: Option<f64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style {
    Terminal,
    Plain,
    Json,
    Silent,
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
        let style = match mode {
            ProgressMode::Auto if std::io::stderr().is_terminal() => Style::Terminal,
            ProgressMode::Auto | ProgressMode::Plain => Style::Plain,
            ProgressMode::Json => Style::Json,
            ProgressMode::Silent => Style::Silent,
        };
        Self { style, last_shown_seconds: None }
    }

    /// Prints the stats of the last complete tick (sampling interval), unless the style or the time since the last line
    /// suppresses it.
    pub fn print_tick(&mut self, progress: &Progress<'_>) {
        let elapsed_seconds = progress.elapsed.as_secs_f64();
        // `elapsed_seconds < last_shown_seconds` means that a new run has started.
        let is_due = match self.style {
            Style::Silent => false,
            Style::Terminal | Style::Json => true,
            Style::Plain => self.last_shown_seconds.is_none_or(|last_shown_seconds| {
                elapsed_seconds >= last_shown_seconds + PLAIN_INTERVAL_SECONDS || elapsed_seconds < last_shown_seconds
            }),
        };

        let Some(last_tick) = progress.last_tick().filter(|_| is_due) else { return };
        self.last_shown_seconds = Some(elapsed_seconds);
        let (phase, remaining) = progress.phase_and_remaining_time();
        let line = match self.style {
            Style::Json => json(&ProgressLine {
                at_seconds: elapsed_seconds,
                phase,
                done: last_tick.succeeded,
                shed: last_tick.shed,
                failed: last_tick.failed,
                p50_ms: last_tick.p50_ms,
                p99_ms: last_tick.p99_ms,
                remaining_seconds: remaining.as_secs_f64(),
            }),
            Style::Terminal | Style::Plain | Style::Silent => {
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

        self.write(&line, self.style == Style::Terminal);
    }

    /// Prints a line that is not overwritten.
    pub fn print_line(&self, text: &str) {
        match self.style {
            Style::Silent => {}
            Style::Json => self.write(&json(&MessageLine { message: text.trim() }), false),
            Style::Terminal => self.write(&format!("\r\x1b[K{text}\n"), true),
            Style::Plain => self.write(text, false),
        }
    }

    /// Moves past the live status line on a terminal, so that later output does not overwrite it.
    pub fn finish(&self) {
        if self.style == Style::Terminal {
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
