//! Does for the server what the agent does for a host: registers it, sends its reports, and turns its desired state
//! into instructions.

use crate::{
    configs::{Configs, Layout},
    limits::{
        CAPACITY_CHANGE_PERMILLE_MIN, NEW_CONFIGURATION_TIMEOUT, PART_READY_TIMEOUT, RETRY_PAUSE, WAIT_LOG_INTERVAL,
    },
};
use anyhow::{Context as _, bail};
use bulkhead_agent::{client::ControlPlaneClient, disks, machine, secrets};
use bulkhead_api::endpoints::hosts::REGISTER_SERVER;
use bulkhead_cli::fleet_secrets;
use bulkhead_hosting::{
    files::write_if_changed,
    host_dir,
    process_record::instance_of_pid,
    protocol::{
        CONTROL_PLANE_PROCESS, FleetSecret, HostDesiredState, HostMode, HostReport, MachineHardware, NodeAction,
        NodeRef, ProcessReport, ROUTER_PROCESS, RegisterServerRequest, RegisterServerResponse, ReportResponse,
        RunningProcess, Secret, revoked_keys_digest,
    },
};
use bulkhead_model::api::error::REVOKED_CODE;
use bulkhead_service::{
    Env,
    auth::Token,
    build,
    client::{Client, ClientError, FailoverClient},
    tls::TransportSecurity,
};
use std::net::SocketAddr;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// A change that the desired state requires of the running parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Instruction {
    /// Stop the node, and delete its data if `should_remove` is set.
    StopNode {
        should_remove: bool,
    },
    Restart,
    LeaveFleet,
}

pub struct Agent<'a> {
    layout: &'a Layout,
    running_configs: &'a Configs,
    env: Env,
    host_client: ControlPlaneClient,
    admin_client: Client,
    desired_state: Option<HostDesiredState>,
    desired_state_etag: Option<String>,
    applied_version: u64,
    loaded_rotation_step: Option<String>,
    /// The capacity with which the server has registered since it started.
    registered_capacity: Option<u64>,
    /// Set once the control plane has answered a report, which shows that its directory is up to date.
    is_connected: watch::Sender<bool>,
    errors: Vec<String>,
    pub is_new: bool,
    pub has_node: bool,
    /// The addresses at which the server accepts clients.
    pub client_addresses: Vec<SocketAddr>,
}

impl<'a> Agent<'a> {
    pub fn new(layout: &'a Layout, running_configs: &'a Configs, env: &Env) -> anyhow::Result<Self> {
        let host_dir = layout.host_dir.clone();
        let transport = TransportSecurity::open(Some(&host_dir.mutual_tls_files()), &[], env)?;
        let client = |token_file| anyhow::Ok(Client::new(Some(&Token::watch(token_file)?), transport.client_config()));
        let host_token_file = host_dir.token_file();
        let admin_token_file = host_dir.secret_file(FleetSecret::AdminToken);

        Ok(Self {
            layout,
            running_configs,
            env: env.clone(),
            admin_client: client(&admin_token_file)?,
            desired_state: host_dir.load_desired_state()?,
            host_client: ControlPlaneClient { client: client(&host_token_file)?, host_dir },
            desired_state_etag: None,
            applied_version: 0,
            loaded_rotation_step: None,
            registered_capacity: None,
            is_connected: watch::Sender::new(false),
            errors: Vec::new(),
            is_new: false,
            has_node: false,
            client_addresses: vec![layout.public.s3],
        })
    }

    pub fn watch_connection(&self) -> watch::Receiver<bool> {
        self.is_connected.subscribe()
    }

    /// Talks to the control plane until the running parts must change. Safe to cancel.
    pub async fn next_instruction(&mut self) -> anyhow::Result<Instruction> {
        let started_at = self.env.clock.now();
        let mut last_warning = None;
        loop {
            let mut result = self.register_if_changed().await?;
            let host_apis = self.layout.host_api_addresses();
            match &host_apis {
                // A server that was removed cannot register, and learns of its removal only from the other hosts.
                Ok(apis) if result.is_ok() || !apis.is_empty() => result = self.send_report(apis).await,
                Ok(_) => {}
                // A file that cannot be read at the moment is no reason to stop serving.
                Err(error) => result = Err(format!("{error:#}")),
            }

            let Err(reason) = result else {
                if let Some(instruction) = self.apply_desired_state()? {
                    return Ok(instruction);
                }
                if let Err(reason) = self.apply_secrets().await {
                    tracing::error!(reason, "cannot use the fleet's secrets");
                    self.errors.push(reason);
                }
                continue;
            };

            let elapsed = self.env.clock.now() - started_at;
            let has_other_hosts = host_apis.is_ok_and(|apis| !apis.is_empty());
            if self.registered_capacity.is_none() && !has_other_hosts && elapsed > PART_READY_TIMEOUT {
                bail!("the control plane is not ready: {reason}");
            }
            if elapsed > WAIT_LOG_INTERVAL && last_warning.replace(reason.clone()).as_ref() != Some(&reason) {
                tracing::warn!(reason, "waiting for the control plane");
            }
            sleep(if elapsed > WAIT_LOG_INTERVAL { WAIT_LOG_INTERVAL } else { RETRY_PAUSE }).await;
        }
    }

