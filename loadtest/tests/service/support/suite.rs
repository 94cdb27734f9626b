//! The test runner. Runs two groups of test cases at a time, since their cases mostly wait. Each group has its own cluster.
//!
//! Takes the arguments of `cargo test`: parts of the names of cases to run, and `--list`. `--own` selects the groups that need no outside tool, and
//! `--clients` the others. Other flags are ignored.
//!
//! With `CELL_ENDPOINT=1`, only the groups that test S3 clients run, through a node of the first account's cell.

use super::fleet::{Fleet, uses_cell_endpoint};
use bulkhead_loadtest::{clock, faults::ClusterOptions};
use futures::{StreamExt, future::LocalBoxFuture, stream};
use std::{process::ExitCode, sync::Mutex, thread, time::Instant};

/// How many groups run at a time.
const GROUPS_AT_ONCE: usize = 2;

/// The result of a case that did not fail.
pub enum Verdict {
    Passed,
    /// This machine lacks something that the case needs. The reason is printed. Only in CI does that fail the run.
    Skipped(String),
}

/// A test case: its name and its function.
pub type Case = (&'static str, for<'a> fn(&'a Fleet) -> LocalBoxFuture<'a, anyhow::Result<Verdict>>);

/// Cases that share a cluster.
pub struct Group {
    pub name: &'static str,
    pub cases: &'static [Case],
    /// The options of the cluster.
    pub ground: ClusterOptions,
    /// How many cases run at a time. More than one only if no case changes the cluster or measures it.
    pub at_once: usize,
    /// Whether the cases need boto3, aws-cli, Terraform or another outside tool.
    pub needs_clients: bool,
    /// Whether the cases can use a single node's endpoint, because none of them stops a node.
    pub any_endpoint: bool,
}

impl Group {
    /// Cases that need nothing but Bulkhead.
    pub fn own(name: &'static str, cases: &'static [Case], ground: ClusterOptions) -> Self {
        Self { name, cases, ground, at_once: 1, needs_clients: false, any_endpoint: false }
    }

    /// Cases that need outside tools.
    pub fn clients(name: &'static str, cases: &'static [Case], ground: ClusterOptions) -> Self {
        Self { needs_clients: true, ..Self::own(name, cases, ground) }
    }
}

/// Runs the cases that the arguments name, or all if they name none.
pub fn main(groups: &[Group]) -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if arguments.iter().any(|argument| argument == "--list") {
        groups.iter().flat_map(|group| group.cases).for_each(|(name, _)| println!("{name}: test"));
        return ExitCode::SUCCESS;
    }
    let names: Vec<&String> = arguments.iter().filter(|argument| !argument.starts_with('-')).collect();
    let wanted = |name: &str| names.is_empty() || names.iter().any(|part| name.contains(part.as_str()));
    let runtime = tokio::runtime::Runtime::new().expect("a process may have threads");
    let is_left_out =
        |group: &Group| arguments.iter().any(|flag| flag == if group.needs_clients { "--own" } else { "--clients" });
    let groups = groups.iter().filter(|group| group.any_endpoint || !uses_cell_endpoint());
    let waiting = Mutex::new(groups.filter(|group| !is_left_out(group)));
    let next = || waiting.lock().expect("no thread panics while it holds the lock").next();
    let work = || {
        let mut failed = Vec::new();
        while let Some(group) = next() {
            let chosen: Vec<&Case> = group.cases.iter().filter(|(name, _)| wanted(name)).collect();
            if !chosen.is_empty() {
                failed.extend(runtime.block_on(run(group, &chosen)));
            }
        }
        failed
    };
    let failed: Vec<String> = thread::scope(|scope| {
        let threads: Vec<_> = (0..GROUPS_AT_ONCE).map(|_| scope.spawn(work)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("a case returns its error")).collect()
    });
    // Repeats the failures at the end, below the logs.
    failed.iter().for_each(|why| println!("FAILED {why}"));
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs cases on a new cluster. Returns the failed ones with their errors.
async fn run(group: &Group, cases: &[&Case]) -> Vec<String> {
    let (name, begun) = (group.name, clock::now());
    let fleet = match Fleet::start(group.ground).await {
        Ok(fleet) => fleet,
        Err(error) => {
            let why = format!("{name}: the cluster did not start: {error:#}");
            println!("{why}");
            return vec![why];
        }
    };
    println!("{name}: cluster up in {:.1} s, running {} cases", seconds_since(begun), cases.len());
    let mut failed = Vec::new();
    let mut verdicts = stream::iter(cases)
        .map(async |(name, case)| {
            let begun = clock::now();
            let verdict = case(&fleet).await;
            (name, verdict, seconds_since(begun))
        })
        .buffer_unordered(group.at_once);
    while let Some((name, verdict, seconds)) = verdicts.next().await {
        match verdict {
            Ok(Verdict::Passed) => println!("test {name} ... ok ({seconds:.1} s)"),
            Ok(Verdict::Skipped(why)) => println!("test {name} ... SKIPPED: {why}"),
            Err(error) => {
                println!("test {name} ... FAILED ({seconds:.1} s)\n{error:#}");
                failed.push(format!("{name}: {error:#}"));
            }
        }
    }
    if !failed.is_empty() {
        println!("{}: {} of {} cases failed\n{}", group.name, failed.len(), cases.len(), fleet.logs());
    }
    failed
}

fn seconds_since(begun: Instant) -> f64 {
    (clock::now() - begun).as_secs_f64()
}
