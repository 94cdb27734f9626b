//! `bulkhead cell jobs` and `bulkhead control-plane jobs`: list the background jobs of each node, followed by their
//! recent errors.

use super::{cell_storage::format_age, output::render_table};
use crate::{CliError, Connection, Output, endpoints::membership};
use bulkhead_api::CellNodeJobs;
use bulkhead_model::{
    Timestamp,
    api::cell::{JobFailure, JobState, JobStatus, NodeJobs},
    text::format_duration,
};
use futures::future::join_all;
use serde::Serialize;
use std::{net::SocketAddr, time::Duration};

/// The jobs of the control plane node at one address, or the reason that it could not be reached.
#[derive(Serialize)]
struct ControlPlaneJobs {
    address: SocketAddr,
    jobs: Option<NodeJobs>,
    #[serde(rename = "unreachable")]
    unreachable_reason: Option<String>,
}

/// Lists the jobs of every control plane node. Each node is queried directly, because some jobs run on every node and
/// others only on the leader.
pub async fn list_control_plane_jobs(api: &Connection) -> Result<Output, CliError> {
    let fetch_jobs = async |(address, node): (SocketAddr, Connection)| (address, node.call(membership::JOBS).await);
    let mut nodes = Vec::new();
    for (address, response) in join_all(api.per_node_connections().map(fetch_jobs)).await {
        let unreachable_reason = response.as_ref().err().map(ToString::to_string);
        nodes.push(ControlPlaneJobs { address, jobs: response.ok(), unreachable_reason });
    }

    let responsive_nodes: Vec<_> = nodes.iter().filter_map(|node| node.jobs.as_ref()).collect();
    let unreachable_messages =
        nodes.iter().filter_map(|node| Some(format!("{}: {}", node.address, node.unreachable_reason.as_ref()?)));
    if responsive_nodes.is_empty() {
        return Err(CliError::Failed(unreachable_messages.collect::<Vec<_>>().join("\n")));
    }
    Ok(Output::new(format_jobs("control-plane", &responsive_nodes, unreachable_messages), &nodes))
}

/// Formats the output of `cell jobs`.
pub fn format_cell_jobs(cell: &str, nodes: &[CellNodeJobs]) -> String {
    let responsive_nodes: Vec<_> = nodes.iter().filter_map(|node| node.jobs.as_ref()).collect();
    format_jobs(
        cell,
        &responsive_nodes,
        nodes.iter().filter_map(|node| Some(format!("{cell}-{}: {}", node.node, node.unreachable_reason.as_ref()?))),
    )
}

/// Formats the job table and the errors. `node_name_prefix` is the cell's name, or `control-plane`.
fn format_jobs(
    node_name_prefix: &str,
    nodes: &[&NodeJobs],
    unreachable_messages: impl Iterator<Item = String>,
) -> String {
    let rows = nodes.iter().flat_map(|node| node.jobs.iter().map(|job| job_row(node_name_prefix, node, job)));
    let mut text =
        render_table(["node", "job", "state", "last step", "took", "next", "progress"], rows, "No node responded.");
    let failures =
        nodes.iter().flat_map(|node| node.jobs.iter().filter_map(|job| describe_failure(node_name_prefix, node, job)));
    let error_lines: Vec<_> = failures.chain(unreachable_messages).collect();
    if !error_lines.is_empty() {
        text.push_str(&format!("\n{}\n", error_lines.join("\n")));
    }
    text
}

fn job_row(node_name_prefix: &str, node: &NodeJobs, job: &JobStatus) -> [String; 7] {
    let state = match job.state {
        _ if job.consecutive_failures > 0 => "FAILING",
        JobState::Working => "running",
        JobState::Waiting => "waiting",
        JobState::Ended => "finished",
    };

    let next_step_text =
        job.next_step_at.map_or_else(|| "-".to_owned(), |next_step_at| time_until(node.now, next_step_at));
    let last_step_duration =
        job.last_step_ms.map_or_else(|| "-".to_owned(), |ms| format_duration(Duration::from_millis(ms)));
    [
        format!("{node_name_prefix}-{}", node.node),
        job.job.clone(),
        state.to_owned(),
        format_age(node.now, job.last_step_at),
        last_step_duration,
        next_step_text,
        format_progress(job),
    ]
}

fn time_until(now: Timestamp, next: Timestamp) -> String {
    match next.0.saturating_sub(now.0) / 1_000 {
        0 => "now".to_owned(),
        seconds => format!("in {}", format_duration(Duration::from_secs(seconds))),
    }
}

fn format_progress(job: &JobStatus) -> String {
    let activity = Some(job.activity.clone()).filter(|activity| !activity.is_empty());
    let counts = job.progress.iter().map(|(name, count)| format!("{name} {count}"));
    activity.into_iter().chain(counts).collect::<Vec<_>>().join(", ")
}

/// Describes the last error of a job, and whether the job is still failing.
fn describe_failure(node_name_prefix: &str, node: &NodeJobs, job: &JobStatus) -> Option<String> {
    let JobFailure { at, reason } = job.last_error.as_ref()?;
    let status = match job.consecutive_failures {
        0 => "has recovered".to_owned(),
        1 => "has failed".to_owned(),
        failures => format!("has failed {failures} times in a row"),
    };

    Some(format!(
        "{node_name_prefix}-{}: {} {status}; last error {}: {reason}",
        node.node,
        job.job,
        format_age(node.now, Some(*at))
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::NodeId;

    #[test]
    fn output_reports_failing_job_and_unreachable_node() {
        let now = Timestamp(1_800_000_000_000);
        let ago = |seconds: u64| Timestamp(now.0 - seconds * 1_000);
        let job = |job: &str, failures, last_error| JobStatus {
            job: job.into(),
            state: JobState::Waiting,
            activity: String::new(),
            progress: [("copies".to_owned(), 7)].into(),
            last_step_at: Some(ago(5)),
            last_step_ms: Some(12),
            next_step_at: Some(Timestamp(now.0 + 3_000)),
            consecutive_failures: failures,
            last_error,
        };

        let error = Some(JobFailure { at: ago(5), reason: "the disk is full".into() });
        let jobs = vec![job("census", 0, None), job("repair", 3, error)];
        let responsive_node = CellNodeJobs {
            node: NodeId(1),
            jobs: Some(NodeJobs { node: NodeId(1), now, jobs, queues: None }),
            unreachable_reason: None,
        };

        let unreachable_node = CellNodeJobs { node: NodeId(2), jobs: None, unreachable_reason: Some("refused".into()) };
        let output = format_cell_jobs("c1", &[responsive_node, unreachable_node]);
        let lines: Vec<_> = output.lines().collect();
        assert_eq!(
            lines[1].split_whitespace().collect::<Vec<_>>().join(" "),
            "c1-1 census waiting 5s ago 12ms in 3s copies 7"
        );

        assert!(lines[2].contains("repair") && lines[2].contains("FAILING"), "{output}");
        assert_eq!(lines[4], "c1-1: repair has failed 3 times in a row; last error 5s ago: the disk is full");
        assert_eq!(lines[5], "c1-2: refused");
    }
}
