//! Applies a host's desired state and reports which processes are running. Each call of [`Agent::reconcile`] inspects
//! the machine anew, so the agent can resume after a crash.
//!
//! A running process is restarted only when the control plane permits the host to restart its processes
//! ([`HostMode::RestartOutdated`]) or when a rollout reaches the process. A node that is missing from the desired state
//! keeps running, because the control plane's directory may have been recovered from an older snapshot.

use super::{
    config_check::run_check,
    configs::{ConfigGenerator, DesiredProcess},
    disks,
    endpoint::{self, DesiredEndpoint},
    machine, node_files, node_limits,
    overrides::Overrides,
    roles, secrets,
};
use crate::limits::LOG_BYTES_MAX;
use bulkhead_hosting::{
    bootstrap::{self, BootstrapMode},
    builds, cold_start, endpoint_file,
    error::{HostError, io_error_at},
    files::write_atomically,
    host_dir::{self, HostDir, HostIdentity},
    limits::CONFIG_CHECK_TIMEOUT,
    process::{OperatorStopPolicy, ProcessManager, StopMode, log_tail},
    process_record::ProcessRecord,
    protocol::{
        CONTROL_PLANE_PROCESS, FleetSecret, HostDesiredState, HostMode, HostReport, NodeAction, NodeRef, NodeSetup,
        ProcessReport, ROUTER_PROCESS, WORKER_PROCESS,
    },
    restart_backoff::RestartBackoff,
};
use bulkhead_service::{Env, build};
use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};
use tokio::time::Instant;

pub struct Agent {
    host_dir: HostDir,
    identity: HostIdentity,
    overrides: Overrides,
    process_manager: ProcessManager,
    restart_backoff: RestartBackoff,
    /// The latest configuration checks, by process name and override file.
    config_checks: BTreeMap<(String, PathBuf), CheckedConfig>,
    applied_desired_state_version: u64,
    /// A drain ends when this changes.
    boot_id: String,
    env: Env,
}

/// The cached result of checking a configuration that has overrides.
struct CheckedConfig {
    program: String,
    config: String,
    /// The errors in the configuration, and when to check again, since a missing file may have appeared by then.
    errors: Option<(String, Instant)>,
}

/// A change to the configuration file of a node's cell endpoint. It takes effect when the node starts.
struct EndpointChange {
    /// `None` turns the endpoint off.
    config: Option<String>,
    needs_restart: bool,
}

/// The result of one call of [`Agent::reconcile`].
#[derive(Debug, Default)]
pub struct ReconcileResult {
    /// The report, without the readiness of the processes, which must be queried from each of them.
    pub report: HostReport,
    /// The admin address of each running process.
    pub admin_addresses: BTreeMap<String, SocketAddr>,
    /// Whether the host's files have the secrets of the desired state.
    pub has_stored_secrets: bool,
}

impl Agent {
    pub fn new(host_dir: HostDir, identity: HostIdentity, overrides_dir: PathBuf, env: Env) -> Self {
        let process_manager = host_dir.process_manager();
        let restart_backoff = RestartBackoff::default();
        let config_checks = BTreeMap::new();
        Self {
            overrides: Overrides::new(&host_dir, overrides_dir),
            host_dir,
            identity,
            process_manager,
            restart_backoff,
            config_checks,
            applied_desired_state_version: 0,
            boot_id: machine::boot_id(),
            env,
        }
    }

    /// Makes the processes log to the agent's output, and makes each start of the agent count as a reboot.
    #[must_use]
    pub fn in_container(self) -> Self {
        let process_manager = ProcessManager::with_inherited_output(self.host_dir.file_path("run"));
        Self { process_manager, boot_id: format!("{:032x}", self.env.rng.u128()), ..self }
    }

    /// Brings the machine one step closer to its desired state. Failures are added to the report and do not block the
    /// other steps.
    pub async fn reconcile(&mut self, desired_state: Option<&HostDesiredState>) -> ReconcileResult {
        let mut reconcile_result = ReconcileResult::default();
        reconcile_result.report.control_plane_addresses =
            desired_state.map(|desired_state| desired_state.control_plane_addresses.clone()).unwrap_or_default();
        match desired_state.map(|desired_state| secrets::store(&self.host_dir, desired_state)) {
            Some(Ok(())) => reconcile_result.has_stored_secrets = true,
            Some(Err(error)) => reconcile_result.report.errors.push(error.to_string()),
            None => {}
        }
        if let Some(desired_state) = desired_state
            && let Err(error) = self.apply_desired_state(desired_state, &mut reconcile_result).await
        {
            reconcile_result.report.errors.push(error.to_string());
        }

        if let Err(error) = self.fill_report(&mut reconcile_result.report) {
            reconcile_result.report.errors.push(error.to_string());
        }
        reconcile_result
    }

