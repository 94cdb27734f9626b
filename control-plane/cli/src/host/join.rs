//! `bulkhead host check` and `bulkhead host join`, on the machine that is to become a host.

use super::system::{self, as_owner};
use crate::{CliError, Output, endpoints::hosts, limits::ENROLMENT_PATIENCE};
use bulkhead_control_plane::{
    agent::{
        check::{self, Checked, Place},
        machine,
    },
    directory::record::hosts::{Machine, Roles},
    http::endpoint::{Call, Endpoint},
    limits::{API_TIMEOUT, POLL_PAUSE},
    provision::{
        builds,
        hosts::{
            error::{HostError, at},
            home::{self, Home, Identity},
            rules::REMOVED,
            wire::{AskTerms, Duty, Enrol, Enrolled, Secret, Terms, ports},
        },
        local::files::{private_dir, replace, write_once},
    },
    secrets,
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
    /// Addresses of the control plane.
    #[arg(long, required = true, value_delimiter = ',', value_name = "ADDRESS")]
    control_plane: Vec<IpAddr>,
    /// The token of the invitation.
    #[arg(long)]
    token: String,
    /// SHA-256 of the fleet's CA: the token is sent only to a control plane of that CA.
    #[arg(long)]
    fingerprint: String,
    /// The host's name. Default: the machine's.
    #[arg(long)]
    name: Option<HostName>,
    /// The address at which other hosts call this one; it must never change. Default: the one that leads to the control plane.
    #[arg(long)]
    address: Option<String>,
    /// Delete what this machine holds of a fleet that it was removed from.
    #[arg(long)]
    wipe: bool,
}

#[derive(Debug, Args)]
pub struct Check {
    /// Addresses of the control plane.
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS", requires_all = ["token", "fingerprint"])]
    control_plane: Vec<IpAddr>,
    /// The token of an invitation. It is not used up.
    #[arg(long, requires = "control_plane")]
    token: Option<String>,
    /// SHA-256 of the fleet's CA.
    #[arg(long, requires = "control_plane")]
    fingerprint: Option<String>,
    /// The address at which other hosts would call this one.
    #[arg(long)]
    address: Option<String>,
}

/// The control plane, as a machine with an invitation calls it.
pub struct Door {
    addresses: Vec<IpAddr>,
    endpoints: Endpoints,
    invitation: Secret,
}

