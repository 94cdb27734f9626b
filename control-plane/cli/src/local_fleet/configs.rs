//! The configuration files and tokens of a fleet on this machine.

use super::{
    DevError, certificates, dns,
    layout::{self, Layout},
};
use bulkhead_control_plane::{
    provision::{
        ProvisionError,
        local::{
            endpoints::{self, LocalEndpoints},
            files::node_dir,
        },
    },
    secrets,
};
use bulkhead_hosting::{
    bootstrap::BootstrapMode,
    endpoint_file,
    files::{private_dir, replace, to_toml, write_once},
    limits::RESTORE_DAYS,
    process::Processes,
};
use bulkhead_model::{
    Az, NodeId,
    api::{cell::Member, control_plane::DnsZone},
};
use bulkhead_service::{
    env::Rng,
    tls::{TlsConfig, TlsFiles},
};
use serde::Serialize;
use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

/// The region of a fleet on one machine.
pub const REGION: &str = "us-east-1";
/// Base domain for virtual-host style requests.
const DOMAINS: [&str; 1] = ["localhost"];
const WEBSITE_DOMAINS: [&str; 1] = ["s3-website.localhost"];

#[derive(Serialize)]
struct ControlPlane<'a> {
    node: NodeId,
    az: Az,
    data: PathBuf,
    api: SocketAddr,
    peer: SocketAddr,
    token_file: PathBuf,
    machine_token_file: PathBuf,
    peer_token_file: PathBuf,
    #[serde(skip_serializing_if = "Option::is_none")]
    blueprints: Option<&'a Path>,
    plain_http: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    restore_days: Option<i64>,
    apis: Vec<SocketAddr>,
    members: Vec<Member>,
    provision: Provision<'a>,
    certification: Certification,
    headroom: Headroom,
    backup: Backup,
    #[serde(skip_serializing_if = "Option::is_none")]
    dns: Option<DnsZone>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls: Option<TlsConfig>,
}

#[derive(Serialize)]
struct Backup {
    dir: PathBuf,
}

#[derive(Serialize)]
struct Certification {
    key_file: PathBuf,
    waived: bool,
}

#[derive(Serialize)]
struct Headroom {
    floor_percent: u64,
}

/// The options of `dev up` that go into the configuration.
#[derive(Debug, Clone, Copy)]
pub struct Choice {
    /// Cells need no certificate to take accounts.
    pub uncertified: bool,
    pub floor_percent: u64,
    /// Other machines may use S3 and the tenant pages of the console.
    pub public: bool,
}

#[derive(Serialize)]
struct Provision<'a> {
    local: Local<'a>,
}

#[derive(Serialize)]
struct Local<'a> {
    dir: PathBuf,
    run: PathBuf,
    binaries: &'a Path,
    port_base: u16,
    hosts: &'a [IpAddr],
    region: &'a str,
    domains: [&'a str; 1],
}

#[derive(Serialize)]
struct Router<'a> {
    data: PathBuf,
    s3: SocketAddr,
    admin: SocketAddr,
    control_plane: Vec<SocketAddr>,
    control_plane_token_file: PathBuf,
    domains: [&'a str; 1],
    website_domains: [&'a str; 1],
    plain_http: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    s3_tls: Option<S3Tls>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls: Option<TlsConfig>,
}

#[derive(Serialize)]
struct S3Tls {
    listen: SocketAddr,
    certificates: [TlsFiles; 1],
}

#[derive(Serialize)]
struct ConsoleFile {
    console: Console,
}

#[derive(Serialize)]
struct Console {
    listen: SocketAddr,
    plain_http: bool,
    operator_networks: [IpAddr; 1],
}

/// The absolute path of the blueprint directory: `wanted`, or else `./blueprints`. `None` selects the built-in blueprints.
///
/// # Errors
/// When the blueprint is missing.
pub fn blueprints(wanted: Option<&Path>) -> Result<Option<PathBuf>, DevError> {
    let here = Path::new("blueprints");
    let Some(dir) = wanted.or(here.join("dev.toml").is_file().then_some(here)) else { return Ok(None) };
    let file = dir.join("dev.toml");
    if !file.is_file() {
        return Err(DevError::NoBlueprint { file });
    }
    std::path::absolute(dir).map(Some).map_err(|why| DevError::File { file: dir.into(), why })
}

/// Writes all configurations, and the tokens that do not exist yet.
///
/// # Errors
/// When a file cannot be written.
pub fn write(layout: &Layout, blueprints: Option<&Path>, choice: Choice, rng: &Rng) -> Result<(), ProvisionError> {
    private_dir(&layout.data)?;
    // Only a directory that was never set up gets a new fleet: in any other, the data of its control plane are missing.
    let port = layout.port_file();
    if !port.try_exists().map_err(|why| ProvisionError::File { file: port, why })? {
        for one in layout.control_planes() {
            let data = layout.file(&one.files);
            let begun = BootstrapMode::NewFleet.state(&data);
            begun
                .map_err(|error| ProvisionError::File { file: data, why: std::io::Error::other(error.to_string()) })?;
        }
    }
    // Written before the port file, whose existence means that the fleet was set up.
    replace(&layout.control_planes_file(), &format!("{}\n", layout.control_planes))?;
    replace(&layout.port_file(), &format!("{}\n", layout.port))?;
    for token in ["admin.token", "machine.token", "worker.token", "peer.token", "certify.key"] {
        write_once(&layout.file(token), || secrets::token(rng))?;
    }
    let restore_days = restore_days(layout);
    for one in layout.control_planes() {
        let config = ControlPlane { restore_days, ..control_plane(layout, blueprints, choice, &one) };
        replace(&layout.file(&format!("{}.toml", one.files)), &to_toml(&config))?;
    }
    let for_clients = |address: SocketAddr| match choice.public {
        true => SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), address.port()),
        false => address,
    };
    let router = Router {
        data: layout.file("router-1"),
        s3: for_clients(layout.router_s3()),
        admin: layout.router_admin(),
        control_plane: layout.apis(),
        control_plane_token_file: layout.file("machine.token"),
        domains: DOMAINS,
        website_domains: WEBSITE_DOMAINS,
        plain_http: is_plain(layout),
        s3_tls: certificates::for_clients(&layout.data)
            .map(|made| S3Tls { listen: for_clients(layout.router_s3_tls()), certificates: [made.files] }),
        tls: layout.tls(),
    };
    let listen = for_clients(layout.console());
    // Connections from this machine to any IPv4 loopback address come from 127.0.0.1.
    let own = if layout.host.is_ipv4() && layout.host.is_loopback() { Ipv4Addr::LOCALHOST.into() } else { layout.host };
    let console = Console { listen, plain_http: !listen.ip().is_loopback(), operator_networks: [own] };
    // After a rollback, an older router would reject this table in its main configuration file.
    replace(&layout.file("router.console.toml"), &to_toml(&ConsoleFile { console }))?;
    write_endpoints(layout, choice)?;
    Ok(replace(&layout.file("router.toml"), &to_toml(&router))?)
}

