//! Applies a host's orders (its desired state) and reports which processes are running. Each pass inspects the machine,
//! so the agent can resume after a crash.
//!
//! A running process is restarted only when the control plane permits the host to restart
//! ([`HostMode::RestartOutdated`]) or when a rollout reaches the process. A node that is missing from the orders keeps
//! running, because the directory may have been recovered from an older snapshot.

use super::{
    configs::{ConfigGenerator, Service},
    disks,
    endpoint::{self, DesiredEndpoint},
    machine,
};
use crate::limits::LOG_BYTES_MAX;
use bulkhead_hosting::{
    bootstrap::{self, BootstrapMode},
    builds, endpoint_file,
    error::{HostError, io_error_at},
    files::{create_private_dir, write_atomically, write_if_missing},
    host_dir::{self, HostDir, HostIdentity},
    limits::CONFIG_CHECK_TIMEOUT,
    process::{OperatorStopPolicy, ProcessManager, StopMode, log_tail},
    protocol::{
        CONTROL_PLANE_PROCESS, HostMode, HostOrders, HostReport, NodeAction, NodeRef, NodeSetup, ProcessReport,
        ROUTER_PROCESS, WORKER_PROCESS, WorkerSetup,
    },
    restarts::RestartBackoff,
    run_file::{ProcessRecord, ProcessRole},
};
use bulkhead_service::{Env, build};
use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
};
use tokio::time::Instant;

pub struct Agent {
    host_dir: HostDir,
    identity: HostIdentity,
    overrides: PathBuf,
    processes: ProcessManager,
    restart_backoff: RestartBackoff,
    /// The latest configuration checks, by process name and override file.
    config_checks: BTreeMap<(String, PathBuf), CheckedConfig>,
    applied_version: u64,
    env: Env,
}

/// The last configuration with overrides that was checked.
struct CheckedConfig {
    program: String,
    config: String,
    /// The errors in the configuration, and when to check again, since a missing file may have appeared by then.
    errors: Option<(String, Instant)>,
}

/// A change to a node's endpoint file, which is applied when the node starts.
struct EndpointChange {
    /// `None` turns the endpoint off.
    config: Option<String>,
    needs_restart: bool,
}

/// The result of a pass.
#[derive(Debug, Default)]
pub struct PassResult {
    /// The report, without the readiness of the processes, which must be queried from each of them.
    pub report: HostReport,
    /// The admin address of each running process.
    pub admin_addresses: BTreeMap<String, SocketAddr>,
}

impl Agent {
    pub fn new(host_dir: HostDir, identity: HostIdentity, overrides: PathBuf, env: Env) -> Self {
        let processes = host_dir.processes();
        let restart_backoff = RestartBackoff::default();
        let config_checks = BTreeMap::new();
        Self { host_dir, identity, overrides, processes, restart_backoff, config_checks, applied_version: 0, env }
    }

    /// Brings the machine one step closer to its orders. Failures are added to the report and do not block the other
    /// steps.
    pub async fn reconcile(&mut self, orders: Option<&HostOrders>) -> PassResult {
        let mut pass = PassResult::default();
        pass.report.control_plane = orders.map(|orders| orders.control_plane.clone()).unwrap_or_default();
        if let Some(orders) = orders
            && let Err(error) = self.apply_orders(orders, &mut pass).await
        {
            pass.report.errors.push(error.to_string());
        }

        if let Err(error) = self.fill_report(&mut pass.report) {
            pass.report.errors.push(error.to_string());
        }
        pass
    }