    /// Waits briefly for a changed configuration. Without this, a server that cannot start with the fleet's
    /// configuration would never receive the correction.
    pub async fn receives_new_configuration(&mut self) -> bool {
        matches!(timeout(NEW_CONFIGURATION_TIMEOUT, self.next_instruction()).await, Ok(Ok(Instruction::Restart)))
    }

    /// Registers after each start, and when the disk has changed its size. The inner error is temporary.
    async fn register_if_changed(&mut self) -> anyhow::Result<Result<(), String>> {
        let Layout { host_dir, identity, node, .. } = self.layout;
        let (_, capacity_bytes) = machine::free_and_total_bytes(&host_dir.dir)?;
        let is_similar =
            |registered: u64| registered.abs_diff(capacity_bytes) <= registered / 1000 * CAPACITY_CHANGE_PERMILLE_MIN;
        if self.registered_capacity.is_some_and(is_similar) {
            return Ok(Ok(()));
        }

        let request = RegisterServerRequest {
            name: identity.name.clone(),
            address: identity.address,
            host_token: Secret(host_dir::read_text(&host_dir.token_file())?.context("host.token is missing")?),
            public_key: fleet_secrets::public_key(host_dir)?,
            build: build::current_build().into(),
            hardware: MachineHardware {
                cores: machine::cores(),
                memory_bytes: machine::memory_bytes(),
                ..Default::default()
            },
            node: self.has_node.then(|| node.node.clone()),
            capacity_bytes,
            is_new: self.is_new,
        };

        let spec = REGISTER_SERVER.spec;
        let timeout = bulkhead_agent::report::LONG_POLL_TIMEOUT;
        let client = FailoverClient::new(self.admin_client.clone(), &self.layout.api_addresses()?);
        let call = client.call_json(spec.method.clone(), spec.path, Some(&request), timeout);
        let response: RegisterServerResponse = match call.await {
            Ok(response) => response,
            Err(ClientError::Rejected { status, error }) if status.is_client_error() && error.code != REVOKED_CODE => {
                bail!("this server could not be registered: {}", error.message)
            }
            Err(error) => return Ok(Err(error.to_string())),
        };

        if let Some(node) = response.node.filter(|_| self.has_node) {
            write_if_changed(&host_dir.node_dir(&node).join("node.json"), &serde_json::to_string_pretty(&node)?)?;
        }
        self.is_new = false;
        self.registered_capacity = Some(capacity_bytes);
        Ok(Ok(()))
    }

    /// Sends a report, and saves the desired state from the response. Waits for a while if that state is unchanged.
    async fn send_report(&mut self, host_apis: &[SocketAddr]) -> Result<(), String> {
        let own_api = self.layout.has_control_plane.then_some(self.layout.internal.api);
        let apis = [own_api.as_slice(), host_apis].concat();
        let report = self.build_report().map_err(|error| format!("{error:#}"))?;
        let mut response = None;
        let on_response = |received: ReportResponse| response = Some(received);
        let result = self.host_client.send_report(&apis, &report, || false, on_response).await;
        let Some(response) = response else {
            return Err(result.and_then(Result::err).unwrap_or_else(|| "there was no response".into()));
        };

        let result = self.host_client.save_response(&response, self.desired_state.as_ref());
        result.map_err(|error| format!("cannot save the desired state: {error}"))?;
        // The next report shows what this response has changed, so it must not wait.
        let is_unchanged = self.desired_state.as_ref() == Some(&response.desired_state);
        self.desired_state_etag = response.desired_state_etag.filter(|_| is_unchanged);
        self.desired_state = Some(response.desired_state);
        Ok(())
    }