    async fn apply_desired_state(
        &mut self,
        desired_state: &HostDesiredState,
        reconcile_result: &mut ReconcileResult,
    ) -> Result<(), HostError> {
        let is_drained = matches!(&desired_state.mode, HostMode::StopUntilReboot { boot_id: drained_boot_id } if *drained_boot_id == self.boot_id);
        if is_drained || desired_state.mode == HostMode::StopPermanently {
            // If this host runs the fleet's only control-plane node, keep that node running during a drain, because
            // nothing else could tell the host to resume.
            let keeps_running = |name: &str| {
                is_drained
                    && name == CONTROL_PLANE_PROCESS
                    && desired_state.control_plane_addresses == [self.identity.address]
            };
            let (processes_to_keep, processes_to_stop): (Vec<_>, Vec<_>) =
                self.process_manager.list()?.into_iter().partition(|process| keeps_running(&process.name));
            let stops = processes_to_stop.iter().map(|process| self.stop(&process.name));
            futures::future::try_join_all(stops).await?;
            processes_to_keep.into_iter().try_for_each(|process| self.restart_if_exited(process))?;
            // A rotation of the backup key waits for every host to store it.
            desired_state.config.iter().filter(|_| is_drained).try_for_each(|config| self.overrides.store(config))?;
            self.applied_desired_state_version = desired_state.version;
            return Ok(());
        }

        builds::set_on_trial(&self.host_dir, desired_state.builds.trial_build.as_deref())?;
        if let Err(error) = self.apply_roles_and_config(desired_state, &mut reconcile_result.report).await {
            reconcile_result.report.errors.push(error.to_string());
        }

        let desired_state = &self.with_running_builds(desired_state)?;
        let host_dir = self.host_dir.clone();
        let identity = self.identity.clone();
        let overrides = self.overrides.clone();
        let generator =
            ConfigGenerator { host_dir: &host_dir, identity: &identity, desired_state, overrides: &overrides };
        let mut desired_processes = Vec::new();
        let mut all_stops_succeeded = true;

        // A host that has just been given the role waits for the fleet key. It receives all secrets together.
        let has_fleet_key = !reconcile_result.report.missing_secrets.contains(&FleetSecret::FleetKey);
        if let Some(node) = desired_state.control_plane_node_id.filter(|_| has_fleet_key) {
            desired_processes.push((
                CONTROL_PLANE_PROCESS.to_owned(),
                self.prepare_control_plane().and_then(|()| generator.control_plane(node)),
            ));
        }

        if desired_state.runs_router {
            let router = generator.check_router_is_configured().and_then(|()| generator.router());
            desired_processes.push((ROUTER_PROCESS.to_owned(), router));
        }

        if let Some(setup) = &desired_state.worker {
            desired_processes.push((
                WORKER_PROCESS.to_owned(),
                self.prepare_worker(desired_state).and_then(|()| generator.worker(setup)),
            ));
        }

        for desired_node in &desired_state.nodes {
            let node = &desired_node.node;
            let result = match &desired_node.action {
                NodeAction::Run(setup) => {
                    desired_processes.push((
                        node.name(),
                        self.prepare_node(node, setup).and_then(|()| generator.node(node, &setup.region)),
                    ));
                    continue;
                }
                NodeAction::Stop => self.stop_node(node, false).await,
                NodeAction::Remove => self.stop_node(node, true).await,
            };

            all_stops_succeeded &= result.is_ok();
            reconcile_result.report.errors.extend(result.err().map(|error| format!("{}: {error}", node.name())));
        }

        let mut reconciled_process_names = Vec::new();
        for (name, desired_process) in desired_processes {
            let may_restart = desired_state.mode == HostMode::RestartOutdated
                || desired_state.builds.restartable_process.as_ref() == Some(&name);
            let result = match desired_process {
                Ok(desired_process) => {
                    self.ensure_running(&generator, &desired_process, may_restart, reconcile_result).await
                }
                Err(error) => Err(error),
            };

            match result {
                Ok(()) => reconciled_process_names.push(name),
                Err(error) => reconcile_result.report.errors.push(format!("{name}: {error}")),
            }
        }

        // A process that is not in the desired state, or whose new configuration is invalid, keeps the configuration
        // with which it was started.
        for process in
            self.process_manager.list()?.into_iter().filter(|process| !reconciled_process_names.contains(&process.name))
        {
            let admin = process.addresses.get("admin").or(process.addresses.get("api"));
            reconcile_result.admin_addresses.extend(admin.map(|admin| (process.name.clone(), *admin)));
            self.restart_if_exited(process)?;
        }

        self.applied_desired_state_version =
            if all_stops_succeeded { desired_state.version } else { self.applied_desired_state_version };
        node_limits::enforce(&self.process_manager, desired_state)
    }

