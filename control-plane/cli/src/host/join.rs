//! `bulkhead host check` and `bulkhead host join`, which run on the new machine.

use super::system::{self, as_owner};
use crate::{CliError, Output, endpoints::hosts, limits::ENROLMENT_PATIENCE, node, question::Yes};
use bulkhead_agent::{
    check::{self, Checked, Place},
    machine,
};
use bulkhead_control_plane::{
    http::endpoint::{Call, Endpoint},
    limits::API_TIMEOUT,
    provision::hosts::rules::REMOVED,
    secrets,
};
use bulkhead_hosting::{
    builds,
    error::{HostError, at},
    files::{private_dir, replace, write_once},
    home::{self, Home, Identity},
    limits::POLL_PAUSE,
    wire::{AskTerms, Duty, Enrol, Enrolled, Machine, Roles, Secret, Terms, ports},
};
use bulkhead_model::HostName;
use bulkhead_service::{
    build,
    client::{Client, ClientError, Endpoints, may_ask_another},
    env::{Clock, Rng},
    tls,
};
use clap::Args;
use rcgen::KeyPair;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fs,
    net::{IpAddr, SocketAddr, ToSocketAddrs as _},
};

#[derive(Debug, Args)]
pub struct Join {
    /// IP addresses of the control plane, separated by commas.
    #[arg(long, required = true, value_delimiter = ',', value_name = "ADDRESS", value_parser = node::address::<IpAddr>)]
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
    /// Delete the data left on this machine by a fleet that it was removed from.
    #[arg(long)]
    wipe: bool,
    #[command(flatten)]
    yes: Yes,
}

#[derive(Debug, Args)]
pub struct Check {
    /// IP addresses of the control plane, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS", requires_all = ["token", "fingerprint"])]
    #[arg(value_parser = node::address::<IpAddr>)]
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
    endpoints: Endpoints,
    invitation: Secret,
}

impl EnrolmentClient {
    pub fn new(addresses: &[IpAddr], invitation: String, fingerprint: &str) -> Result<Self, CliError> {
        let all: Vec<_> = addresses.iter().map(|address| SocketAddr::new(*address, ports::ENROLMENT)).collect();
        let endpoints = Endpoints::new(Client::new(None, Some(tls::with_pinned_root(fingerprint)?)), &all);
        Ok(Self { addresses: addresses.to_vec(), endpoints, invitation: Secret(invitation) })
    }

    async fn call<Q: Serialize, A: DeserializeOwned>(&self, to: Endpoint<Q, A>, question: &Q) -> Result<A, CliError> {
        let Call { method, path, .. } = to.call;
        let clock = Clock::system();
        let deadline = clock.now() + ENROLMENT_PATIENCE;
        let error = loop {
            match self.endpoints.repeatable(method.clone(), path, Some(question), API_TIMEOUT).await {
                Ok(answer) => return Ok(answer),
                Err(error @ ClientError::Untrusted(_)) => break error,
                Err(error) if !may_ask_another(true, &error) || clock.now() >= deadline => {
                    break error;
                }
                Err(_) => tokio::time::sleep(POLL_PAUSE * 5).await,
            }
        };
        let at = self.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let port = ports::ENROLMENT;
        Err(CliError::Refused(match error {
            ClientError::Refused { error, .. } => error.message,
            error @ ClientError::Untrusted(_) => format!(
                "could not verify the control plane at {at} ({error}), so the token was not sent. Check that you \
                 copied the whole fingerprint, and that this machine's clock is correct (sudo timedatectl set-ntp true)"
            ),
            error => format!(
                "cannot reach the control plane at {at} ({error}); check that it is running and that the firewall allows port {port}"
            ),
        }))
    }

    /// The terms that the machine has to meet, and how many milliseconds the control plane's clock is ahead.
    async fn terms(&self, home: &Home) -> Result<(Terms, i64), CliError> {
        let ask = AskTerms { invitation: self.invitation.clone(), token: home::text(&home.token())?.map(Secret) };
        let terms = self.call(hosts::TERMS, &ask).await?;
        let ahead = terms.now.0.checked_signed_diff(Clock::system().machine().0).unwrap_or(i64::MAX);
        Ok((terms, ahead))
    }

