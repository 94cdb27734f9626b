//! Generates the configuration of each part. It is what an agent generates for a host, with the server's addresses.

use crate::addresses::{ConsoleAddress, PublicAddresses};
use anyhow::Context as _;
use bulkhead_agent::{
    configs::{ConfigGenerator, DesiredProcess},
    overrides::{Overrides, read_table},
};
use bulkhead_hosting::{
    earlier_paths,
    files::{to_toml, write_if_changed},
    host_config::{DIR_NAME, with_local_paths},
    host_dir::{HostDir, HostIdentity},
    protocol::{HostDesiredState, NodeRef},
    server_state::InternalAddresses,
    takeover,
};
use bulkhead_model::NodeId;
use bulkhead_service::{
    build, config,
    isolation::{Isolation, Peers},
    limits::CLIENT_CONNECTIONS_MAX,
};
use std::{
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
};
use toml::{Table, Value};

/// The tables in a router's configuration that have a listener for clients, besides S3.
const OPTIONAL_LISTENERS: [&[&str]; 3] = [&["s3_tls"], &["s3_tls", "acme"], &["console"]];

/// Everything that determines the configurations, except for the overrides.
pub struct Layout {
    pub host_dir: HostDir,
    pub identity: HostIdentity,
    pub node: NodeRef,
    pub internal: InternalAddresses,
    /// The server's internal addresses according to its files. In a copy, they are those of the original.
    pub recorded_addresses: Vec<SocketAddr>,
    pub public: PublicAddresses,
    /// False if the server has lost its control plane data after the hosts took over.
    pub has_control_plane: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigFile {
    path: PathBuf,
    text: String,
}

impl ConfigFile {
    fn new(host_dir: &HostDir, process: &DesiredProcess, table: &Table) -> Self {
        let settings = with_local_paths(&to_toml(table), &host_dir.file_path(DIR_NAME));
        let text = format!("# Written by `bulkhead server`. Make changes with a fleet file.\n{settings}");
        Self { path: process.config_file.clone(), text }
    }

    /// Writes the file, and returns its path.
    pub fn write(&self) -> anyhow::Result<&Path> {
        write_if_changed(&self.path, &self.text)?;
        Ok(&self.path)
    }

