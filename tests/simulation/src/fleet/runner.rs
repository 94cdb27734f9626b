//! Runs each seed of the fleet simulation in its own process, reduces a failing run to the steps that it needs, and
//! reports what the runs have covered.

use super::{
    features::{self, Actor, disasters, timelines},
    run::Fleet,
    steps::{self, Step},
    world::{CURRENT_HOST, SimulatedWorld, elapsed_ms},
};
use crate::{
    cases::{is_extended_test_run, with_extended_extras},
    entropy, numeric_option,
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fmt,
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};
use tracing_subscriber::{EnvFilter, fmt::format::Writer};

/// The regression runs: runs that failed in the past, one per line, each as a seed followed by its steps.
const REGRESSION_RUNS: &str = include_str!("found.txt");
/// Short runs, in the same format, that increment the required coverage counters which few random seeds reach.
const COVERAGE_RUNS: &str = include_str!("rare.txt");
/// The same for the runs with snapshots, copies and wrong clocks.
const TIMELINE_RUNS: &str = include_str!("timelines.txt");
const COVERAGE_COUNTS_PREFIX: &str = "COUNTS ";
/// The only environment variables that a run sees. The last selects a deliberate bug in the build that `make mutants`
/// tests.
const INHERITED_ENV_VARS: [&str; 4] = ["SIM_LOG", "SIM_IGNORE", "SIM_PATIENCE", "BULKHEAD_MUTANT"];

type CoverageCounts = BTreeMap<String, u64>;

pub fn main(args: &[&str]) -> Result<(), String> {
    match args {
        ["run", rest @ ..] => {
            let (output, violation) = Run::parse(rest)?.run_in_subprocess()?;
            print!("{output}");
            violation.map_or(Ok(()), Err)
        }
        ["shrink", rest @ ..] => Err(Run::parse(rest)?.shrink()?),
        ["seeds", rest @ ..] => run_seeds(numeric_option(rest, "--first", 1), numeric_option(rest, "--count", 100)),
        ["here", rest @ ..] => Run::parse(rest)?.simulate(),
        _ => {
            Err("expected `fleet seeds --first N --count N`, `fleet run SEED [STEP...]` or `fleet shrink SEED`".into())
        }
    }
}

#[derive(Clone)]
struct Run {
    seed: u64,
    steps: Vec<Step>,
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seed)?;
        self.steps.iter().try_for_each(|step| write!(f, " {step}"))
    }
}

impl Run {
    fn for_seed(seed: u64) -> Self {
        Self { seed, steps: steps::steps_for_seed(seed) }
    }

    fn parse(args: &[&str]) -> Result<Self, String> {
        let seed = args.first().and_then(|seed| seed.parse().ok()).ok_or("expected the number of a seed")?;
        let steps: Vec<Step> = args[1..].iter().map(|step| step.parse()).collect::<Result<_, _>>()?;
        Ok(if steps.is_empty() { Self::for_seed(seed) } else { Self { seed, steps } })
    }