    /// Enrols the machine and stores its credentials. The identity is written last, because it lets the agent start.
    pub async fn enrol(
        &self,
        home: &Home,
        name: &HostName,
        address: IpAddr,
        machine: Machine,
    ) -> Result<Identity, CliError> {
        let program = builds::own_program()?;
        let (token, key) = as_owner(home, || {
            let credentials = credentials(home, name)?;
            builds::install_own(home, program)?;
            Ok(credentials)
        })?;
        let enrol = Enrol {
            invitation: self.invitation.clone(),
            name: name.clone(),
            address,
            token,
            public_key: hex::encode(key.public_key_raw()),
            build: build::own().into(),
            machine,
            runs_control_plane: home.orders()?.and_then(|orders| orders.control_plane_node),
        };
        let Enrolled { az, certificate, ca, secrets, control_plane, region, domains } =
            self.call(hosts::ENROL, &enrol).await?;
        let opens_endpoint = home.identity()?.is_none_or(|earlier| earlier.opens_endpoint);
        let identity = Identity { name: name.clone(), az, address, control_plane, region, domains, opens_endpoint };
        as_owner(home, || {
            replace(&home.tls().certificate, &certificate)?;
            replace(&home.tls().ca, &ca)?;
            secrets.iter().try_for_each(|(which, secret)| replace(&home.secret(*which), &secret.0))?;
            Ok(home.save_identity(&identity)?)
        })?;
        Ok(identity)
    }
}

/// The host's token and key, which are made on the first call.
pub fn credentials(home: &Home, name: &HostName) -> Result<(Secret, KeyPair), CliError> {
    private_dir(&home.file("tls"))?;
    let token = home::text(&home.token())?.filter(|token| token.starts_with(&format!("{name}.")));
    let token = token.unwrap_or_else(|| format!("{name}.{}", secrets::token(&Rng::from_os())));
    replace(&home.token(), &token)?;
    let file = home.tls().key;
    let new = KeyPair::generate()?.serialize_pem();
    write_once(&file, || new)?;
    Ok((Secret(token), KeyPair::from_pem(&fs::read_to_string(&file).map_err(at(&file))?)?))
}

/// Resolves `given`, or finds the local address that routes to `other`. Also returns the address as it was written.
pub fn address(given: Option<&str>, other: Option<IpAddr>) -> Result<Option<(IpAddr, String)>, CliError> {
    let refused = |why: String| {
        CliError::Refused(format!("{why}; specify this machine's address with --address (see `ip -brief address`)"))
    };
    match (given, other) {
        (Some(given), _) => {
            let found = (given, 0)
                .to_socket_addrs()
                .map(|mut all| all.next())
                .map_err(|why| refused(format!("{given}: {why}")))?;
            Ok(found.map(|found| (found.ip(), given.to_owned())))
        }
        (None, Some(other)) => {
            let own = machine::address_towards(other)
                .map_err(|why| refused(format!("there is no route to {other} ({why})")))?;
            Ok(Some((own, own.to_string())))
        }
        (None, None) => Ok(None),
    }
}

/// The specified name, or the machine's hostname.
pub fn name(given: Option<HostName>) -> Result<HostName, CliError> {
    let own = || machine::name().parse().map_err(|why| CliError::Refused(format!("{why}; specify a name with --name")));
    given.map_or_else(own, Ok)
}

/// Checks the machine and prints the result.
///
/// # Errors
/// Fails if any check fails.
pub fn demand(home: &Home, place: Place<'_>) -> Result<Machine, CliError> {
    let checked = examine(home, place)?;
    eprint!("{}", checked.text());
    match checked.has_failed() {
        true => {
            Err(CliError::Refused("nothing was changed. Fix the checks marked FAILED and run the command again".into()))
        }
        false => Ok(checked.machine),
    }
}

fn examine(home: &Home, place: Place<'_>) -> Result<Checked, CliError> {
    as_owner(home, || Ok(check::run(home, place, &Clock::system())?))
}

