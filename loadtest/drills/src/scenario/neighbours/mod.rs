//! `neighbours`: one noisy account sends requests (the *noise*) at ten times its rate limit, one kind of request after
//! another. Measures how much the quiet accounts in the same cell are affected.
//!
//! The load is open-loop: the noisy account sends from many clients, and each quiet account sends a few requests per
//! second. Latency counts from when a request was due, so that a stall is visible.
//!
//! The machine's speed changes from minute to minute. Therefore measurement windows with and without noise alternate,
//! each window with noise is compared with the two around it, and the median of several rounds is evaluated. Unlike
//! real tenants, the noisy clients run on the same machine as the cell. In windows without noise they send their
//! requests to a dummy server that rejects everything, so that their CPU cost is always present.
//!
//! "Isolation" means that admission control and account limits are enabled.

mod noise;
mod quiet;

use super::runner::{Fixture, Scenario};
use crate::{faults::ClusterOptions, service_under_test::ServiceOptions};
use bulkhead_loadtest::{
    closed_loop::{RunTiming, WindowStats},
    load::LoadAccount,
};
use clap::Args;
use noise::{NoiseDestination, NoiseKind, NoiseOptions};
use quiet::QuietStats;
use std::{collections::BTreeMap, fmt, time::Duration};

#[derive(Debug, Args)]
pub struct NeighboursOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Number of quiet accounts
    #[arg(long, default_value_t = 20)]
    quiet: usize,
    /// Requests per second per quiet account (4 KiB, half PUT and half GET). The defaults add up to half of the
    /// declared capacity
    #[arg(long, default_value_t = 3)]
    rate: u32,
    /// Concurrent clients of the noisy account
    #[arg(long, default_value_t = 200)]
    clients: usize,
    /// Seconds per measurement window. Windows with and without noise alternate; shorter ones are less sensitive to
    /// changes in machine speed
    #[arg(long, default_value_t = 6)]
    seconds: u64,
    /// Number of windows with each kind of noise
    #[arg(long, default_value_t = 8)]
    rounds: u64,
    /// Load of the noisy account as a multiple of its limit. Without isolation it must exceed the cell's capacity to
    /// have an effect
    #[arg(long, default_value_t = 10.0)]
    times: f64,
    /// Kinds of requests that the noisy account sends
    #[arg(long, value_delimiter = ',', value_enum, default_value = "small-puts,large-puts,listings,deletes")]
    kinds: Vec<NoiseKind>,
    /// Disable tenant isolation in the temporary fleet
    #[arg(long)]
    without_isolation: bool,
    /// Run twice: with isolation (must pass) and without it (must fail)
    #[arg(long, conflicts_with = "without_isolation")]
    both: bool,
    /// Maximum factor by which noise may increase the quiet accounts' p99 latency
    #[arg(long, default_value_t = 1.25)]
    p99_factor: f64,
    /// Report results without enforcing limits
    #[arg(long)]
    report_only: bool,
}

const SMALL_OBJECT_BYTES: u64 = 4 << 10;
/// The minimum share of the planned load that the noisy account must send while its cell throttles it.
const OFFERED_LOAD_FRACTION_MIN: f64 = 0.9;
/// The pause between windows, in which the work of the previous window can finish.
const PAUSE_BETWEEN_WINDOWS: Duration = Duration::from_secs(1);

/// Runs the test and prints its tables.
///
/// # Errors
/// Fails if the quiet accounts are affected too much, or are unaffected without isolation, or the service is
/// unreachable.
pub async fn run(options: &NeighboursOptions) -> anyhow::Result<()> {
    anyhow::ensure!(options.rounds > 0 && options.seconds > 0, "at least one window of one second is measured");
    let violations = run_all_noise_kinds(options, !options.without_isolation).await?;
    let violations_without_isolation =
        if options.both { run_all_noise_kinds(options, false).await? } else { vec!["not asked".to_owned()] };
    if options.report_only {
        return Ok(());
    }

    anyhow::ensure!(violations.is_empty(), "{}", violations.join("; "));
    anyhow::ensure!(!violations_without_isolation.is_empty(), "isolation made no difference: the load is too small");
    Ok(())
}

