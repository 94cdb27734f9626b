//! `bulkhead cell jobs` and `bulkhead control-plane jobs`: a row for each job of each node, then what failed.

use super::{output::table, storage::age};
use crate::{CliError, Connection, Output, endpoints::membership};
use bulkhead_model::{
    Timestamp,
    api::{
        cell::{JobFailure, JobState, JobStatus, NodeJobs},
        control_plane::CellNodeJobs,
    },
};
use futures::future::join_all;
use serde::Serialize;
use std::net::SocketAddr;

/// What one address of the control plane has answered.
#[derive(Serialize)]
struct ControlPlaneJobs {
    address: SocketAddr,
    jobs: Option<NodeJobs>,
    unreachable: Option<String>,
}

/// Asks every address of the connection. Controllers work only on the leader.
pub async fn of_control_plane(api: &Connection) -> Result<Output, CliError> {
    let ask = async |(address, node): (SocketAddr, Connection)| (address, node.call(membership::JOBS).await);
    let mut nodes = Vec::new();
    for (address, answer) in join_all(api.each_node().map(ask)).await {
        let unreachable = answer.as_ref().err().map(ToString::to_string);
        nodes.push(ControlPlaneJobs { address, jobs: answer.ok(), unreachable });
    }
    let known: Vec<_> = nodes.iter().filter_map(|node| node.jobs.as_ref()).collect();
    let silent = nodes.iter().filter_map(|node| Some(format!("{}: {}", node.address, node.unreachable.as_ref()?)));
    if known.is_empty() {
        return Err(CliError::Refused(silent.collect::<Vec<_>>().join("\n")));
    }
    Ok(Output::new(listing(&known, silent), &nodes))
}

/// The text of `cell jobs`.
pub fn text(nodes: &[CellNodeJobs]) -> String {
    let known: Vec<_> = nodes.iter().filter_map(|node| node.jobs.as_ref()).collect();
    listing(&known, nodes.iter().filter_map(|node| Some(format!("node {}: {}", node.node, node.unreachable.as_ref()?))))
}

fn listing(nodes: &[&NodeJobs], silent: impl Iterator<Item = String>) -> String {
    let rows = nodes.iter().flat_map(|node| node.jobs.iter().map(|job| row(node, job)));
    let mut text =
        table(["node", "job", "state", "last step", "took", "next", "progress"], rows, "No node has answered.");
    let failures = nodes.iter().flat_map(|node| node.jobs.iter().filter_map(|job| failure(node, job)));
    let notes: Vec<_> = failures.chain(silent).collect();
    if !notes.is_empty() {
        text.push_str(&format!("\n{}\n", notes.join("\n")));
    }
    text
}

fn row(node: &NodeJobs, job: &JobStatus) -> [String; 7] {
    let state = match job.state {
        _ if job.failures > 0 => "FAILS",
        JobState::Working => "works",
        JobState::Waiting => "waits",
        JobState::Ended => "ended",
    };
    let next = job.next_step.map_or_else(|| "-".to_owned(), |next| until(node.now, next));
    let took = job.last_step_ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms"));
    [node.node.to_string(), job.job.clone(), state.to_owned(), age(node.now, job.last_step), took, next, progress(job)]
}

fn until(now: Timestamp, next: Timestamp) -> String {
    match next.0.saturating_sub(now.0) / 1_000 {
        0 => "now".to_owned(),
        seconds @ 1..120 => format!("in {seconds} s"),
        seconds => format!("in {} min", seconds / 60),
    }
}

fn progress(job: &JobStatus) -> String {
    let doing = Some(job.doing.clone()).filter(|doing| !doing.is_empty());
    let counts = job.progress.iter().map(|(of, count)| format!("{of} {count}"));
    doing.into_iter().chain(counts).collect::<Vec<_>>().join(", ")
}

/// The last error of a job, with whether it still fails.
fn failure(node: &NodeJobs, job: &JobStatus) -> Option<String> {
    let JobFailure { at, why } = job.last_error.as_ref()?;
    let since = match job.failures {
        0 => "failed once, and has worked since".to_owned(),
        failures => format!("has failed {failures} times in a row"),
    };
    Some(format!("node {}: {} {since}; last {}: {why}", node.node, job.job, age(node.now, Some(*at))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::NodeId;

    #[test]
    fn a_job_that_fails_stands_out_with_its_error_and_so_does_a_silent_node() {
        let now = Timestamp(1_800_000_000_000);
        let ago = |seconds: u64| Timestamp(now.0 - seconds * 1_000);
        let job = |job: &str, failures, last_error| JobStatus {
            job: job.into(),
            state: JobState::Waiting,
            doing: String::new(),
            progress: [("copies".to_owned(), 7)].into(),
            last_step: Some(ago(5)),
            last_step_ms: Some(12),
            next_step: Some(Timestamp(now.0 + 3_000)),
            failures,
            last_error,
        };
        let error = Some(JobFailure { at: ago(5), why: "the disk is full".into() });
        let jobs = vec![job("census", 0, None), job("repair", 3, error)];
        let known =
            CellNodeJobs { node: NodeId(1), jobs: Some(NodeJobs { node: NodeId(1), now, jobs }), unreachable: None };
        let silent = CellNodeJobs { node: NodeId(2), jobs: None, unreachable: Some("refused".into()) };
        let shown = text(&[known, silent]);
        let lines: Vec<_> = shown.lines().collect();
        assert_eq!(
            lines[1].split_whitespace().collect::<Vec<_>>().join(" "),
            "1 census waits 5 s ago 12 ms in 3 s copies 7"
        );
        assert!(lines[2].contains("repair") && lines[2].contains("FAILS"), "{shown}");
        assert_eq!(lines[4], "node 1: repair has failed 3 times in a row; last 5 s ago: the disk is full");
        assert_eq!(lines[5], "node 2: refused");
    }
}
