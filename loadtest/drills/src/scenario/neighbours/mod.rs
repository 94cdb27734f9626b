//! `neighbours`: one account requests ten times its limit, with one kind of work after the other. Measures how much its quiet neighbours
//! are affected.
//!
//! The loop is open: the noisy account sends from many clients, each quiet one a few requests per second. Latency counts from when a
//! request was due, so that a stall is visible.
//!
//! The machine's speed changes from minute to minute. So windows with and without noise alternate, each window with noise is compared with
//! the two around it, and the median of several rounds is judged. The noisy clients run on the same machine as the cell, unlike real
//! tenants; in windows without noise they send their requests to a server that refuses everything, so that this cost is always there.
//! Isolation means admission control and limits; without isolation both are off.

mod noise;
mod quiet;
mod tenants;

use crate::{
    faults::ClusterOptions,
    settings::{Service, Site},
};
use bulkhead_loadtest::driver::{Pace, Sample};
use clap::Args;
use noise::{Asked, Kind, Plan};
use quiet::{Ask, Seen};
use std::{fmt, time::Duration};
use tenants::Tenant;

#[derive(Debug, Args)]
pub struct Neighbours {
    #[command(flatten)]
    service: Service,
    /// Number of quiet accounts
    #[arg(long, default_value_t = 20)]
    quiet: usize,
    /// Requests per second per quiet account (4 KiB, half PUT and half GET). The defaults add up to half of the declared capacity
    #[arg(long, default_value_t = 3)]
    rate: u32,
    /// Concurrent clients of the noisy account
    #[arg(long, default_value_t = 200)]
    clients: usize,
    /// Seconds per measurement window. Windows with and without noise alternate; shorter ones are less sensitive to changes in machine speed
    #[arg(long, default_value_t = 6)]
    seconds: u64,
    /// Number of windows with each kind of noise
    #[arg(long, default_value_t = 8)]
    rounds: u64,
    /// Load of the noisy account as a multiple of its limit. Without isolation it must exceed the cell's capacity to have an effect
    #[arg(long, default_value_t = 10.0)]
    times: f64,
    /// Kinds of requests that the noisy account sends
    #[arg(long, value_delimiter = ',', value_enum, default_value = "small-puts,large-puts,listings,deletes")]
    kinds: Vec<Kind>,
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

/// Part of the planned load that the noisy account must at least send while its cell limits it.
const OFFERED_SHARE_MIN: f64 = 0.9;
/// Pause between windows, for work that the last one left behind.
const REST: Duration = Duration::from_secs(1);

/// Runs the test and prints its tables.
///
/// # Errors
/// When the quiet accounts were affected too much, or not at all without isolation, or the service cannot be reached.
pub async fn run(options: &Neighbours) -> anyhow::Result<()> {
    anyhow::ensure!(options.rounds > 0 && options.seconds > 0, "at least one window of one second is measured");
    let broken = once(options, !options.without_isolation).await?;
    let noticed = if options.both { once(options, false).await? } else { vec!["not asked".to_owned()] };
    if options.report_only {
        return Ok(());
    }
    anyhow::ensure!(broken.is_empty(), "{}", broken.join("; "));
    anyhow::ensure!(!noticed.is_empty(), "isolation made no difference: the load is too small");
    Ok(())
}

/// Runs all kinds of noise with or without isolation. Returns how the quiet accounts were affected beyond what is allowed.
async fn once(options: &Neighbours, isolated: bool) -> anyhow::Result<Vec<String>> {
    let site = if isolated && !options.both {
        options.service.open().await?
    } else {
        options.service.open_on(ClusterOptions { without_isolation: !isolated, ..ClusterOptions::default() }).await?
    };
    let noisy = tenants::noisy(&site).await?;
    let quiet = tenants::quiet(options.quiet, &noisy, &site).await?;
    println!("{} isolation:", if isolated { "with" } else { "without" });
    println!("{HEADINGS}");
    let run = Run { options, site: &site, noisy: &noisy.0, quiet: &quiet };
    let mut broken = Vec::new();
    for &kind in &options.kinds {
        broken.extend(run.beside(kind, isolated).await?);
    }
    Ok(broken)
}

/// Common parameters of all measurements on one cluster.
struct Run<'r> {
    options: &'r Neighbours,
    site: &'r Site,
    noisy: &'r Tenant,
    quiet: &'r [Tenant],
}

/// A window with noise, and the quiet accounts' figures in the windows before and after it.
struct Round {
    alone: Seen,
    beside: Seen,
    noise: Sample,
}

