//! Deterministic simulation of a whole cell with its routers and clients: the same seed gives the same run, to the last message.
//!
//! ```text
//!  sim                                  runs the fixed seeds, as CI does
//!  sim seeds --first 1 --count 100      runs a range of seeds; stops at the first that fails
//!  sim run --seed 7 [--show]            runs one seed in this process
//!  sim fleet ...                        simulates a whole fleet: see [`fleet`]
//! ```
//! Seeds from 1,000,000 on have two cells, between which the account moves. Seeds from 500,000 and from 1,500,000
//! on have erasure coding, and those from 900,000 to 999,999 are its directed scenarios.
//!
//! Real: the routers, HTTP, the nodes' S3 layer with signatures, consensus, the index's `apply`, ops, the chunk store and its replication, and the wire
//! formats between nodes. Simulated: network, disks, clocks, crashes. Each seed runs in a process of its own, because some random sources count per process.

mod bays;
mod book;
mod builds;
mod cases;
mod client;
mod coding;
mod disks;
mod entropy;
mod faults;
mod fleet;
mod followed;
mod furnish;
mod hardware;
mod host;
mod ledger;
mod line;
mod moves;
mod net;
mod pieces;
mod recount;
mod replace;
mod router;
mod settle;
mod sharing;
mod trace;
mod trouble;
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

/// Seeds that run at the same time.
const AT_ONCE: u64 = 2;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match words.as_slice() {
        ["run", rest @ ..] => run(number(rest, "--seed", 1), rest.contains(&"--show")),
        ["seeds", rest @ ..] => seeds(number(rest, "--first", 1), number(rest, "--count", 100)),
        ["fleet", rest @ ..] if !rest.is_empty() => fleet::runner::main(rest),
        _ => return libtest_mimic::run(&libtest_mimic::Arguments::from_args(), cases::all()).exit_code(),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(what) => {
            eprintln!("{what}");
            ExitCode::FAILURE
        }
    }
}

fn number(words: &[&str], name: &str, otherwise: u64) -> u64 {
    let at = words.iter().position(|word| *word == name);
    at.and_then(|at| words.get(at + 1)?.parse().ok()).unwrap_or(otherwise)
}

/// Runs one seed in this process.
fn run(seed: u64, shown: bool) -> Result<(), String> {
    entropy::seed(seed);
    let report = world::run(seed, shown);
    let tally = report.tally;
    let weather = report.weather;
    let happened = report.events_of;
    println!(
        "seed {seed} {weather:?} {:?}: trace {:016x} of {} events in {} simulated ms; {tally:?}; {happened:?}",
        report.bucket, report.hash, report.events, report.simulated_ms
    );
    if report.wrong.is_empty() {
        return Ok(());
    }
    Err(report.wrong.iter().map(|what| format!("seed {}: WRONG: {what}", report.seed)).collect::<Vec<_>>().join("\n"))
}

/// Starts one seed in a process of its own.
fn apart(seed: u64) -> Result<Child, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut command = Command::new(program);
    command.args(["run", "--seed", &seed.to_string()]).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().map_err(|error| error.to_string())
}

/// Waits for that process and returns its output.
fn said(seed: u64, running: Child) -> Result<String, String> {
    let ran = running.wait_with_output().map_err(|error| error.to_string())?;
    let said = String::from_utf8_lossy(&ran.stdout).into_owned();
    if ran.status.success() {
        return Ok(said);
    }
    Err(format!(
        "{said}{}seed {seed} failed; `make sim SEEDS=1 FIRST={seed}` repeats it",
        String::from_utf8_lossy(&ran.stderr)
    ))
}

fn seeds(first: u64, count: u64) -> Result<(), String> {
    totals(&(first..first + count).collect::<Vec<_>>()).map(drop)
}

/// Runs seeds until one fails, and adds up their figures.
/// Some take ten times as long as others, so each thread takes the next one when it is done.
fn totals(order: &[u64]) -> Result<BTreeMap<String, u64>, String> {
    let next = AtomicUsize::new(0);
    let sums = Mutex::new(BTreeMap::new());
    let work = || -> Result<(), String> {
        loop {
            let Some(&seed) = order.get(next.fetch_add(1, Ordering::Relaxed)) else { return Ok(()) };
            let said = apart(seed).and_then(|running| said(seed, running));
            let said = said.inspect_err(|_| next.store(order.len(), Ordering::Relaxed))?;
            print!("{said}");
            add(&said, &mut *sums.lock().map_err(|error| error.to_string())?);
        }
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..AT_ONCE).map(|_| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| "a thread panicked".to_owned())?)
    })?;
    let sums = sums.into_inner().map_err(|error| error.to_string())?;
    println!("{} seeds: nothing wrong; {sums:?}", order.len());
    Ok(sums)
}

/// Adds up the figures that a seed printed as `name: figure`.
fn add(said: &str, sums: &mut BTreeMap<String, u64>) {
    let words: Vec<&str> = said.split_whitespace().collect();
    for pair in words.windows(2) {
        if let (Some(name), Ok(figure)) = (pair[0].strip_suffix(':'), pair[1].trim_end_matches(',').parse::<u64>()) {
            *sums.entry(name.to_owned()).or_default() += figure;
        }
    }
}
