//! Applies a host's orders (its desired state) and reports which processes are running. Each pass inspects the machine, so it can resume after a
//! crash.
//!
//! A running process is restarted only during the host's turn ([`Duty::Restart`]) or when a rollout reaches it. A node that is missing from the
//! orders keeps running, because the directory may have been recovered from an older snapshot.

use super::{
    configs::{Configs, Service},
    disks,
    endpoint::{self, DesiredEndpoint},
    machine,
};
use crate::limits::LOG_BYTES_MAX;
use bulkhead_hosting::{
    bootstrap::{self, BootstrapMode},
    builds, endpoint_file,
    error::{HostError, at},
    files::{private_dir, replace, write_once},
    home::{self, Home, Identity},
    limits::CONFIG_CHECK_TIMEOUT,
    process::{End, Hold, Processes, log_tail},
    restarts::Restarts,
    run_file::{Role, RunFile},
    wire::{
        Action, CONTROL_PLANE, Duty, NodeRef, NodeSetup, Orders, ProcessReport, ROUTER, Report, WORKER, WorkerSetup,
    },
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
    home: Home,
    identity: Identity,
    overrides: PathBuf,
    processes: Processes,
    restarts: Restarts,
    /// By the name of the process and the file of overrides.
    checked: BTreeMap<(String, PathBuf), CheckedConfig>,
    version: u64,
    env: Env,
}

/// The last configuration with overrides that was checked.
struct CheckedConfig {
    program: String,
    config: String,
    /// The faults of the configuration, and when to look again: a file that was missing may be there then.
    faults: Option<(String, Instant)>,
}

/// A change to a node's endpoint file, which is applied when the node starts.
struct EndpointChange {
    /// `None` turns the endpoint off.
    config: Option<String>,
    needs_restart: bool,
}

/// The result of a pass.
#[derive(Debug, Default)]
pub struct Pass {
    /// Without what only the processes know: whether they are ready.
    pub report: Report,
    /// Where to ask each process that runs.
    pub admins: BTreeMap<String, SocketAddr>,
}

impl Agent {
    pub fn new(home: Home, identity: Identity, overrides: PathBuf, env: Env) -> Self {
        let processes = home.processes();
        let restarts = Restarts::default();
        let checked = BTreeMap::new();
        Self { home, identity, overrides, processes, restarts, checked, version: 0, env }
    }

    /// Brings the machine one step closer to its orders. What fails is in the report, and keeps nothing else from being done.
    pub async fn pass(&mut self, orders: Option<&Orders>) -> Pass {
        let mut pass = Pass::default();
        pass.report.control_plane = orders.map(|orders| orders.control_plane.clone()).unwrap_or_default();
        if let Some(orders) = orders
            && let Err(error) = self.carry_out(orders, &mut pass).await
        {
            pass.report.troubles.push(error.to_string());
        }
        if let Err(error) = self.describe(&mut pass.report) {
            pass.report.troubles.push(error.to_string());
        }
        pass
    }