impl Check {
    pub async fn run(self, home: &Home) -> Result<Output, CliError> {
        let terms = match self.token.zip(self.fingerprint) {
            Some((token, fingerprint)) => {
                Some(EnrolmentClient::new(&self.control_plane, token, &fingerprint)?.terms(home).await?)
            }
            None => None,
        };
        let address = address(self.address.as_deref(), self.control_plane.first().copied())?;
        let place = Place {
            address: address.as_ref().map(|(address, given)| (*address, given.as_str())),
            roles: terms.as_ref().map_or(Roles { control_plane: true, router: true }, |(terms, _)| terms.roles),
            terms: terms.as_ref().map(|(terms, ahead)| (terms, *ahead)),
        };
        let checked = examine(home, place)?;
        let unchecked = if terms.is_some() {
            ""
        } else {
            "To check the clock, build and network too, add the options printed by `bulkhead host invite`.\n"
        };
        Ok(Output::new(checked.text(), &checked).and(unchecked).ending_with(checked.has_failed().into()))
    }
}

impl Join {
    pub async fn run(self, home: &Home) -> Result<Output, CliError> {
        let known = home.identity()?.filter(|_| !self.wipe);
        if let Some(known) = &known {
            self.may_join_again(home, known)?;
        }
        let client = EnrolmentClient::new(&self.control_plane, self.token, &self.fingerprint)?;
        let (terms, ahead) = client.terms(home).await?;
        let name = name(self.name.or(known.as_ref().map(|known| known.name.clone())))?;
        let given = self.address.or(known.as_ref().map(|known| known.address.to_string()));
        let found = address(given.as_deref(), self.control_plane.first().copied())?;
        let (address, given) =
            found.ok_or_else(|| CliError::Refused("--address does not resolve to an IP address".into()))?;
        if let Some(known) =
            known.filter(|known| (&known.name, &known.az, known.address) != (&name, &terms.az, address))
        {
            return Err(CliError::Refused(format!(
                "this machine is host {0} in {1} at {2} already. To change that, run `bulkhead host remove {0}` and join again with --wipe",
                known.name, known.az, known.address
            )));
        }
        let machine =
            demand(home, Place { address: Some((address, &given)), roles: terms.roles, terms: Some((&terms, ahead)) })?;
        if self.wipe {
            self.yes.ask("This permanently deletes the previous fleet's data on this machine.")?;
            wipe(home)?;
        }
        let identity = client.enrol(home, &name, address, machine).await?;
        system::start_agent(home)?;
        Ok(Output::new(format!("This machine is host {name} in {}, at {address}.\n", identity.az), &identity))
    }

    /// A host may join again after a lost response, or after the control plane has lost its directory.
    fn may_join_again(&self, home: &Home, known: &Identity) -> Result<(), CliError> {
        let ca = home::text(&home.tls().ca)?.as_deref().and_then(tls::fingerprint);
        if ca.is_some_and(|ca| !ca.eq_ignore_ascii_case(&self.fingerprint)) {
            return Err(CliError::Refused(format!(
                "this machine is host {} of another fleet. Remove it there, then join with --wipe, which deletes its data",
                known.name
            )));
        }
        match home.orders()?.is_some_and(|orders| orders.duty == Duty::Leave) {
            true => Err(CliError::Refused(REMOVED.into())),
            false => Ok(()),
        }
    }
}

/// Deletes all data of a previous fleet. Fails if any of its processes is running.
fn wipe(home: &Home) -> Result<(), CliError> {
    let running: Vec<_> =
        home.processes().list()?.into_iter().filter(|run| run.is_alive()).map(|run| run.name).collect();
    if !running.is_empty() {
        return Err(CliError::Refused(format!(
            "cannot wipe this machine while its processes are running. Remove the host from its fleet or, if that \
             fleet no longer exists, run: sudo bulkhead node stop {}",
            running.join(" ")
        )));
    }
    if !Home::is_at(&home.dir) {
        return Ok(());
    }
    system::stop_agent(home)?;
    as_owner(home, || {
        let nodes = home.nodes()?;
        let disks = home.disks()?;
        let on_disks = disks.iter().flat_map(|disk| nodes.iter().map(|node| disk.join(node.name())));
        // The identity is deleted last, so that an interrupted wipe can be retried.
        let last = home.file("host.json");
        let stays = [home.file("disks"), home.file("lost+found"), last.clone()];
        let own = home::entries(&home.dir)?.into_iter().filter(|entry| !stays.contains(entry));
        let remove = |path: std::path::PathBuf| -> Result<(), HostError> {
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            home::absent_is_none(removed).map(drop).map_err(at(&path))
        };
        Ok(on_disks.chain(own).chain([last]).try_for_each(remove)?)
    })
}
