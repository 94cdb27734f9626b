//! Measures the proposals per second of three Raft replicas in one process over loopback:
//! `cargo run --example propose_bench`.
//!
//! 64 proposers send commands of 4 KiB to the leader. Prints the rate, the latency, and how many proposals shared one
//! sync of the Raft log.

#[allow(dead_code, reason = "the tests use more of it")]
#[path = "../../../crates/raft-store/tests/group/cluster.rs"]
mod cluster;

use bulkhead_loadtest::closed_loop::{LoadWorker, OperationResult, RunTiming, run_closed_loop};
use bulkhead_raft_store::Replica;
use cluster::{Cluster, deadline, put_command};
use std::time::Duration;

const PROPOSERS: usize = 64;
const COMMAND_BYTES: usize = 4 << 10;
const RUN_TIME: Duration = Duration::from_secs(10);

struct Proposer {
    replica: Replica,
    number: usize,
    proposal_count: u64,
}

impl LoadWorker for Proposer {
    async fn run_operation(&mut self) -> OperationResult {
        self.proposal_count += 1;
        let key = format!("{}-{}", self.number, self.proposal_count % 1000);
        let command = put_command(&key, &"x".repeat(COMMAND_BYTES));
        self.replica.propose(command, deadline()).await.expect("the proposal is committed");
        OperationResult { bytes: COMMAND_BYTES as u64, error: None }
    }
}

#[tokio::main]
async fn main() {
    let cluster = Cluster::start_three_node_group(64 << 20).await;
    let leader = cluster.leader().await;
    let replica = &cluster.node(leader.0).replica;
    let proposers = (0..PROPOSERS).map(|number| Proposer { replica: replica.clone(), number, proposal_count: 0 });
    let timing = RunTiming { ramp_up: Duration::ZERO, measuring_window: RUN_TIME };

    let mut sync_counts = Vec::new();
    let stats = run_closed_loop(proposers.collect(), timing, || sync_counts.push(replica.log_sync_count())).await;
    let syncs = sync_counts[1] - sync_counts[0];

    println!("{PROPOSERS} proposers of {COMMAND_BYTES} bytes, 3 replicas in this process, {} s", RUN_TIME.as_secs());
    println!("proposals/s      {:.0}", stats.per_second());
    println!("p50 / p99        {}ms / {}ms", stats.latency.quantile_ms(0.5), stats.latency.quantile_ms(0.99));
    println!("leader's syncs/s {}", syncs / RUN_TIME.as_secs());
    println!("proposals/sync   {}", stats.successful_operations / syncs.max(1));
    cluster.stop().await;
}
