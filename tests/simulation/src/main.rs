//! Deterministic simulation of a whole cell with its routers and clients: the same seed gives the same run, down to the
//! last message.
//!
//! ```text
//!  sim                                  runs the fixed seeds, as CI does
//!  sim seeds --first 1 --count 100      runs a range of seeds; stops at the first that fails
//!  sim run --seed 7 [--show]            runs one seed in this process
//!  sim fleet ...                        simulates a whole fleet: see [`fleet`]
//! ```
//!
//! Seeds from 1,000,000 on have two cells, between which the account moves. Seeds from 500,000 and from 1,500,000 on
//! have erasure coding, and those from 900,000 to 999,999 are its scripted scenarios. Seeds from
//! 400,000 to 499,999 have a standalone cell. Seeds from 300,000 to 399,999 test read leases with slow clocks and
//! paused nodes.
//!
//! The routers, HTTP, the nodes' S3 layer with signatures, consensus, the index's `apply`, the object operations, the
//! chunk store and its replication, and the wire formats between nodes are the real code. The network, disks, clocks
//! and crashes are simulated. Each seed runs in a process of its own, because some sources of randomness are global to
//! the process.

mod builds;
mod cases;
mod cell_layout;
mod client;
mod clocks;
mod coding;
mod connection;
mod disk_slots;
mod disks;
mod entropy;
mod fault_injection;
mod faults;
mod feed_check;
mod final_checks;
mod fleet;
mod host;
mod leased_reads;
mod moves;
mod net;
mod node_replacement;
mod pieces;
mod recorder;
mod router;
mod setup;
mod sharing;
mod trace;
mod usage_recount;
mod version_ledger;
mod versions;
mod workload;
mod world;

use std::{
    collections::BTreeMap,
    process::{Child, Command, ExitCode, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of seeds that run at the same time.
const CONCURRENT_SEEDS: u64 = 2;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match args.as_slice() {
        ["run", rest @ ..] => run(numeric_option(rest, "--seed", 1), rest.contains(&"--show")),
        ["seeds", rest @ ..] => {
            run_seed_range(numeric_option(rest, "--first", 1), numeric_option(rest, "--count", 100))
        }
        ["fleet", rest @ ..] if !rest.is_empty() => fleet::runner::main(rest),
        _ => return libtest_mimic::run(&libtest_mimic::Arguments::from_args(), cases::all_test_cases()).exit_code(),
    };

    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("{message}");
            ExitCode::FAILURE
        }
    }
}

fn numeric_option(args: &[&str], name: &str, default: u64) -> u64 {
    let position = args.iter().position(|word| *word == name);
    position.and_then(|position| args.get(position + 1)?.parse().ok()).unwrap_or(default)
}

/// Runs one seed in this process.
fn run(seed: u64, print_trace: bool) -> Result<(), String> {
    entropy::seed(seed);
    let report = world::run(seed, print_trace);
    let operation_counts = report.operation_counts;
    let profile = report.profile;
    let event_counts = report.event_counts;

    println!(
        "seed {seed} {profile:?} {:?}: trace {:016x} of {} events in {} simulated ms; {operation_counts:?}; \
         {event_counts:?}",
        report.bucket_kind, report.trace_hash, report.trace_events, report.simulated_ms
    );

    if report.violations.is_empty() {
        return Ok(());
    }

    Err(report
        .violations
        .iter()
        .map(|message| format!("seed {}: WRONG: {message}", report.seed))
        .collect::<Vec<_>>()
        .join("\n"))
}

/// Starts one seed in a process of its own.
fn spawn_seed(seed: u64) -> Result<Child, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut command = Command::new(program);
    command.args(["run", "--seed", &seed.to_string()]).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().map_err(|error| error.to_string())
}

/// Waits for the process of a seed and returns its output.
fn wait_for_seed(seed: u64, child: Child) -> Result<String, String> {
    let process_output = child.wait_with_output().map_err(|error| error.to_string())?;
    let output = String::from_utf8_lossy(&process_output.stdout).into_owned();
    if process_output.status.success() {
        return Ok(output);
    }

    Err(format!(
        "{output}{}seed {seed} failed; `make sim SEEDS=1 FIRST={seed}` repeats it",
        String::from_utf8_lossy(&process_output.stderr)
    ))
}

fn run_seed_range(first: u64, count: u64) -> Result<(), String> {
    run_seeds(&(first..first + count).collect::<Vec<_>>()).map(drop)
}

/// Runs seeds until one fails, and adds up their statistics. Some seeds take ten times as long as others, so each
/// thread takes the next seed when it has finished one.
fn run_seeds(seeds: &[u64]) -> Result<BTreeMap<String, u64>, String> {
    let next_seed_index = AtomicUsize::new(0);
    let totals = Mutex::new(BTreeMap::new());
    let run_remaining_seeds = || -> Result<(), String> {
        loop {
            let Some(&seed) = seeds.get(next_seed_index.fetch_add(1, Ordering::Relaxed)) else { return Ok(()) };
            let output = spawn_seed(seed).and_then(|child| wait_for_seed(seed, child));
            let output = output.inspect_err(|_| next_seed_index.store(seeds.len(), Ordering::Relaxed))?;
            print!("{output}");
            add_stats(&output, &mut *totals.lock().map_err(|error| error.to_string())?);
        }
    };

    thread::scope(|scope| {
        let threads: Vec<_> = (0..CONCURRENT_SEEDS).map(|_| scope.spawn(run_remaining_seeds)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| "a thread panicked".to_owned())?)
    })?;

    let totals = totals.into_inner().map_err(|error| error.to_string())?;
    println!("{} seeds: nothing wrong; {totals:?}", seeds.len());
    Ok(totals)
}

/// Adds up the statistics that a seed printed as `name: value`.
fn add_stats(output: &str, totals: &mut BTreeMap<String, u64>) {
    let words: Vec<&str> = output.split_whitespace().collect();
    for pair in words.windows(2) {
        if let (Some(name), Ok(value)) = (pair[0].strip_suffix(':'), pair[1].trim_end_matches(',').parse::<u64>()) {
            *totals.entry(name.to_owned()).or_default() += value;
        }
    }
}