    /// Stores the secrets and the configuration from the control plane, and stops the processes of removed roles.
    async fn apply_roles_and_config(
        &self,
        desired_state: &HostDesiredState,
        report: &mut HostReport,
    ) -> Result<(), HostError> {
        report.missing_secrets = roles::store_secrets(&self.host_dir, desired_state)?;
        desired_state.config.iter().try_for_each(|config| self.overrides.store(config))?;

        for name in &desired_state.removed_processes {
            let Some(process) = self.process_manager.find(name)? else { continue };
            self.process_manager.stop(&process.name, StopMode::Graceful, &self.env.clock).await?;
            if name == CONTROL_PLANE_PROCESS {
                roles::remove_control_plane_data(&self.host_dir)?;
            }
            roles::remove_unneeded_secrets(&self.host_dir, &self.overrides, desired_state)?;

            // The process is reported until everything has been deleted.
            self.process_manager.remove_record(name)?;
        }

        Ok(())
    }

    /// Returns a copy of the desired state in which each running process keeps its current build, unless a rollout has
    /// reached that process. Otherwise the control plane could downgrade processes after its directory was recovered
    /// from an older snapshot.
    fn with_running_builds(&self, desired_state: &HostDesiredState) -> Result<HostDesiredState, HostError> {
        let mut desired_state = desired_state.clone();
        for build in desired_state.builds.by_process.values_mut().chain([&mut desired_state.default_build]) {
            *build = cold_start::build_to_run(&self.host_dir, build).to_owned();
        }

        for process in self.process_manager.list()?.into_iter().filter(ProcessRecord::is_alive) {
            if let Some(build) = process
                .program_dir_name()
                .filter(|_| desired_state.builds.restartable_process.as_ref() != Some(&process.name))
            {
                desired_state.builds.by_process.insert(process.name.clone(), build.into());
            }
        }

        Ok(desired_state)
    }

    /// Starts a process that is not running, or restarts an outdated process if that is allowed.
    async fn ensure_running(
        &mut self,
        generator: &ConfigGenerator<'_>,
        desired_process: &DesiredProcess,
        may_restart: bool,
        reconcile_result: &mut ReconcileResult,
    ) -> Result<(), HostError> {
        let name = &desired_process.spec.name;
        let now = self.env.clock.now();
        let program = Path::new(&desired_process.spec.argv[0]);
        if !program.exists() {
            return Err(HostError::InvalidFile {
                file: program.into(),
                reason: "its build has not been downloaded yet".into(),
            });
        }

        if let Some(file) = &desired_process.overrides_file {
            self.check_config(desired_process, None, file).await?;
        }

        // A problem with the endpoint must not keep the node from starting.
        let endpoint_change = self.endpoint_change(generator, desired_process).await.unwrap_or_else(|error| {
            reconcile_result.report.errors.push(format!("{name}: the cell endpoint was not changed: {error}"));
            None
        });

        reconcile_result.admin_addresses.insert(name.clone(), desired_process.admin);
        match self.process_manager.find(name)? {
            Some(process) if process.is_alive() => {
                self.restart_backoff.record_alive(name, now);
                if process.argv == desired_process.spec.argv
                    && host_dir::read_text(&desired_process.config_file)?.is_some_and(|running_config| {
                        disks::is_same_config_ignoring_disks(&self.host_dir, &running_config, &desired_process.config)
                    })
                    && !endpoint_change.as_ref().is_some_and(|change| change.needs_restart)
                {
                    return Ok(());
                }

                if !may_restart {
                    reconcile_result.report.processes.push(ProcessReport {
                        name: name.clone(),
                        is_outdated: true,
                        ..Default::default()
                    });
                    return Ok(());
                }

                tracing::info!(name, "restarting the process with a new build or configuration");
                self.stop(name).await?;
            }
            Some(process) if process.is_stopped_by_operator => {
                reconcile_result
                    .report
                    .errors
                    .push(format!("{name} was stopped manually; run `bulkhead node start {name}` on the host"));
                return Ok(());
            }
            Some(process)
                if process.argv == desired_process.spec.argv
                    && !self.restart_backoff.record_dead_and_should_restart(name, now) =>
            {
                if self.restart_backoff.is_crash_looping(name) {
                    reconcile_result
                        .report
                        .errors
                        .push(format!("{name} keeps exiting; last output: {}", log_tail(&process.log_file)));
                }
                return Ok(());
            }
            Some(_) | None => {}
        }

        write_atomically(&desired_process.config_file, &desired_process.config)?;
        if let Some(change) = endpoint_change {
            endpoint_file::write(&desired_process.config_file, change.config.as_deref())?;
        }

        self.process_manager.start(&desired_process.spec, OperatorStopPolicy::LeaveStopped)?;
        tracing::info!(name, "started the process");
        Ok(())
    }

