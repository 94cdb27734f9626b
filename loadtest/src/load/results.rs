//! The results of a load run, as JSON and as text.

use super::workload::RequestKind;
use crate::latency::LatencyHistogram;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt::Write as _};

/// The results of a whole run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LoadReport {
    pub workload: String,
    pub seed: u64,
    pub phases: Vec<PhaseResult>,
    /// The length of each entry of `ticks`, in seconds.
    pub tick_seconds: f64,
    /// The results of each tick (sampling interval). A request belongs to the tick in which it was scheduled.
    #[serde(rename = "seconds")]
    pub ticks: Vec<TickResult>,
    #[serde(rename = "client")]
    pub client_stats: ClientStats,
    /// The first few responses that a correct S3 service could not have sent.
    #[serde(rename = "wrong")]
    pub wrong_responses: Vec<String>,
    /// Keys with a write of unknown outcome. Reads of these may have returned one of several versions.
    #[serde(rename = "doubtful_keys")]
    pub uncertain_keys: u64,
}

/// The results of one phase.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PhaseResult {
    pub name: String,
    pub seconds: f64,
    /// The factor by which the workload's request rate was multiplied in this phase.
    pub scale: f64,
    pub groups: BTreeMap<String, GroupResult>,
}

/// The results of one group of accounts in a phase.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GroupResult {
    /// The number of requests that were scheduled.
    pub offered: u64,
    pub total: RequestStats,
    pub kinds: BTreeMap<RequestKind, RequestStats>,
}

/// The results of one kind of request.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RequestStats {
    #[serde(rename = "done")]
    pub succeeded: u64,
    pub per_second: f64,
    pub bytes: u64,
    /// Requests rejected with `503 SlowDown`.
    pub shed: u64,
    /// Never sent, since all connections were busy.
    pub unsent: u64,
    /// Writes that were never sent, because every key of the account already had a write in progress.
    #[serde(default)]
    #[serde(rename = "without_key")]
    pub skipped_no_free_key: u64,
    /// All other errors, with their counts.
    pub failures: BTreeMap<String, u64>,
    /// Latency of successful requests, from when they were due.
    pub latency: LatencyQuantiles,
}

/// Latencies in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct LatencyQuantiles {
    pub p50_ms: f64,
    pub p90_ms: f64,
    pub p99_ms: f64,
    pub p999_ms: f64,
    pub p9999_ms: f64,
    pub max_ms: f64,
    pub mean_ms: f64,
}

/// The results of one tick (sampling interval) of a run. A tick is one second long by default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct TickResult {
    #[serde(rename = "second")]
    pub tick_number: u32,
    pub phase: usize,
    #[serde(rename = "done")]
    pub succeeded: u64,
    /// The successful requests that completed in this tick, regardless of when they were scheduled. Responses that
    /// arrive after the last tick with a scheduled request are not counted.
    #[serde(default)]
    #[serde(rename = "answered")]
    pub successes_completed_in_tick: u64,
    pub bytes: u64,
    pub shed: u64,
    pub failed: u64,
    pub p50_ms: f64,
    pub p99_ms: f64,
}

/// Stats of the load test itself, which show whether it was the bottleneck.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientStats {
    /// The share of the whole machine's CPU time that this program used, from 0 to 1.
    pub cpu_share: f64,
    /// How long after their scheduled time this program put requests into their queues.
    #[serde(rename = "late_p99_ms")]
    pub scheduling_delay_p99_ms: f64,
    #[serde(rename = "late_max_ms")]
    pub scheduling_delay_max_ms: f64,
    /// Share of requests that found all connections of their account busy.
    #[serde(rename = "waited")]
    pub connection_wait_share: f64,
    /// The share of requests that were not sent because every key of their account had a write in progress.
    #[serde(default)]
    #[serde(rename = "without_key")]
    pub no_free_key_share: f64,
}

/// Above this p99 scheduling delay, in milliseconds, the load test was the bottleneck.
const SCHEDULING_DELAY_MS_MAX: f64 = 5.0;
/// Above this share of the machine's CPU, the load test was the bottleneck.
const CPU_SHARE_MAX: f64 = 0.85;
/// If more than this share of requests was not sent because every key had a write in progress, the load test was the
/// bottleneck. A smaller share does not change the load noticeably.
const NO_FREE_KEY_SHARE_MAX: f64 = 0.01;