    fn write_proposal(&self) -> anyhow::Result<PathBuf> {
        let proposal = Self { path: self.path.with_extension("proposed.toml"), text: self.text.clone() };
        proposal.write().map(Path::to_owned)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Configs {
    pub control_plane: ConfigFile,
    pub node: ConfigFile,
    pub router: ConfigFile,
}

impl Layout {
    /// The shared configuration of the fleet, and the operator's files in `host.d` of the data directory.
    pub fn overrides(&self) -> Overrides {
        Overrides::new(&self.host_dir, self.host_dir.file_path("host.d"))
    }

    /// The API addresses of the other hosts' control plane nodes. There are none before the takeover.
    pub fn host_api_addresses(&self) -> anyhow::Result<Vec<SocketAddr>> {
        Ok(takeover::host_api_addresses(&self.host_dir, self.internal.api.ip())?)
    }

    /// The control plane nodes that the server's parts call. Its own node stays in the group as long as they run.
    pub fn api_addresses(&self) -> anyhow::Result<Vec<SocketAddr>> {
        if self.has_control_plane { Ok(vec![self.internal.api]) } else { self.host_api_addresses() }
    }

    /// Records a move of the directory, and returns the restrictions that keep a copy away from its original.
    pub fn isolation(&self) -> anyhow::Result<Isolation> {
        let peers = Peers::of_server(self.internal.all(), &self.recorded_addresses);
        Ok(Isolation { dir: earlier_paths::update(&self.host_dir)?, peers })
    }

    pub fn generate_configs(&self) -> anyhow::Result<Configs> {
        self.generate_configs_with(&self.overrides())
    }

    pub fn generate_configs_with(&self, overrides: &Overrides) -> anyhow::Result<Configs> {
        let desired_state = HostDesiredState { default_build: build::current_build().into(), ..Default::default() };
        let generator = ConfigGenerator {
            host_dir: &self.host_dir,
            identity: &self.identity,
            desired_state: &desired_state,
            overrides,
        };

        let apis = Value::from(self.api_addresses()?.iter().map(ToString::to_string).collect::<Vec<_>>());

        let process = generator.control_plane(NodeId(1))?;
        let mut table: Table = process.config.parse()?;
        set_address(&mut table, "api", self.internal.api);
        set_address(&mut table, "peer", self.internal.control_plane_peer);
        set_address(subtable(subtable(&mut table, "provision")?, "hosts")?, "enrolment", self.internal.enrolment);
        table.insert("apis".into(), vec![self.internal.api.to_string()].into());
        // Probes would keep an idle disk busy.
        table.entry("probe_seconds").or_insert(Value::Integer(0));
        let control_plane = ConfigFile::new(&self.host_dir, &process, &table);

        let process = generator.node(&self.node, &self.identity.region)?;
        let mut table: Table = process.config.parse()?;
        table.insert("control_plane".into(), apis.clone());
        let node = ConfigFile::new(&self.host_dir, &process, &table);

        let process = generator.router()?;
        let mut table: Table = process.config.parse()?;
        set_address(&mut table, "s3", self.public.s3);
        set_address(&mut table, "admin", self.internal.router_admin);
        table.insert("control_plane".into(), apis);
        // Behind a reverse proxy or a container's port forwarding, all clients have the same address.
        table.entry("connections_per_source_max").or_insert(i64::try_from(CLIENT_CONNECTIONS_MAX)?.into());
        self.confine_listeners(&mut table)?;
        self.configure_console(&mut table)?;
        Ok(Configs { control_plane, node, router: ConfigFile::new(&self.host_dir, &process, &table) })
    }

    /// Gives the IP address of S3 to each listener that the fleet's configuration puts on all interfaces. That
    /// configuration keeps its wildcards, because hosts that join later need them. An address in `host.d` is meant for
    /// this server, so it is used as it is.
    fn confine_listeners(&self, router: &mut Table) -> anyhow::Result<()> {
        let s3_ip = self.public.s3.ip();
        if s3_ip.is_unspecified() {
            return Ok(());
        }

        let mut own_overrides = read_table(&self.overrides().local_dir.join("router.toml"))?.unwrap_or_default();
        for path in OPTIONAL_LISTENERS {
            if listen_value(&mut own_overrides, path).is_none()
                && let Some(value) = listen_value(router, path)
                && let Some(address) = value.as_str().and_then(|text| text.parse::<SocketAddr>().ok())
                && address.ip().is_unspecified()
            {
                *value = SocketAddr::new(s3_ip, address.port()).to_string().into();
            }
        }
        Ok(())
    }

    /// Unless the fleet file configures the console, it has the port after that of S3, and operators may use it only
    /// from this machine.
    fn configure_console(&self, router: &mut Table) -> anyhow::Result<()> {
        let (ConsoleAddress::Default(address) | ConsoleAddress::Specified(address)) = self.public.console else {
            router.remove("console");
            return Ok(());
        };

        let has_tls = router.contains_key("s3_tls");
        let console = subtable(router, "console")?;
        if !console.contains_key("listen") || matches!(self.public.console, ConsoleAddress::Specified(_)) {
            set_address(console, "listen", address);
        }
        if !has_tls {
            console.remove("tls");
        }
        if !console.contains_key("tls") && !console.contains_key("plain_http") {
            console.insert(if has_tls { "tls" } else { "plain_http" }.into(), true.into());
        }
        console.entry("operator_networks").or_insert_with(|| vec!["127.0.0.1", "::1"].into());
        Ok(())
    }
}

impl Configs {
    /// Checks that the server could start with these configurations. It currently listens at `own_addresses`.
    pub fn check(&self, has_node: bool, own_addresses: &[SocketAddr]) -> anyhow::Result<()> {
        config::load::<bulkhead_control_plane::config::Config>(&self.control_plane.write_proposal()?)?;
        if has_node {
            bulkhead_cell::config::Config::load(&self.node.write_proposal()?)?;
        }

        let router = bulkhead_router::config::Config::load(&self.router.write_proposal()?)?;
        for address in client_addresses(&router) {
            if own_addresses.iter().all(|own| own.port() != address.port()) {
                TcpListener::bind(address).with_context(|| format!("cannot listen on {address}"))?;
            }
        }
        Ok(())
    }
}

/// Returns the addresses at which a router accepts clients.
pub fn client_addresses(router: &bulkhead_router::config::Config) -> Vec<SocketAddr> {
    let tls = router.s3_tls.as_ref();
    let optional_addresses = [
        tls.map(|tls| tls.listen),
        tls.and_then(|tls| tls.acme.as_ref()).map(|acme| acme.listen),
        router.console.as_ref().map(|console| console.listen),
    ];
    optional_addresses.into_iter().flatten().chain([router.s3]).collect()
}

fn listen_value<'a>(router: &'a mut Table, path: &[&str]) -> Option<&'a mut Value> {
    path.iter().try_fold(router, |table, key| table.get_mut(*key)?.as_table_mut())?.get_mut("listen")
}

fn set_address(table: &mut Table, key: &str, address: SocketAddr) {
    table.insert(key.into(), address.to_string().into());
}

fn subtable<'a>(table: &'a mut Table, key: &str) -> anyhow::Result<&'a mut Table> {
    let value = table.entry(key).or_insert_with(|| Table::new().into());
    value.as_table_mut().with_context(|| format!("the override of {key} must be a table"))
}