    async fn carry_out(&mut self, orders: &Orders, pass: &mut Pass) -> Result<(), HostError> {
        let rests = matches!(&orders.duty, Duty::Rest { boot } if *boot == machine::boot());
        if rests || orders.duty == Duty::Leave {
            // Nobody could tell the host to go on without it.
            let stays = |name: &str| rests && name == CONTROL_PLANE && orders.control_plane == [self.identity.address];
            let (staying, leaving): (Vec<_>, Vec<_>) =
                self.processes.list()?.into_iter().partition(|run| stays(&run.name));
            let stops = leaving.iter().map(|run| self.stop(&run.name));
            futures::future::try_join_all(stops).await?;
            staying.into_iter().try_for_each(|run| self.revive(run))?;
            self.version = orders.version;
            return Ok(());
        }
        builds::set_on_trial(&self.home, orders.builds.on_trial.as_deref())?;
        let orders = &self.with_running_builds(orders)?;
        let home = self.home.clone();
        let identity = self.identity.clone();
        let overrides = self.overrides.clone();
        let configs = Configs { home: &home, identity: &identity, orders, overrides: &overrides };
        let mut services = Vec::new();
        let mut is_done = true;
        if let Some(node) = orders.control_plane_node {
            services.push((
                CONTROL_PLANE.to_owned(),
                self.prepare_control_plane().and_then(|()| configs.control_plane(node)),
            ));
        }
        services.extend(orders.router.then(|| (ROUTER.to_owned(), configs.router())));
        if let Some(setup) = &orders.worker {
            services.push((WORKER.to_owned(), self.prepare_worker(orders, setup).and_then(|()| configs.worker(setup))));
        }
        for order in &orders.nodes {
            let node = &order.node;
            let ended = match &order.action {
                Action::Run(setup) => {
                    services
                        .push((node.name(), self.prepare_node(node, setup).and_then(|()| configs.node(node, setup))));
                    continue;
                }
                Action::Stop => self.end_node(node, false).await,
                Action::Remove => self.end_node(node, true).await,
            };
            is_done &= ended.is_ok();
            pass.report.troubles.extend(ended.err().map(|error| format!("{}: {error}", node.name())));
        }
        let mut kept = Vec::new();
        for (name, service) in services {
            let may_restart = orders.duty == Duty::Restart || orders.builds.restarts.as_ref() == Some(&name);
            let result = match service {
                Ok(service) => self.keep(&configs, &service, may_restart, pass).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(()) => kept.push(name),
                Err(error) => pass.report.troubles.push(format!("{name}: {error}")),
            }
        }
        // Not ordered, or without a valid new configuration: these go on as they were started.
        for run in self.processes.list()?.into_iter().filter(|run| !kept.contains(&run.name)) {
            let admin = run.addresses.get("admin").or(run.addresses.get("api"));
            pass.admins.extend(admin.map(|admin| (run.name.clone(), *admin)));
            self.revive(run)?;
        }
        self.version = if is_done { orders.version } else { self.version };
        Ok(())
    }

    /// Only a rollout changes the build of a process that runs. A directory that was recovered from an older snapshot may name older builds.
    fn with_running_builds(&self, orders: &Orders) -> Result<Orders, HostError> {
        let mut orders = orders.clone();
        for run in self.processes.list()?.into_iter().filter(RunFile::is_alive) {
            if let Some(build) = run.started_with().filter(|_| orders.builds.restarts.as_ref() != Some(&run.name)) {
                orders.builds.of.insert(run.name.clone(), build.into());
            }
        }
        Ok(orders)
    }

