//! `bulkhead host check` and `bulkhead host join`: check a new machine and enrol it in a fleet as a host. Both commands
//! run on that machine.

use super::agent_service::{self, run_as_agent_user};
use crate::{
    CliError, Output, disk::block_device, endpoints::hosts, limits::HOST_JOIN_TIMEOUT, node, prompt::Confirmation,
    server_code::generate_token,
};
use bulkhead_agent::{
    check::{self, CheckReport, PlannedHost},
    machine,
};
use bulkhead_api::{hosts::HOST_REMOVED_MESSAGE, limits::CLI_REQUEST_TIMEOUT};
use bulkhead_hosting::{
    builds,
    error::{HostError, io_error_at},
    files::{create_private_dir, write_atomically, write_if_missing},
    host_dir::{self, HostDir, HostIdentity},
    limits::POLL_INTERVAL,
    protocol::{
        EnrolRequest, EnrolResponse, HostMode, HostRoles, JoinRequirements, JoinRequirementsRequest, MachineHardware,
        NodeRef, Secret, ports,
    },
};
use bulkhead_model::{
    HostName,
    api::typed_endpoint::{Endpoint, EndpointSpec},
};
use bulkhead_service::{
    build,
    client::{Client, ClientError, FailoverClient, may_try_next_address},
    env::{Clock, Rng},
    tls,
};
use clap::Args;
use rcgen::KeyPair;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fs,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
    path::PathBuf,
};

#[derive(Debug, Args)]
pub struct Join {
    /// IP addresses of the control plane, separated by commas.
    #[arg(long, required = true, value_delimiter = ',', value_name = "ADDRESS", value_parser = node::parse_address::<IpAddr>)]
    control_plane: Vec<IpAddr>,
    /// Invitation token from `bulkhead host invite`.
    #[arg(long)]
    token: String,
    /// SHA-256 fingerprint of the fleet's CA, used to verify the control plane before sending the token.
    #[arg(long)]
    fingerprint: String,
    /// Name of the new host. Default: this machine's hostname.
    #[arg(long)]
    name: Option<HostName>,
    /// Permanent address at which other hosts reach this machine. Default: the address used to reach the control plane.
    #[arg(long)]
    address: Option<String>,
    /// Delete the data left on this machine by a fleet that it was removed from. Disks from other hosts keep theirs.
    #[arg(long)]
    wipe: bool,
    #[command(flatten)]
    yes: Confirmation,
}

#[derive(Debug, Args)]
pub struct Check {
    /// IP addresses of the control plane, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS", requires_all = ["token", "fingerprint"])]
    #[arg(value_parser = node::parse_address::<IpAddr>)]
    control_plane: Vec<IpAddr>,
    /// Invitation token from `bulkhead host invite`. The token remains valid.
    #[arg(long, requires = "control_plane")]
    token: Option<String>,
    /// SHA-256 fingerprint of the fleet's CA.
    #[arg(long, requires = "control_plane")]
    fingerprint: Option<String>,
    /// Address at which other hosts would reach this machine.
    #[arg(long)]
    address: Option<String>,
}

/// A client for the control plane's enrolment API, authenticated by an invitation.
pub struct EnrolmentClient {
    addresses: Vec<IpAddr>,
    client: FailoverClient,
    invitation: Secret,
}