    async fn apply_orders(&mut self, orders: &HostOrders, pass: &mut PassResult) -> Result<(), HostError> {
        let is_drained =
            matches!(&orders.mode, HostMode::StopUntilReboot { boot_id: boot } if *boot == machine::boot_id());
        if is_drained || orders.mode == HostMode::Leave {
            // If this host runs the fleet's only control-plane node, keep that node running during a drain, because
            // nothing else could order the host to resume.
            let keeps_running = |name: &str| {
                is_drained && name == CONTROL_PLANE_PROCESS && orders.control_plane == [self.identity.address]
            };
            let (processes_to_keep, processes_to_stop): (Vec<_>, Vec<_>) =
                self.processes.list()?.into_iter().partition(|run_file| keeps_running(&run_file.name));
            let stops = processes_to_stop.iter().map(|run_file| self.stop(&run_file.name));
            futures::future::try_join_all(stops).await?;
            processes_to_keep.into_iter().try_for_each(|run_file| self.restart_if_exited(run_file))?;
            self.applied_version = orders.version;
            return Ok(());
        }

        builds::set_on_trial(&self.host_dir, orders.builds.trial_build.as_deref())?;
        let orders = &self.with_running_builds(orders)?;
        let host_dir = self.host_dir.clone();
        let identity = self.identity.clone();
        let overrides = self.overrides.clone();
        let configs = ConfigGenerator { host_dir: &host_dir, identity: &identity, orders, overrides_dir: &overrides };
        let mut services = Vec::new();
        let mut are_nodes_stopped = true;

        if let Some(node) = orders.control_plane_node {
            services.push((
                CONTROL_PLANE_PROCESS.to_owned(),
                self.prepare_control_plane().and_then(|()| configs.control_plane(node)),
            ));
        }

        services.extend(orders.router.then(|| (ROUTER_PROCESS.to_owned(), configs.router())));
        if let Some(setup) = &orders.worker {
            services.push((
                WORKER_PROCESS.to_owned(),
                self.prepare_worker(orders, setup).and_then(|()| configs.worker(setup)),
            ));
        }

        for order in &orders.nodes {
            let node = &order.node;
            let result = match &order.action {
                NodeAction::Run(setup) => {
                    services
                        .push((node.name(), self.prepare_node(node, setup).and_then(|()| configs.node(node, setup))));
                    continue;
                }
                NodeAction::Stop => self.stop_node(node, false).await,
                NodeAction::Remove => self.stop_node(node, true).await,
            };

            are_nodes_stopped &= result.is_ok();
            pass.report.errors.extend(result.err().map(|error| format!("{}: {error}", node.name())));
        }

        let mut managed_names = Vec::new();
        for (name, service) in services {
            let may_restart =
                orders.mode == HostMode::RestartOutdated || orders.builds.restartable_process.as_ref() == Some(&name);
            let result = match service {
                Ok(service) => self.ensure_running(&configs, &service, may_restart, pass).await,
                Err(error) => Err(error),
            };

            match result {
                Ok(()) => managed_names.push(name),
                Err(error) => pass.report.errors.push(format!("{name}: {error}")),
            }
        }

        // Processes that are not in the orders, or have no valid new configuration, continue as they were started.
        for run_file in self.processes.list()?.into_iter().filter(|run_file| !managed_names.contains(&run_file.name)) {
            let admin = run_file.addresses.get("admin").or(run_file.addresses.get("api"));
            pass.admin_addresses.extend(admin.map(|admin| (run_file.name.clone(), *admin)));
            self.restart_if_exited(run_file)?;
        }

        self.applied_version = if are_nodes_stopped { orders.version } else { self.applied_version };
        Ok(())
    }

    /// Returns a copy of the orders in which each running process keeps its current build, unless a rollout has reached
    /// that process. Otherwise a directory that was recovered from an older snapshot could downgrade processes.
    fn with_running_builds(&self, orders: &HostOrders) -> Result<HostOrders, HostError> {
        let mut orders = orders.clone();
        for run_file in self.processes.list()?.into_iter().filter(ProcessRecord::is_alive) {
            if let Some(build) = run_file
                .program_dir_name()
                .filter(|_| orders.builds.restartable_process.as_ref() != Some(&run_file.name))
            {
                orders.builds.by_process.insert(run_file.name.clone(), build.into());
            }
        }

        Ok(orders)
    }

