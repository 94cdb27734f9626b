//! `fairness`: measures how a busy account affects a quiet account on any S3 service. The busy account stays within its
//! limits, unlike in `neighbours`, so the service can protect the quiet account only by scheduling requests.

use super::{
    options::RunOptions,
    side::{self, SideOptions},
};
use anyhow::Context as _;
use bulkhead_loadtest::compare::{self, BenchmarkCase, Fairness, Operation};
use clap::{Args, ValueEnum};

#[derive(Debug, Args)]
pub struct FairnessOptions {
    // The service, with the credentials of the quiet account.
    #[command(flatten)]
    side: SideOptions,
    /// Access key of the busy account; --access-key-id is that of the quiet account
    #[arg(long, env = "BUSY_ACCESS_KEY_ID")]
    busy_access_key_id: String,
    #[arg(long, env = "BUSY_SECRET_ACCESS_KEY", hide_env_values = true)]
    busy_secret_access_key: String,
    /// Loads of the busy account
    #[arg(long, value_enum, value_delimiter = ',', default_value = "small-puts,large-puts,large-gets")]
    loads: Vec<BusyLoad>,
    #[command(flatten)]
    run: RunOptions,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum BusyLoad {
    /// 256 clients upload objects of 4 KiB
    SmallPuts,
    /// 64 clients upload objects of 1 MiB
    LargePuts,
    /// 64 clients download objects of 1 MiB
    LargeGets,
}

impl BusyLoad {
    fn case(self) -> BenchmarkCase {
        match self {
            Self::SmallPuts => BenchmarkCase::new(Operation::Put, 4 << 10, 256),
            Self::LargePuts => BenchmarkCase::new(Operation::Put, 1 << 20, 64),
            Self::LargeGets => BenchmarkCase::new(Operation::Get, 1 << 20, 64),
        }
    }
}

/// Measures each load and prints its results.
///
/// # Errors
/// Fails if the service cannot be used. After saving all results, also fails if a measurement is invalid.
pub async fn run(options: &FairnessOptions) -> anyhow::Result<()> {
    let window_options = options.run.window_options(None)?;
    anyhow::ensure!(options.side.location.contains("://"), "--endpoints must be URLs, such as http://127.0.0.1:9005");
    anyhow::ensure!(
        options.side.access_key_id.as_ref() != Some(&options.busy_access_key_id),
        "the quiet and the busy account have the same access key; specify keys of two accounts"
    );

    let busy_side = SideOptions {
        access_key_id: Some(options.busy_access_key_id.clone()),
        secret_access_key: Some(options.busy_secret_access_key.clone()),
        ..options.side.clone()
    };
    let quiet = side::connect(options.side.clone(), "the quiet account", side::unique_bucket("quiet")).await?;
    let busy = side::connect(busy_side, "the busy account", side::unique_bucket("busy")).await?;

    let mut results = Vec::new();
    for case in options.loads.iter().copied().map(BusyLoad::case) {
        let measured = compare::measure_fairness(case, &quiet, &busy, window_options).await;
        let fairness = measured.with_context(|| case.to_string())?;
        print_result(&fairness);
        results.push(fairness);
        options.run.save(&results)?;
    }

    let is_valid = results.iter().all(|fairness| fairness.quiet_p99_ratio.is_some());
    anyhow::ensure!(is_valid, "a measurement is invalid, because requests failed or an account finished none");
    Ok(())
}

fn print_result(fairness: &Fairness) {
    let Fairness { quiet_alone, quiet_together, busy_alone, busy_together, .. } = fairness;
    let format_ratio = |ratio: Option<f64>| ratio.map_or("invalid".to_owned(), |ratio| format!("{ratio:.2}"));
    let print_row = |label: &str, alone: f64, together: f64, note: String| {
        println!("  {label:<26} {alone:>9.1} {together:>9.1}   {note}");
    };

    println!("{:<28} {:>9} {:>9}   ratio", fairness.load, "alone", "together");
    print_row("quiet p50 (ms)", quiet_alone.p50_ms, quiet_together.p50_ms, format_ratio(fairness.quiet_p50_ratio));
    print_row("quiet p99 (ms)", quiet_alone.p99_ms, quiet_together.p99_ms, format_ratio(fairness.quiet_p99_ratio));
    print_row(
        "quiet start delay p99 (ms)",
        quiet_alone.start_delay_p99_ms,
        quiet_together.start_delay_p99_ms,
        String::new(),
    );
    print_row(
        "busy requests/s",
        busy_alone.per_second,
        busy_together.per_second,
        format_ratio(fairness.busy_rate_ratio),
    );
    print_row("busy p50 (ms)", busy_alone.p50_ms, busy_together.p50_ms, String::new());
    let slowest_note = format!("{} to the p50", format_ratio(fairness.busy_max_to_p50_ratio));
    print_row("busy slowest (ms)", busy_alone.max_ms, busy_together.max_ms, slowest_note);

    for (error, count) in &fairness.errors {
        println!("  {count} times {error}");
    }
}