/// Runs all kinds of noise with or without isolation. Returns a violation for each way in which the quiet accounts were
/// affected more than allowed.
async fn run_all_noise_kinds(options: &NeighboursOptions, has_isolation: bool) -> anyhow::Result<Vec<String>> {
    let cluster_options = ClusterOptions { without_admission_control: !has_isolation, ..ClusterOptions::default() };
    let scenario = if has_isolation && !options.both {
        Scenario::on_any_fleet("noisy", cluster_options, 0)
    } else {
        Scenario::new("noisy", cluster_options, 0)
    };

    let drill = async |fixture: &mut Fixture| {
        let quiet_accounts = quiet::create_accounts(fixture, options.quiet).await?;
        println!("{} isolation:", if has_isolation { "with" } else { "without" });
        println!("{TABLE_HEADER}");

        let test_run = TestRun { options, fixture, quiet_accounts: &quiet_accounts };
        let mut violations = Vec::new();
        for &kind in &options.kinds {
            violations.extend(test_run.measure_with_noise(kind, has_isolation).await?);
        }
        Ok(violations)
    };
    scenario.run(&options.service, drill).await
}

/// Common parameters of all measurements on one cluster.
struct TestRun<'r> {
    options: &'r NeighboursOptions,
    /// Its account is the noisy one.
    fixture: &'r Fixture,
    quiet_accounts: &'r [LoadAccount],
}

/// The results of a window with noise, and the quiet accounts' stats in the windows before and after it.
struct RoundResult {
    without_noise: QuietStats,
    with_noise: QuietStats,
    noise_stats: WindowStats,
}

impl RoundResult {
    /// Ratio of the quiet accounts' p99 with noise to that without.
    fn p99_ratio(&self) -> f64 {
        self.with_noise.latency().quantile_ms(P99) / self.without_noise.latency().quantile_ms(P99)
    }
}

const P99: f64 = 0.99;

impl TestRun<'_> {
    /// Measures the quiet accounts under one kind of noise, with or without enforcement of the noisy account's limit.
    /// Returns the violations.
    async fn measure_with_noise(&self, kind: NoiseKind, is_limit_enforced: bool) -> anyhow::Result<Vec<String>> {
        let options = self.options;
        // Prepare enough keys for the noisy account to delete. The noise runs 1.5 times as long as the measurement, and
        // each client may have one more request in flight.
        let served_rate = if is_limit_enforced { kind.allowed_rate() } else { kind.offered_rate(self.options.times) };
        let keys_per_round = (served_rate * options.seconds as f64 * 2.0) as u64 + options.clients as u64;
        noise::populate(&self.fixture.account, kind, keys_per_round * options.rounds).await?;
        self.set_noisy_account_limit(kind, &kind.limit_option_and_value().1.to_string()).await?;

        let rounds = self.run_rounds(kind, keys_per_round).await;
        self.set_noisy_account_limit(kind, "default").await?;
        let rounds = rounds?;
        for round in &rounds {
            println!("{}", TableRow { kind, limit: is_limit_enforced.then(|| kind.allowed_rate()), round });
            round.print_errors();
        }

        let mut violations = print_stats_and_find_violations(options.p99_factor, kind, &rounds);
        let offered_rate =
            rounds.iter().map(|round| offered_per_second(&round.noise_stats)).fold(f64::INFINITY, f64::min);
        let min_rate = kind.offered_rate(self.options.times) * OFFERED_LOAD_FRACTION_MIN;
        if is_limit_enforced && offered_rate < min_rate {
            let planned_rate = kind.offered_rate(self.options.times);
            let kind = kind.name();
            violations.push(format!("{kind}: only {offered_rate:.0}/s were offered instead of {planned_rate:.0}/s"));
        }
        Ok(violations)
    }

    /// Alternates windows without and with noise.
    async fn run_rounds(&self, kind: NoiseKind, keys_per_round: u64) -> anyhow::Result<Vec<RoundResult>> {
        let noise_in_round = |round: u64| NoiseOptions {
            kind,
            limit_multiple: self.options.times,
            clients: self.options.clients,
            delete_key_range: (round * keys_per_round, (round + 1) * keys_per_round),
        };

        let mut rounds = Vec::new();
        let (mut before, _) = self.run_window(noise_in_round(0), NoiseDestination::NullServer).await?;
        for noise_options in (0..self.options.rounds).map(noise_in_round) {
            let (with_noise, noise_stats) = self.run_window(noise_options, NoiseDestination::Service).await?;
            let (after, _) = self.run_window(noise_options, NoiseDestination::NullServer).await?;
            rounds.push(RoundResult { without_noise: before.merged_with(&after), with_noise, noise_stats });
            before = after;
        }

        Ok(rounds)
    }

    /// Runs one window. The noisy account starts before the quiet ones are measured and stops after them.
    async fn run_window(
        &self,
        noise_options: NoiseOptions,
        destination: NoiseDestination,
    ) -> anyhow::Result<(QuietStats, WindowStats)> {
        let rate = self.options.rate;
        let window = Duration::from_secs(self.options.seconds);
        let run_timing = RunTiming { ramp_up: window / 4, measuring_window: window + window / 4 };
        let quiet_stats = async {
            tokio::time::sleep(run_timing.ramp_up).await;
            quiet::measure(self.quiet_accounts, rate, window).await
        };

        let (noise_stats, stats) =
            tokio::join!(noise::generate(&self.fixture.account, noise_options, run_timing, destination), quiet_stats);
        tokio::time::sleep(PAUSE_BETWEEN_WINDOWS).await;
        Ok((stats?, noise_stats?))
    }

    async fn set_noisy_account_limit(&self, kind: NoiseKind, value: &str) -> anyhow::Result<()> {
        self.fixture.account_command(&["limits"], &[kind.limit_option_and_value().0, value]).await.map(drop)
    }
}