    /// Starts a service that is not running, or restarts an outdated service if that is allowed.
    async fn ensure_running(
        &mut self,
        configs: &ConfigGenerator<'_>,
        service: &Service,
        may_restart: bool,
        pass: &mut PassResult,
    ) -> Result<(), HostError> {
        let name = &service.spec.name;
        let now = self.env.clock.now();
        let program = Path::new(&service.spec.argv[0]);
        if !program.exists() {
            return Err(HostError::Invalid {
                file: program.into(),
                reason: "its build has not been downloaded yet".into(),
            });
        }

        if let Some(file) = &service.overrides {
            self.check_config(service, None, file).await?;
        }

        // A problem with the endpoint must not keep the node from starting.
        let endpoint = self.endpoint_change(configs, service).await.unwrap_or_else(|error| {
            pass.report.errors.push(format!("{name}: the cell endpoint was not changed: {error}"));
            None
        });

        pass.admin_addresses.insert(name.clone(), service.admin);
        match self.processes.find(name)? {
            Some(run_file) if run_file.is_alive() => {
                self.restart_backoff.record_alive(name, now);
                if run_file.argv == service.spec.argv
                    && host_dir::read_text(&service.config_file)?.is_some_and(|running_config| {
                        disks::is_same_config(&self.host_dir, &running_config, &service.config)
                    })
                    && !endpoint.as_ref().is_some_and(|change| change.needs_restart)
                {
                    return Ok(());
                }

                if !may_restart {
                    pass.report.processes.push(ProcessReport {
                        name: name.clone(),
                        is_outdated: true,
                        ..Default::default()
                    });
                    return Ok(());
                }

                tracing::info!(name, "restarting the process with a new build or configuration");
                self.stop(name).await?;
            }
            Some(run_file) if run_file.is_stopped_by_operator => {
                pass.report
                    .errors
                    .push(format!("{name} was stopped manually; run `bulkhead node start {name}` on the host"));
                return Ok(());
            }
            Some(run_file) if run_file.argv == service.spec.argv && !self.restart_backoff.poll_restart(name, now) => {
                if self.restart_backoff.is_crash_looping(name) {
                    pass.report
                        .errors
                        .push(format!("{name} keeps exiting; last output: {}", log_tail(&run_file.log_file)));
                }
                return Ok(());
            }
            Some(_) | None => {}
        }

        write_atomically(&service.config_file, &service.config)?;
        if let Some(change) = endpoint {
            endpoint_file::write(&service.config_file, change.config.as_deref())?;
        }

        self.processes.start(&service.spec, OperatorStopPolicy::Respect)?;
        tracing::info!(name, "started the process");
        Ok(())
    }

    /// Returns `None` if the service is not a node, or its endpoint file is up to date.
    async fn endpoint_change(
        &mut self,
        configs: &ConfigGenerator<'_>,
        service: &Service,
    ) -> Result<Option<EndpointChange>, HostError> {
        if service.spec.role != ProcessRole::Cell {
            return Ok(None);
        }

        let config = match configs.endpoint()? {
            DesiredEndpoint::On(config) => Some(config),
            DesiredEndpoint::Off => None,
            DesiredEndpoint::Unchanged => return Ok(None),
        };

        let current = endpoint_file::read(&service.config_file)?;
        if config == current {
            return Ok(None);
        }

        let file = self.overrides.join(endpoint::OVERRIDES_FILE);
        let is_overridden = file.try_exists().map_err(io_error_at(&file))?;
        if is_overridden {
            self.check_config(service, config.as_deref(), &file).await?;
        }

        // Do not restart the node just to add its first endpoint during an upgrade. The rollout restarts the node
        // anyway, and a second restart would disturb the rollout.
        let orders = configs.orders;
        let is_upgrading =
            orders.builds.trial_build.is_some() || orders.build_of(&service.spec.name) != build::current_build();
        Ok(Some(EndpointChange { config, needs_restart: current.is_some() || is_overridden || !is_upgrading }))
    }

