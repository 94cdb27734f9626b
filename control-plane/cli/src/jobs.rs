//! `bulkhead cell jobs` and `bulkhead control-plane jobs`: a row for each job of each node, followed by recent errors.

use super::{output::table, storage::age};
use crate::{CliError, Connection, Output, endpoints::membership};
use bulkhead_api::CellNodeJobs;
use bulkhead_model::{
    Timestamp,
    api::cell::{JobFailure, JobState, JobStatus, NodeJobs},
    text::duration,
};
use futures::future::join_all;
use serde::Serialize;
use std::{net::SocketAddr, time::Duration};

/// The response from one control plane address.
#[derive(Serialize)]
struct ControlPlaneJobs {
    address: SocketAddr,
    jobs: Option<NodeJobs>,
    unreachable: Option<String>,
}

/// Queries every control plane address. Controllers run only on the leader.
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
    Ok(Output::new(listing("control-plane", &known, silent), &nodes))
}

/// The text of `cell jobs`.
pub fn text(cell: &str, nodes: &[CellNodeJobs]) -> String {
    let known: Vec<_> = nodes.iter().filter_map(|node| node.jobs.as_ref()).collect();
    listing(
        cell,
        &known,
        nodes.iter().filter_map(|node| Some(format!("{cell}-{}: {}", node.node, node.unreachable.as_ref()?))),
    )
}

/// `group` is the first part of each node's name: the cell, or `control-plane`.
fn listing(group: &str, nodes: &[&NodeJobs], silent: impl Iterator<Item = String>) -> String {
    let rows = nodes.iter().flat_map(|node| node.jobs.iter().map(|job| row(group, node, job)));
    let mut text = table(["node", "job", "state", "last step", "took", "next", "progress"], rows, "No node responded.");
    let failures = nodes.iter().flat_map(|node| node.jobs.iter().filter_map(|job| failure(group, node, job)));
    let notes: Vec<_> = failures.chain(silent).collect();
    if !notes.is_empty() {
        text.push_str(&format!("\n{}\n", notes.join("\n")));
    }
    text
}

fn row(group: &str, node: &NodeJobs, job: &JobStatus) -> [String; 7] {
    let state = match job.state {
        _ if job.failures > 0 => "FAILING",
        JobState::Working => "running",
        JobState::Waiting => "waiting",
        JobState::Ended => "finished",
    };
    let next = job.next_step.map_or_else(|| "-".to_owned(), |next| until(node.now, next));
    let took = job.last_step_ms.map_or_else(|| "-".to_owned(), |ms| duration(Duration::from_millis(ms)));
    [
        format!("{group}-{}", node.node),
        job.job.clone(),
        state.to_owned(),
        age(node.now, job.last_step),
        took,
        next,
        progress(job),
    ]
}

fn until(now: Timestamp, next: Timestamp) -> String {
    match next.0.saturating_sub(now.0) / 1_000 {
        0 => "now".to_owned(),
        seconds => format!("in {}", duration(Duration::from_secs(seconds))),
    }
}

fn progress(job: &JobStatus) -> String {
    let doing = Some(job.doing.clone()).filter(|doing| !doing.is_empty());
    let counts = job.progress.iter().map(|(of, count)| format!("{of} {count}"));
    doing.into_iter().chain(counts).collect::<Vec<_>>().join(", ")
}

/// The last error of a job, with whether it still fails.
fn failure(group: &str, node: &NodeJobs, job: &JobStatus) -> Option<String> {
    let JobFailure { at, why } = job.last_error.as_ref()?;
    let since = match job.failures {
        0 => "has recovered".to_owned(),
        1 => "has failed".to_owned(),
        failures => format!("has failed {failures} times in a row"),
    };
    Some(format!("{group}-{}: {} {since}; last error {}: {why}", node.node, job.job, age(node.now, Some(*at))))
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
        let known = CellNodeJobs {
            node: NodeId(1),
            jobs: Some(NodeJobs { node: NodeId(1), now, jobs, queues: None }),
            unreachable: None,
        };
        let silent = CellNodeJobs { node: NodeId(2), jobs: None, unreachable: Some("refused".into()) };
        let shown = text("c1", &[known, silent]);
        let lines: Vec<_> = shown.lines().collect();
        assert_eq!(
            lines[1].split_whitespace().collect::<Vec<_>>().join(" "),
            "c1-1 census waiting 5s ago 12ms in 3s copies 7"
        );
        assert!(lines[2].contains("repair") && lines[2].contains("FAILING"), "{shown}");
        assert_eq!(lines[4], "c1-1: repair has failed 3 times in a row; last error 5s ago: the disk is full");
        assert_eq!(lines[5], "c1-2: refused");
    }
}
