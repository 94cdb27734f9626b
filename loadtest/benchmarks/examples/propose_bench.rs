//! Measures the proposals per second of three Raft replicas in one process over loopback:
//! `cargo run --example propose_bench`.
//!
//! 64 proposers send commands of 4 KiB to the leader. Prints the rate, the latency, and how many proposals shared one
//! sync of the Raft log.

#[allow(dead_code, reason = "the tests use more of it")]
#[path = "../../../crates/raft-store/tests/group/cluster.rs"]
mod cluster;

use cluster::{Cluster, deadline, now, put_command};
use std::time::Duration;

const PROPOSERS: usize = 64;
const COMMAND_BYTES: usize = 4 << 10;
const RUN_TIME: Duration = Duration::from_secs(10);

#[tokio::main]
async fn main() {
    let cluster = Cluster::start_three_node_group(64 << 20).await;
    let leader = cluster.leader().await;
    let replica = &cluster.node(leader.0).replica;
    let value = "x".repeat(COMMAND_BYTES);
    let started_at = now();
    let syncs_before = replica.log_sync_count();

    let proposers = (0..PROPOSERS).map(|proposer| {
        let value = &value;
        async move {
            let mut latencies = Vec::new();
            while started_at.elapsed() < RUN_TIME {
                let proposed_at = now();
                let command = put_command(&format!("{proposer}-{}", latencies.len() % 1000), value);
                replica.propose(command, deadline()).await.expect("the proposal is committed");
                latencies.push(proposed_at.elapsed());
            }
            latencies
        }
    });

    let mut latencies: Vec<Duration> = futures::future::join_all(proposers).await.into_iter().flatten().collect();
    latencies.sort();
    let elapsed = started_at.elapsed();
    let syncs = replica.log_sync_count() - syncs_before;
    let percentile = |percent: usize| latencies[(latencies.len() - 1) * percent / 100];
    let proposal_count = u64::try_from(latencies.len()).unwrap_or(u64::MAX);
    println!("{PROPOSERS} proposers of {COMMAND_BYTES} bytes, 3 replicas in this process, {} s", elapsed.as_secs());
    println!("proposals/s      {}", u128::from(proposal_count) * 1000 / elapsed.as_millis());
    println!("p50 / p99        {:?} / {:?}", percentile(50), percentile(99));
    println!("leader's syncs/s {}", u128::from(syncs) * 1000 / elapsed.as_millis());
    println!("proposals/sync   {}", proposal_count / syncs.max(1));
    cluster.stop().await;
}