/// Requests sent per second, whatever their outcome.
fn offered_per_second(window_stats: &WindowStats) -> f64 {
    let failed: u64 = window_stats.errors.values().sum();
    if window_stats.seconds > 0.0 {
        (window_stats.successful_operations + failed) as f64 / window_stats.seconds
    } else {
        0.0
    }
}

fn count_rejections(errors: &BTreeMap<String, u64>) -> u64 {
    errors.iter().filter(|(error, _)| error.starts_with("503")).map(|(_, count)| count).sum()
}

/// A row of the table.
struct TableRow<'r> {
    kind: NoiseKind,
    limit: Option<f64>,
    round: &'r RoundResult,
}

const TABLE_HEADER: &str = "noisy does    limit/s offered/s   done/s  its 503 | alone p50      p99 (put / get) | \
    beside p50      p99 (put / get)  factor refused";

impl fmt::Display for TableRow<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RoundResult { without_noise, with_noise, noise_stats } = self.round;
        let limit = self.limit.map_or_else(|| "-".to_owned(), |limit| format!("{limit:.1}"));
        let throttled = count_rejections(&noise_stats.errors);
        let offered_rate = offered_per_second(noise_stats);
        let served_rate = noise_stats.per_second();
        write!(f, "{:12} {limit:>8} {offered_rate:>9.1} {served_rate:>8.1} {throttled:>8} |", self.kind.name())?;

        for stats in [without_noise, with_noise] {
            let p50 = stats.latency().quantile_ms(0.5);
            let p99 = stats.latency().quantile_ms(P99);
            let [put, get] = [&stats.writes, &stats.reads].map(|latency| latency.quantile_ms(P99));
            write!(f, " {p50:>8.1} {p99:>8.1} ({put:.1} / {get:.1}) |")?;
        }

        write!(f, " {:>6.2} {:>7}", self.round.p99_ratio(), count_rejections(&with_noise.errors))
    }
}

impl RoundResult {
    /// Prints failures, except those caused by the noisy account's limit.
    fn print_errors(&self) {
        let quiet_errors = [&self.without_noise, &self.with_noise].into_iter().flat_map(|stats| &stats.errors);
        quiet_errors.for_each(|(error, count)| eprintln!("  quiet: {count} times {error}"));
        let noisy_errors = self.noise_stats.errors.iter().filter(|(error, _)| !error.starts_with("503"));
        noisy_errors.for_each(|(error, count)| eprintln!("  noisy: {count} times {error}"));
    }
}