impl Door {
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
                Err(error) if is_untrusted(&error) || !may_ask_another(true, &error) || clock.now() >= deadline => {
                    break error;
                }
                Err(_) => tokio::time::sleep(POLL_PAUSE * 5).await,
            }
        };
        let (at, port) =
            (self.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "), ports::ENROLMENT);
        Err(CliError::Refused(match error {
            ClientError::Refused { error, .. } => error.message,
            error if is_untrusted(&error) => format!(
                "the control plane at {at} is not trusted, and got no token ({error}). Either the fingerprint is not its CA's: copy the whole line again. \
                 Or this machine's clock is days off: sudo timedatectl set-ntp true"
            ),
            error => format!(
                "no control plane answers at {at} ({error}): does it run, and does a firewall let port {port} through?"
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

    /// Enrols the machine, and stores what it gets. Its identity comes last: with that the agent starts.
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
        let identity = Identity { name: name.clone(), az, address, control_plane, region, domains };
        as_owner(home, || {
            replace(&home.tls().certificate, &certificate)?;
            replace(&home.tls().ca, &ca)?;
            secrets.iter().try_for_each(|(which, secret)| replace(&home.secret(*which), &secret.0))?;
            Ok(home.save_identity(&identity)?)
        })?;
        Ok(identity)
    }
}

fn is_untrusted(error: &ClientError) -> bool {
    matches!(error, ClientError::Untrusted(_)) || error.to_string().contains("invalid peer certificate")
}

/// The host's token and key, which are made on the first call.
pub fn credentials(home: &Home, name: &HostName) -> Result<(Secret, KeyPair), CliError> {
    private_dir(&home.file("tls"))?;
    let token = home::text(&home.token())?.filter(|token| token.starts_with(&format!("{name}.")));
    let token = token.unwrap_or_else(|| format!("{name}.{}", secrets::token(&Rng::from_os())));
    replace(&home.token(), &token)?;
    let (file, new) = (home.tls().key, KeyPair::generate()?.serialize_pem());
    write_once(&file, || new)?;
    Ok((Secret(token), KeyPair::from_pem(&fs::read_to_string(&file).map_err(at(&file))?)?))
}

/// The address that is given as such or by a name, or else the one that leads to `other`. With the text that it was found by.
pub fn address(given: Option<&str>, other: Option<IpAddr>) -> Result<Option<(IpAddr, String)>, CliError> {
    let refused = |why: String| {
        CliError::Refused(format!("{why}: name this machine's address with --address; `ip -brief address` shows them"))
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

/// The name that is given, or else the machine's.
pub fn name(given: Option<HostName>) -> Result<HostName, CliError> {
    let own = || machine::name().parse().map_err(|why| CliError::Refused(format!("{why}: choose one with --name")));
    given.map_or_else(own, Ok)
}

/// Checks the machine and prints the result.
///
/// # Errors
/// When a line has failed.
pub fn demand(home: &Home, place: Place<'_>) -> Result<Machine, CliError> {
    let checked = examine(home, place)?;
    eprint!("{}", checked.text());
    match checked.has_failed() {
        true => Err(CliError::Refused("nothing was changed. Mend what has FAILED, and repeat the command".into())),
        false => Ok(checked.machine),
    }
}

fn examine(home: &Home, place: Place<'_>) -> Result<Checked, CliError> {
    as_owner(home, || Ok(check::run(home, place, &Clock::system())?))
}

impl Check {
    pub async fn run(self, home: &Home) -> Result<Output, CliError> {
        let terms = match self.token.zip(self.fingerprint) {
            Some((token, fingerprint)) => Some(Door::new(&self.control_plane, token, &fingerprint)?.terms(home).await?),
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
            "Clock, build and network are checked with the options of an invitation.\n"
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
        let door = Door::new(&self.control_plane, self.token, &self.fingerprint)?;
        let (terms, ahead) = door.terms(home).await?;
        let name = name(self.name.or(known.as_ref().map(|known| known.name.clone())))?;
        let given = self.address.or(known.as_ref().map(|known| known.address.to_string()));
        let found = address(given.as_deref(), self.control_plane.first().copied())?;
        let (address, given) = found.ok_or_else(|| CliError::Refused("--address names no address".into()))?;
        if let Some(known) =
            known.filter(|known| (&known.name, &known.az, known.address) != (&name, &terms.az, address))
        {
            return Err(CliError::Refused(format!(
                "this machine is host {0} in {1} at {2} already. To change that: `bulkhead host remove {0}`, and join with --wipe",
                known.name, known.az, known.address
            )));
        }
        let machine =
            demand(home, Place { address: Some((address, &given)), roles: terms.roles, terms: Some((&terms, ahead)) })?;
        if self.wipe {
            wipe(home)?;
        }
        let identity = door.enrol(home, &name, address, machine).await?;
        system::start_agent(home)?;
        Ok(Output::new(format!("This machine is host {name} in {}, at {address}.\n", identity.az), &identity))
    }

    /// A host joins again when it lost the answer, or the control plane its directory.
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

/// Deletes everything of an earlier fleet, unless some of it runs.
fn wipe(home: &Home) -> Result<(), CliError> {
    let running: Vec<_> =
        home.processes().list()?.into_iter().filter(|run| run.is_alive()).map(|run| run.name).collect();
    if !running.is_empty() {
        return Err(CliError::Refused(format!(
            "nothing is deleted while processes run here. Remove this host from its fleet; if that is gone: sudo bulkhead node stop {}",
            running.join(" ")
        )));
    }
    if !Home::is_at(&home.dir) {
        return Ok(());
    }
    system::stop_agent(home)?;
    as_owner(home, || {
        let (nodes, disks) = (home.nodes()?, home.disks()?);
        let on_disks = disks.iter().flat_map(|disk| nodes.iter().map(|node| disk.join(node.name())));
        // The identity goes last, so that a wipe that was broken off is repeated.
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
