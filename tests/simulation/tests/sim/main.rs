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

use coding::scenarios::Scenario;
use fleet::runner::replay;
use std::{
    collections::BTreeMap,
    process::{Child, Command, ExitCode, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Seeds that the test runs, from 1 on: six of each entry of `faults::YEAR`.
const FIXED: u64 = 96;
/// Seeds with moves that the test runs.
const FIXED_WITH_MOVES: u64 = 16;
/// Seeds that run at the same time.
const AT_ONCE: u64 = 2;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match words.as_slice() {
        ["run", rest @ ..] => run(number(rest, "--seed", 1), rest.contains(&"--show")),
        ["seeds", rest @ ..] => seeds(number(rest, "--first", 1), number(rest, "--count", 100)),
        ["fleet", rest @ ..] if !rest.is_empty() => fleet::runner::main(rest),
        filters => cases(filters),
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
    let (tally, weather, happened) = (report.tally, report.weather, report.events_of);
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
    totals(first, count).map(drop)
}

/// Runs seeds until one fails, and adds up their figures.
/// Some take ten times as long as others, so each thread takes the next one when it is done.
fn totals(first: u64, count: u64) -> Result<BTreeMap<String, u64>, String> {
    let (last, next, sums) = (first + count, AtomicU64::new(first), Mutex::new(BTreeMap::new()));
    let work = || -> Result<(), String> {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= last {
                return Ok(());
            }
            let said = apart(seed).and_then(|running| said(seed, running));
            let said = said.inspect_err(|_| next.store(last, Ordering::Relaxed))?;
            print!("{said}");
            add(&said, &mut *sums.lock().map_err(|error| error.to_string())?);
        }
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..AT_ONCE).map(|_| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| "a thread panicked".to_owned())?)
    })?;
    let sums = sums.into_inner().map_err(|error| error.to_string())?;
    println!("{count} seeds from {first} on: nothing wrong; {sums:?}");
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

/// A test case.
type Case = fn() -> Result<(), String>;

const CODING_CASES: [(&str, Case); 11] = [
    ("coding_survives_a_crash_or_power_cut_at_each_step", || seeds(Scenario::Crashes.first_seed(), 3)),
    ("coding_leaves_nothing_of_a_deleted_blob", || seeds(Scenario::Deletions.first_seed(), 1)),
    ("coding_keeps_the_copies_until_all_shards_are_durable", || seeds(Scenario::MissingDisk.first_seed(), 2)),
    ("coding_survives_an_az_and_a_disk_or_four_disks", || seeds(Scenario::Losses.first_seed(), 1)),
    ("coding_accepts_no_wrong_shard", || seeds(Scenario::WrongShard.first_seed(), 1)),
    ("coding_that_is_behind_never_overfills_a_cell", || seeds(Scenario::CoderBehind.first_seed(), 1)),
    ("coding_follows_a_lifecycle_transition", || seeds(Scenario::Transition.first_seed(), 1)),
    ("coding_survives_replacements_in_cells_of_three_and_nine", || {
        seeds(Scenario::ReplacementsOfThree.first_seed(), 2)
    }),
    ("coding_survives_replacements_by_the_operator", fleet::runner::coding_survives_replacements_by_the_operator),
    ("coding_loses_nothing_whatever_fails", coding_loses_nothing_whatever_fails),
    ("coding_works_with_transfers_and_lost_disks", fleet::runner::coding_works_with_transfers_and_lost_disks),
];

const WORKER_CASES: [(&str, Case); 5] = [
    ("workers_continue_without_the_control_plane", || replay(["1 0:workers-alone:0:0", "24 0:workers-alone:0:0"])),
    ("workers_may_die_at_any_step", || {
        replay(["1 0:workers-die-moving:0:0", "1 0:workers-die-following:0:0", "1 0:workers-die-backing-up:0:0"])
    }),
    ("workers_with_outdated_jobs_do_no_harm", || {
        replay([
            "1 0:workers-stale:0:0",
            "1 0:workers-replicas:0:0",
            "1 0:workers-backups:0:0",
            "1 0:workers-rewind:0:0",
        ])
    }),
    ("workers_outside_the_allowed_regions_carry_no_data", || replay(["1 0:workers-residency:0:0"])),
    ("workers_are_preferred_to_the_control_plane", || replay(["3 0:workers-built-in:0:0"])),
];

