//! Carries out rollouts for a fleet on a single machine. Builds are installed in `builds/`, next to the directory of
//! run files (the files that record each process's PID and command line).

use super::LocalProvisioner;
use crate::{
    directory::{read, record::rollout::BuildRollout},
    limits::rollouts::BUILD_SWITCH_MONITOR_DURATION,
    provision::{
        ProvisionError,
        rollout_provisioner::{Process, ProcessGroup, RolloutProvisioner},
    },
};
use async_trait::async_trait;
use bulkhead_hosting::{
    builds,
    host_dir::HostDir,
    limits::POLL_INTERVAL,
    process::{OperatorStopPolicy, ProcessManager, ProcessSpec, StopMode, listener_addresses, path_to_string},
    process_record::{ProcessRecord, ProcessRole},
};
use bulkhead_model::{CellId, NodeId};
use bulkhead_service::env::Clock;
use std::path::{Path, PathBuf};

impl LocalProvisioner {
    fn host_dir(&self) -> HostDir {
        HostDir { dir: self.builds_parent_dir() }
    }

    /// Returns the directory with the executables of the build that the node called `name` should run.
    pub(super) fn program_dir(&self, name: &str, cell: &CellId) -> Result<PathBuf, ProvisionError> {
        let rollout = read::last_rollout(&self.directory.local_view())?;
        let installed_dir = rollout
            .map(|rollout| builds::dir(&self.host_dir(), rollout.desired_build(name, Some(cell))))
            .transpose()?;
        Ok(installed_dir.filter(|dir| dir.is_dir()).unwrap_or_else(|| self.config.binaries_dir.clone()))
    }

    /// Copies the executables of the running processes into `builds/`, so that a rollback is possible even if the
    /// original files have been replaced. From then on, the processes start from these copies.
    async fn install_running_programs(&self) -> Result<(), ProvisionError> {
        let host_dir = self.host_dir();
        let processes = self.processes.clone();
        let install = move || -> Result<(), ProvisionError> {
            for process_record in processes
                .list()?
                .into_iter()
                .filter(|process_record| !process_record.has_program_under(&host_dir.file_path("builds")))
            {
                let Some(running) = process_record.inspect_running() else { continue };
                if builds::install_program_of_process(&host_dir, &running)? {
                    let dir = builds::dir(&host_dir, &running.build)?;
                    builds::link_program_names(&dir)?;
                    processes.set_program_dir(&process_record.name, &dir)?;
                }
            }

            Ok(())
        };

        let result = self.env.tasks.run_blocking_work(install).await;
        result.map_err(|reason| ProvisionError::File {
            file: self.builds_parent_dir(),
            reason: std::io::Error::other(reason),
        })?
    }

    /// Restarts this control plane process with the build in `build_dir`. A process cannot restart itself, so a helper
    /// process does it. The helper runs the current executable, which is known to work.
    fn restart_self_with_build(&self, process_record: &ProcessRecord, build_dir: &Path) -> Result<(), ProvisionError> {
        let argv = [
            "/proc/self/exe",
            "node",
            "switch",
            &path_to_string(&self.config.run_dir),
            &process_record.name,
            &path_to_string(build_dir),
        ];

        let helper = ProcessSpec {
            name: "switch".into(),
            role: ProcessRole::ControlPlane,
            cell: None,
            az: None,
            node: NodeId(0),
            argv: argv.map(String::from).into(),
            addresses: listener_addresses([]),
            log_file: process_record.log_file.clone(),
        };

        Ok(ProcessManager::new(self.builds_parent_dir().join("switch"))
            .start(&helper, OperatorStopPolicy::StartAnyway)
            .map(drop)?)
    }
}

#[async_trait]
impl RolloutProvisioner for LocalProvisioner {
    fn builds_parent_dir(&self) -> PathBuf {
        self.config.run_dir.parent().unwrap_or(&self.config.run_dir).to_owned()
    }

    fn has_waited_for_first_reports(&self) -> bool {
        // Local processes are inspected directly, so there are no status reports to wait for.
        true
    }

