//! Restarts the simulated nodes of cells with the builds that the control plane's rollout specifies.

use super::{programs::admin_address, world::WorldHandle};
use crate::{builds::SimulatedBuild, net::HostId};
use async_trait::async_trait;
use bulkhead_cell_index::{apply::IndexStateMachine, format};
use bulkhead_control_plane::{
    directory::record::rollout::BuildRollout,
    provision::{
        ProvisionError,
        rollout_provisioner::{Process, ProcessGroup, RolloutProvisioner},
    },
};
use bulkhead_hosting::{process_record::ProcessInstance, protocol::RunningProcess};
use bulkhead_model::{Blueprint, NodeId};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

const OLD_BUILD: &str = "1.0.0+old";
pub const NEW_BUILD: &str = "2.0.0+new";

struct Installation {
    process: Process,
    /// The build that the node runs when it next starts.
    build: String,
}

pub struct BuildInstaller {
    world: WorldHandle,
    control_plane_host: HostId,
    /// The newest index format that the old build reads.
    old_build_index_format: u8,
    installations: Mutex<BTreeMap<HostId, Installation>>,
    is_on_trial: Arc<AtomicBool>,
    is_rollout_finished: AtomicBool,
}

/// Marks a process as running `build`. Its `ProcessInstance` changes only when the build does, so that a rollout does
/// not attribute injected crashes to the build.
fn with_running_build(process: Process, build: &str) -> Process {
    let instance = ProcessInstance { pid: 1, start_ticks: 0, boot_id: build.into() };
    let running = Some(RunningProcess { build: build.into(), instance, memory_bytes: 0 });
    Process { running, is_expected_down: false, has_rollout_build: true, ..process }
}

impl BuildInstaller {
    pub fn new(world: WorldHandle, control_plane_host: HostId, old_build_index_format: u8) -> Self {
        let (installations, is_on_trial, is_rollout_finished) = Default::default();
        Self { world, control_plane_host, old_build_index_format, installations, is_on_trial, is_rollout_finished }
    }

    pub fn install(&self, host: HostId, process: Process) {
        let build = if self.is_rollout_finished.load(Ordering::Relaxed) { NEW_BUILD } else { OLD_BUILD };
        self.installations.lock().insert(host, Installation { process, build: build.into() });
    }

    /// Records that a node starts, and returns its build.
    pub fn record_start(&self, host: HostId, blueprint: &Blueprint) -> SimulatedBuild {
        let mut installations = self.installations.lock();
        let Installation { process, build } = installations.get_mut(&host).expect("every node is installed");
        *process = with_running_build(process.clone(), build);

        let newest_format = if build == NEW_BUILD { format::NEWEST_FORMAT } else { self.old_build_index_format };
        SimulatedBuild {
            index: IndexStateMachine::new(blueprint.capacity.clone()).with_erasure(blueprint.erasure_config()),
            newest_format,
            is_on_trial: Arc::clone(&self.is_on_trial),
        }
    }
}

#[async_trait]
impl RolloutProvisioner for BuildInstaller {
    fn builds_parent_dir(&self) -> PathBuf {
        ".".into()
    }

    fn has_waited_for_first_reports(&self) -> bool {
        true
    }

    /// Lists the processes that take part in a rollout. The control plane is reported as already upgraded, and the
    /// routers are omitted.
    fn processes(&self, _: &str) -> Result<Vec<Process>, ProvisionError> {
        let id = self.control_plane_host;
        let control_plane_process = Process::without_report(
            "control-plane".into(),
            ProcessGroup::ControlPlane,
            NodeId(id as u64),
            admin_address(id),
            None,
        );

        Ok(self
            .installations
            .lock()
            .values()
            .map(|installation| installation.process.clone())
            .chain([with_running_build(control_plane_process, NEW_BUILD)])
            .collect())
    }

    async fn apply_rollout(&self, rollout: &BuildRollout) -> Result<(), ProvisionError> {
        self.is_on_trial.store(rollout.trial_build().is_some(), Ordering::Relaxed);
        self.is_rollout_finished.store(rollout.trial_build().is_none(), Ordering::Relaxed);
        for (&host, Installation { process, build }) in self.installations.lock().iter_mut() {
            let requested_build = rollout.desired_build(&process.name, None);
            if rollout.is_restarting(&process.name) && build != requested_build {
                *build = requested_build.into();
                self.world.submit(move |world| world.restart_gracefully(host));
            }
        }

        Ok(())
    }
}
