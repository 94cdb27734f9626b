//! The commands of the command line.

use crate::{
    certify, compare,
    scenario::{
        bench, bigobject, certificates, chaos, corrupt, crash, fill, graynode, growth, listing, load, moves,
        neighbours, null, overload, partition, powercut, racers, reclaim, refusal, rewind, rounds, runbooks, sickcell,
        slowclients, warp, wipe,
    },
};
use clap::{Parser, Subcommand};
use futures::{FutureExt as _, future::LocalBoxFuture};

/// Load tests, fault tests and benchmarks for Bulkhead, through its public interfaces only.
#[derive(Debug, Parser)]
#[command(name = "bulkhead-loadtest", version, about)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Command,
}

/// All commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Measure throughput and latency of PUT and GET, through the router and straight to a node
    Bench(bench::Bench),
    /// Kill nodes, router and control plane under load, and verify every object
    #[command(alias = "drill")]
    Chaos(chaos::Chaos),
    /// Make the faults that operators meet; `bulkhead health` must name each soon, and its runbook must end it
    Runbooks(runbooks::Runbooks),
    /// Kill nodes at random moments and at named points of their code, and verify every object
    Crash(rounds::Options),
    /// Cut links between nodes, also in one direction, and verify every object (needs root)
    Partition(rounds::Options),
    /// Cut the power of nodes, so that unsynced data is lost or torn, and verify every object
    Powercut(rounds::Options),
    /// Flip bits in a node's files while another node is down; every object must read back, and the damage must be repaired
    Corrupt(corrupt::Corrupt),
    /// Remove a node's data under load, replace the node, and measure what clients notice
    Wipe(wipe::Wipe),
    /// Move an account between cells under load and with crashes, undo a move, drain a cell, and verify every object
    Moves(moves::Options),
    /// Fill a cell to its declared maxima and its disks to their reserve; refusals must be clear, and the cell must recover by itself
    Fill(fill::Fill),
    /// Delete most objects; the space must be freed and the remaining objects must be intact
    Reclaim(reclaim::Reclaim),
    /// Overwrite and delete three objects in ten, take the account back to the moment before, and verify every object
    #[command(alias = "restore")]
    Rewind(rewind::Rewind),
    /// Let many clients write one key under a condition; exactly one may succeed
    Racers(racers::Racers),
    /// Run a workload in an open loop; latency counts from when each request was due
    Load(load::Load),
    /// Run a server that only answers, to find the load test's own limit
    Null(null::Null),
    /// Upload and download one large object, and measure the servers' memory
    Bigobject(bigobject::BigObject),
    /// Let one account exceed its limit tenfold, and measure how its neighbours are affected
    Neighbours(neighbours::Neighbours),
    /// Offer more load than a cell can serve, and measure goodput, latency and recovery
    Overload(overload::Overload),
    /// Measure the CPU time of refusing a request and of serving it
    Refusal(refusal::Refusal),
    /// Stop, hang and garble one cell, and measure how tenants of another cell are affected
    Sickcell(sickcell::SickCell),
    /// Pause one node, then slow it down, and measure what its clients see
    Graynode(graynode::GrayNode),
    /// Connect thousands of clients that send or read too slowly, and measure how others are affected
    Slowclients(slowclients::SlowClients),
    /// Run the same work on two S3 services alternately, and compare throughput, latency, CPU and flushes
    Compare(Box<compare::Compare>),
    /// Run the closed loop of MinIO's `warp mixed`
    Warp(warp::Warp),
    /// Test whether a cell does what its blueprint declares; writes a signed certificate and a report
    Certify(Box<certify::Certify>),
    /// Verify a certificate
    Verify(certificates::Verify),
    /// Compare two certificates; fails if a figure lies outside the band
    Diff(certificates::Diff),
    /// Make an HTML report from results
    Report(certificates::MakeReport),
    /// List many keys with and without a delimiter, and count the index entries that the cell reads
    Listing(listing::Listing),
    /// Fill a bucket in steps, and measure PUT, GET, LIST and memory at each number of objects
    Growth(growth::Growth),
}

/// Runs one command.
///
/// # Errors
/// When it cannot run, or its test fails.
pub fn run(command: Command) -> LocalBoxFuture<'static, anyhow::Result<()>> {
    // Boxed, so that the future is compiled once here and not again in each caller.
    execute(command).boxed_local()
}

async fn execute(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Bench(bench) => bench::run(&bench).await,
        Command::Chaos(options) => chaos::run(&options).await,
        Command::Runbooks(options) => runbooks::run(&options).await,
        Command::Crash(options) => crash::run(&options).await,
        Command::Partition(options) => partition::run(&options).await,
        Command::Powercut(options) => powercut::run(&options).await,
        Command::Corrupt(options) => corrupt::run(&options).await,
        Command::Wipe(options) => wipe::run(&options).await,
        Command::Moves(options) => moves::run(&options).await,
        Command::Fill(options) => fill::run(&options).await,
        Command::Rewind(options) => rewind::run(&options).await,
        Command::Reclaim(options) => reclaim::run(&options).await,
        Command::Racers(racers) => racers::run(&racers).await,
        Command::Bigobject(big) => bigobject::run(&big).await,
        Command::Load(load) => load::run(&load).await,
        Command::Null(null) => null::run(&null).await,
        Command::Neighbours(neighbours) => neighbours::run(&neighbours).await,
        Command::Overload(overload) => overload::run(&overload).await,
        Command::Refusal(refusal) => refusal::run(&refusal).await,
        Command::Sickcell(sick) => sickcell::run(&sick).await,
        Command::Graynode(gray) => graynode::run(&gray).await,
        Command::Slowclients(slow) => slowclients::run(&slow).await,
        Command::Compare(compare) => compare::run(&compare).await,
        Command::Warp(warp) => warp::run(&warp).await,
        Command::Certify(certify) => certify::run(&certify).await,
        Command::Verify(verify) => certificates::verify(&verify),
        Command::Diff(diff) => certificates::diff(&diff),
        Command::Report(make) => certificates::report(&make),
        Command::Listing(listing) => listing::run(&listing).await,
        Command::Growth(growth) => growth::run(&growth).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn no_command_has_two_arguments_of_one_name() {
        Arguments::command().debug_assert();
    }
}
