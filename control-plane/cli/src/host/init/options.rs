//! Collects the settings for `bulkhead init` from options, a file or prompts, and turns them into a plan.

use crate::{CliError, amount, blueprint, host::join, limits::FIRST_CELL_BYTES_MIN, prompt};
use bulkhead_agent::machine;
use bulkhead_api::{hosts::CONTROL_PLANE_NODE_COUNT, limits::HOSTS_MAX};
use bulkhead_hosting::{
    host_dir::{self, HostIdentity},
    protocol::{Host, HostRoles},
};
use bulkhead_model::{Az, HostName, erasure::ErasureScheme, text::format_bytes};
use clap::Args;
use serde::{Deserialize, Serialize};
use std::{
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
};

/// The blueprint name that tells `init` to generate a blueprint that fits the machines that have joined. The generated
/// blueprint also has this name.
pub const GENERATED_BLUEPRINT_NAME: &str = "fit";
/// The default values of `--size` and `--erasure`.
pub const ALL_SPACE: &str = "all";
pub const NO_ERASURE: &str = "none";
const DEFAULT_RECOVERY_FILE: &str = "bulkhead-recovery.toml";
/// The file of the lost fleet usually has the default name, and is never overwritten.
const RECOVERY_FILE_AFTER_RESTORE: &str = "bulkhead-recovery-new.toml";
const AZ_NAMES: [&str; 3] = ["az-a", "az-b", "az-c"];
/// Used to look up this machine's address on the default route. It is in a range reserved for documentation, so no more
/// specific route matches it.
const DEFAULT_ROUTE_DESTINATION: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InitOptions {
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
    pub domain: Option<String>,
    /// Blueprint for the first cell: a name, a file, or `fit` to size the cell for your machines. Default: fit.
    #[arg(long)]
    blueprint: Option<String>,
    /// Permanent capacity of the first cell, such as 2TiB. Default: all.
    #[arg(long)]
    size: Option<String>,
    /// Erasure coding of the first cell, such as 5+4. Default: none (three copies).
    #[arg(long, value_name = "SCHEME")]
    erasure: Option<String>,
    /// Fleet file to apply at the end, as with `bulkhead apply`.
    #[arg(long)]
    pub file: Option<PathBuf>,
    /// Where to save the fleet's keys. Default: bulkhead-recovery.toml.
    #[arg(long, value_name = "FILE")]
    recovery_file: Option<PathBuf>,
}

/// The complete and validated settings for `init`.
#[derive(Debug, Clone)]
pub struct InitPlan {
    pub address: IpAddr,
    pub specified_address: String,
    pub name: HostName,
    pub host_count: usize,
    pub control_plane_count: usize,
    pub router_count: usize,
    pub region: String,
    pub domains: Vec<String>,
    pub blueprint: String,
    /// The arguments for [`parse_size`] and [`parse_erasure`]. `None` if the operator has not chosen yet.
    pub size: Option<String>,
    pub erasure: Option<String>,
    /// The fleet file, until it has been applied.
    pub file: Option<PathBuf>,
    pub recovery_file: Option<PathBuf>,
}

/// Returns `None` for all available space.
pub fn parse_size(text: &str) -> Result<Option<u64>, String> {
    if text == ALL_SPACE {
        return Ok(None);
    }

    match amount::parse(text) {
        Ok(bytes) if bytes >= FIRST_CELL_BYTES_MIN => Ok(Some(bytes)),
        Ok(_) | Err(_) => Err(format!(
            "expected {ALL_SPACE}, or a size of at least {}, such as 2TiB",
            format_bytes(FIRST_CELL_BYTES_MIN)
        )),
    }
}

/// Returns `None` for three copies.
pub fn parse_erasure(text: &str) -> Result<Option<ErasureScheme>, String> {
    if text == NO_ERASURE {
        return Ok(None);
    }
    blueprint::parse_scheme(text).map(Some).map_err(|expected| format!("{expected}, or {NO_ERASURE}"))
}