    /// Simulates the run in this process, with its files in the current directory.
    fn simulate(&self) -> ! {
        // Exit on any panic, because a Tokio runtime would otherwise swallow the panic of a task.
        std::panic::set_hook(Box::new(|panic| {
            println!("BROKEN by a panic: {}", panic.to_string().replace('\n', " "));
            std::process::exit(1);
        }));

        let log_filter = std::env::var("SIM_LOG").ok();
        if let Some(filter) = &log_filter {
            let write_timestamp: fn(&mut Writer<'_>) -> fmt::Result =
                |line| write!(line, "{:8.3}  host {}", elapsed_ms() as f64 / 1e3, CURRENT_HOST.load(Ordering::Relaxed));
            let logger = || tracing_subscriber::fmt().with_env_filter(EnvFilter::new(filter)).with_ansi(false);
            // Create the logger in another thread. Creating the filter's hash maps in this thread would change the
            // random keys of all later hash maps, and so change the run.
            thread::scope(|scope| drop(scope.spawn(|| logger().with_timer(write_timestamp).init())));
        }

        entropy::seed(self.seed);
        let mut world = SimulatedWorld::new(self.seed, log_filter.is_some_and(|filter| filter == "network"));
        let fleet = Fleet::new(self.seed, &self.steps, &mut world);
        world.run(fleet.run(&self.steps));

        let (messages, hash) = world.network.0.lock().trace.event_count_and_hash();
        fleet.log(format!("# {messages} messages with hash {hash:016x}"));
        println!(
            "{COVERAGE_COUNTS_PREFIX}{}",
            serde_json::to_string(&*fleet.coverage_counters.borrow()).expect("plain values")
        );
        std::process::exit(fleet.has_violation.get().into())
    }

    /// Runs in a new process. Returns its output and its first invariant violation.
    fn run_in_subprocess(&self) -> Result<(String, Option<String>), String> {
        let run = || {
            let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
            let mut command = Command::new(std::env::current_exe()?);
            command
                .env_clear()
                .envs(INHERITED_ENV_VARS.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
            command.args(["fleet", "here"]).args(self.to_string().split(' ')).current_dir(&directory).output()
        };

        let process_output = run().map_err(|error| format!("seed {} cannot be started: {error}", self.seed))?;
        let output = String::from_utf8_lossy(&process_output.stdout).into_owned();
        let violation = output.lines().find(|line| line.starts_with("BROKEN")).map(str::to_owned);
        let crash_report = || format!("{}: {}", process_output.status, String::from_utf8_lossy(&process_output.stderr));
        Ok((output, violation.or_else(|| (!process_output.status.success()).then(crash_report))))
    }

    /// Removes steps until every remaining one is needed to violate the same invariant, and describes that run.
    fn shrink(mut self) -> Result<String, String> {
        let violated_invariant = |violation: Option<String>| Some(violation?.split(':').next()?.to_owned());
        let (mut output, violation) = self.run_in_subprocess()?;
        let original_invariant =
            violated_invariant(violation).ok_or_else(|| format!("seed {} breaks no rule", self.seed))?;
        let mut batch_size = self.steps.len().div_ceil(4);
        loop {
            let steps_before = self.steps.len();
            for from in (0..steps_before).step_by(batch_size).rev() {
                let mut shorter = self.clone();
                shorter.steps.drain(from..self.steps.len().min(from + batch_size));
                if !shorter.steps.is_empty()
                    && let (shorter_output, violation) = shorter.run_in_subprocess()?
                    && violated_invariant(violation).as_ref() == Some(&original_invariant)
                {
                    self = shorter;
                    output = shorter_output;
                }
            }

            if batch_size == 1 && self.steps.len() == steps_before {
                let log = output.split_once("# the fleet is set up\n").map_or(output.as_str(), |(_, log)| log);
                let log = log.split(COVERAGE_COUNTS_PREFIX).next().unwrap_or(log);
                return Ok(format!("{log}\nTo repeat this run: make sim-fleet RUN='{self}'"));
            }

            batch_size = batch_size.div_ceil(2);
        }
    }
}

/// Performs the runs on all cores, and adds up their coverage counters. Stops at the first that fails, unless
/// `SIM_KEEP_GOING` is set.
fn run_all(runs: &[Run]) -> Result<CoverageCounts, String> {
    let next_run_index = AtomicUsize::new(0);
    let sums = Mutex::new(CoverageCounts::new());
    let failed_run = Mutex::new(None);
    let keeps_going = std::env::var_os("SIM_KEEP_GOING").is_some();
    let work = || {
        while let Some(run) = runs
            .get(next_run_index.fetch_add(1, Ordering::Relaxed))
            .filter(|_| keeps_going || failed_run.lock().is_none())
        {
            let (output, violation) = run.run_in_subprocess()?;
            if let Some(violation) = violation {
                println!("seed {}: {violation}", run.seed);
                failed_run.lock().get_or_insert(run.clone());
                continue;
            }

            let counts = output.lines().find_map(|line| {
                serde_json::from_str::<CoverageCounts>(line.strip_prefix(COVERAGE_COUNTS_PREFIX)?).ok()
            });
            for (name, count) in counts.ok_or_else(|| format!("seed {} printed no counts", run.seed))? {
                *sums.lock().entry(name).or_default() += count;
            }
        }

        Ok::<_, String>(())
    };

    thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("the runner does not panic"))
    })?;

    match failed_run.into_inner() {
        None => Ok(sums.into_inner()),
        Some(run) if std::env::var("SIM_SHRINK").is_ok_and(|value| value == "0") => {
            Err(format!("To repeat this run: make sim-fleet RUN='{run}'"))
        }
        Some(run) => Err(run.shrink()?),
    }
}

