//! The results of a run, as JSON and as text.

use super::workload::Kind;
use crate::latency::Latencies;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt::Write as _};

/// The results of a whole run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub workload: String,
    pub seed: u64,
    pub phases: Vec<PhaseResult>,
    /// The length of each entry of `seconds`.
    pub tick_seconds: f64,
    /// Results by the second, or tick, in which the requests were due.
    pub seconds: Vec<SecondResult>,
    pub client: ClientFigures,
    /// The first few answers that are impossible for a correct store.
    pub wrong: Vec<String>,
    /// Keys with a write of unknown outcome. Reads of these may have returned one of several versions.
    pub doubtful_keys: u64,
}

/// The results of one phase.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PhaseResult {
    pub name: String,
    pub seconds: f64,
    /// Factor for the workload's rate.
    pub scale: f64,
    pub groups: BTreeMap<String, GroupResult>,
}

/// The results of one group of accounts in a phase.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GroupResult {
    /// Requests that were due.
    pub offered: u64,
    pub total: KindResult,
    pub kinds: BTreeMap<Kind, KindResult>,
}

/// The results of one kind of request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KindResult {
    pub done: u64,
    pub per_second: f64,
    pub bytes: u64,
    /// Answered `503 SlowDown`.
    pub shed: u64,
    /// Never sent, since all connections were busy.
    pub unsent: u64,
    /// Never sent, since the load test had no key to write to.
    #[serde(default)]
    pub without_key: u64,
    /// All other errors, with their counts.
    pub failures: BTreeMap<String, u64>,
    /// Latency of successful requests, from when they were due.
    pub latency: Quantiles,
}

/// Latencies in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Quantiles {
    pub p50_ms: f64,
    pub p90_ms: f64,
    pub p99_ms: f64,
    pub p999_ms: f64,
    pub p9999_ms: f64,
    pub max_ms: f64,
    pub mean_ms: f64,
}

/// The results of one second, or tick, of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct SecondResult {
    pub second: u32,
    pub phase: usize,
    pub done: u64,
    /// Requests answered in this second, whenever they were due. Answers after the last second with a due request are not counted.
    #[serde(default)]
    pub answered: u64,
    pub bytes: u64,
    pub shed: u64,
    pub failed: u64,
    pub p50_ms: f64,
    pub p99_ms: f64,
}

/// Figures of the load test itself, which show whether it was the bottleneck.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientFigures {
    /// Share of the whole machine that this program used, 0 to 1.
    pub cpu_share: f64,
    /// How late this program put requests into their queues.
    pub late_p99_ms: f64,
    pub late_max_ms: f64,
    /// Share of requests that found all connections of their account busy.
    pub waited: f64,
    /// Share of requests that were not sent because a write was under way to every key of their account.
    #[serde(default)]
    pub without_key: f64,
}

/// Above this p99 lateness, in milliseconds, the load test was the bottleneck.
const LATE_MS_MAX: f64 = 5.0;
/// The same for its share of the machine's CPU.
const CPU_SHARE_MAX: f64 = 0.85;
/// The same for the share of requests without a key. A smaller share does not change the load noticeably.
const WITHOUT_KEY_MAX: f64 = 0.01;

impl Quantiles {
    pub fn of(latency: &Latencies) -> Self {
        if latency.count() == 0 {
            return Self::default();
        }
        let at = |quantile: f64| latency.quantile_ms(quantile);
        Self {
            p50_ms: at(0.5),
            p90_ms: at(0.9),
            p99_ms: at(0.99),
            p999_ms: at(0.999),
            p9999_ms: at(0.9999),
            max_ms: latency.max_ms(),
            mean_ms: latency.mean_ms(),
        }
    }
}

impl KindResult {
    /// Requests that failed, except those refused with `503 SlowDown`.
    pub fn failed(&self) -> u64 {
        self.unsent + self.failures.values().sum::<u64>()
    }
}

impl ClientFigures {
    /// Why the load test was the bottleneck, so that the results do not describe the service. `None` if it was not.
    pub fn bottleneck(&self) -> Option<String> {
        self.bottleneck_beyond(LATE_MS_MAX)
    }

    /// As [`Self::bottleneck`], with another bound for the lateness, for measurements of longer latencies.
    pub fn bottleneck_beyond(&self, late_ms_max: f64) -> Option<String> {
        if self.late_p99_ms > late_ms_max {
            return Some(format!(
                "this program was {:.1} ms late at the 99th percentile, {late_ms_max} ms are allowed",
                self.late_p99_ms
            ));
        }
        if self.without_key > WITHOUT_KEY_MAX {
            return Some(format!(
                "{:.1}% of the requests were not sent, because every key had a write in progress: the workload needs more keys",
                self.without_key * 100.0
            ));
        }
        (self.cpu_share > CPU_SHARE_MAX)
            .then(|| format!("this program used {:.0}% of the machine's CPU", self.cpu_share * 100.0))
    }
}

impl Report {
    /// The results as a text table.
    pub fn text(&self) -> String {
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
                let mut line = |kind: &str, offered: Option<u64>, result: &KindResult| {
                    let offered = offered.map(|offered| offered.to_string()).unwrap_or_default();
                    let mib = result.bytes as f64 / f64::from(1 << 20) / phase.seconds.max(f64::MIN_POSITIVE);
                    let Quantiles { p50_ms, p99_ms, p999_ms, p9999_ms, max_ms, .. } = result.latency;
                    let _infallible = writeln!(
                        text,
                        "{:<12} {name:<12} {kind:<13} {offered:>9} {:>9.1} {mib:>8.1} {:>7} {:>7} {p50_ms:>8.2} {p99_ms:>8.2} \
                         {p999_ms:>8.2} {p9999_ms:>8.2} {max_ms:>8.2}",
                        phase.name,
                        result.per_second,
                        result.shed,
                        result.failed(),
                    );
                };
                line("all", Some(group.offered), &group.total);
                group.kinds.iter().for_each(|(kind, result)| line(&kind.to_string(), None, result));
                for (what, count) in &group.total.failures {
                    let _infallible = writeln!(text, "{:<12} {name:<12} {count} times: {what}", phase.name);
                }
            }
        }
        let client = &self.client;
        let _infallible = writeln!(
            text,
            "client: {:.0}% of the machine's CPU; requests sent {:.2} ms late at p99, {:.1} ms at most; {:.1}% of requests found all connections busy",
            client.cpu_share * 100.0,
            client.late_p99_ms,
            client.late_max_ms,
            client.waited * 100.0
        );
        if let Some(why) = client.bottleneck() {
            let _infallible = writeln!(text, "THE LOAD TEST WAS THE BOTTLENECK: {why}");
        }
        if self.doubtful_keys > 0 {
            let keys = self.doubtful_keys;
            let _infallible =
                writeln!(text, "{keys} keys had a write of unknown outcome: reads may return several versions");
        }
        for wrong in &self.wrong {
            let _infallible = writeln!(text, "WRONG: {wrong}");
        }
        text
    }
}
