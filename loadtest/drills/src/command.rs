//! The complete command line of `bulkhead-loadtest`. It includes the certification commands, so that `--help` lists all
//! commands.

use crate::scenario::{
    bench, bigobject, chaos, coding, compare, corrupt, crash, deleted_keys, disks, events, fault_rounds, fill,
    graynode, growth, listing, load, moves, neighbours, null, overload, overwrites, partition, powercut, racers,
    reclaim, rejection, rewind, runbooks, sickcell, slow_transfers, slowclients, small_machine, soak, standalone, warp,
    wipe,
};
use bulkhead_loadtest::program;
use clap::{Parser, Subcommand};
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};

/// Run load tests, fault tests and benchmarks against Bulkhead.
#[derive(Debug, Parser)]
#[command(name = "bulkhead-loadtest", version)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

/// All commands.
#[derive(Debug, Subcommand)]
enum Command {
    /// Measure PUT and GET throughput and latency
    ///
    /// Sends requests both through the router and directly to a node.
    Bench(bench::BenchOptions),
    /// Kill servers under load and verify every object
    ///
    /// Kills cell nodes, the router and the control plane.
    Chaos(chaos::ChaosOptions),
    /// Test health checks and runbooks against common faults
    ///
    /// Checks that `bulkhead health` reports each fault promptly and that its runbook fixes it.
    Runbooks(runbooks::RunbooksOptions),
    /// Crash nodes and verify every object
    ///
    /// Crashes happen both at random times and at predefined points in the code.
    Crash(fault_rounds::RoundOptions),
    /// Partition the network and verify every object (requires root)
    ///
    /// Includes links that fail in only one direction.
    Partition(fault_rounds::RoundOptions),
    /// Simulate power failures and verify every object
    ///
    /// Data that was not synced to disk is lost or partially written.
    Powercut(powercut::Options),
    /// Crash a standalone server and verify every object
    ///
    /// Starts temporary servers, and kills them or cuts their power under load and while they start.
    Standalone(standalone::StandaloneOptions),
    /// Corrupt a node's files and check that they are repaired
    ///
    /// Flips bits while another node is down. Every object must remain readable.
    Corrupt(corrupt::CorruptOptions),
    /// Wipe and replace a node under load
    ///
    /// Measures the effect on clients.
    Wipe(wipe::WipeOptions),
    /// Measure throughput and repair with several disks per node
    ///
    /// Starts temporary fleets with throttled disks. Compares one disk with six, then hangs and loses a disk under
    /// load.
    Disks(disks::Options),
    /// Measure the disk space, read rate and cost of erasure coding
    ///
    /// Starts two temporary fleets, and compares coded data with replicated data, also with an AZ down.
    Coding(coding::Options),
    /// Move accounts between cells under load
    ///
    /// Also crashes servers during moves, undoes a move, drains a cell, and verifies every object.
    Moves(moves::Options),
    /// Check that every upload has its event despite crashes and a move
    ///
    /// Kills nodes, routers and consumers during the uploads. Also checks that every event has its object.
    Events(events::faults::Options),
    /// Print and delete the events in a queue; started by `events`
    #[command(hide = true)]
    EventsConsumer(events::consumer::Options),
    /// Measure the cost of notifications and the performance of queues
    EventsBench(events::bench::Options),
    /// Fill a cell to its capacity and disk limits
    ///
    /// The cell must reject writes with clear errors and recover on its own.
    Fill(fill::FillOptions),
    /// Check that deleting objects frees disk space
    ///
    /// Deletes most objects and verifies the rest.
    Reclaim(reclaim::ReclaimOptions),
    /// Damage an account, rewind it and verify every object
    ///
    /// Overwrites or deletes 30% of the objects before the rewind.
    Rewind(rewind::RewindOptions),
    /// Check that exactly one concurrent conditional write succeeds
    Racers(racers::RacersOptions),
    /// Run a workload at a fixed request rate
    ///
    /// The load is open-loop: latency is measured from the time each request was scheduled.
    Load(load::LoadOptions),
    /// Run a no-op server to measure the load generator's own limit
    Null(null::NullServerOptions),
    /// Measure server memory while transferring one large object
    Bigobject(bigobject::BigObjectOptions),
    /// Measure how a noisy account affects other accounts
    Neighbours(neighbours::NeighboursOptions),
    /// Overload a cell and measure goodput, latency and recovery
    Overload(overload::OverloadOptions),
    /// Compare the CPU cost of rejecting and serving a request
    Refusal(rejection::RejectionOptions),
    /// Measure how a failing cell affects another cell
    ///
    /// The failing cell stops, hangs and returns invalid responses.
    Sickcell(sickcell::SickCellOptions),
    /// Measure how a paused or slow node affects clients
    Graynode(graynode::GrayNodeOptions),
    /// Measure how thousands of slow clients affect other clients
    Slowclients(slowclients::SlowClientsOptions),
    /// Overwrite objects on nearly full disks (requires root)
    ///
    /// Fails if an upload is refused, or if the last quarter of the run has less than a third of the rate of the first
    /// twentieth. Then verifies every object.
    Overwrites(overwrites::Options),
    /// Run thousands of slow transfers under a memory cap (requires root)
    ///
    /// Starts a temporary standalone server. Fails if a transfer fails, or another client's GETs become slow.
    SlowTransfers(slow_transfers::Options),
    /// Offer a server more than fits under its memory cap (requires root)
    ///
    /// Starts a temporary standalone server. Fails if it is killed, or an upload fails despite retries.
    MemoryCap(small_machine::MemoryCapOptions),
    /// Measure the resident memory of an idle standalone server
    IdleMemory(small_machine::IdleMemoryOptions),
    /// Run mixed work for hours on nearly full disks (requires root)
    ///
    /// Includes overwrites, events, lifecycle rules, backups and restarts, and verifies every object. Fails unless
    /// memory, descriptors, disk use and latency are level in the second half.
    Soak(soak::Options),
    /// Compare the performance of two S3 services
    ///
    /// Runs the same workload on each service alternately, and reports throughput, latency, CPU time and disk flushes.
    /// Each round measures the sides in the order A, B, B, A.
    Compare(Box<compare::CompareOptions>),
    /// Measure the performance of one S3 service
    ///
    /// Runs the workloads of `compare`. Fails if a request fails or is refused.
    Measure(Box<compare::measure::MeasureOptions>),
    /// Measure how a busy account affects a quiet account on any S3 service
    ///
    /// The quiet account sends 100 mixed requests of 64 KiB per second. Each round measures each account alone, and
    /// both together. Fails if a request fails or is refused.
    Fairness(Box<compare::fairness::FairnessOptions>),
    /// Run a closed-loop workload equivalent to MinIO's `warp mixed`
    Warp(warp::WarpOptions),
    #[command(flatten)]
    Certification(bulkhead_loadtest::command::Command),
    /// Measure the cost of listing a large bucket
    ///
    /// Lists with and without a delimiter, and counts the index entries that the cell reads.
    Listing(listing::ListingOptions),
    /// Check that deleted keys do not slow down listings
    ///
    /// Deletes many keys in front of a page of live keys. Fails if listing that page then takes more than twice as
    /// long as in a bucket that never had them.
    DeletedKeys(deleted_keys::DeletedKeysOptions),
    /// Measure performance and memory use as a bucket grows
    Growth(growth::GrowthOptions),
}

