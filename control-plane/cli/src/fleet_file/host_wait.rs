//! Stores the hosts' configuration, and waits until their processes run with it.

use crate::{
    CliError, Connection,
    endpoints::{
        host_config::{self, SetHostConfig},
        hosts,
    },
    progress::{Progress, ProgressAmount},
};
use bulkhead_hosting::protocol::{Host, HostState};
use bulkhead_model::{Timestamp, text::format_duration};
use bulkhead_service::env::Clock;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESTART_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// A host is skipped after this many polls without a report. A control plane node that has just restarted has no
/// reports yet, and an agent sends none while it stops a process.
const SILENT_POLLS_MAX: u32 = 45;
/// A new error that a host reports for this many polls is attributed to the configuration.
const FAILING_POLLS_MAX: u32 = 30;

/// Stores the configuration and waits for the hosts. Returns warnings.
pub async fn configure(api: &Connection, request: &SetHostConfig) -> Result<Vec<String>, CliError> {
    let earlier_problems = problems(&api.call(hosts::LIST).await?);
    let summary = api.call_with_body(host_config::SET, request).await?;
    wait(api, summary.changed_at, earlier_problems).await
}

/// Waits for the hosts if any of them does not run the stored configuration yet. Returns warnings.
pub async fn resume(api: &Connection, changed_at: Option<Timestamp>) -> Result<Vec<String>, CliError> {
    let all_hosts = api.call(hosts::LIST).await?;
    if all_hosts.iter().any(|host| is_outdated(host, changed_at)) {
        return wait(api, changed_at, problems(&all_hosts)).await;
    }
    Ok(warnings(&all_hosts))
}

async fn wait(
    api: &Connection,
    changed_at: Option<Timestamp>,
    earlier_problems: BTreeSet<String>,
) -> Result<Vec<String>, CliError> {
    let clock = Clock::system();
    let deadline = clock.now() + RESTART_TIMEOUT;
    let mut progress = Progress::start();
    let mut silent_polls = BTreeMap::new();
    let mut failing_polls = 0;

    loop {
        let response = api.call(hosts::LIST).await;
        let status = match response {
            // The control plane's nodes may be restarting.
            Err(error) => error.to_string().lines().next().unwrap_or_default().to_owned(),
            Ok(all_hosts) => {
                let pending = pending_hosts(&all_hosts, changed_at, &mut silent_polls);
                let new_problems: Vec<String> = problems(&all_hosts).difference(&earlier_problems).cloned().collect();
                if pending.is_empty() && new_problems.is_empty() {
                    return Ok(warnings(&all_hosts));
                }

                failing_polls = if new_problems.is_empty() { 0 } else { failing_polls + 1 };
                if failing_polls > FAILING_POLLS_MAX {
                    return Err(CliError::Failed(format!(
                        "the configuration is stored, but some hosts cannot use it: {}. Correct the file and apply it \
                         again",
                        new_problems.join("; ")
                    )));
                }
                [pending, new_problems].concat().join(", ")
            }
        };

        if clock.now() >= deadline {
            return Err(CliError::Failed(format!(
                "the configuration is stored, but these hosts do not run it after {}: {status}. See `bulkhead health`",
                format_duration(RESTART_TIMEOUT)
            )));
        }

        progress.update(&format!("Waiting for hosts to restart: {status}"), ProgressAmount::Unknown);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Describes the hosts that must still be waited for.
fn pending_hosts(
    all_hosts: &[Host],
    changed_at: Option<Timestamp>,
    silent_polls: &mut BTreeMap<String, u32>,
) -> Vec<String> {
    let mut pending = Vec::new();
    for host in all_hosts {
        let polls = silent_polls.entry(host.name.to_string()).or_default();
        *polls = if host.report.is_none() { *polls + 1 } else { 0 };

        let is_restarting = is_configurable(host) && host.state != HostState::Serving;
        if is_outdated(host, changed_at) || is_restarting || (1..=SILENT_POLLS_MAX).contains(&*polls) {
            let blocker = host.blockers.first().map(|blocker| format!(" ({blocker})")).unwrap_or_default();
            pending.push(format!("{}{blocker}", host.name));
        }
    }
    pending
}

fn is_configurable(host: &Host) -> bool {
    host.report.is_some() && host.state != HostState::Drained
}

fn is_outdated(host: &Host, changed_at: Option<Timestamp>) -> bool {
    is_configurable(host)
        && host.report.as_ref().is_some_and(|report| {
            report.config_changed_at < changed_at || report.processes.iter().any(|process| process.is_outdated)
        })
}

fn problems(all_hosts: &[Host]) -> BTreeSet<String> {
    let mut problems = BTreeSet::new();
    for host in all_hosts {
        let reported = host.report.iter().flat_map(|report| &report.errors);
        problems.extend(reported.map(|problem| format!("host {}: {problem}", host.name)));
    }
    problems
}

/// Describes the hosts that do not run the shared configuration as it is.
pub fn warnings(all_hosts: &[Host]) -> Vec<String> {
    let warning = |host: &Host| {
        let local_files: Vec<String> =
            host.report.iter().flat_map(|report| report.override_digests.keys().cloned()).collect();
        let text: String = if !is_configurable(host) {
            "is drained or not reporting. It gets the configuration when it is back.".into()
        } else if !local_files.is_empty() {
            format!("has its own {} in /etc/bulkhead/host.d, which takes precedence.", local_files.join(" and "))
        } else {
            return None;
        };
        Some(format!("host {} {text}", host.name))
    };

    all_hosts.iter().filter_map(warning).chain(problems(all_hosts)).collect()
}