/// Configures the cell endpoints of existing and future nodes.
fn write_endpoints(layout: &Layout, choice: Choice) -> Result<(), ProvisionError> {
    let shared = LocalEndpoints {
        router_port: layout.port,
        website_domains: WEBSITE_DOMAINS.map(String::from).into(),
        certificate: certificates::for_clients(&layout.data).map(|made| made.files),
    };
    // Clients on other machines or in other network namespaces could not reach the loopback addresses.
    let is_reachable = !choice.public && layout.host.is_loopback() && layout.node_hosts.is_empty();
    let cells = layout.file("cells");
    endpoint_file::write(&cells, is_reachable.then(|| to_toml(&shared)).as_deref())?;
    for run in Processes::new(layout.file("run")).list()? {
        let (Some(cell), Some(s3)) = (&run.cell, run.addresses.get("s3")) else { continue };
        let config = node_dir(&cells, cell, run.node).join("config.toml");
        // A node whose directory was lost must not keep the rest of the fleet from starting.
        if config.is_file() {
            endpoints::configure(&cells, &config, *s3)?;
        }
    }
    Ok(())
}

/// Whether the previous `dev up` waived certification.
pub fn is_uncertified(layout: &Layout) -> bool {
    let config =
        fs::read_to_string(layout.file("control-plane.toml")).ok().and_then(|text| text.parse::<toml::Table>().ok());
    config.and_then(|config| config.get("certification")?.get("waived")?.as_bool()).unwrap_or(false)
}

/// How many days a deleted account can be undeleted. An existing fleet keeps its value, or the earlier default of 0, because scripts may rely on it.
fn restore_days(layout: &Layout) -> Option<i64> {
    let new = i64::try_from(RESTORE_DAYS).ok();
    let Ok(text) = fs::read_to_string(layout.file("control-plane.toml")) else { return new };
    let Ok(known) = text.parse::<toml::Table>() else { return new };
    known.get("restore_days").map_or(Some(0), |days| days.as_integer().or(new))
}

/// Whether processes may speak plain HTTP on other addresses than loopback: those are in networks of this machine.
pub fn is_plain(layout: &Layout) -> bool {
    !layout.host.is_loopback() && layout.tls().is_none()
}

