//! Collects the settings for `bulkhead init` from options, a file or prompts, and turns them into a plan.

use crate::{CliError, blueprint, host::join, question};
use bulkhead_agent::machine;
use bulkhead_control_plane::{limits::hosts::HOSTS_MAX, provision::hosts::rules::CONTROL_PLANE_NODES};
use bulkhead_hosting::{
    home::{self, Identity},
    wire::{Host, Roles},
};
use bulkhead_model::{Az, HostName};
use clap::Args;
use serde::{Deserialize, Serialize};
use std::{
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

/// The blueprint that is made for the machines that have joined.
pub const FIT: &str = "fit";
const AZS: [&str; 3] = ["az-a", "az-b", "az-c"];
/// An address that is reserved for documentation: the way to it is the default route.
const ANYWHERE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Answers {
    /// Permanent address at which other hosts reach this machine. Default: its address on the default route.
    #[arg(long)]
    address: Option<String>,
    /// Name of this host. Default: this machine's hostname.
    #[arg(long)]
    name: Option<HostName>,
    /// Number of machines, including this one. They are spread over three availability zones. Default: 3.
    #[arg(long)]
    hosts: Option<usize>,
    /// Number of control plane nodes: 1 or 3. Default: 3.
    #[arg(long, value_name = "NODES")]
    control_planes: Option<usize>,
    /// Number of routers. Default: 3.
    #[arg(long)]
    routers: Option<usize>,
    /// Region name reported to S3 clients. Default: us-east-1.
    #[arg(long)]
    region: Option<String>,
    /// Base domain for requests to BUCKET.DOMAIN, such as s3.example.org.
    #[arg(long)]
    domain: Option<String>,
    /// Blueprint for the first cell: a name, a file, or `fit` to size the cell for your machines. Default: fit.
    #[arg(long)]
    blueprint: Option<String>,
}

/// Answers that are complete and valid.
#[derive(Debug, Clone)]
pub struct Plan {
    pub address: IpAddr,
    pub address_given: String,
    pub name: HostName,
    pub hosts: usize,
    pub control_planes: usize,
    pub routers: usize,
    pub region: String,
    pub domains: Vec<String>,
    pub blueprint: String,
}

fn refused<T>(why: String) -> Result<T, CliError> {
    Err(CliError::Refused(why))
}

impl Answers {
    pub fn read(file: &Path) -> Result<Option<Self>, CliError> {
        let parsed = home::text(file)?.map(|text| toml::from_str(text.trim_start_matches('\u{feff}'))).transpose();
        parsed.or_else(|why| refused(format!("{} is not valid: {why}", file.display())))
    }

    pub fn of_file(file: &Path) -> Result<Self, CliError> {
        Self::read(file)?.map_or_else(|| refused(format!("file {} not found", file.display())), Ok)
    }

    /// Fills in missing answers from `other`.
    pub fn or(self, other: Self) -> Self {
        Self {
            address: self.address.or(other.address),
            name: self.name.or(other.name),
            hosts: self.hosts.or(other.hosts),
            control_planes: self.control_planes.or(other.control_planes),
            routers: self.routers.or(other.routers),
            region: self.region.or(other.region),
            domain: self.domain.or(other.domain),
            blueprint: self.blueprint.or(other.blueprint),
        }
    }

    /// Prompts for the answers that have no reliable default.
    pub fn asked(mut self) -> Result<Self, CliError> {
        if self.address.is_none() {
            let own = machine::address_towards(ANYWHERE.into()).map(|own| own.to_string()).unwrap_or_default();
            self.address = Some(question::value("At which address do the other machines reach this one?", own)?);
        }
        if self.hosts.is_none() {
            self.hosts = Some(question::value("How many machines are there, this one included?", AZS.len())?);
        }
        if self.domain.is_none() {
            let domain = question::value("Which domain will S3 clients use (optional)?", String::new())?;
            self.domain = Some(domain).filter(|domain| !domain.is_empty());
        }
        Ok(self)
    }

    /// `known` is this host's identity, if an earlier run created it.
    pub fn plan(self, known: Option<&Identity>) -> Result<Plan, CliError> {
        let found = join::address(self.address.as_deref().filter(|given| !given.is_empty()), Some(ANYWHERE.into()))?;
        let Some((address, address_given)) = found else {
            return refused("--address does not resolve to an IP address".into());
        };
        let plan = Plan {
            address,
            address_given,
            name: join::name(self.name)?,
            hosts: self.hosts.unwrap_or(AZS.len()),
            control_planes: self.control_planes.unwrap_or(CONTROL_PLANE_NODES),
            routers: self.routers.unwrap_or(AZS.len()),
            region: self.region.unwrap_or_else(|| "us-east-1".into()),
            domains: self.domain.into_iter().collect(),
            blueprint: self.blueprint.unwrap_or_else(|| FIT.into()),
        };
        plan.check()?;
        // Later the file may be gone, and is not needed once the cell is there.
        if known.is_none() && plan.blueprint != FIT {
            blueprint::read(Path::new(&plan.blueprint))?;
        }
        match known {
            Some(Identity { name, address, region, domains, .. })
                if (name, *address, region, domains) != (&plan.name, plan.address, &plan.region, &plan.domains) =>
            {
                refused(format!(
                    "the fleet was created on {name} at {address}, with region {region} and domains {domains:?}. \
                     These cannot be changed; omit the options"
                ))
            }
            Some(_) | None => Ok(plan),
        }
    }
}

impl Plan {
    fn check(&self) -> Result<(), CliError> {
        let Self { hosts, control_planes, routers, .. } = *self;
        let is_name = |text: &str| {
            !text.is_empty() && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-.".contains(&b))
        };
        if !(AZS.len()..=HOSTS_MAX).contains(&hosts) {
            return refused(format!(
                "--hosts is {hosts}, but must be 3 to {HOSTS_MAX} because a cell spans three availability zones. On \
                 a single machine, use `bulkhead dev up`"
            ));
        }
        if ![1, CONTROL_PLANE_NODES].contains(&control_planes) {
            return refused(format!(
                "--control-planes is {control_planes}, but must be 1 or 3; use 3 to tolerate a node failure"
            ));
        }
        if !(1..=hosts).contains(&routers) {
            return refused(format!("--routers is {routers}, but must be 1 to {hosts} (at most one per host)"));
        }
        if let Some(wrong) = self.domains.iter().chain([&self.region]).find(|text| !is_name(text)) {
            return refused(format!("invalid region or domain {wrong:?}: use only a-z, 0-9, '-' and '.'"));
        }
        Ok(())
    }

    /// The AZ and the roles of each machine; the first is this one. Routers get machines of their own if there are enough.
    pub fn machines(&self) -> Vec<(Az, Roles)> {
        let first_router = if self.hosts >= AZS.len() + self.routers { AZS.len() } else { 0 };
        let machine = |index: usize| {
            let router = (first_router..first_router + self.routers).contains(&index);
            (
                AZS[index % AZS.len()].parse().expect("a label"),
                Roles { control_plane: index < self.control_planes, router },
            )
        };
        (0..self.hosts).map(machine).collect()
    }

    /// The machines that have not joined, each with its number.
    pub fn missing(&self, hosts: &[Host]) -> Vec<(usize, Az, Roles)> {
        let mut left: Vec<&Host> = hosts.iter().collect();
        let mut missing = Vec::new();
        for (number, (az, roles)) in (1..).zip(self.machines()) {
            match left.iter().position(|host| host.az == az && host.roles == roles) {
                Some(at) => drop(left.swap_remove(at)),
                None => missing.push((number, az, roles)),
            }
        }
        missing
    }

    pub fn answers(&self) -> Answers {
        Answers {
            address: Some(self.address.to_string()),
            name: Some(self.name.clone()),
            hosts: Some(self.hosts),
            control_planes: Some(self.control_planes),
            routers: Some(self.routers),
            region: Some(self.region.clone()),
            domain: self.domains.first().cloned(),
            blueprint: Some(self.blueprint.clone()),
        }
    }

    pub fn text(&self) -> String {
        let machines = (1..)
            .zip(self.machines())
            .map(|(number, (az, roles))| format!("     machine {number}: {}\n", describe(&az, roles)));
        let blueprint = if self.blueprint == FIT {
            "a blueprint that fits the machines".into()
        } else {
            format!("the blueprint {}", self.blueprint)
        };
        format!(
            "This creates a fleet in region {}:\n  \
             1. Check this machine (machine 1) and register it as host {} at {}.\n  \
             2. Create the fleet's keys and start the control plane.\n  \
             3. Print a join command for each of the other machines and wait for them to join.\n{}  \
             4. Stamp cell c1 from {blueprint} and certify it.\n",
            self.region,
            self.name,
            self.address,
            machines.collect::<String>()
        )
    }
}

pub fn describe(az: &Az, roles: Roles) -> String {
    let roles = [roles.control_plane.then_some("control plane"), roles.router.then_some("router")];
    [az.as_str()].into_iter().chain(roles.into_iter().flatten()).collect::<Vec<_>>().join(", ")
}