    /// Runs the program with `--check` to validate a configuration with the overrides from `file`.
    async fn check_config(&mut self, service: &Service, endpoint: Option<&str>, file: &Path) -> Result<(), HostError> {
        let key = (service.spec.name.clone(), file.to_owned());
        let argv = &service.spec.argv;
        let config = [service.config.as_str(), endpoint.unwrap_or_default()].concat();
        let now = self.env.clock.now();
        let is_still_valid = |previous: &CheckedConfig| {
            let is_recent = previous.errors.as_ref().is_none_or(|(_, retry_at)| now < *retry_at);
            previous.program == argv[0] && previous.config == config && is_recent
        };

        if !self.config_checks.get(&key).is_some_and(is_still_valid) {
            let proposed_file = service.config_file.with_extension("proposed.toml");
            endpoint_file::write(&proposed_file, endpoint)?;
            write_atomically(&proposed_file, &service.config)?;

            let mut command = tokio::process::Command::new(&argv[0]);
            command.arg("--config").arg(&proposed_file).arg("--check").stdin(Stdio::null()).kill_on_drop(true);
            let output = tokio::time::timeout(CONFIG_CHECK_TIMEOUT, command.output()).await;
            let output = output.map_err(std::io::Error::other).flatten().map_err(io_error_at(Path::new(&argv[0])))?;
            let errors = String::from_utf8_lossy(&output.stderr);
            let has_heading = errors.trim().contains('\n');
            let errors = errors.lines().skip(has_heading.into()).map(str::trim).collect::<Vec<_>>().join("; ");
            let errors = (!output.status.success()).then_some((errors, now + CONFIG_CHECK_TIMEOUT));
            self.config_checks.insert(key.clone(), CheckedConfig { program: argv[0].clone(), config, errors });
        }

        let errors = self.config_checks.get(&key).and_then(|previous| previous.errors.clone());
        errors.map_or(Ok(()), |(reason, _)| Err(HostError::Invalid { file: file.into(), reason }))
    }

    fn restart_if_exited(&mut self, run_file: ProcessRecord) -> Result<(), HostError> {
        let now = self.env.clock.now();
        if run_file.is_alive() {
            self.restart_backoff.record_alive(&run_file.name, now);
        } else if !run_file.is_stopped_by_operator && self.restart_backoff.poll_restart(&run_file.name, now) {
            self.processes.restart_unless_stopped(run_file)?;
        }
        Ok(())
    }

    /// Stops a process and removes its run file, which records how the process was started.
    async fn stop(&self, name: &str) -> Result<(), HostError> {
        if let Some(run_file) = self.processes.find(name)? {
            run_file.stop(StopMode::Graceful, &self.env.clock).await?;
            self.processes.remove_record(name)?;
        }
        Ok(())
    }

    /// Sets a control-plane node that has no data yet to join the other nodes and copy their database, unless another
    /// bootstrap mode was set.
    fn prepare_control_plane(&self) -> Result<(), HostError> {
        let data_dir = self.host_dir.file_path(CONTROL_PLANE_PROCESS);
        let to_host_error =
            |error: bootstrap::BootstrapError| HostError::Invalid { file: data_dir.clone(), reason: error.to_string() };
        match BootstrapMode::check_can_start(&data_dir) {
            Err(bootstrap::BootstrapError::NoData { .. }) => BootstrapMode::Join.save(&data_dir).map_err(to_host_error),
            result => result.map_err(to_host_error),
        }
    }