    fn processes(&self, build: &str) -> Result<Vec<Process>, ProvisionError> {
        let has_build = builds::list(&self.host_dir())?.iter().any(|installed| installed == build);
        let to_process = |process_record: ProcessRecord| {
            let group = match process_record.role {
                ProcessRole::Cell => ProcessGroup::Cell(process_record.cell.clone()?),
                ProcessRole::Router => ProcessGroup::Routers,
                ProcessRole::Worker => ProcessGroup::Workers,
                ProcessRole::ControlPlane => ProcessGroup::ControlPlane,
                ProcessRole::Dns | ProcessRole::Certification => return None,
            };

            Some(Process {
                group,
                node_id: process_record.node,
                admin_address: *process_record.addresses.get("admin").or(process_record.addresses.get("api"))?,
                s3_address: process_record.addresses.get("s3").copied(),
                running: process_record.inspect_running(),
                started_with_build: process_record.program_dir_name().map(str::to_owned),
                last_stopped_instance: process_record.last_stopped_instance.clone(),
                is_expected_down: process_record.is_stopped_by_operator,
                has_rollout_build: has_build,
                is_ready: false,
                has_all_chunk_replicas: false,
                is_leader: false,
                name: process_record.name,
            })
        };

        Ok(self.processes.list()?.into_iter().filter_map(to_process).collect())
    }

    async fn apply_rollout(&self, rollout: &BuildRollout) -> Result<(), ProvisionError> {
        let host_dir = self.host_dir();
        builds::set_on_trial(&host_dir, rollout.trial_build())?;
        if !rollout.is_in_progress() {
            let needed_builds = rollout.initial_builds.values().chain([&rollout.build]).map(String::as_str);
            return Ok(builds::prune(&host_dir, &needed_builds.collect::<Vec<_>>())?);
        }

        self.install_running_programs().await?;
        let Some(restart) = &rollout.restart else { return Ok(()) };
        let Some(process_record) = self.processes.find(&restart.process)? else { return Ok(()) };
        let build = rollout.desired_build(&process_record.name, process_record.cell.as_ref());
        let build_dir = builds::dir(&host_dir, build)?;
        let running = process_record.inspect_running();

        match running {
            Some(running) if running.build == build => Ok(()),
            // The new build failed, and the helper process has restarted the old one. Do not switch again: the
            // rollout's next step reports the failure.
            Some(running)
                if process_record.role == ProcessRole::ControlPlane
                    && rollout.has_updated(&process_record.name)
                    && restart.instance.as_ref().is_some_and(|instance| *instance != running.instance) =>
            {
                Ok(())
            }
            Some(running) if running.instance.pid == std::process::id() => {
                self.restart_self_with_build(&process_record, &build_dir)
            }
            Some(_) | None => {
                self.restart_backoff.lock().reset(&process_record.name);
                switch_build(&self.processes, &process_record.name, &build_dir, &self.env.clock).await
            }
        }
    }
}

/// Restarts a process with the program of the same name in `build_dir`. A process that an operator stopped stays
/// stopped, and uses that program at its next start.
///
/// # Errors
/// Fails if the process does not exit or cannot be started.
pub async fn switch_build(
    processes: &ProcessManager,
    name: &str,
    build_dir: &Path,
    clock: &Clock,
) -> Result<(), ProvisionError> {
    // Update the run file first, so that any start from now on uses the new program.
    let process_record = processes.set_program_dir(name, build_dir)?;
    process_record.stop(StopMode::Graceful, clock).await?;
    Ok(processes.restart_unless_stopped(process_record).map(drop)?)
}

/// Like [`switch_build`], for a process that nothing else supervises. If the process exits soon afterwards, it is
/// restarted with its old build. Returns whether it has kept the new build.
///
/// # Errors
/// Fails like [`switch_build`].
pub async fn switch_or_roll_back(
    run_dir: &Path,
    name: &str,
    build_dir: &Path,
    clock: &Clock,
) -> Result<bool, ProvisionError> {
    let processes = ProcessManager::new(run_dir.to_owned());
    let old_build_dir = processes.get(name)?.inspect_running().map(|running| build_dir.with_file_name(running.build));
    let switch_result = switch_build(&processes, name, build_dir, clock).await;
    let deadline = clock.now() + BUILD_SWITCH_MONITOR_DURATION;
    let has_exited = |process_record: ProcessRecord| {
        !process_record.is_alive()
            && !process_record.is_stopped_by_operator
            && process_record.has_program_under(build_dir)
    };

    while switch_result.is_ok() && !has_exited(processes.get(name)?) {
        if clock.now() >= deadline {
            return Ok(true);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    if let Some(old_build_dir) = old_build_dir {
        switch_build(&processes, name, &old_build_dir, clock).await?;
    }
    switch_result.map(|()| false)
}