/// Makes a path absolute, because a later run may have another working directory.
fn absolute_path(path: Option<PathBuf>) -> Result<Option<PathBuf>, CliError> {
    let Some(path) = path else { return Ok(None) };
    match std::path::absolute(&path) {
        Ok(absolute) if absolute.to_str().is_some() => Ok(Some(absolute)),
        Ok(_) | Err(_) => fail(format!("{path:?} is not a valid path")),
    }
}

fn fail<T>(message: String) -> Result<T, CliError> {
    Err(CliError::Failed(message))
}

impl InitOptions {
    pub fn read_if_exists(file: &Path) -> Result<Option<Self>, CliError> {
        let parsed =
            host_dir::read_text(file)?.map(|text| toml::from_str(text.trim_start_matches('\u{feff}'))).transpose();
        parsed.or_else(|error| fail(format!("{} is not valid: {error}", file.display())))
    }

    pub fn from_file(file: &Path) -> Result<Self, CliError> {
        Self::read_if_exists(file)?.map_or_else(|| fail(format!("file {} not found", file.display())), Ok)
    }

    /// Fills in missing options from `other`.
    pub fn with_defaults_from(self, other: Self) -> Self {
        Self {
            address: self.address.or(other.address),
            name: self.name.or(other.name),
            hosts: self.hosts.or(other.hosts),
            control_planes: self.control_planes.or(other.control_planes),
            routers: self.routers.or(other.routers),
            region: self.region.or(other.region),
            domain: self.domain.or(other.domain),
            blueprint: self.blueprint.or(other.blueprint),
            size: self.size.or(other.size),
            erasure: self.erasure.or(other.erasure),
            file: self.file.or(other.file),
            recovery_file: self.recovery_file.or(other.recovery_file),
        }
    }

    /// Fills in the defaults of a fleet that replaces a lost one in `region`.
    pub fn for_restore(self, region: Option<String>) -> Self {
        self.with_defaults_from(Self {
            region,
            recovery_file: Some(RECOVERY_FILE_AFTER_RESTORE.into()),
            ..Self::default()
        })
    }

    /// Sets the name and the address of the first host.
    pub fn on_host(self, name: HostName, address: IpAddr) -> Self {
        Self { name: Some(name), address: Some(address.to_string()), ..self }
    }

    pub fn specifies_capacity(&self) -> bool {
        self.size.is_some() || self.erasure.is_some()
    }

    /// Prompts for the options that have no reliable default.
    pub fn prompt_for_missing(mut self) -> Result<Self, CliError> {
        if self.address.is_none() {
            let local_address = machine::source_address_for(DEFAULT_ROUTE_DESTINATION.into())
                .map(|local_address| local_address.to_string())
                .unwrap_or_default();
            self.address = Some(prompt::prompt_for_value(
                "At which address do the other machines reach this one?",
                local_address,
            )?);
        }

        if self.hosts.is_none() {
            self.hosts =
                Some(prompt::prompt_for_value("How many machines are there, this one included?", AZ_NAMES.len())?);
        }

        if self.domain.is_none() {
            let domain = prompt::prompt_for_value("Which domain will S3 clients use (optional)?", String::new())?;
            self.domain = Some(domain).filter(|domain| !domain.is_empty());
        }
        Ok(self)
    }

