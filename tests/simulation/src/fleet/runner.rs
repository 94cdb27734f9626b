//! Runs seeds in processes of their own, shrinks one that fails, and reports what the runs have covered.

use super::{
    features::{self, Actor, disasters},
    plan::{self, Step},
    scenario::Fleet,
    world::{RUNNING, World, elapsed},
};
use crate::{
    cases::{is_long_run, select},
    entropy, number,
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

/// The runs that once failed, one on each line: a seed and its steps.
const FOUND: &str = include_str!("found.txt");
/// Short runs for the required counts that few seeds reach, in the same format.
const RARE: &str = include_str!("rare.txt");
const COUNTS: &str = "COUNTS ";
/// The only environment variables that a run sees. The second selects a planted bug in the build of `make mutants`.
const INHERITED: [&str; 2] = ["SIM_LOG", "BULKHEAD_MUTANT"];

type Counts = BTreeMap<String, u64>;

pub fn main(words: &[&str]) -> Result<(), String> {
    match words {
        ["run", rest @ ..] => {
            let (output, broken) = Run::parse(rest)?.start()?;
            print!("{output}");
            broken.map_or(Ok(()), Err)
        }
        ["shrink", rest @ ..] => Err(Run::parse(rest)?.explain()?),
        ["seeds", rest @ ..] => seeds(number(rest, "--first", 1), number(rest, "--count", 100)),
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
    fn of(seed: u64) -> Self {
        Self { seed, steps: plan::steps(seed) }
    }

    fn parse(words: &[&str]) -> Result<Self, String> {
        let seed = words.first().and_then(|seed| seed.parse().ok()).ok_or("expected the number of a seed")?;
        let steps: Vec<Step> = words[1..].iter().map(|step| step.parse()).collect::<Result<_, _>>()?;
        Ok(if steps.is_empty() { Self::of(seed) } else { Self { seed, steps } })
    }

    /// Simulates the run in this process, with its files in the current directory.
    fn simulate(&self) -> ! {
        // A runtime would swallow the panic of a task.
        std::panic::set_hook(Box::new(|panic| {
            println!("BROKEN by a panic: {}", panic.to_string().replace('\n', " "));
            std::process::exit(1);
        }));
        let log = std::env::var("SIM_LOG").ok();
        if let Some(filter) = &log {
            let stamp: fn(&mut Writer<'_>) -> fmt::Result =
                |line| write!(line, "{:8.3}  host {}", elapsed() as f64 / 1e3, RUNNING.load(Ordering::Relaxed));
            let logger = || tracing_subscriber::fmt().with_env_filter(EnvFilter::new(filter)).with_ansi(false);
            // In this thread, the filter's hash maps would change the keys of all later ones, and so the run.
            thread::scope(|scope| drop(scope.spawn(|| logger().with_timer(stamp).init())));
        }
        entropy::seed(self.seed);
        let mut world = World::new(self.seed, log.is_some_and(|filter| filter == "network"));
        let fleet = Fleet::new(self.seed, &self.steps, &mut world);
        world.run(fleet.live(&self.steps));
        let (messages, hash) = world.wires.0.lock().trace.sum();
        fleet.log(format!("# {messages} messages with hash {hash:016x}"));
        println!("{COUNTS}{}", serde_json::to_string(&*fleet.counts.borrow()).expect("plain values"));
        std::process::exit(fleet.is_broken.get().into())
    }

    /// Runs in a new process. Returns its output, and the first rule that it broke.
    fn start(&self) -> Result<(String, Option<String>), String> {
        let run = || {
            let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
            let mut command = Command::new(std::env::current_exe()?);
            command.env_clear().envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
            command.args(["fleet", "here"]).args(self.to_string().split(' ')).current_dir(&directory).output()
        };
        let ran = run().map_err(|error| format!("seed {} cannot be started: {error}", self.seed))?;
        let output = String::from_utf8_lossy(&ran.stdout).into_owned();
        let broken = output.lines().find(|line| line.starts_with("BROKEN")).map(str::to_owned);
        let crashed = || format!("{}: {}", ran.status, String::from_utf8_lossy(&ran.stderr));
        Ok((output, broken.or_else(|| (!ran.status.success()).then(crashed))))
    }

    /// Removes steps until every remaining one is needed to break the same rule, and describes that run.
    fn explain(mut self) -> Result<String, String> {
        let rule = |broken: Option<String>| Some(broken?.split(':').next()?.to_owned());
        let (mut output, broken) = self.start()?;
        let first = rule(broken).ok_or_else(|| format!("seed {} breaks no rule", self.seed))?;
        let mut size = self.steps.len().div_ceil(4);
        loop {
            let before = self.steps.len();
            for from in (0..before).step_by(size).rev() {
                let mut shorter = self.clone();
                shorter.steps.drain(from..self.steps.len().min(from + size));
                if !shorter.steps.is_empty()
                    && let (said, broken) = shorter.start()?
                    && rule(broken).as_ref() == Some(&first)
                {
                    self = shorter;
                    output = said;
                }
            }
            if size == 1 && self.steps.len() == before {
                let story = output.split_once("# the fleet is set up\n").map_or(output.as_str(), |(_, story)| story);
                let story = story.split(COUNTS).next().unwrap_or(story);
                return Ok(format!("{story}\nTo repeat this run: make sim-fleet RUN='{self}'"));
            }
            size = size.div_ceil(2);
        }
    }
}

/// Performs the runs on all cores until one fails, and adds up their counts.
fn all(runs: &[Run]) -> Result<Counts, String> {
    let next = AtomicUsize::new(0);
    let sums = Mutex::new(Counts::new());
    let failed = Mutex::new(None);
    let work = || {
        while let Some(run) = runs.get(next.fetch_add(1, Ordering::Relaxed)).filter(|_| failed.lock().is_none()) {
            let (output, broken) = run.start()?;
            if let Some(broken) = broken {
                println!("seed {}: {broken}", run.seed);
                failed.lock().get_or_insert(run.clone());
                break;
            }
            let counts =
                output.lines().find_map(|line| serde_json::from_str::<Counts>(line.strip_prefix(COUNTS)?).ok());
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
    match failed.into_inner() {
        None => Ok(sums.into_inner()),
        Some(run) if std::env::var("SIM_SHRINK").is_ok_and(|value| value == "0") => {
            Err(format!("To repeat this run: make sim-fleet RUN='{run}'"))
        }
        Some(run) => Err(run.explain()?),
    }
}

/// Runs a range of seeds. One that is long enough to plan every pair of commands must also have overlapped them all.
/// One that has every incident must, together with [`RARE`], have applied every rule.
pub fn seeds(first: u64, count: u64) -> Result<(), String> {
    let has_all_incidents = first < disasters::FIRST_SEED && count >= plan::seeds_for_all_incidents();
    let mut runs: Vec<_> = (first..first + count).map(Run::of).collect();
    if has_all_incidents {
        runs.extend(parse_runs(RARE.lines())?);
    }

    let counts = all(&runs)?;
    if first >= disasters::FIRST_SEED {
        println!("{count} seeds from {first} on broke no rule: {counts:?}");
        return Ok(());
    }
    let count_of = |name: &str| counts.get(name).copied().unwrap_or(0);
    let commands = features::actions().into_iter().filter(|action| action.actor == Actor::Operator);
    let names: Vec<_> = commands.map(|action| action.name).collect();
    let mut gaps = Vec::new();
    println!("How often each command succeeded, and how often it overlapped with each other command:");
    println!("{:19}succeeded{}", "", (1..=names.len()).map(|column| format!("{column:5}")).collect::<String>());
    for (row, name) in names.iter().enumerate() {
        let pairs = names[..=row].iter().map(|other| format!("{}+{}", name.min(other), name.max(other)));
        let cells: String = pairs.clone().map(|pair| format!("{:5}", count_of(&pair))).collect();
        println!("{:2} {name:16}{:9}{cells}", row + 1, count_of(name));
        gaps.extend(pairs.filter(|pair| count_of(pair) == 0));
    }
    let others = counts.iter().filter(|(name, _)| !name.contains('+') && !names.contains(&name.as_str()));
    println!("{}", others.map(|(name, count)| format!("{name}: {count}")).collect::<Vec<_>>().join(", "));
    if count >= plan::seeds_for_all_pairs() && !gaps.is_empty() {
        return Err(format!("these commands never overlapped: {}", gaps.join(", ")));
    }
    let required = features::all().into_iter().flat_map(|feature| feature.required_counts());
    let unchecked: Vec<_> = required.copied().filter(|name| count_of(name) == 0).collect();
    if has_all_incidents && !unchecked.is_empty() {
        return Err(format!("some rules never applied, because these counts are zero: {}", unchecked.join(", ")));
    }
    println!("{count} seeds from {first} on broke no rule");
    Ok(())
}

pub fn the_fleet_keeps_its_rules_whatever_the_operator_does() -> Result<(), String> {
    seeds(1, if is_long_run() { plan::seeds_for_all_pairs() } else { plan::seeds_for_all_incidents() })
}

pub fn disaster_seeds(count: u64) -> Result<(), String> {
    seeds(disasters::FIRST_SEED, count)
}

pub fn fleet_runs_that_once_failed_pass() -> Result<(), String> {
    replay(FOUND.lines())
}

pub fn replay(lines: impl IntoIterator<Item = &'static str>) -> Result<(), String> {
    all(&parse_runs(lines)?).map(drop)
}

fn parse_runs(lines: impl IntoIterator<Item = &'static str>) -> Result<Vec<Run>, String> {
    let lines = lines.into_iter().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| Run::parse(&line.split(' ').collect::<Vec<_>>())).collect()
}

/// Runs each scenario by itself, with cells of three nodes. A long run repeats it with cells of one.
pub fn directed(scenarios: &[&str]) -> Result<(), String> {
    let mut runs = Vec::new();
    for name in scenarios {
        for seed in select(&["12"], &["1"]) {
            runs.push(Run::parse(&[seed, &format!("0:{name}:0:0")])?);
        }
    }
    all(&runs).map(drop)
}

pub fn the_same_seed_gives_the_same_fleet() -> Result<(), String> {
    let mut runs = [1, 2].map(Run::of);
    runs[1].steps.push("0:enable-endpoints:0:0".parse()?);
    runs[0].steps.extend(["0:several-disks:0:0".parse::<Step>()?, "0:empty-disk:0:0".parse()?]);
    for run in runs {
        let first = run.start()?.0;
        let second = run.start()?.0;
        if first != second {
            let lines = first.lines().zip(second.lines()).find(|(one, other)| one != other);
            return Err(format!("seed {} ran twice and differs: {lines:?}", run.seed));
        }
    }
    Ok(())
}