    fn build_report(&self) -> anyhow::Result<HostReport> {
        let Layout { host_dir, node, .. } = self.layout;
        let build = build::current_build();
        let instance = instance_of_pid(std::process::id());
        let describe_part = |name: String| ProcessReport {
            name,
            running: instance.clone().map(|instance| RunningProcess { build: build.into(), instance, memory_bytes: 0 }),
            last_started_build: Some(build.into()),
            is_ready: true,
            ..ProcessReport::default()
        };
        let control_plane_name = self.layout.has_control_plane.then(|| CONTROL_PLANE_PROCESS.to_owned());
        let part_names = [control_plane_name, Some(ROUTER_PROCESS.to_owned()), self.has_node.then(|| node.name())];

        let disks = disks::report(host_dir)?;
        let overrides = self.layout.overrides();
        Ok(HostReport {
            desired_state_version: self.applied_version,
            control_plane_addresses: self
                .desired_state
                .iter()
                .flat_map(|state| state.control_plane_addresses.clone())
                .collect(),
            boot_id: machine::boot_id(),
            free_bytes: disks.iter().map(|disk| disk.free_bytes).sum(),
            disks,
            nodes: host_dir.nodes()?,
            agent_build: Some(build.into()),
            config_changed_at: overrides.changed_at()?,
            override_digests: overrides.local_digests(),
            processes: part_names.into_iter().flatten().map(describe_part).collect(),
            router_serves_only_plain_http: bulkhead_agent::router_serves_only_plain_http(host_dir),
            errors: self.errors.clone(),
            rotation_step: self.loaded_rotation_step.clone(),
            revoked_keys_digest: self.desired_state.as_ref().and_then(|state| revoked_keys_digest(&state.revoked_keys)),
            last_desired_state_etag: self.desired_state_etag.clone(),
            ..secrets::add_certificates(host_dir, HostReport::default())
        })
    }

    fn apply_desired_state(&mut self) -> anyhow::Result<Option<Instruction>> {
        let Some(desired_state) = &self.desired_state else { return Ok(None) };
        if desired_state.mode == HostMode::StopPermanently {
            return Ok(Some(Instruction::LeaveFleet));
        }

        let node_dir = self.layout.host_dir.node_dir(&self.layout.node);
        match node_action(desired_state, &self.layout.node) {
            Some(NodeAction::Run(_)) if !self.has_node && node_dir.try_exists()? => {
                return Ok(Some(Instruction::Restart));
            }
            Some(NodeAction::Run(_)) if !self.has_node => bail!("{}", missing_data_message(&node_dir)),
            Some(NodeAction::Stop) if self.has_node => return Ok(Some(Instruction::StopNode { should_remove: false })),
            Some(NodeAction::Remove) if node_dir.try_exists()? => {
                return Ok(Some(Instruction::StopNode { should_remove: true }));
            }
            Some(_) | None => {}
        }

        let errors = match self.needs_restart(desired_state) {
            Ok(true) => return Ok(Some(Instruction::Restart)),
            Ok(false) => Vec::new(),
            Err(error) => vec![format!("cannot use the new configuration: {error:#}")],
        };
        errors.iter().filter(|error| !self.errors.contains(error)).for_each(|error| tracing::error!("{error}"));

        self.errors = errors;
        self.applied_version = desired_state.version;
        self.is_connected.send_replace(true);
        Ok(None)
    }

    async fn apply_secrets(&mut self) -> Result<(), String> {
        let Some(desired_state) = &self.desired_state else { return Ok(()) };
        let host_dir = &self.layout.host_dir;
        secrets::store(host_dir, desired_state).map_err(|error| error.to_string())?;

        let step = desired_state.rotation.as_ref().map(|step| step.id.clone());
        if step.is_some() && step != self.loaded_rotation_step {
            secrets::reload(host_dir, &self.host_client.client, &self.env).await?;
            self.loaded_rotation_step = step;
        }
        Ok(())
    }

    /// Stores the shared configuration, and returns whether it changes the configuration of a part.
    fn needs_restart(&self, desired_state: &HostDesiredState) -> anyhow::Result<bool> {
        desired_state.config.iter().try_for_each(|config| self.layout.overrides().store(config))?;
        let configs = self.layout.generate_configs()?;
        if configs == *self.running_configs {
            return Ok(false);
        }
        configs.check(self.has_node, &self.client_addresses).map(|()| true)
    }
}

pub fn node_action<'a>(desired_state: &'a HostDesiredState, node: &NodeRef) -> Option<&'a NodeAction> {
    desired_state.nodes.iter().find(|desired| desired.node.name() == node.name()).map(|desired| &desired.action)
}

pub fn missing_data_message(dir: &std::path::Path) -> String {
    format!(
        "{} is missing, so this server has lost its objects. Put it back, or restore a backup onto a new server as \
         docs/operators/standalone.md describes",
        dir.display()
    )
}