    /// Validates the options and builds the plan. `identity` is this host's identity, if an earlier run created it.
    pub fn into_plan(self, identity: Option<&HostIdentity>) -> Result<InitPlan, CliError> {
        let resolved = join::resolve_address(
            self.address.as_deref().filter(|text| !text.is_empty()),
            Some(DEFAULT_ROUTE_DESTINATION.into()),
        )?;

        let Some((address, address_text)) = resolved else {
            return fail("--address does not resolve to an IP address".into());
        };
        let plan = InitPlan {
            address,
            specified_address: address_text,
            name: join::name_or_hostname(self.name)?,
            host_count: self.hosts.unwrap_or(AZ_NAMES.len()),
            control_plane_count: self.control_planes.unwrap_or(CONTROL_PLANE_NODE_COUNT),
            router_count: self.routers.unwrap_or(AZ_NAMES.len()),
            region: self.region.unwrap_or_else(|| "us-east-1".into()),
            domains: self.domain.into_iter().collect(),
            blueprint: self.blueprint.unwrap_or_else(|| GENERATED_BLUEPRINT_NAME.into()),
            size: self.size,
            erasure: self.erasure,
            file: absolute_path(self.file)?,
            recovery_file: absolute_path(self.recovery_file)?,
        };

        plan.check()?;
        // Check the blueprint file only on the first run. It may be deleted later, and it is not needed once the cell
        // exists.
        if identity.is_none() && plan.blueprint != GENERATED_BLUEPRINT_NAME {
            blueprint::read(Path::new(&plan.blueprint))?;
        }

        match identity {
            Some(HostIdentity { name, address, region, domains, .. })
                if (name, *address, region, domains) != (&plan.name, plan.address, &plan.region, &plan.domains) =>
            {
                fail(format!(
                    "the fleet was created on {name} at {address}, with region {region} and domains {domains:?}. These \
                     cannot be changed; omit the options"
                ))
            }
            Some(_) | None => Ok(plan),
        }
    }
}

impl InitPlan {
    fn check(&self) -> Result<(), CliError> {
        let Self { host_count: hosts, control_plane_count: control_planes, router_count: routers, .. } = *self;
        let is_valid_name = |text: &str| {
            !text.is_empty() && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-.".contains(&b))
        };
        if !(AZ_NAMES.len()..=HOSTS_MAX).contains(&hosts) {
            return fail(format!(
                "--hosts is {hosts}, but must be 3 to {HOSTS_MAX} because a cell spans three availability zones. On a \
                 single machine, use `bulkhead server`"
            ));
        }

        if ![1, CONTROL_PLANE_NODE_COUNT].contains(&control_planes) {
            return fail(format!(
                "--control-planes is {control_planes}, but must be 1 or 3; use 3 to tolerate a node failure"
            ));
        }

        if !(1..=hosts).contains(&routers) {
            return fail(format!("--routers is {routers}, but must be 1 to {hosts} (at most one per host)"));
        }
        if let Some(invalid_name) = self.domains.iter().chain([&self.region]).find(|text| !is_valid_name(text)) {
            return fail(format!("invalid region or domain {invalid_name:?}: use only a-z, 0-9, '-' and '.'"));
        }

        let size = parse_size(self.size.as_deref().unwrap_or(ALL_SPACE))
            .or_else(|expected| fail(format!("--size is not valid: {expected}")))?;
        let scheme = parse_erasure(self.erasure.as_deref().unwrap_or(NO_ERASURE))
            .or_else(|expected| fail(format!("--erasure is not valid: {expected}")))?;
        if (size.is_some() || scheme.is_some()) && self.blueprint != GENERATED_BLUEPRINT_NAME {
            return fail(format!(
                "blueprint {} sets its own size and redundancy; use --blueprint {GENERATED_BLUEPRINT_NAME}, or --size \
                 {ALL_SPACE} --erasure {NO_ERASURE}",
                self.blueprint
            ));
        }
        Ok(())
    }

    pub fn recovery_path(&self) -> PathBuf {
        self.recovery_file.clone().unwrap_or_else(|| DEFAULT_RECOVERY_FILE.into())
    }

