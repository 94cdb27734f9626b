//! The init container: founds the fleet, or joins it with an invitation from the controller. For a standalone server,
//! it only checks the volume.
//!
//! A host's address is the cluster IP of the Service that has its pod's name, because the pod's own address changes.

use super::{
    CONTROL_PLANE_HOSTS, Pod, StatusLog,
    api::CORE,
    settings::Settings,
    state::{FOUNDER_KEY, JoinProgress, ReleaseState},
};
use crate::{
    CliError,
    host::{
        init,
        join::{EnrolmentClient, require_checks_pass},
    },
    limits::{CONTROLLER_RETRY_PAUSE_MAX, KUBERNETES_JOIN_TIMEOUT, KUBERNETES_POLL_INTERVAL},
    server_code::generate_token,
};
use bulkhead_agent::check::PlannedHost;
use bulkhead_hosting::{
    builds,
    files::{create_private_dir, write_atomically},
    host_dir::{self, HostIdentity},
    protocol::{HostRoles, InviteResponse, MachineHardware},
    server_state::ServerState,
};
use bulkhead_model::HostName;
use bulkhead_service::env::{Clock, Rng};
use std::net::IpAddr;

/// The founder's hardware, which the controller needs to enrol it. The sidecar cannot measure it, because it has its
/// own memory limit.
pub const HARDWARE_FILE: &str = "hardware.json";
/// The value that this volume has proposed for [`FOUNDER_KEY`].
const FOUNDER_FILE: &str = "founder";

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Request,
    ClaimFounding,
    Found,
    Enrol(InviteResponse),
    Wait(&'static str),
}

/// Decides what a pod with an empty volume does next. `own_claim` is the content of its [`FOUNDER_FILE`].
///
/// A fleet is founded only if the Secret records none and all three control plane pods are empty, so the loss of either
/// the Secret or some volumes does not lead to a second fleet.
fn next_step<'a>(
    host: &str,
    own_claim: Option<&str>,
    founder: Option<&str>,
    progress_of: impl Fn(&str) -> Option<&'a JoinProgress>,
) -> Step {
    let is_empty = |host: &&str| progress_of(host) == Some(&JoinProgress::Requested);
    match (founder, progress_of(host)) {
        (Some(_), _) if founder == own_claim => Step::Found,
        (_, None | Some(JoinProgress::Joined)) => Step::Request,
        (_, Some(JoinProgress::Invited(invitation))) => Step::Enrol(invitation.clone()),
        (None, _) if host == CONTROL_PLANE_HOSTS[0] && CONTROL_PLANE_HOSTS.iter().all(is_empty) => Step::ClaimFounding,
        (None, _) => Step::Wait("Waiting for the first pod of each AZ, to found the fleet."),
        (Some(_), _) => Step::Wait(
            "This pod's volume is empty, and the release has a fleet. Waiting for an invitation from its control plane.",
        ),
    }
}

pub async fn run(pod: &Pod) -> Result<String, CliError> {
    let Some(host) = pod.host_of(&pod.name) else { return check_standalone_volume(pod).await };
    if let Some(identity) = pod.host_dir.load_identity()? {
        check_identity(pod, &host, &identity).await?;
        return Ok(format!("This pod is host {host} at {}.", identity.address));
    }

    create_private_dir(&pod.host_dir.dir)?;
    let clock = Clock::system();
    let deadline = clock.now() + KUBERNETES_JOIN_TIMEOUT;
    let mut log = StatusLog::default();
    let mut retry_pause = KUBERNETES_POLL_INTERVAL;
    while clock.now() < deadline {
        let mut pause = KUBERNETES_POLL_INTERVAL;
        match advance(pod, &host).await {
            Ok(Ok(outcome)) => return Ok(outcome),
            Ok(Err(status)) => log.report(status.into()),
            // An attempt may include a benchmark of the disk.
            Err(error) => {
                log.report(format!("Cannot join yet: {error}"));
                pause = retry_pause;
                retry_pause = CONTROLLER_RETRY_PAUSE_MAX.min(retry_pause * 3 / 2);
            }
        }
        tokio::time::sleep(pause).await;
    }

    Err(CliError::Failed(format!("the pod has not joined. {}", log.last_message)))
}

/// Fails if a standalone server would start empty although the release has stored data.
async fn check_standalone_volume(pod: &Pod) -> Result<String, CliError> {
    if ServerState::exists_at(&pod.host_dir.dir) {
        return Ok("This pod has the server's volume.".into());
    }

    match ReleaseState::read(pod).await?.founder() {
        None => Ok("This is a new server.".into()),
        Some(_) => Err(CliError::Failed(format!(
            "this pod's volume is empty, but the release has stored data before. To start an empty server, first save \
             the recovery file, then delete the Secrets {0}-state and {0}-keys, and run `helm upgrade`",
            pod.release
        ))),
    }
}