impl Round {
    /// Ratio of the quiet accounts' p99 with noise to that without.
    fn factor(&self) -> f64 {
        self.beside.milliseconds(P99) / self.alone.milliseconds(P99)
    }
}

const P99: f64 = 0.99;

impl Run<'_> {
    /// Measures the quiet accounts beside one kind of noise, with or without enforcement of the noisy account's limit. Returns the
    /// violations.
    async fn beside(&self, kind: Kind, limited: bool) -> anyhow::Result<Vec<String>> {
        let options = self.options;
        // The noise runs half as long again as the measurement, and each client may have a request in flight.
        let done = if limited { kind.allowed() } else { kind.offered(self.options.times) };
        let keys = (done * options.seconds as f64 * 2.0) as u64 + options.clients as u64;
        tenants::prepare(kind, self.noisy, keys * options.rounds).await?;
        self.set_limit(kind, &kind.limit().1.to_string()).await?;
        let rounds = self.rounds(Plan { kind, times: options.times, clients: options.clients, keys: (0, keys) }).await;
        self.set_limit(kind, "default").await?;
        let rounds = rounds?;
        for round in &rounds {
            println!("{}", Line { kind, limit: limited.then(|| kind.allowed()), round });
            round.complain();
        }
        let mut noticed = judge(options.p99_factor, kind, &rounds);
        let offered = rounds.iter().map(|round| offered(&round.noise)).fold(f64::INFINITY, f64::min);
        let least = kind.offered(self.options.times) * OFFERED_SHARE_MIN;
        if limited && offered < least {
            let (kind, wanted) = (kind.name(), kind.offered(self.options.times));
            noticed.push(format!("{kind}: only {offered:.0}/s were offered instead of {wanted:.0}/s"));
        }
        Ok(noticed)
    }

    /// Alternates windows without and with noise.
    async fn rounds(&self, plan: Plan) -> anyhow::Result<Vec<Round>> {
        let mut rounds = Vec::new();
        let (mut before, _) = self.window(plan, Asked::Elsewhere).await?;
        for round in 0..self.options.rounds {
            let plan = Plan { keys: (round * plan.keys.1, (round + 1) * plan.keys.1), ..plan };
            let (beside, noise) = self.window(plan, Asked::Here).await?;
            let (after, _) = self.window(plan, Asked::Elsewhere).await?;
            rounds.push(Round { alone: before.with(&after), beside, noise });
            before = after;
        }
        Ok(rounds)
    }

    /// Runs one window. The noisy account starts before the quiet ones are measured and stops after them.
    async fn window(&self, plan: Plan, asked: Asked) -> anyhow::Result<(Seen, Sample)> {
        let rate = self.options.rate;
        let window = Duration::from_secs(self.options.seconds);
        let pace = Pace { ramp_up: window / 4, window: window + window / 4 };
        let seen = async {
            tokio::time::sleep(pace.ramp_up).await;
            quiet::listen(self.quiet, rate, window).await
        };
        let (noise, seen) = tokio::join!(noise::make(self.noisy, plan, pace, asked), seen);
        tokio::time::sleep(REST).await;
        Ok((seen?, noise?))
    }

    async fn set_limit(&self, kind: Kind, to: &str) -> anyhow::Result<()> {
        self.site.cluster.limit_account(self.noisy.account, &[kind.limit().0, to]).await
    }
}

/// Requests sent per second, whatever their outcome.
fn offered(sample: &Sample) -> f64 {
    let failed: u64 = sample.errors.values().sum();
    if sample.seconds > 0.0 { (sample.operations + failed) as f64 / sample.seconds } else { 0.0 }
}

/// A row of the table.
struct Line<'r> {
    kind: Kind,
    limit: Option<f64>,
    round: &'r Round,
}

const HEADINGS: &str = "noisy does    limit/s offered/s   done/s  its 503 | alone p50      p99 (put / get) | beside p50      p99 \
                        (put / get)  factor refused";

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Round { alone, beside, noise } = self.round;
        let limit = self.limit.map_or_else(|| "-".to_owned(), |limit| format!("{limit:.1}"));
        let throttled: u64 =
            noise.errors.iter().filter(|(error, _)| error.starts_with("503")).map(|(_, count)| count).sum();
        let offered = offered(noise);
        let done = noise.per_second();
        write!(f, "{:12} {limit:>8} {offered:>9.1} {done:>8.1} {throttled:>8} |", self.kind.name())?;
        for seen in [alone, beside] {
            let p50 = seen.milliseconds(0.5);
            let p99 = seen.milliseconds(P99);
            let [put, get] = [Ask::Write, Ask::Read].map(|ask| seen.of(ask, P99));
            write!(f, " {p50:>8.1} {p99:>8.1} ({put:.1} / {get:.1}) |")?;
        }
        write!(f, " {:>6.2} {:>7}", self.round.factor(), beside.refused)
    }
}