    /// Returns `None` if the process has no cell endpoint, or its endpoint file is up to date.
    async fn endpoint_change(
        &mut self,
        generator: &ConfigGenerator<'_>,
        desired_process: &DesiredProcess,
    ) -> Result<Option<EndpointChange>, HostError> {
        let Some(slot) = desired_process.endpoint_slot else { return Ok(None) };
        let config = match generator.endpoint(slot)? {
            DesiredEndpoint::On(config) => Some(config),
            DesiredEndpoint::Off => None,
            DesiredEndpoint::Unchanged => return Ok(None),
        };

        let current_config = endpoint_file::read(&desired_process.config_file)?;
        if config == current_config {
            return Ok(None);
        }

        let overrides = self.overrides.read(endpoint::OVERRIDES_FILE)?;
        let is_overridden = overrides.is_some();
        if let Some((_, file)) = overrides {
            self.check_config(desired_process, config.as_deref(), &file).await?;
        }

        // During an upgrade, do not restart the node just to enable its cell endpoint for the first time. The rollout
        // restarts the node anyway, and a second restart would disturb the rollout.
        let desired_state = generator.desired_state;
        let is_upgrading = desired_state.builds.trial_build.is_some()
            || desired_state.build_of(&desired_process.spec.name) != build::current_build();
        Ok(Some(EndpointChange { config, needs_restart: current_config.is_some() || is_overridden || !is_upgrading }))
    }

    /// Runs the process's program with `--check` to validate its configuration. Errors are attributed to the override
    /// file `file`.
    async fn check_config(
        &mut self,
        desired_process: &DesiredProcess,
        endpoint_config: Option<&str>,
        file: &Path,
    ) -> Result<(), HostError> {
        let key = (desired_process.spec.name.clone(), file.to_owned());
        let argv = &desired_process.spec.argv;
        let config = [desired_process.config.as_str(), endpoint_config.unwrap_or_default()].concat();
        let now = self.env.clock.now();
        let is_still_current = |previous: &CheckedConfig| {
            let is_recent = previous.errors.as_ref().is_none_or(|(_, retry_at)| now < *retry_at);
            previous.program == argv[0] && previous.config == config && is_recent
        };

        if !self.config_checks.get(&key).is_some_and(is_still_current) {
            let proposed_file = desired_process.config_file.with_extension("proposed.toml");
            endpoint_file::write(&proposed_file, endpoint_config)?;
            write_atomically(&proposed_file, &desired_process.config)?;

            let errors = run_check(Path::new(&argv[0]), &argv[0], &proposed_file)
                .await?
                .map(|errors| (errors, now + CONFIG_CHECK_TIMEOUT));
            self.config_checks.insert(key.clone(), CheckedConfig { program: argv[0].clone(), config, errors });
        }

        let errors = self.config_checks.get(&key).and_then(|previous| previous.errors.clone());
        errors.map_or(Ok(()), |(reason, _)| Err(HostError::InvalidFile { file: file.into(), reason }))
    }

    fn restart_if_exited(&mut self, process: ProcessRecord) -> Result<(), HostError> {
        let now = self.env.clock.now();
        if process.is_alive() {
            self.restart_backoff.record_alive(&process.name, now);
        } else if !process.is_stopped_by_operator
            && self.restart_backoff.record_dead_and_should_restart(&process.name, now)
        {
            self.process_manager.restart_unless_stopped(process)?;
        }
        Ok(())
    }