fn control_plane<'a>(
    layout: &'a Layout,
    blueprints: Option<&'a Path>,
    choice: Choice,
    one: &layout::ControlPlane,
) -> ControlPlane<'a> {
    // All control plane nodes share the run files, so that a new leader finds the processes that the old one started.
    let local = Local {
        dir: layout.file("cells"),
        run: layout.file("run"),
        binaries: &layout.binaries,
        port_base: layout.cells_port(),
        hosts: &layout.node_hosts,
        region: REGION,
        domains: DOMAINS,
    };
    let member = |one: &layout::ControlPlane| Member { node: one.node, az: one.az.clone(), peer: one.peer };
    ControlPlane {
        node: one.node,
        az: one.az.clone(),
        data: layout.file(&one.files),
        api: one.api,
        peer: one.peer,
        token_file: layout.file("admin.token"),
        machine_token_file: layout.file("machine.token"),
        peer_token_file: layout.file("peer.token"),
        blueprints,
        plain_http: is_plain(layout),
        restore_days: None,
        apis: layout.apis(),
        members: layout.control_planes().iter().map(member).collect(),
        provision: Provision { local },
        certification: Certification { key_file: layout.file("certify.key"), waived: choice.uncertified },
        headroom: Headroom { floor_percent: choice.floor_percent },
        backup: Backup { dir: layout.file("backups").join(&one.files) },
        dns: layout.dns().map(|_| dns::zone()),
        tls: layout.tls(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_control_plane::{config::Config, provision};
    use bulkhead_service::{config, env::Clock};

    #[test]
    fn the_control_plane_accepts_the_configuration_that_is_written_for_it() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = Layout::resolve(dir.path(), Some(9500)).expect("a new directory");
        let choice = Choice { uncertified: true, floor_percent: 50, public: false };
        write(&layout, None, choice, &Rng::from_seed(1)).expect("writable");
        let config: Config = config::load(&layout.file("control-plane.toml")).expect("valid");
        assert!(config.certification.waived);
        let provision::Provision::Local(local) = &config.provision else { panic!("{:?}", config.provision) };
        assert_eq!((config.api.port(), local.port_base), (9502, 9510));
        let token = config::read_token(&config.token_file).expect("a token");
        write(&layout, None, choice, &Rng::from_seed(2)).expect("writable");
        assert_eq!(config::read_token(&config.token_file).expect("a token"), token);
        assert_eq!((config.tls, config.plain_http), (None, false));
        assert!(layout.file("cells.endpoint.toml").exists());
        let apart = layout.on(&["10.0.0.1", "10.0.0.2"].map(|host| host.parse().expect("an address")));
        write(&apart, None, choice, &Rng::from_seed(1)).expect("writable");
        let config: Config =
            config::load(&apart.file("control-plane.toml")).expect("valid on a network of this machine");
        assert!(config.plain_http);
        assert!(!apart.file("cells.endpoint.toml").exists(), "clients could not reach the nodes' loopback addresses");
    }

    #[test]
    fn accounts_of_a_new_fleet_can_be_restored_and_an_existing_fleet_keeps_what_it_has() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = Layout::resolve(dir.path(), Some(9500)).expect("a new directory");
        let file = layout.file("control-plane.toml");
        let up = || {
            let choice = Choice { uncertified: true, floor_percent: 0, public: false };
            write(&layout, None, choice, &Rng::from_seed(1)).expect("writable");
            config::load::<Config>(&file).expect("valid").restore_days
        };
        assert_eq!((up(), up()), (RESTORE_DAYS, RESTORE_DAYS));
        let text = fs::read_to_string(&file).expect("written");
        for (line, days) in [("restore_days = 30\n", 30), ("", 0)] {
            fs::write(&file, text.replace("restore_days = 7\n", line)).expect("writable");
            assert_eq!((up(), up()), (days, days), "{line:?}");
        }
    }

    #[test]
    fn each_of_three_control_planes_is_told_of_the_others_and_shares_the_cells_with_them() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = Layout::resolve(dir.path(), Some(9500)).and_then(|layout| layout.of(Some(3))).expect("new");
        let choice = Choice { uncertified: true, floor_percent: 0, public: false };
        write(&layout, None, choice, &Rng::from_seed(1)).expect("writable");
        let load = |name: &str| config::load::<Config>(&layout.file(name)).expect("valid");
        let all = ["control-plane.toml", "control-plane-2.toml", "control-plane-3.toml"].map(load);
        for (at, config) in all.iter().enumerate() {
            assert_eq!((config.voters(), config.apis()), (all[0].voters(), layout.apis()));
            assert_eq!((config.forms_group(), config.api), (at == 0, layout.apis()[at]));
            assert_eq!(config.provision, all[0].provision);
        }
    }

    #[test]
    fn a_fleet_remembers_whether_it_is_uncertified() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = Layout::resolve(dir.path(), Some(9500)).expect("a new directory");
        assert!(!is_uncertified(&layout));
        for uncertified in [true, false] {
            write(&layout, None, Choice { uncertified, floor_percent: 0, public: false }, &Rng::from_os())
                .expect("writable");
            assert_eq!(is_uncertified(&layout), uncertified);
        }
    }

    #[test]
    fn a_fleet_with_certificates_has_them_in_every_configuration() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = Layout::resolve(dir.path(), Some(9500)).expect("a new directory");
        certificates::make(&layout, &Clock::system()).expect("writable");
        certificates::make_for_clients(&layout, &Clock::system()).expect("writable");
        let choice = Choice { uncertified: true, floor_percent: 0, public: false };
        write(&layout, None, choice, &Rng::from_seed(1)).expect("writable");
        let config: Config = config::load(&layout.file("control-plane.toml")).expect("valid");
        assert!(config.tls.is_some() && config.tls == layout.tls());
        let router = std::fs::read_to_string(layout.file("router.toml")).expect("written");
        assert!(router.contains("[tls]") && router.contains("[s3_tls]\nlisten = \"127.0.0.1:9508\""), "{router}");
    }
}