impl LatencyQuantiles {
    pub fn from_histogram(latency: &LatencyHistogram) -> Self {
        if latency.count() == 0 {
            return Self::default();
        }

        let millis_at = |quantile: f64| latency.quantile_ms(quantile);
        Self {
            p50_ms: millis_at(0.5),
            p90_ms: millis_at(0.9),
            p99_ms: millis_at(0.99),
            p999_ms: millis_at(0.999),
            p9999_ms: millis_at(0.9999),
            max_ms: latency.max_ms(),
            mean_ms: latency.mean_ms(),
        }
    }
}

impl RequestStats {
    /// Returns the number of failed requests, except those rejected with `503 SlowDown`.
    pub fn failed(&self) -> u64 {
        self.unsent + self.failures.values().sum::<u64>()
    }
}

impl ClientStats {
    /// Why the load test was the bottleneck, so that the results do not describe the service. `None` if it was not.
    pub fn bottleneck_reason(&self) -> Option<String> {
        self.bottleneck_reason_with_delay_limit(SCHEDULING_DELAY_MS_MAX)
    }

    /// Like [`Self::bottleneck_reason`], but allows a p99 scheduling delay of `delay_ms_max`. This is for tests whose
    /// measured latencies are so long that a larger delay does not distort them.
    pub fn bottleneck_reason_with_delay_limit(&self, delay_ms_max: f64) -> Option<String> {
        if self.scheduling_delay_p99_ms > delay_ms_max {
            return Some(format!(
                "this program was {:.1} ms late at the 99th percentile, {delay_ms_max} ms are allowed",
                self.scheduling_delay_p99_ms
            ));
        }

        if self.no_free_key_share > NO_FREE_KEY_SHARE_MAX {
            return Some(format!(
                "{:.1}% of the requests were not sent, because every key had a write in progress: the workload needs \
                 more keys",
                self.no_free_key_share * 100.0
            ));
        }

        (self.cpu_share > CPU_SHARE_MAX)
            .then(|| format!("this program used {:.0}% of the machine's CPU", self.cpu_share * 100.0))
    }
}

impl LoadReport {
    /// The results as a text table.
    pub fn to_text_table(&self) -> String {
        let mut text = format!(
            "{:<12} {:<12} {:<13} {:>9} {:>9} {:>8} {:>7} {:>7} {:>8} {:>8} {:>8} {:>8} {:>8}\n",
            "phase",
            "group",
            "kind",
            "offered",
            "done/s",
            "MiB/s",
            "shed",
            "failed",
            "p50 ms",
            "p99 ms",
            "p99.9",
            "p99.99",
            "max ms"
        );

        for phase in &self.phases {
            for (name, group) in &phase.groups {
                let mut write_row = |kind: &str, offered: Option<u64>, result: &RequestStats| {
                    let offered = offered.map(|offered| offered.to_string()).unwrap_or_default();
                    let mib_per_second =
                        result.bytes as f64 / f64::from(1 << 20) / phase.seconds.max(f64::MIN_POSITIVE);
                    let LatencyQuantiles { p50_ms, p99_ms, p999_ms, p9999_ms, max_ms, .. } = result.latency;
                    let _infallible = writeln!(
                        text,
                        "{:<12} {name:<12} {kind:<13} {offered:>9} {:>9.1} {mib_per_second:>8.1} {:>7} {:>7} \
                         {p50_ms:>8.2} {p99_ms:>8.2} {p999_ms:>8.2} {p9999_ms:>8.2} {max_ms:>8.2}",
                        phase.name,
                        result.per_second,
                        result.shed,
                        result.failed(),
                    );
                };

                write_row("all", Some(group.offered), &group.total);
                group.kinds.iter().for_each(|(kind, result)| write_row(&kind.to_string(), None, result));
                for (error, count) in &group.total.failures {
                    let _infallible = writeln!(text, "{:<12} {name:<12} {count} times: {error}", phase.name);
                }
            }
        }

        let client = &self.client_stats;
        let _infallible = writeln!(
            text,
            "client: {:.0}% of the machine's CPU; requests sent {:.2} ms late at p99, {:.1} ms at most; {:.1}% of \
             requests found all connections busy",
            client.cpu_share * 100.0,
            client.scheduling_delay_p99_ms,
            client.scheduling_delay_max_ms,
            client.connection_wait_share * 100.0
        );

        if let Some(reason) = client.bottleneck_reason() {
            let _infallible = writeln!(text, "THE LOAD TEST WAS THE BOTTLENECK: {reason}");
        }

        if self.uncertain_keys > 0 {
            let keys = self.uncertain_keys;
            let _infallible =
                writeln!(text, "{keys} keys had a write of unknown outcome: reads may return several versions");
        }

        for wrong_response in &self.wrong_responses {
            let _infallible = writeln!(text, "WRONG: {wrong_response}");
        }
        text
    }
}
