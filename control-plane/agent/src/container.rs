//! What the agent does differently as the first process of a container, where its processes end together with it.

use bulkhead_hosting::{
    error::{HostError, io_error_at},
    files::write_if_changed,
    host_dir::not_found_as_none,
    process::{ProcessManager, StopMode},
    process_record::ProcessInstance,
    protocol::{HostDesiredState, HostMode, HostReport, NodeAction, ROUTER_PROCESS},
};
use bulkhead_service::env::Clock;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// A file that exists while the host's router and nodes have caught up since they started.
///
/// A process that has caught up counts as ready until it exits. Otherwise a cell without a quorum would remove the
/// routers on its hosts from their load balancer. For the same reason, the control plane is not considered.
pub struct ReadyFile {
    file: PathBuf,
    /// The instance of each process that has been ready.
    ready_instances: BTreeMap<String, ProcessInstance>,
}

impl ReadyFile {
    /// Removes the file, which a previous container may have left behind.
    pub fn new(file: PathBuf) -> Result<Self, HostError> {
        remove(&file).map(|()| Self { file, ready_instances: BTreeMap::new() })
    }

    pub fn update(&mut self, desired_state: Option<&HostDesiredState>, report: &HostReport) -> Result<(), HostError> {
        let previous = std::mem::take(&mut self.ready_instances);
        for process in &report.processes {
            let Some(running) = &process.running else { continue };
            if process.is_ready || previous.get(&process.name) == Some(&running.instance) {
                self.ready_instances.insert(process.name.clone(), running.instance.clone());
            }
        }

        let is_ready = desired_state.is_some_and(|state| {
            let is_serving = matches!(state.mode, HostMode::Serve | HostMode::RestartOutdated);
            is_serving && required_processes(state).iter().all(|name| self.ready_instances.contains_key(name))
        });
        if is_ready { write_if_changed(&self.file, "ready\n") } else { remove(&self.file) }
    }
}

fn required_processes(desired_state: &HostDesiredState) -> Vec<String> {
    // A certification kills nodes on purpose.
    let nodes = desired_state.nodes.iter();
    let nodes = nodes.filter(|node| matches!(&node.action, NodeAction::Run(setup) if !setup.is_cell_being_certified));
    nodes.map(|node| node.node.name()).chain(desired_state.runs_router.then(|| ROUTER_PROCESS.into())).collect()
}

fn remove(file: &Path) -> Result<(), HostError> {
    not_found_as_none(fs::remove_file(file)).map(drop).map_err(io_error_at(file))
}

/// Stops all processes gracefully, so that they finish their requests and hand over leadership. Their records are kept,
/// so the next container starts them again.
pub async fn stop_processes(process_manager: &ProcessManager, clock: &Clock) -> Result<(), HostError> {
    let processes = process_manager.list()?;
    let stops = processes.iter().map(|process| process.stop(StopMode::Graceful, clock));
    Ok(futures::future::join_all(stops).await.into_iter().collect::<Result<(), _>>()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_hosting::protocol::{ProcessReport, RunningProcess};

    #[test]
    fn host_is_ready_from_catching_up_until_a_restart_or_drain() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("ready");
        let mut ready_file = ReadyFile::new(file.clone()).expect("writable");
        let mut is_ready_with = |mode, pid, is_ready| {
            let instance = ProcessInstance { pid, start_ticks: 1, boot_id: String::new() };
            let running = Some(RunningProcess { build: String::new(), instance, memory_bytes: 0 });
            let router = ProcessReport { name: ROUTER_PROCESS.into(), running, is_ready, ..ProcessReport::default() };
            let desired_state = HostDesiredState { mode, runs_router: true, ..HostDesiredState::default() };
            let report = HostReport { processes: vec![router], ..HostReport::default() };
            ready_file.update(Some(&desired_state), &report).expect("writable");
            file.exists()
        };

        assert!(!is_ready_with(HostMode::Serve, 1, false));
        assert!(is_ready_with(HostMode::Serve, 1, true));
        assert!(is_ready_with(HostMode::Serve, 1, false));
        assert!(!is_ready_with(HostMode::Serve, 2, false));
        assert!(!is_ready_with(HostMode::StopUntilReboot { boot_id: String::new() }, 2, true));
    }
}