/// Runs all cases, or those that match the filters.
fn cases(filters: &[&str]) -> Result<(), String> {
    let cases: [(&str, Case); 14] = [
        ("the_same_seed_gives_the_same_run", the_same_seed_gives_the_same_run),
        ("no_answer_is_lost_stale_or_corrupt_whatever_fails", no_answer_is_lost_stale_or_corrupt_whatever_fails),
        ("an_account_moves_whatever_fails", an_account_moves_whatever_fails),
        ("nothing_is_lost_with_several_disks_and_nine_nodes", nothing_is_lost_with_several_disks_and_nine_nodes),
        ("a_lost_disk_is_reported_rebuilt_and_replaced", fleet::runner::a_lost_disk_is_reported_rebuilt_and_replaced),
        (
            "nine_nodes_survive_an_az_replacements_and_an_upgrade",
            fleet::runner::nine_nodes_survive_an_az_replacements_and_an_upgrade,
        ),
        (
            "an_old_cell_of_nine_voters_keeps_its_placement",
            fleet::runner::an_old_cell_of_nine_voters_keeps_its_placement,
        ),
        ("a_move_waits_for_chunks_on_unmounted_disks", fleet::runner::a_move_waits_for_chunks_on_unmounted_disks),
        ("the_same_seed_gives_the_same_fleet", fleet::runner::the_same_seed_gives_the_same_fleet),
        (
            "an_old_cell_endpoint_works_during_and_after_a_move",
            fleet::runner::an_old_cell_endpoint_works_during_and_after_a_move,
        ),
        (
            "a_cell_endpoint_stops_serving_an_account_that_has_failed_over",
            fleet::runner::a_cell_endpoint_stops_serving_an_account_that_has_failed_over,
        ),
        (
            "cell_endpoints_work_without_routers_and_control_plane",
            fleet::runner::cell_endpoints_work_without_routers_and_control_plane,
        ),
        ("fleet_runs_that_once_failed_pass", fleet::runner::fleet_runs_that_once_failed_pass),
        (
            "the_fleet_keeps_its_rules_whatever_the_operator_does",
            fleet::runner::the_fleet_keeps_its_rules_whatever_the_operator_does,
        ),
    ];
    let wanted = |name: &str| filters.iter().all(|filter| filter.starts_with('-') || name.contains(filter));
    let mut passed = 0;
    for (name, case) in cases.into_iter().chain(CODING_CASES).chain(WORKER_CASES).filter(|(name, _)| wanted(name)) {
        case().map_err(|what| format!("{name}: FAILED\n{what}"))?;
        println!("test {name} ... ok");
        passed += 1;
    }
    println!("test result: ok. {passed} passed");
    Ok(())
}

fn the_same_seed_gives_the_same_run() -> Result<(), String> {
    for seed in [2, 3, 4, 6, 8, 9, hardware::FIRST_WITH_DISKS, hardware::FIRST_WITH_CODING, faults::FIRST_WITH_MOVES] {
        let (first, second) = (apart(seed)?, apart(seed)?);
        let (first, second) = (said(seed, first)?, said(seed, second)?);
        if first != second {
            return Err(format!("seed {seed} ran twice and differs:\n{first}{second}"));
        }
    }
    Ok(())
}

fn no_answer_is_lost_stale_or_corrupt_whatever_fails() -> Result<(), String> {
    seeds(1, FIXED)
}

fn nothing_is_lost_with_several_disks_and_nine_nodes() -> Result<(), String> {
    seeds(hardware::FIRST_WITH_DISKS, faults::YEAR.len() as u64)?;
    seeds(faults::FIRST_WITH_MOVES + hardware::FIRST_WITH_DISKS, 2)
}

/// Six seeds cover all schemes, and stop before the first long run.
fn coding_loses_nothing_whatever_fails() -> Result<(), String> {
    if !matches!(totals(hardware::FIRST_WITH_CODING, 6)?.get("blobs_coded"), Some(1..)) {
        return Err("no blob was coded while the faults lasted".into());
    }
    seeds(faults::FIRST_WITH_MOVES + hardware::FIRST_WITH_CODING, 2)
}

fn an_account_moves_whatever_fails() -> Result<(), String> {
    seeds(faults::FIRST_WITH_MOVES, FIXED_WITH_MOVES)
}