    fn prepare_worker(&self, orders: &HostOrders, setup: &WorkerSetup) -> Result<(), HostError> {
        if host_dir::read_text(&self.host_dir.worker_token_file())?.as_ref() != Some(&setup.token.0) {
            write_atomically(&self.host_dir.worker_token_file(), &setup.token.0)?;
        }
        let build_dir = builds::dir(&self.host_dir, orders.build_of(WORKER_PROCESS))?;
        if build_dir.is_dir() { builds::link_program_names(&build_dir) } else { Ok(()) }
    }

    /// Whether the node has a directory on this host. Fails if the directory belongs to another cell with the same
    /// name.
    fn has_node_dir(&self, node: &NodeRef) -> Result<bool, HostError> {
        let file = self.host_dir.node_dir(node).join("node.json");
        match host_dir::read_json::<NodeRef>(&file)? {
            Some(existing) if existing.cell_created_at != node.cell_created_at => Err(HostError::Invalid {
                file,
                reason: "the data belongs to another cell with the same name and was not changed".into(),
            }),
            existing => Ok(existing.is_some()),
        }
    }

    fn prepare_node(&mut self, node: &NodeRef, setup: &NodeSetup) -> Result<(), HostError> {
        let dir = self.host_dir.node_dir(node);
        if !self.has_node_dir(node)? {
            create_private_dir(&dir)?;
            host_dir::write_json(&dir.join("node.json"), node)?;
        }

        write_if_missing(&dir.join("blueprint.toml"), || setup.blueprint.clone())?;
        for (name, secret) in
            [("admin.token", &setup.admin_token), ("peer.token", &setup.peer_token), ("cell.key", &setup.cell_key)]
        {
            write_if_missing(&dir.join(name), || secret.0.clone())?;
        }

        if setup.is_certifying && self.processes.find(&node.name())?.is_some_and(|run_file| run_file.is_alive()) {
            self.restart_backoff.reset(&node.name());
        }
        Ok(())
    }

    async fn stop_node(&self, node: &NodeRef, remove_data: bool) -> Result<(), HostError> {
        if !self.has_node_dir(node)? {
            return Ok(());
        }

        self.stop(&node.name()).await?;
        if remove_data {
            // Remove the node's own directory last. The removal is retried only as long as that directory exists, so an
            // interruption leaves no data behind.
            let node_dir = self.host_dir.node_dir(node);
            let disks = self.host_dir.disks()?.into_iter().map(|disk| disk.join(node.name()));
            let dirs: Vec<_> = disks.chain([node_dir.join("data"), node_dir.clone()]).collect();

            let remove = move || {
                dirs.iter().try_for_each(|dir| {
                    host_dir::not_found_as_none(fs::remove_dir_all(dir)).map(drop).map_err(io_error_at(dir))
                })
            };

            self.env
                .tasks
                .run_blocking_work(remove)
                .await
                .map_err(std::io::Error::other)
                .map_err(io_error_at(&node_dir))??;
            tracing::info!(name = node.name(), "removed the node and its data");
        }

        Ok(())
    }

    fn fill_report(&self, report: &mut HostReport) -> Result<(), HostError> {
        let outdated_processes = std::mem::take(&mut report.processes);
        report.boot_id = machine::boot_id();
        report.router_is_unrestricted = endpoint::router_is_unrestricted(&self.host_dir);
        report.nodes = self.host_dir.nodes()?;
        for run_file in self.processes.list()? {
            let is_outdated = outdated_processes.iter().any(|process| process.name == run_file.name);
            report.processes.push(ProcessReport {
                running: run_file.inspect_running(),
                last_started_build: run_file.program_dir_name().map(str::to_owned),
                is_stopped_by_operator: run_file.is_stopped_by_operator,
                is_ready: false,
                is_outdated,
                name: run_file.name,
            });

            report.errors.extend(rotate_log(&run_file.log_file).err().map(|error| error.to_string()));
        }

        // The version is set only after the nodes and processes are listed, because the control plane treats anything
        // that is missing from a report with this version as removed.
        report.orders_version = self.applied_version;
        report.builds = builds::list(&self.host_dir)?;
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
