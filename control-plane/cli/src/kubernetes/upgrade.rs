//! Carries out a `helm upgrade`. The StatefulSets never replace their pods themselves, because each would do so without
//! regard to the others.
//!
//! Outdated pods are drained and evicted one at a time. That upgrades only the agents, because the servers run builds
//! from their volumes. Once every pod has the new image, an ordinary rollout upgrades the servers.

use super::{
    Pod,
    api::{APPS, CORE},
    settings::Settings,
    state::{DRAINED_POD_KEY, ReleaseState},
};
use crate::{
    CliError, Connection, WaitOption,
    endpoints::{
        hosts,
        rollouts::{self, RolloutStatus},
    },
    rollout,
};
use bulkhead_api::rollout::{BuildRollout, RolloutCriteria, RolloutState};
use bulkhead_hosting::{
    error::io_error_at,
    protocol::{Host, HostState},
};
use bulkhead_model::HostName;
use bulkhead_service::build;
use http::Method;
use serde_json::{Value, json};
use std::{collections::BTreeMap, path::Path};

#[derive(Debug, Clone)]
struct HostPod {
    host: HostName,
    uid: String,
    is_outdated: bool,
    is_ready: bool,
    is_terminating: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Evict(usize),
    Drain(usize),
    Wait(String),
    /// Every pod matches its StatefulSet, and every host is serving.
    Done,
}

fn next_step(pods: &[HostPod], host_states: &BTreeMap<HostName, HostState>) -> Step {
    // Evicting these takes nothing away. It also lets an upgrade repair a pod that cannot start.
    let has_stopped = |pod: &HostPod| match host_states.get(&pod.host) {
        Some(HostState::Drained) => true,
        None | Some(HostState::Unreachable) => !pod.is_ready,
        Some(_) => false,
    };
    if let Some(index) = pods.iter().position(|pod| pod.is_outdated && !pod.is_terminating && has_stopped(pod)) {
        return Step::Evict(index);
    }

    let is_in_service = |host: &HostName, state: &HostState| {
        *state == HostState::Serving && pods.iter().any(|pod| pod.host == *host && pod.is_ready && !pod.is_terminating)
    };
    if let Some((host, _)) = host_states.iter().find(|(host, state)| !is_in_service(host, state)) {
        return Step::Wait(format!("Waiting until host {host} is in service; see `bulkhead host list`."));
    }

    let outdated_pod = pods.iter().position(|pod| pod.is_outdated && host_states.contains_key(&pod.host));
    outdated_pod.map_or(Step::Done, Step::Drain)
}

pub async fn advance(pod: &Pod) -> Result<String, CliError> {
    let api = pod.options.connect()?;
    let status = api.call(rollouts::STATUS).await?;
    let state = ReleaseState::read(pod).await?;
    let Some(pods) = list_pods(pod, state.secret.entries.get(DRAINED_POD_KEY)).await? else { return Ok(String::new()) };
    let all_hosts = api.call(hosts::LIST).await?;
    let host_states = all_hosts.iter().map(|host: &Host| (host.name.clone(), host.state)).collect();
    let running_rollout = status.rollout.as_ref().filter(|rollout| rollout.is_in_progress());
    match (next_step(&pods, &host_states), running_rollout) {
        // A rollout may be waiting for this pod.
        (Step::Evict(index), _) => {
            let name = format!("{}-{}", pod.release, pods[index].host);
            let eviction = json!({
                "apiVersion": "policy/v1",
                "kind": "Eviction",
                "metadata": { "name": name },
                "deleteOptions": { "preconditions": { "uid": pods[index].uid } },
            });
            pod.kubernetes.call(Method::POST, CORE, &format!("pods/{name}/eviction"), Some(&eviction)).await?;
            Ok(format!("Evicted the outdated pod {name}."))
        }
        (_, Some(rollout)) => Ok(format!("Rolling out build {}; see `bulkhead rollout status`.", rollout.build)),
        (Step::Drain(index), None) => {
            let HostPod { host, uid, .. } = &pods[index];
            state.set(pod, DRAINED_POD_KEY, uid.clone()).await?;
            api.call(hosts::DRAIN.with_ids(host)).await?;
            Ok(format!("Draining host {host}, whose pod is outdated."))
        }
        (Step::Wait(status), None) => Ok(status),
        (Step::Done, None) => roll_out_own_build(pod, &api, &status).await,
    }
}