    /// Returns the AZ and the roles of each machine, starting with this machine. Routers get their own machines if
    /// there are enough.
    pub fn machines(&self) -> Vec<(Az, HostRoles)> {
        let first_router_index = if self.host_count >= AZ_NAMES.len() + self.router_count { AZ_NAMES.len() } else { 0 };
        let machine = |index: usize| {
            let runs_router = (first_router_index..first_router_index + self.router_count).contains(&index);
            (
                AZ_NAMES[index % AZ_NAMES.len()].parse().expect("a valid AZ name"),
                HostRoles { control_plane: index < self.control_plane_count, router: runs_router },
            )
        };

        (0..self.host_count).map(machine).collect()
    }

    /// Returns the planned machines that have not joined yet, each with its 1-based position in the plan.
    pub fn missing_machines(&self, hosts: &[Host]) -> Vec<(usize, Az, HostRoles)> {
        let mut unmatched: Vec<&Host> = hosts.iter().collect();
        let mut missing = Vec::new();
        for (number, (az, roles)) in (1..).zip(self.machines()) {
            match unmatched.iter().position(|host| host.az == az && host.roles == roles) {
                Some(index) => drop(unmatched.swap_remove(index)),
                None => missing.push((number, az, roles)),
            }
        }

        missing
    }

    pub fn to_options(&self) -> InitOptions {
        InitOptions {
            address: Some(self.address.to_string()),
            name: Some(self.name.clone()),
            hosts: Some(self.host_count),
            control_planes: Some(self.control_plane_count),
            routers: Some(self.router_count),
            region: Some(self.region.clone()),
            domain: self.domains.first().cloned(),
            blueprint: Some(self.blueprint.clone()),
            size: self.size.clone(),
            erasure: self.erasure.clone(),
            file: self.file.clone(),
            recovery_file: self.recovery_file.clone(),
        }
    }

    pub fn describe(&self) -> String {
        let machines = (1..)
            .zip(self.machines())
            .map(|(number, (az, roles))| format!("     machine {number}: {}\n", describe_machine(&az, roles)));
        let blueprint = if self.blueprint == GENERATED_BLUEPRINT_NAME {
            "a blueprint that fits the machines".into()
        } else {
            format!("the blueprint {}", self.blueprint)
        };

        let last_step =
            self.file.as_ref().map_or_else(|| "Save".into(), |file| format!("Apply {}, and save", file.display()));

        format!(
            "This creates a fleet in region {}:\n  1. Check this machine (machine 1) and register it as host {} at \
             {}.\n  2. Create the fleet's keys and start the control plane.\n  3. Print a join command for each of the \
             other machines and wait for them to join.\n{}  4. List the disks, stamp cell c1 from {blueprint} and \
             certify it.\n  5. {last_step} the fleet's keys in {}.\n",
            self.region,
            self.name,
            self.address,
            machines.collect::<String>(),
            self.recovery_path().display()
        )
    }
}

pub fn describe_machine(az: &Az, roles: HostRoles) -> String {
    let roles = [roles.control_plane.then_some("control plane"), roles.router.then_some("router")];
    [az.as_str()].into_iter().chain(roles.into_iter().flatten()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(answers: &str) -> Result<InitPlan, CliError> {
        let text = format!("address = '192.0.2.1'\nname = 'a1'\n{answers}");
        toml::from_str::<InitOptions>(&text).expect("valid answers").into_plan(None)
    }

    #[test]
    fn each_of_three_hosts_runs_a_router_by_default() {
        let machines = plan("").expect("valid").machines();
        assert!(machines.len() == 3 && machines.iter().all(|(_, roles)| roles.router && roles.control_plane));
    }

    #[test]
    fn size_and_redundancy_are_validated_and_saved() {
        let saved = plan("size = '2TiB'\nerasure = '5+4'").expect("valid").to_options();
        assert_eq!(saved.size.as_deref(), Some("2TiB"));
        assert_eq!(saved.erasure.as_deref(), Some("5+4"));

        for answers in ["size = '500'", "size = 'large'", "erasure = '3+1'", "size = '2TiB'\nblueprint = 'small'"] {
            assert!(plan(answers).is_err(), "{answers}");
        }
    }
}