    /// Starts a service that does not run, and restarts an outdated one if that is allowed.
    async fn keep(
        &mut self,
        configs: &Configs<'_>,
        service: &Service,
        may_restart: bool,
        pass: &mut Pass,
    ) -> Result<(), HostError> {
        let name = &service.spec.name;
        let now = self.env.clock.now();
        let program = Path::new(&service.spec.argv[0]);
        if !program.exists() {
            return Err(HostError::Invalid {
                file: program.into(),
                why: "its build has not been downloaded yet".into(),
            });
        }
        if let Some(file) = &service.overrides {
            self.check(service, None, file).await?;
        }
        // A problem with the endpoint must not keep the node from starting.
        let endpoint = self.endpoint_change(configs, service).await.unwrap_or_else(|error| {
            pass.report.troubles.push(format!("{name}: the cell endpoint was not changed: {error}"));
            None
        });
        pass.admins.insert(name.clone(), service.admin);
        match self.processes.find(name)? {
            Some(run) if run.is_alive() => {
                self.restarts.alive(name, now);
                if run.argv == service.spec.argv
                    && home::text(&service.config_file)?
                        .is_some_and(|running| disks::is_same_config(&self.home, &running, &service.config))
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
            Some(run) if run.held => {
                pass.report
                    .troubles
                    .push(format!("{name} was stopped manually; run `bulkhead node start {name}` on the host"));
                return Ok(());
            }
            Some(run) if run.argv == service.spec.argv && !self.restarts.may_start(name, now) => {
                if self.restarts.is_looping(name) {
                    pass.report.troubles.push(format!("{name} keeps exiting; last output: {}", log_tail(&run.log)));
                }
                return Ok(());
            }
            Some(_) | None => {}
        }
        replace(&service.config_file, &service.config)?;
        if let Some(change) = endpoint {
            endpoint_file::write(&service.config_file, change.config.as_deref())?;
        }
        self.processes.start(&service.spec, Hold::Respect)?;
        tracing::info!(name, "started the process");
        Ok(())
    }

    /// Returns `None` if the service is not a node, or its endpoint file is up to date.
    async fn endpoint_change(
        &mut self,
        configs: &Configs<'_>,
        service: &Service,
    ) -> Result<Option<EndpointChange>, HostError> {
        if service.spec.role != Role::Cell {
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
        let file = self.overrides.join(endpoint::OVERRIDES);
        let is_overridden = file.try_exists().map_err(at(&file))?;
        if is_overridden {
            self.check(service, config.as_deref(), &file).await?;
        }
        // An upgrade adds the endpoint when the rollout restarts the node. A second restart would disturb the rollout.
        let orders = configs.orders;
        let is_upgrading = orders.builds.on_trial.is_some() || orders.build_of(&service.spec.name) != build::own();
        Ok(Some(EndpointChange { config, needs_restart: current.is_some() || is_overridden || !is_upgrading }))
    }

    /// Has the program itself check a configuration with the overrides from `file`.
    async fn check(&mut self, service: &Service, endpoint: Option<&str>, file: &Path) -> Result<(), HostError> {
        let key = (service.spec.name.clone(), file.to_owned());
        let argv = &service.spec.argv;
        let config = [service.config.as_str(), endpoint.unwrap_or_default()].concat();
        let now = self.env.clock.now();
        let holds = |known: &CheckedConfig| {
            let is_recent = known.faults.as_ref().is_none_or(|(_, again)| now < *again);
            known.program == argv[0] && known.config == config && is_recent
        };
        if !self.checked.get(&key).is_some_and(holds) {
            let proposed = service.config_file.with_extension("proposed.toml");
            endpoint_file::write(&proposed, endpoint)?;
            replace(&proposed, &service.config)?;
            let mut command = tokio::process::Command::new(&argv[0]);
            command.arg("--config").arg(&proposed).arg("--check").stdin(Stdio::null()).kill_on_drop(true);
            let said = tokio::time::timeout(CONFIG_CHECK_TIMEOUT, command.output()).await;
            let said = said.map_err(std::io::Error::other).flatten().map_err(at(Path::new(&argv[0])))?;
            let faults = String::from_utf8_lossy(&said.stderr);
            let has_heading = faults.trim().contains('\n');
            let faults = faults.lines().skip(has_heading.into()).map(str::trim).collect::<Vec<_>>().join("; ");
            let faults = (!said.status.success()).then_some((faults, now + CONFIG_CHECK_TIMEOUT));
            self.checked.insert(key.clone(), CheckedConfig { program: argv[0].clone(), config, faults });
        }
        let faults = self.checked.get(&key).and_then(|known| known.faults.clone());
        faults.map_or(Ok(()), |(why, _)| Err(HostError::Invalid { file: file.into(), why }))
    }

    fn revive(&mut self, run: RunFile) -> Result<(), HostError> {
        let now = self.env.clock.now();
        if run.is_alive() {
            self.restarts.alive(&run.name, now);
        } else if !run.held && self.restarts.may_start(&run.name, now) {
            self.processes.revive(run)?;
        }
        Ok(())
    }

    /// Stops a process, and forgets it.
    async fn stop(&self, name: &str) -> Result<(), HostError> {
        if let Some(run) = self.processes.find(name)? {
            run.end(End::Stop, &self.env.clock).await?;
            self.processes.forget(name)?;
        }
        Ok(())
    }

    /// A node of the control plane without a directory gets it from the others, unless something else was stated.
    fn prepare_control_plane(&self) -> Result<(), HostError> {
        let data = self.home.file(CONTROL_PLANE);
        let invalid =
            |error: bootstrap::BootstrapError| HostError::Invalid { file: data.clone(), why: error.to_string() };
        match BootstrapMode::check(&data) {
            Err(bootstrap::BootstrapError::NoData { .. }) => BootstrapMode::Join.state(&data).map_err(invalid),
            checked => checked.map_err(invalid),
        }
    }

    fn prepare_worker(&self, orders: &Orders, setup: &WorkerSetup) -> Result<(), HostError> {
        if home::text(&self.home.worker_token())?.as_ref() != Some(&setup.token.0) {
            replace(&self.home.worker_token(), &setup.token.0)?;
        }
        let programs = builds::dir(&self.home, orders.build_of(WORKER))?;
        if programs.is_dir() { builds::add_names(&programs) } else { Ok(()) }
    }

    /// Whether the node has a directory. One of the same name may be of another cell.
    fn has(&self, node: &NodeRef) -> Result<bool, HostError> {
        let file = self.home.node(node).join("node.json");
        match home::read::<NodeRef>(&file)? {
            Some(known) if known.requested != node.requested => Err(HostError::Invalid {
                file,
                why: "the data belongs to another cell with the same name and was not changed".into(),
            }),
            known => Ok(known.is_some()),
        }
    }

    fn prepare_node(&mut self, node: &NodeRef, setup: &NodeSetup) -> Result<(), HostError> {
        let dir = self.home.node(node);
        if !self.has(node)? {
            private_dir(&dir)?;
            home::write(&dir.join("node.json"), node)?;
        }
        write_once(&dir.join("blueprint.toml"), || setup.blueprint.clone())?;
        for (name, secret) in
            [("admin.token", &setup.admin_token), ("peer.token", &setup.peer_token), ("cell.key", &setup.key)]
        {
            write_once(&dir.join(name), || secret.0.clone())?;
        }
        if setup.is_certified_now && self.processes.find(&node.name())?.is_some_and(|run| run.is_alive()) {
            self.restarts.forgive(&node.name());
        }
        Ok(())
    }

    async fn end_node(&self, node: &NodeRef, removes: bool) -> Result<(), HostError> {
        if !self.has(node)? {
            return Ok(());
        }
        self.stop(&node.name()).await?;
        if removes {
            // The node's own directory last: as long as it is there, the removal is repeated.
            let own = self.home.node(node);
            let disks = self.home.disks()?.into_iter().map(|disk| disk.join(node.name()));
            let dirs: Vec<_> = disks.chain([own.join("data"), own.clone()]).collect();
            let remove = move || {
                dirs.iter().try_for_each(|dir| home::absent_is_none(fs::remove_dir_all(dir)).map(drop).map_err(at(dir)))
            };
            self.env.tasks.blocking(remove).await.map_err(std::io::Error::other).map_err(at(&own))??;
            tracing::info!(name = node.name(), "removed the node and its data");
        }
        Ok(())
    }

    fn describe(&self, report: &mut Report) -> Result<(), HostError> {
        let outdated = std::mem::take(&mut report.processes);
        report.boot = machine::boot();
        report.router_is_unrestricted = endpoint::router_is_unrestricted(&self.home);
        report.nodes = self.home.nodes()?;
        for run in self.processes.list()? {
            let is_outdated = outdated.iter().any(|process| process.name == run.name);
            report.processes.push(ProcessReport {
                running: run.running(),
                started_with: run.started_with().map(str::to_owned),
                is_held: run.held,
                is_ready: false,
                is_outdated,
                name: run.name,
            });
            report.troubles.extend(rotate(&run.log).err().map(|error| error.to_string()));
        }
        // Only now: with this version, what the report lacks counts as gone.
        report.version = self.version;
        report.builds = builds::list(&self.home)?;
        report.disks = disks::report(&self.home)?;
        report.free_bytes = report.disks.iter().map(|disk| disk.free_bytes).sum();
        Ok(())
    }
}

/// Keeps a log within twice [`LOG_BYTES_MAX`]. Its process appends, so it goes on at the new end.
fn rotate(log: &Path) -> Result<(), HostError> {
    let rotated = || {
        if home::absent_is_none(log.metadata())?.is_some_and(|found| found.len() > LOG_BYTES_MAX) {
            fs::copy(log, log.with_added_extension("1"))?;
            fs::OpenOptions::new().write(true).open(log)?.set_len(0)?;
        }
        Ok(())
    };
    rotated().map_err(at(log))
}