/// Runs a range of seeds, and checks their coverage. If the range is long enough to schedule every pair of operator
/// commands, every pair must have run concurrently. If it includes every scripted scenario, [`COVERAGE_RUNS`] are
/// added, and every required coverage counter must end up above zero.
pub fn run_seeds(first_seed: u64, count: u64) -> Result<(), String> {
    let has_all_scenarios = first_seed < disasters::FIRST_SEED && count >= steps::seed_count_for_all_scenarios();
    let mut runs: Vec<_> = (first_seed..first_seed + count).map(Run::for_seed).collect();
    if has_all_scenarios {
        runs.extend(parse_runs(COVERAGE_RUNS.lines())?);
    }

    let counts = run_all(&runs)?;
    if first_seed >= disasters::FIRST_SEED {
        println!("{count} seeds from {first_seed} on broke no rule: {counts:?}");
        return Ok(());
    }

    let count_of = |name: &str| counts.get(name).copied().unwrap_or(0);
    let commands = features::actions().into_iter().filter(|action| action.actor == Actor::Operator);
    let names: Vec<_> = commands.map(|action| action.name).collect();
    let mut missing_pairs = Vec::new();
    println!("How often each command succeeded, and how often it overlapped with each other command:");
    println!("{:19}succeeded{}", "", (1..=names.len()).map(|column| format!("{column:5}")).collect::<String>());

    for (row, name) in names.iter().enumerate() {
        let pairs = names[..=row].iter().map(|other| format!("{}+{}", name.min(other), name.max(other)));
        let row_text: String = pairs.clone().map(|pair| format!("{:5}", count_of(&pair))).collect();
        println!("{:2} {name:16}{:9}{row_text}", row + 1, count_of(name));
        missing_pairs.extend(pairs.filter(|pair| count_of(pair) == 0));
    }

    let other_counts = counts.iter().filter(|(name, _)| !name.contains('+') && !names.contains(&name.as_str()));
    println!("{}", other_counts.map(|(name, count)| format!("{name}: {count}")).collect::<Vec<_>>().join(", "));
    if count >= steps::seed_count_for_all_command_pairs() && !missing_pairs.is_empty() {
        return Err(format!("these commands never overlapped: {}", missing_pairs.join(", ")));
    }

    let required_counters = features::all().into_iter().flat_map(|feature| feature.required_coverage_counters());
    let zero_counters: Vec<_> = required_counters.copied().filter(|name| count_of(name) == 0).collect();
    if has_all_scenarios && !zero_counters.is_empty() {
        return Err(format!("some rules never applied, because these counts are zero: {}", zero_counters.join(", ")));
    }

    println!("{count} seeds from {first_seed} on broke no rule");
    Ok(())
}

pub fn fleet_invariants_hold_under_operator_commands() -> Result<(), String> {
    run_seeds(
        1,
        if is_extended_test_run() {
            steps::seed_count_for_all_command_pairs()
        } else {
            steps::seed_count_for_all_scenarios()
        },
    )
}

pub fn run_disaster_seeds(count: u64) -> Result<(), String> {
    run_seeds(disasters::FIRST_SEED, count)
}

/// Runs seeds with snapshots, copies and wrong clocks, and the runs that reach each of their situations.
pub fn run_timeline_seeds(count: u64) -> Result<(), String> {
    let mut runs = parse_runs(TIMELINE_RUNS.lines())?;
    runs.extend((timelines::FIRST_SEED..timelines::FIRST_SEED + count).map(Run::for_seed));
    let counts = run_all(&runs)?;
    println!("{counts:?}");

    let zero_counters: Vec<_> =
        timelines::REQUIRED_COUNTERS.into_iter().filter(|name| !counts.contains_key(*name)).collect();
    if zero_counters.is_empty() {
        return Ok(());
    }
    Err(format!("some rules never applied, because these counts are zero: {}", zero_counters.join(", ")))
}

pub fn regression_runs_pass() -> Result<(), String> {
    replay(REGRESSION_RUNS.lines())
}

pub fn replay(lines: impl IntoIterator<Item = &'static str>) -> Result<(), String> {
    run_all(&parse_runs(lines)?).map(drop)
}

fn parse_runs(lines: impl IntoIterator<Item = &'static str>) -> Result<Vec<Run>, String> {
    let lines = lines.into_iter().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| Run::parse(&line.split(' ').collect::<Vec<_>>())).collect()
}

/// Runs each scenario by itself, with cells of three nodes. The extended tests repeat it with single-node cells.
pub fn run_scenarios(scenarios: &[&str]) -> Result<(), String> {
    let mut runs = Vec::new();
    for name in scenarios {
        for seed in with_extended_extras(&["12"], &["1"]) {
            runs.push(Run::parse(&[seed, &format!("0:{name}:0:0")])?);
        }
    }
    run_all(&runs).map(drop)
}

pub fn same_seed_gives_same_fleet_run() -> Result<(), String> {
    let mut runs = [1, 2, timelines::FIRST_SEED].map(Run::for_seed);
    runs[1].steps.push("0:enable-endpoints:0:0".parse()?);
    runs[0].steps.extend(["0:several-disks:0:0".parse::<Step>()?, "0:empty-disk:0:0".parse()?]);
    for run in runs {
        let first = run.run_in_subprocess()?.0;
        let second = run.run_in_subprocess()?.0;
        if first != second {
            let lines = first.lines().zip(second.lines()).find(|(a, b)| a != b);
            return Err(format!("seed {} ran twice and differs: {lines:?}", run.seed));
        }
    }

    Ok(())
}