/// Runs the program with the arguments of this process.
pub fn main() -> ExitCode {
    program::run_to_exit_code(Box::pin(run_until_signal(Arguments::parse().command)))
}

async fn run_until_signal(command: Command) -> anyhow::Result<()> {
    // `certify` handles an interrupt itself, because it first cleans up the cell.
    if matches!(command, Command::Certification(_)) {
        return execute(command).await;
    }

    let mut terminated = signal(SignalKind::terminate())?;
    // Dropping the scenario stops the processes that it started, and unmounts its volumes.
    tokio::select! {
        result = execute(command) => result,
        _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted"),
        _ = terminated.recv() => anyhow::bail!("terminated"),
    }
}

async fn execute(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Bench(options) => bench::run(&options).await,
        Command::Chaos(options) => chaos::run(&options).await,
        Command::Runbooks(options) => runbooks::run(&options).await,
        Command::Crash(options) => crash::run(&options).await,
        Command::Partition(options) => partition::run(&options).await,
        Command::Powercut(options) => powercut::run(&options).await,
        Command::Standalone(options) => standalone::run(&options).await,
        Command::Corrupt(options) => corrupt::run(&options).await,
        Command::Wipe(options) => wipe::run(&options).await,
        Command::Disks(options) => disks::run(&options).await,
        Command::Coding(options) => coding::run(&options).await,
        Command::Moves(options) => moves::run(&options).await,
        Command::Events(options) => events::faults::run(&options).await,
        Command::EventsConsumer(options) => events::consumer::run(&options).await,
        Command::EventsBench(options) => events::bench::run(&options).await,
        Command::Fill(options) => fill::run(&options).await,
        Command::Rewind(options) => rewind::run(&options).await,
        Command::Reclaim(options) => reclaim::run(&options).await,
        Command::Racers(options) => racers::run(&options).await,
        Command::Bigobject(options) => bigobject::run(&options).await,
        Command::Load(options) => load::run(&options).await,
        Command::Null(options) => null::run(&options).await,
        Command::Neighbours(options) => neighbours::run(&options).await,
        Command::Overload(options) => overload::run(&options).await,
        Command::Refusal(options) => rejection::run(&options).await,
        Command::Sickcell(options) => sickcell::run(&options).await,
        Command::Graynode(options) => graynode::run(&options).await,
        Command::Slowclients(options) => slowclients::run(&options).await,
        Command::Overwrites(options) => overwrites::run(&options).await,
        Command::SlowTransfers(options) => slow_transfers::run(&options).await,
        Command::MemoryCap(options) => small_machine::exceed_memory_cap(&options).await,
        Command::IdleMemory(options) => small_machine::measure_idle_memory(&options).await,
        Command::Soak(options) => soak::run(&options).await,
        Command::Compare(options) => compare::run(&options).await,
        Command::Measure(options) => compare::measure::run(&options).await,
        Command::Fairness(options) => compare::fairness::run(&options).await,
        Command::Warp(options) => warp::run(&options).await,
        Command::Certification(command) => command.run().await,
        Command::Listing(options) => listing::run(&options).await,
        Command::DeletedKeys(options) => deleted_keys::run(&options).await,
        Command::Growth(options) => growth::run(&options).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn argument_names_are_unique_in_every_command() {
        Arguments::command().debug_assert();
    }
}