impl EnrolmentClient {
    pub fn new(addresses: &[IpAddr], invitation: String, fingerprint: &str) -> Result<Self, CliError> {
        let socket_addresses: Vec<_> =
            addresses.iter().map(|address| SocketAddr::new(*address, ports::ENROLMENT)).collect();
        let client = FailoverClient::new(
            Client::new(None, Some(tls::client_config_with_pinned_ca(fingerprint)?.into())),
            &socket_addresses,
        );
        Ok(Self { addresses: addresses.to_vec(), client, invitation: Secret(invitation) })
    }

    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        endpoint: Endpoint<Q, A>,
        request: &Q,
    ) -> Result<A, CliError> {
        let EndpointSpec { method, path, .. } = endpoint.spec;
        let clock = Clock::system();
        let deadline = clock.now() + HOST_JOIN_TIMEOUT;
        let error = loop {
            match self.client.call_json_idempotent(method.clone(), path, Some(request), CLI_REQUEST_TIMEOUT).await {
                Ok(response) => return Ok(response),
                Err(error @ ClientError::CertificateRejected(_)) => break error,
                Err(error) if !may_try_next_address(true, &error) || clock.now() >= deadline => {
                    break error;
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL * 5).await,
            }
        };

        let address_list = self.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let port = ports::ENROLMENT;
        Err(CliError::Failed(match error {
            ClientError::Rejected { error, .. } => error.message,
            error @ ClientError::CertificateRejected(_) => format!(
                "could not verify the control plane at {address_list} ({error}), so the token was not sent. Check that \
                 you copied the whole fingerprint, and that this machine's clock is correct (sudo timedatectl set-ntp \
                 true)"
            ),
            error => format!(
                "cannot reach the control plane at {address_list} ({error}); check that it is running and that the \
                 firewall allows port {port}"
            ),
        }))
    }

    /// Returns the requirements that the machine must meet, and the number of milliseconds by which the control plane's
    /// clock is ahead.
    pub async fn fetch_requirements(&self, host_dir: &HostDir) -> Result<(JoinRequirements, i64), CliError> {
        let request = JoinRequirementsRequest {
            invitation: self.invitation.clone(),
            host_token: host_dir::read_text(&host_dir.token_file())?.map(Secret),
        };
        let requirements = self.call(hosts::JOIN_REQUIREMENTS, &request).await?;
        let control_plane_ahead_ms =
            requirements.now.0.checked_signed_diff(Clock::system().machine_time().0).unwrap_or(i64::MAX);
        Ok((requirements, control_plane_ahead_ms))
    }

    /// Enrols the machine and stores its credentials. The file with the [`HostIdentity`] is written last, because the
    /// host agent starts as soon as that file exists.
    pub async fn enrol(
        &self,
        host_dir: &HostDir,
        name: &HostName,
        address: IpAddr,
        machine: MachineHardware,
    ) -> Result<HostIdentity, CliError> {
        let program = builds::open_running_program()?;
        let (token, key) = run_as_agent_user(host_dir, || {
            let credentials = load_or_create_credentials(host_dir, name)?;
            builds::install_running_program(host_dir, program)?;
            Ok(credentials)
        })?;

        let request = EnrolRequest {
            invitation: self.invitation.clone(),
            name: name.clone(),
            address,
            host_token: token,
            public_key: hex::encode(key.public_key_raw()),
            build: build::current_build().into(),
            hardware: machine,
            control_plane_node_id: host_dir
                .load_desired_state()?
                .and_then(|desired_state| desired_state.control_plane_node_id),
        };

        let EnrolResponse { az, certificate, ca, secrets, control_plane_addresses: control_plane, region, domains } =
            self.call(hosts::ENROL, &request).await?;
        let serves_cell_endpoint =
            host_dir.load_identity()?.is_none_or(|previous_identity| previous_identity.serves_cell_endpoint);
        let identity = HostIdentity {
            name: name.clone(),
            az,
            address,
            control_plane_addresses: control_plane,
            region,
            domains,
            serves_cell_endpoint,
        };
        run_as_agent_user(host_dir, || {
            write_atomically(&host_dir.mutual_tls_files().certificate, &certificate)?;
            write_atomically(&host_dir.mutual_tls_files().ca, &ca)?;
            secrets.iter().try_for_each(|(kind, secret)| write_atomically(&host_dir.secret_file(*kind), &secret.0))?;
            Ok(host_dir.save_identity(&identity)?)
        })?;

        Ok(identity)
    }
}

/// Returns the token with which the host authenticates to the control plane, and its TLS key pair. Creates them on the
/// first call.
pub fn load_or_create_credentials(host_dir: &HostDir, name: &HostName) -> Result<(Secret, KeyPair), CliError> {
    create_private_dir(&host_dir.file_path("tls"))?;
    let token = host_dir::read_text(&host_dir.token_file())?.filter(|token| token.starts_with(&format!("{name}.")));
    let token = token.unwrap_or_else(|| format!("{name}.{}", generate_token(&Rng::from_os())));
    write_atomically(&host_dir.token_file(), &token)?;
    let key_file = host_dir.mutual_tls_files().key;
    let new_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem();
    write_if_missing(&key_file, || new_key)?;
    Ok((Secret(token), KeyPair::from_pem(&fs::read_to_string(&key_file).map_err(io_error_at(&key_file))?)?))
}

/// Resolves the `specified` address or, if there is none, finds the local address that routes to `peer`. Returns the IP
/// address and the text from which it was resolved.
pub fn resolve_address(specified: Option<&str>, peer: Option<IpAddr>) -> Result<Option<(IpAddr, String)>, CliError> {
    let address_error = |error: String| {
        CliError::Failed(format!("{error}; specify this machine's address with --address (see `ip -brief address`)"))
    };
    match (specified, peer) {
        (Some(specified), _) => {
            let socket_address = (specified, 0)
                .to_socket_addrs()
                .map(|mut resolved| resolved.next())
                .map_err(|error| address_error(format!("{specified}: {error}")))?;
            Ok(socket_address.map(|socket_address| (socket_address.ip(), specified.to_owned())))
        }
        (None, Some(peer_address)) => {
            let local_address = machine::source_address_for(peer_address)
                .map_err(|error| address_error(format!("there is no route to {peer_address} ({error})")))?;
            Ok(Some((local_address, local_address.to_string())))
        }
        (None, None) => Ok(None),
    }
}