    /// Stops a process and removes the record of how it was started.
    async fn stop(&self, name: &str) -> Result<(), HostError> {
        if let Some(process) = self.process_manager.find(name)? {
            process.stop(StopMode::Graceful, &self.env.clock).await?;
            self.process_manager.remove_record(name)?;
        }
        Ok(())
    }

    /// If the control-plane node has neither data nor a bootstrap mode yet, configures it to join the other nodes and
    /// copy their database.
    fn prepare_control_plane(&self) -> Result<(), HostError> {
        let data_dir = self.host_dir.file_path(CONTROL_PLANE_PROCESS);
        let to_host_error = |error: bootstrap::BootstrapError| HostError::InvalidFile {
            file: data_dir.clone(),
            reason: error.to_string(),
        };
        match BootstrapMode::check_can_start(&data_dir) {
            Err(bootstrap::BootstrapError::NoData { .. }) => BootstrapMode::Join.save(&data_dir).map_err(to_host_error),
            result => result.map_err(to_host_error),
        }
    }

    fn prepare_worker(&self, desired_state: &HostDesiredState) -> Result<(), HostError> {
        let build_dir = builds::dir(&self.host_dir, desired_state.build_of(WORKER_PROCESS))?;
        if build_dir.is_dir() { builds::link_program_names(&build_dir) } else { Ok(()) }
    }

    fn prepare_node(&mut self, node: &NodeRef, setup: &NodeSetup) -> Result<(), HostError> {
        node_files::prepare(&self.host_dir, node, setup)?;
        if setup.is_cell_being_certified
            && self.process_manager.find(&node.name())?.is_some_and(|process| process.is_alive())
        {
            self.restart_backoff.reset(&node.name());
        }
        Ok(())
    }

    async fn stop_node(&self, node: &NodeRef, remove_data: bool) -> Result<(), HostError> {
        if !node_files::exists(&self.host_dir, node)? {
            return Ok(());
        }

        self.stop(&node.name()).await?;
        if remove_data {
            let host_dir = self.host_dir.clone();
            let removed_node = node.clone();
            let removal = self.env.tasks.run_blocking_work(move || node_files::remove(&host_dir, &removed_node));
            removal.await.map_err(std::io::Error::other).map_err(io_error_at(&self.host_dir.node_dir(node)))??;
            tracing::info!(name = node.name(), "removed the node and its data");
        }

        Ok(())
    }

    fn fill_report(&self, report: &mut HostReport) -> Result<(), HostError> {
        let outdated_processes = std::mem::take(&mut report.processes);
        report.boot_id.clone_from(&self.boot_id);
        report.router_serves_only_plain_http = endpoint::router_serves_only_plain_http(&self.host_dir);
        report.agent_build = Some(build::current_build().into());
        report.nodes = self.host_dir.nodes()?;
        report.allocations = node_files::allocations(&self.host_dir, &report.nodes)?;
        for process in self.process_manager.list()? {
            let is_outdated = outdated_processes.iter().any(|outdated| outdated.name == process.name);
            report.processes.push(ProcessReport {
                running: process.inspect_running(),
                last_started_build: process.program_dir_name().map(str::to_owned),
                is_stopped_by_operator: process.is_stopped_by_operator,
                is_ready: false,
                is_outdated,
                name: process.name,
            });

            report.errors.extend(rotate_log(&process.log_file).err().map(|error| error.to_string()));
        }

        // Report the applied version of the desired state only after the nodes and processes have been listed. The
        // control plane treats anything that is missing from a report with this version as removed.
        report.desired_state_version = self.applied_desired_state_version;
        report.config_changed_at = self.overrides.changed_at()?;
        report.override_digests = self.overrides.local_digests();
        report.installed_builds = builds::list(&self.host_dir)?;
        report.disks = disks::report(&self.host_dir)?;
        report.free_bytes = report.disks.iter().map(|disk| disk.free_bytes).sum();
        Ok(())
    }
}

/// Copies a log that exceeds [`LOG_BYTES_MAX`] to `NAME.1` and truncates it. The process has the file open for
/// appending, so it continues to write at the new end.
fn rotate_log(log: &Path) -> Result<(), HostError> {
    let rotate = || {
        if host_dir::not_found_as_none(log.metadata())?.is_some_and(|metadata| metadata.len() > LOG_BYTES_MAX) {
            fs::copy(log, log.with_added_extension("1"))?;
            fs::OpenOptions::new().write(true).open(log)?.set_len(0)?;
        }
        Ok(())
    };
    rotate().map_err(io_error_at(log))
}