/// Takes one step. Returns the outcome once the volume belongs to a host, and otherwise what the pod is waiting for.
async fn advance(pod: &Pod, host: &HostName) -> Result<Result<String, &'static str>, CliError> {
    let address = service_address(pod).await?;
    let state = ReleaseState::read(pod).await?;
    let claim_file = pod.host_dir.file_path(FOUNDER_FILE);
    let own_claim = host_dir::read_text(&claim_file)?;
    let progress_of = |host: &str| state.joins.get(&host.parse::<HostName>().ok()?);

    match next_step(host.as_str(), own_claim.as_deref(), state.founder(), progress_of) {
        Step::Wait(status) => return Ok(Err(status)),
        Step::Request => state.set_join(pod, host, Some(JoinProgress::Requested)).await?,
        Step::ClaimFounding => {
            // Check everything first, so that a mistake in the values leaves no record of a fleet.
            Settings::read(pod)?.init_plan(host.clone(), address)?;
            let roles = HostRoles { control_plane: true, router: true };
            let hardware = check_pod(pod, PlannedHost { address: None, roles, requirements: None })?;
            host_dir::write_json(&pod.host_dir.file_path(HARDWARE_FILE), &hardware)?;

            let claim = own_claim.unwrap_or_else(|| generate_token(&Rng::from_os()));
            write_atomically(&claim_file, &claim)?;
            state.set(pod, FOUNDER_KEY, claim).await?;
        }
        Step::Found => {
            let plan = Settings::read(pod)?.init_plan(host.clone(), address)?;
            write_atomically(&pod.joining_marker(), "")?;
            init::create_fleet(&pod.host_dir, &plan, builds::open_running_program()?)?;
            return Ok(Ok(format!("Founded the fleet as host {host} at {address}.")));
        }
        Step::Enrol(InviteResponse { token, ca_fingerprint, control_plane_addresses, .. }) => {
            let client = EnrolmentClient::new(&control_plane_addresses, token.0, &ca_fingerprint)?;
            let (requirements, control_plane_ahead_ms) = client.fetch_requirements(&pod.host_dir).await?;
            let planned_host = PlannedHost {
                address: None,
                roles: requirements.roles,
                requirements: Some((&requirements, control_plane_ahead_ms)),
            };
            let hardware = check_pod(pod, planned_host)?;

            write_atomically(&pod.joining_marker(), "")?;
            client.enrol(&pod.host_dir, host, address, hardware).await?;
            return Ok(Ok(format!("Joined the fleet as host {host} at {address}.")));
        }
    }

    Ok(Err(""))
}

fn check_pod(pod: &Pod, planned_host: PlannedHost<'_>) -> Result<MachineHardware, CliError> {
    // All pods would have the machine id of their image.
    Ok(MachineHardware { machine_id_digest: None, ..require_checks_pass(&pod.host_dir, planned_host)? })
}

async fn service_address(pod: &Pod) -> Result<IpAddr, CliError> {
    let service = pod.kubernetes.get(CORE, &format!("services/{}", pod.name)).await?;
    let address = service["spec"]["clusterIP"].as_str().and_then(|text| text.parse().ok());
    address.ok_or_else(|| CliError::Failed(format!("Service {} has no cluster IP", pod.name)))
}

/// Fails if the volume belongs to another host, or if the Service has been created again with another address.
async fn check_identity(pod: &Pod, host: &HostName, identity: &HostIdentity) -> Result<(), CliError> {
    if identity.name != *host {
        return Err(CliError::Failed(format!("the volume of pod {} belongs to host {}", pod.name, identity.name)));
    }

    match service_address(pod).await {
        Ok(address) if address == identity.address => Ok(()),
        Ok(address) => Err(CliError::Failed(format!(
            "host {host} has the address {0}, but its Service now has {address}. Delete the Service {1}, and upgrade \
             the release with --set fleet.clusterIPs.{host}={0}",
            identity.address, pod.name
        ))),
        // A host must be able to start while the Kubernetes API is down.
        Err(error) => {
            eprintln!("Warning: the host's address was not checked: {error}");
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(host: &str, own_claim: Option<&str>, founder: Option<&str>, empty_hosts: &[&str]) -> Step {
        next_step(host, own_claim, founder, |host| empty_hosts.contains(&host).then_some(&JoinProgress::Requested))
    }

    #[test]
    fn first_pod_founds_the_fleet_once_all_control_plane_pods_are_empty() {
        assert_eq!(step("a-0", None, None, &[]), Step::Request);
        assert_eq!(step("a-0", None, None, &CONTROL_PLANE_HOSTS), Step::ClaimFounding);
        assert_eq!(step("a-0", Some("1"), Some("1"), &CONTROL_PLANE_HOSTS), Step::Found);
        assert!(matches!(step("b-0", None, None, &CONTROL_PLANE_HOSTS), Step::Wait(_)));
    }

    #[test]
    fn empty_volume_never_founds_a_second_fleet() {
        // All volumes were lost.
        assert!(matches!(step("a-0", None, Some("1"), &CONTROL_PLANE_HOSTS), Step::Wait(_)));
        assert!(matches!(step("a-0", Some("2"), Some("1"), &CONTROL_PLANE_HOSTS), Step::Wait(_)));
        // The Secret was lost, and two volumes.
        assert!(matches!(step("a-0", None, None, &["a-0", "b-0", "c-1"]), Step::Wait(_)));
    }
}