/// Returns the specified name, or the machine's hostname.
pub fn name_or_hostname(specified: Option<HostName>) -> Result<HostName, CliError> {
    let hostname =
        || machine::name().parse().map_err(|error| CliError::Failed(format!("{error}; specify a name with --name")));
    specified.map_or_else(hostname, Ok)
}

/// Checks the machine and prints the result.
///
/// # Errors
/// Fails if any check fails.
pub fn require_checks_pass(host_dir: &HostDir, planned_host: PlannedHost<'_>) -> Result<MachineHardware, CliError> {
    agent_service::give_empty_dirs_to_agent_user(host_dir)?;
    let report = run_checks(host_dir, planned_host)?;
    eprint!("{}", report.text());
    match report.has_failed() {
        true => {
            Err(CliError::Failed("nothing was changed. Fix the checks marked FAILED and run the command again".into()))
        }
        false => Ok(report.machine),
    }
}

fn run_checks(host_dir: &HostDir, planned_host: PlannedHost<'_>) -> Result<CheckReport, CliError> {
    let mut report = run_as_agent_user(host_dir, || Ok(check::run(host_dir, planned_host, &Clock::system())?))?;
    // The agent's user may not open block devices.
    report.results.extend(check::check_blank_disks(&block_device::blank_disks()));
    Ok(report)
}

impl Check {
    pub async fn run(self, host_dir: &HostDir) -> Result<Output, CliError> {
        let fetched_requirements = match self.token.zip(self.fingerprint) {
            Some((token, fingerprint)) => Some(
                EnrolmentClient::new(&self.control_plane, token, &fingerprint)?.fetch_requirements(host_dir).await?,
            ),
            None => None,
        };

        let address = resolve_address(self.address.as_deref(), self.control_plane.first().copied())?;
        let planned_host = PlannedHost {
            address: address.as_ref().map(|(address, specified)| (*address, specified.as_str())),
            roles: fetched_requirements
                .as_ref()
                .map_or(HostRoles { control_plane: true, router: true }, |(join_requirements, _)| {
                    join_requirements.roles
                }),
            requirements: fetched_requirements
                .as_ref()
                .map(|(join_requirements, control_plane_ahead_ms)| (join_requirements, *control_plane_ahead_ms)),
        };

        let report = run_checks(host_dir, planned_host)?;
        let skipped_checks_hint = if fetched_requirements.is_some() {
            ""
        } else {
            "To check the clock, build and network too, add the options printed by `bulkhead host invite`.\n"
        };

        Ok(Output::new(report.text(), &report)
            .append_text(skipped_checks_hint)
            .with_exit_status(report.has_failed().into()))
    }
}

impl Join {
    pub async fn run(self, host_dir: &HostDir) -> Result<Output, CliError> {
        let existing_identity = host_dir.load_identity()?.filter(|_| !self.wipe);
        if let Some(existing_identity) = &existing_identity {
            self.check_can_rejoin(host_dir, existing_identity)?;
        }

        let client = EnrolmentClient::new(&self.control_plane, self.token, &self.fingerprint)?;
        let (join_requirements, control_plane_ahead_ms) = client.fetch_requirements(host_dir).await?;
        let name = name_or_hostname(
            self.name.or(existing_identity.as_ref().map(|existing_identity| existing_identity.name.clone())),
        )?;
        let specified_address =
            self.address.or(existing_identity.as_ref().map(|existing_identity| existing_identity.address.to_string()));
        let resolved = resolve_address(specified_address.as_deref(), self.control_plane.first().copied())?;
        let (address, address_text) =
            resolved.ok_or_else(|| CliError::Failed("--address does not resolve to an IP address".into()))?;

        if let Some(existing_identity) = existing_identity.filter(|existing_identity| {
            (&existing_identity.name, &existing_identity.az, existing_identity.address)
                != (&name, &join_requirements.az, address)
        }) {
            return Err(CliError::Failed(format!(
                "this machine is host {0} in {1} at {2} already. To change that, run `bulkhead host remove {0}` and \
                 join again with --wipe",
                existing_identity.name, existing_identity.az, existing_identity.address
            )));
        }

        let machine = require_checks_pass(
            host_dir,
            PlannedHost {
                address: Some((address, &address_text)),
                roles: join_requirements.roles,
                requirements: Some((&join_requirements, control_plane_ahead_ms)),
            },
        )?;

        if self.wipe {
            if self.yes.will_prompt() && HostDir::exists_at(&host_dir.dir) {
                let amount = crate::deleted_amount::of_files(&paths_to_wipe(host_dir)?);
                self.yes.confirm(&format!(
                    "This permanently deletes the previous fleet's data on this machine: {amount}."
                ))?;
            }
            wipe(host_dir)?;
        }

        let identity = client.enrol(host_dir, &name, address, machine).await?;
        agent_service::start_agent(host_dir)?;
        Ok(Output::new(format!("This machine is host {name} in {}, at {address}.\n", identity.az), &identity))
    }