/// Returns `None` while a StatefulSet has a change that Kubernetes has not processed yet.
///
/// Only a restart ends a drain, so the pod with `drained_uid` stays outdated even if the release is rolled back.
async fn list_pods(pod: &Pod, drained_uid: Option<&String>) -> Result<Option<Vec<HostPod>>, CliError> {
    let mut current_revisions = Vec::new();
    for az in ["a", "b", "c"] {
        let set = pod.kubernetes.get(APPS, &format!("statefulsets/{}-{az}", pod.release)).await?;
        if set["status"]["observedGeneration"] != set["metadata"]["generation"] {
            return Ok(None);
        }
        current_revisions.push(set["status"]["updateRevision"].clone());
    }

    let list = pod.kubernetes.get(CORE, &format!("pods?labelSelector=bulkhead/release%3D{}", pod.release)).await?;
    let parse = |item: &Value| {
        let metadata = &item["metadata"];
        let mut conditions = item["status"]["conditions"].as_array().into_iter().flatten();
        let uid = metadata["uid"].as_str()?.to_owned();
        let has_current_revision = current_revisions.contains(&metadata["labels"]["controller-revision-hash"]);
        Some(HostPod {
            host: pod.host_of(metadata["name"].as_str()?)?,
            is_outdated: !has_current_revision || drained_uid == Some(&uid),
            uid,
            is_ready: conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True"),
            is_terminating: !metadata["deletionTimestamp"].is_null(),
        })
    };
    Ok(Some(list["items"].as_array().into_iter().flatten().filter_map(parse).collect()))
}

async fn roll_out_own_build(pod: &Pod, api: &Connection, status: &RolloutStatus) -> Result<String, CliError> {
    let build = build::current_build();
    if status.processes_by_build.keys().all(|running| running == build) {
        return Ok(format!("All pods are up to date, and run build {build}."));
    }

    match &status.rollout {
        Some(BuildRollout { build: tried, state: RolloutState::RolledBack { reason }, .. }) if tried == build => {
            Ok(format!("Build {build} was rolled back: {reason}. Use another image, or run `bulkhead rollout start`."))
        }
        Some(BuildRollout { previous_build, state: RolloutState::AwaitingFinish, .. }) if previous_build == build => {
            api.call(rollouts::ROLL_BACK).await?;
            Ok(format!("Rolling back to build {build}."))
        }
        Some(_) | None => {
            let settings = Settings::read(pod)?.rollout;
            let criteria = RolloutCriteria {
                bake_seconds: settings.bake_seconds,
                requests_min: settings.requests,
                finishes_automatically: false,
            };
            let program = std::env::current_exe().map_err(io_error_at(Path::new("bulkhead")))?;
            rollout::start(api, &program, criteria, settings.trial_cell, WaitOption { wait: 0 }).await?;
            Ok(format!("Started the rollout of build {build}."))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decides for three outdated pods, of which `b-0` has this readiness and its host this state.
    fn step_with(is_ready: bool, state: Option<HostState>, is_outdated: bool) -> Step {
        let names: [HostName; 3] = ["a-0", "b-0", "c-0"].map(|name| name.parse().expect("valid"));
        let mut pods = names.clone().map(|host| HostPod {
            host,
            uid: String::new(),
            is_outdated: true,
            is_ready: true,
            is_terminating: false,
        });
        pods[1] = HostPod { is_ready, is_outdated, ..pods[1].clone() };

        let states = [Some(HostState::Serving), state, Some(HostState::Serving)];
        next_step(&pods, &names.into_iter().zip(states).filter_map(|(name, state)| Some((name, state?))).collect())
    }

    #[test]
    fn no_host_is_drained_while_another_is_out_of_service() {
        assert_eq!(step_with(true, Some(HostState::Serving), false), Step::Drain(0));
        for (is_ready, state) in
            [(false, HostState::Serving), (true, HostState::Starting), (false, HostState::Unreachable)]
        {
            assert!(matches!(step_with(is_ready, Some(state), false), Step::Wait(_)), "{state:?}");
        }
    }

    #[test]
    fn outdated_pod_is_evicted_only_after_it_has_stopped_serving() {
        assert_eq!(step_with(false, Some(HostState::Drained), true), Step::Evict(1));
        assert_eq!(step_with(false, Some(HostState::Unreachable), true), Step::Evict(1));
        assert_eq!(step_with(false, None, true), Step::Evict(1));
        assert!(matches!(step_with(true, Some(HostState::Unreachable), true), Step::Wait(_)));
        assert!(matches!(step_with(false, Some(HostState::Stopping), true), Step::Wait(_)));
    }
}