/// Returns the ways in which the quiet accounts were affected more than allowed, and prints the stats that are
/// evaluated.
fn print_stats_and_find_violations(p99_ratio_max: f64, kind: NoiseKind, rounds: &[RoundResult]) -> Vec<String> {
    let kind = kind.name();
    let mut ratios: Vec<f64> = rounds.iter().map(RoundResult::p99_ratio).collect();
    ratios.sort_unstable_by(f64::total_cmp);

    let median = median(&ratios);
    let min_ratio = ratios.first().copied().unwrap_or(median);
    let max_ratio = ratios.last().copied().unwrap_or(median);
    let total = |select: fn(&RoundResult) -> &QuietStats| {
        rounds.iter().fold(QuietStats::default(), |total, round| total.merged_with(select(round)))
    };
    let without_noise = total(|round| &round.without_noise);
    let with_noise = total(|round| &round.with_noise);

    println!(
        "{kind}: p99 {median:.2} times that without noise, the median of {} rounds ({min_ratio:.2} to {max_ratio:.2}); \
         over all rounds {:.1} ms instead of {:.1} ms, {} requests",
        rounds.len(),
        with_noise.latency().quantile_ms(P99),
        without_noise.latency().quantile_ms(P99),
        with_noise.latency().count(),
    );

    let mut violations = Vec::new();
    let errors: u64 = with_noise.errors.values().sum();
    if errors > 0 {
        let rejected = count_rejections(&with_noise.errors);
        violations.push(format!("{kind}: {errors} requests of quiet accounts failed, {rejected} of them refused"));
    }

    if median > p99_ratio_max {
        violations.push(format!(
            "{kind}: the quiet accounts' p99 is {median:.2} times what it was, {p99_ratio_max} are allowed"
        ));
    }

    violations
}

/// Returns the median of sorted values. For an even count, this is the mean of the two middle values.
fn median(sorted: &[f64]) -> f64 {
    let value_at = |index: usize| sorted.get(index).copied().unwrap_or(f64::NAN);
    let half = sorted.len() / 2;
    if sorted.len().is_multiple_of(2) {
        (value_at(half.wrapping_sub(1)) + value_at(half)) / 2.0
    } else {
        value_at(half)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stats_with_latency(milliseconds: u64) -> QuietStats {
        let mut stats = QuietStats::default();
        stats.reads.record(Duration::from_millis(milliseconds));
        stats
    }

    fn round(without_noise: u64, with_noise: u64) -> RoundResult {
        let noise_stats = WindowStats { successful_operations: 1, seconds: 1.0, ..WindowStats::default() };
        RoundResult {
            without_noise: stats_with_latency(without_noise),
            with_noise: stats_with_latency(with_noise),
            noise_stats,
        }
    }

    #[test]
    fn higher_p99_and_failed_requests_are_violations() {
        let violations = |rounds: &[RoundResult]| print_stats_and_find_violations(1.25, NoiseKind::SmallPuts, rounds);
        assert_eq!(violations(&[round(100, 120)]), Vec::<String>::new());
        assert!(violations(&[round(100, 130)])[0].contains("p99"));
        let mut round_with_rejection = round(100, 100);
        round_with_rejection.with_noise.errors.insert("503 SlowDown".to_owned(), 1);
        assert!(violations(&[round_with_rejection])[0].contains("failed"));
    }

    #[test]
    fn one_slow_round_passes_but_a_slow_majority_fails() {
        let violations = |rounds: &[RoundResult]| print_stats_and_find_violations(1.25, NoiseKind::SmallPuts, rounds);
        assert!(violations(&[round(10, 11), round(10, 40), round(20, 22)]).is_empty());
        assert_eq!(violations(&[round(10, 11), round(10, 14), round(10, 13)]).len(), 1);
        assert!((median(&[1.0, 2.0, 4.0, 9.0]) - 3.0).abs() < 1e-9);
        assert!(median(&[]).is_nan());
    }
}