    /// Checks that this host may join again. That is necessary if the response to its enrolment was lost, or if the
    /// control plane has lost its directory.
    fn check_can_rejoin(&self, host_dir: &HostDir, existing_identity: &HostIdentity) -> Result<(), CliError> {
        let ca_fingerprint =
            host_dir::read_text(&host_dir.mutual_tls_files().ca)?.as_deref().and_then(tls::certificate_fingerprint);
        if ca_fingerprint.is_some_and(|ca_fingerprint| !ca_fingerprint.eq_ignore_ascii_case(&self.fingerprint)) {
            return Err(CliError::Failed(format!(
                "this machine is host {} of another fleet. Remove it there, then join with --wipe, which deletes its \
                 data",
                existing_identity.name
            )));
        }

        match host_dir
            .load_desired_state()?
            .is_some_and(|desired_state| desired_state.mode == HostMode::StopPermanently)
        {
            true => Err(CliError::Failed(HOST_REMOVED_MESSAGE.into())),
            false => Ok(()),
        }
    }
}

/// Deletes all data of a previous fleet. Fails if any of its processes is running.
fn wipe(host_dir: &HostDir) -> Result<(), CliError> {
    let running_processes: Vec<_> = host_dir
        .process_manager()
        .list()?
        .into_iter()
        .filter(|process| process.is_alive())
        .map(|process| process.name)
        .collect();

    if !running_processes.is_empty() {
        return Err(CliError::Failed(format!(
            "cannot wipe this machine while its processes are running. Remove the host from its fleet or, if that \
             fleet no longer exists, run: sudo bulkhead node stop {}",
            running_processes.join(" ")
        )));
    }

    if !HostDir::exists_at(&host_dir.dir) {
        return Ok(());
    }

    agent_service::stop_agent(host_dir)?;
    run_as_agent_user(host_dir, || {
        let paths = paths_to_wipe(host_dir)?;
        for disk in host_dir.mounted_disks()? {
            let entries = host_dir::sorted_dir_entries(&disk)?;
            for dir in entries.iter().filter(|dir| machine::is_node_dir(dir) && !paths.contains(dir)) {
                eprintln!("Keeping {}, which may have been moved here from another host.", dir.display());
            }
        }

        let remove = |path: PathBuf| -> Result<(), HostError> {
            let result = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            host_dir::not_found_as_none(result).map(drop).map_err(io_error_at(&path))
        };
        Ok(paths.into_iter().try_for_each(remove)?)
    })
}

fn paths_to_wipe(host_dir: &HostDir) -> Result<Vec<PathBuf>, CliError> {
    let disks = host_dir.mounted_disks()?;
    let nodes = host_dir.nodes()?;
    let node_dirs = nodes.iter().flat_map(|node| own_dirs_on_disks(host_dir, node, &disks));

    // The host's identity file is deleted last, so that an interrupted wipe can be retried.
    let identity_file = host_dir.file_path("host.json");
    let preserved = [host_dir.file_path("disks"), host_dir.file_path("lost+found"), identity_file.clone()];
    let host_dir_entries =
        host_dir::sorted_dir_entries(&host_dir.dir)?.into_iter().filter(|entry| !preserved.contains(entry));
    Ok(node_dirs.chain(host_dir_entries).chain([identity_file]).collect())
}

/// Returns the directories on `disks` that certainly belong to a node of this host. The name does not prove that,
/// because a disk from another host can have a directory with the same name.
fn own_dirs_on_disks(host_dir: &HostDir, node: &NodeRef, disks: &[PathBuf]) -> Vec<PathBuf> {
    let data_dir = host_dir.node_dir(node).join("data");
    let has_own_marker =
        |dir: &PathBuf| machine::owner_markers(dir).iter().any(|marker| data_dir.join("chunks").join(marker).exists());
    let is_on_disk = |dir: &PathBuf| disks.iter().any(|disk| dir.parent() == Some(disk.as_path()));

    let chunk_dirs = disks.iter().map(|disk| disk.join(node.name())).filter(has_own_marker);
    chunk_dirs.chain(fs::read_link(&data_dir).ok().filter(is_on_disk)).collect()
}