impl Round {
    /// Prints failures, except those caused by the noisy account's limit.
    fn complain(&self) {
        let quiet = [&self.alone, &self.beside].into_iter().flat_map(|seen| &seen.errors);
        quiet.for_each(|(error, count)| eprintln!("  quiet: {count} times {error}"));
        let noisy = self.noise.errors.iter().filter(|(error, _)| !error.starts_with("503"));
        noisy.for_each(|(error, count)| eprintln!("  noisy: {count} times {error}"));
    }
}

/// Violations of what quiet accounts may notice. Prints the figures that they are judged by.
fn judge(p99_factor: f64, kind: Kind, rounds: &[Round]) -> Vec<String> {
    let kind = kind.name();
    let (errors, refused) = rounds.iter().fold((0, 0), |(errors, refused), round| {
        (errors + round.beside.errors.values().sum::<u64>(), refused + round.beside.refused)
    });
    let mut factors: Vec<f64> = rounds.iter().map(Round::factor).collect();
    factors.sort_unstable_by(f64::total_cmp);
    let median = median(&factors);
    let least = factors.first().copied().unwrap_or(median);
    let most = factors.last().copied().unwrap_or(median);
    let all = |of: fn(&Round) -> &Seen| rounds.iter().fold(Seen::new(), |all, round| all.with(of(round)));
    let alone = all(|round| &round.alone);
    let beside = all(|round| &round.beside);
    println!(
        "{kind}: p99 {median:.2} times that without noise, the median of {} rounds ({least:.2} to {most:.2}); over all rounds {:.1} ms \
         instead of {:.1} ms, {} requests",
        rounds.len(),
        beside.milliseconds(P99),
        alone.milliseconds(P99),
        beside.count(),
    );
    let mut noticed = Vec::new();
    if errors > 0 {
        noticed.push(format!("{kind}: {errors} requests of quiet accounts failed, {refused} of them refused"));
    }
    if median > p99_factor {
        noticed.push(format!(
            "{kind}: the quiet accounts' p99 is {median:.2} times what it was, {p99_factor} are allowed"
        ));
    }
    noticed
}

/// The median of sorted figures. For an even number, the mean of the two in the middle.
fn median(sorted: &[f64]) -> f64 {
    let at = |at: usize| sorted.get(at).copied().unwrap_or(f64::NAN);
    let half = sorted.len() / 2;
    if sorted.len().is_multiple_of(2) { (at(half.wrapping_sub(1)) + at(half)) / 2.0 } else { at(half) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(milliseconds: u64) -> Seen {
        let mut seen = Seen::new();
        seen.record(Ask::Read, Duration::from_millis(milliseconds));
        seen
    }

    fn round(alone: u64, beside: u64) -> Round {
        let noise = Sample { operations: 1, seconds: 1.0, ..Sample::empty() };
        Round { alone: seen(alone), beside: seen(beside), noise }
    }

    #[test]
    fn a_higher_p99_a_failure_and_a_refusal_are_noticed() {
        let verdict = |rounds: &[Round]| judge(1.25, Kind::SmallPuts, rounds);
        assert_eq!(verdict(&[round(100, 120)]), Vec::<String>::new());
        assert!(verdict(&[round(100, 130)])[0].contains("p99"));
        let mut refused = round(100, 100);
        refused.beside.errors.insert("503 SlowDown".to_owned(), 1);
        assert!(verdict(&[refused])[0].contains("failed"));
    }

    #[test]
    fn one_bad_round_of_several_is_the_machine_s_and_most_of_them_are_not() {
        let verdict = |rounds: &[Round]| judge(1.25, Kind::SmallPuts, rounds);
        assert!(verdict(&[round(10, 11), round(10, 40), round(20, 22)]).is_empty());
        assert_eq!(verdict(&[round(10, 11), round(10, 14), round(10, 13)]).len(), 1);
        assert!((median(&[1.0, 2.0, 4.0, 9.0]) - 3.0).abs() < 1e-9);
        assert!(median(&[]).is_nan());
    }
}
