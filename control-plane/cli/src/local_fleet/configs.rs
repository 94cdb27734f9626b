//! The configuration files and tokens of a fleet on this machine.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use super::{
    LocalFleetError, certificates, dns,
    layout::{self, FleetLayout},
};
use crate::server_code::{LocalEndpointSettings, ProvisionError, endpoints, generate_token, node_dir};
use bulkhead_hosting::{
    bootstrap::BootstrapMode,
    endpoint_file,
    error::HostError,
    files::{create_private_dir, to_toml, write_atomically, write_if_missing},
    limits::DEFAULT_UNDELETE_DAYS,
    process::ProcessManager,
};
use bulkhead_model::api::cell::Member;
use bulkhead_service::env::Rng;
use serde_json::{Value, json};
use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

/// The region of a fleet on one machine.
pub const REGION: &str = "us-east-1";
/// Base domain for virtual-host style requests.
const DOMAINS: [&str; 1] = ["localhost"];
const WEBSITE_DOMAINS: [&str; 1] = ["s3-website.localhost"];

/// The blueprint of a local fleet's cells, unless the user chooses another.
pub const DEFAULT_BLUEPRINT: &str = "dev";

/// The options of `dev up` that go into the configuration.
#[derive(Debug, Clone, Copy)]
pub struct ConfigOptions {
    /// Whether cells may accept accounts without having passed the load test that certifies them.
    pub waive_certification: bool,
    pub headroom_floor_percent: u64,
    /// Whether other machines may use S3 and the tenant pages of the console.
    pub allow_remote_clients: bool,
}

/// Returns the absolute path of the blueprint directory: `requested`, or else `./blueprints` if it contains `dev.toml`.
/// Returns `None` if the built-in blueprints are to be used.
///
/// # Errors
/// Fails if `requested` does not contain `dev.toml`.
pub fn resolve_blueprint_dir(requested: Option<&Path>) -> Result<Option<PathBuf>, LocalFleetError> {
    let default_dir = Path::new("blueprints");
    let Some(dir) = requested.or(default_dir.join("dev.toml").is_file().then_some(default_dir)) else {
        return Ok(None);
    };
    let file = dir.join("dev.toml");
    if !file.is_file() {
        return Err(LocalFleetError::BlueprintNotFound { file });
    }
    std::path::absolute(dir).map(Some).map_err(|error| LocalFleetError::File { file: dir.into(), error })
}

/// Writes all configurations, and the tokens that do not exist yet.
///
/// # Errors
/// Fails if a file cannot be written.
pub fn write(
    layout: &FleetLayout,
    blueprints: Option<&Path>,
    options: ConfigOptions,
    rng: &Rng,
) -> Result<(), ProvisionError> {
    create_private_dir(&layout.data_dir)?;
    // Tell the control plane to create a new fleet only if the data directory was never set up. Otherwise, a control
    // plane without a database has lost its data and must be recovered instead.
    let port_file = layout.port_file();
    if !port_file.try_exists().map_err(|error| ProvisionError::File { file: port_file, reason: error })? {
        for node in layout.control_plane_nodes() {
            let data_dir = layout.file_path(&node.file_stem);
            let result = BootstrapMode::NewFleet.save(&data_dir);
            result.map_err(|error| ProvisionError::File {
                file: data_dir,
                reason: std::io::Error::other(error.to_string()),
            })?;
        }
    }

    // Write the number of control plane nodes before the port file, because the existence of the port file marks the
    // setup as complete.
    write_atomically(&layout.control_plane_count_file(), &format!("{}\n", layout.control_plane_node_count))?;
    write_atomically(&layout.port_file(), &format!("{}\n", layout.s3_port))?;
    for token in ["admin.token", "machine.token", "worker.token", "peer.token", "certify.key"] {
        write_if_missing(&layout.file_path(token), || generate_token(rng))?;
    }

    let undelete_days = undelete_days(layout);
    for node in layout.control_plane_nodes() {
        let config = control_plane_config(layout, blueprints, options, undelete_days, &node);
        write_process_config(layout, &node.file_stem, config)?;
    }

    let public_or_local_address = |address: SocketAddr| match options.allow_remote_clients {
        true => SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), address.port()),
        false => address,
    };

    let listen = public_or_local_address(layout.console_address());
    // Connections from this machine to any IPv4 loopback address come from 127.0.0.1.
    let local_address = if layout.listen_ip.is_ipv4() && layout.listen_ip.is_loopback() {
        Ipv4Addr::LOCALHOST.into()
    } else {
        layout.listen_ip
    };

    let s3_tls_address = public_or_local_address(layout.router_s3_tls_address());
    let s3_tls = certificates::find_for_s3(&layout.data_dir)
        .map(|certificate| json!({ "listen": s3_tls_address, "certificates": [certificate.files] }));
    let router = json!({
        "data": layout.file_path("router-1"),
        "s3": public_or_local_address(layout.router_s3_address()),
        "admin": layout.router_admin_address(),
        "control_plane": layout.control_plane_api_addresses(),
        "control_plane_token_file": layout.file_path("machine.token"),
        "domains": DOMAINS,
        "website_domains": WEBSITE_DOMAINS,
        "plain_http": allows_plain_http(layout),
        "console": { "listen": listen, "plain_http": !listen.ip().is_loopback(), "operator_networks": [local_address] },
        "s3_tls": s3_tls,
    });

    configure_cell_endpoints(layout, options)?;
    Ok(write_process_config(layout, "router", router)?)
}

/// Writes `config` to `NAME.toml`, together with the fleet's `[tls]` table if it has one.
pub(super) fn write_process_config(layout: &FleetLayout, name: &str, mut config: Value) -> Result<(), HostError> {
    config["tls"] = json!(layout.mutual_tls_files());
    remove_nulls(&mut config);
    write_atomically(&layout.file_path(&format!("{name}.toml")), &to_toml(&config))
}

/// Omits the keys that have no value, because TOML has no null.
fn remove_nulls(value: &mut Value) {
    if let Value::Object(table) = value {
        table.retain(|_, value| !value.is_null());
        table.values_mut().for_each(remove_nulls);
    }
}

/// Configures the cell endpoints of existing and future nodes. These are the S3 listeners through which clients reach a
/// cell without a router.
fn configure_cell_endpoints(layout: &FleetLayout, options: ConfigOptions) -> Result<(), ProvisionError> {
    let shared_config = LocalEndpointSettings {
        router_port: layout.s3_port,
        website_domains: WEBSITE_DOMAINS.map(String::from).into(),
        certificate: certificates::find_for_s3(&layout.data_dir).map(|certificate| certificate.files),
    };

    // The endpoints listen on loopback addresses, so disable them if clients may be on other machines or in other
    // network namespaces.
    let are_endpoints_reachable =
        !options.allow_remote_clients && layout.listen_ip.is_loopback() && layout.cell_node_ips.is_empty();
    let cells_dir = layout.file_path("cells");
    endpoint_file::write(&cells_dir, are_endpoints_reachable.then(|| to_toml(&shared_config)).as_deref())?;

    for process in ProcessManager::new(layout.file_path("run")).list()? {
        let (Some(cell), Some(s3)) = (&process.cell, process.addresses.get("s3")) else { continue };
        let config_file = node_dir(&cells_dir, cell, process.node).join("config.toml");
        // A node whose directory was lost must not keep the rest of the fleet from starting.
        if config_file.is_file() {
            endpoints::configure(&cells_dir, &config_file, *s3)?;
        }
    }

    Ok(())
}

/// Returns whether the previous `dev up` allowed cells to skip certification.
pub fn is_certification_waived(layout: &FleetLayout) -> bool {
    let config = fs::read_to_string(layout.file_path("control-plane.toml"))
        .ok()
        .and_then(|text| text.parse::<toml::Table>().ok());
    config.and_then(|config| config.get("certification")?.get("waived")?.as_bool()).unwrap_or(false)
}

/// Returns the number of days for which a deleted account can be undeleted (`restore_days` in the configuration file).
/// An existing fleet keeps its configured value. If its configuration predates the setting, the value is 0, because
/// scripts may rely on immediate deletion.
fn undelete_days(layout: &FleetLayout) -> Option<i64> {
    let default_days = i64::try_from(DEFAULT_UNDELETE_DAYS).ok();
    let Ok(text) = fs::read_to_string(layout.file_path("control-plane.toml")) else { return default_days };
    let Ok(config) = text.parse::<toml::Table>() else { return default_days };
    config.get("restore_days").map_or(Some(0), |days| days.as_integer().or(default_days))
}

/// Returns whether processes must be allowed to use plain HTTP on non-loopback addresses. This is acceptable because a
/// local fleet uses such addresses only for virtual networks within this machine.
pub fn allows_plain_http(layout: &FleetLayout) -> bool {
    !layout.listen_ip.is_loopback() && layout.mutual_tls_files().is_none()
}

fn control_plane_config(
    layout: &FleetLayout,
    blueprints: Option<&Path>,
    options: ConfigOptions,
    undelete_days: Option<i64>,
    node: &layout::ControlPlaneNode,
) -> Value {
    // All control plane nodes share one directory of process records, so that a new leader finds the processes that the
    // old leader started.
    let local = json!({
        "dir": layout.file_path("cells"),
        "run": layout.file_path("run"),
        "binaries": layout.binary_dir,
        "port_base": layout.first_cell_port(),
        "hosts": layout.cell_node_ips,
        "region": REGION,
        "domains": DOMAINS,
    });

    let member =
        |node: &layout::ControlPlaneNode| Member { node: node.node, az: node.az.clone(), peer_address: node.peer };
    json!({
        "node": node.node,
        "az": node.az,
        "data": layout.file_path(&node.file_stem),
        "api": node.api,
        "peer": node.peer,
        "token_file": layout.file_path("admin.token"),
        "machine_token_file": layout.file_path("machine.token"),
        "peer_token_file": layout.file_path("peer.token"),
        "blueprints": blueprints,
        "plain_http": allows_plain_http(layout),
        "restore_days": undelete_days,
        "apis": layout.control_plane_api_addresses(),
        "members": Vec::from_iter(layout.control_plane_nodes().iter().map(member)),
        "provision": { "local": local },
        "certification": { "key_file": layout.file_path("certify.key"), "waived": options.waive_certification },
        "headroom": { "floor_percent": options.headroom_floor_percent, "blueprint": DEFAULT_BLUEPRINT },
        "backup": { "dir": layout.file_path("backups").join(&node.file_stem) },
        "dns": layout.dns_spec().map(|_| dns::zone()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server_code::{Config, ProvisionConfig};
    use bulkhead_service::{config, env::Clock};

    const OPTIONS: ConfigOptions =
        ConfigOptions { waive_certification: true, headroom_floor_percent: 0, allow_remote_clients: false };

    #[test]
    fn generated_control_plane_config_is_valid() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = FleetLayout::resolve(dir.path(), Some(9500)).expect("the layout of a new directory is valid");
        let options = ConfigOptions { headroom_floor_percent: 50, ..OPTIONS };
        write(&layout, None, options, &Rng::from_seed(1)).expect("writable");

        let config: Config = config::load(&layout.file_path("control-plane.toml")).expect("valid");
        assert!(config.certification.waived);
        let ProvisionConfig::Local(local) = &config.provision else { panic!("{:?}", config.provision) };
        assert_eq!((config.api.port(), local.port_base), (9502, 9510));

        let token = config::read_token(&config.token_file).expect("a token");
        write(&layout, None, options, &Rng::from_seed(2)).expect("writable");
        assert_eq!(config::read_token(&config.token_file).expect("a token"), token);
        assert_eq!((config.tls, config.plain_http), (None, false));
        assert!(layout.file_path("cells.endpoint.toml").exists());

        let multi_host_layout =
            layout.with_listen_ips(&["10.0.0.1", "10.0.0.2"].map(|host| host.parse().expect("an address")));
        write(&multi_host_layout, None, options, &Rng::from_seed(1)).expect("writable");

        let config: Config = config::load(&multi_host_layout.file_path("control-plane.toml"))
            .expect("the configuration is valid with non-loopback addresses");
        assert!(config.plain_http);
        assert!(
            !multi_host_layout.file_path("cells.endpoint.toml").exists(),
            "clients could not reach the nodes' loopback addresses"
        );
    }

    #[test]
    fn new_fleet_gets_default_undelete_days_and_existing_keeps_its_own() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = FleetLayout::resolve(dir.path(), Some(9500)).expect("the layout of a new directory is valid");
        let file = layout.file_path("control-plane.toml");
        let write_and_read_undelete_days = || {
            write(&layout, None, OPTIONS, &Rng::from_seed(1)).expect("writable");
            config::load::<Config>(&file).expect("valid").undelete_days
        };

        assert_eq!(
            (write_and_read_undelete_days(), write_and_read_undelete_days()),
            (DEFAULT_UNDELETE_DAYS, DEFAULT_UNDELETE_DAYS)
        );
        let text = fs::read_to_string(&file).expect("written");
        for (line, days) in [("restore_days = 30\n", 30), ("", 0)] {
            fs::write(&file, text.replace("restore_days = 7\n", line)).expect("writable");
            assert_eq!((write_and_read_undelete_days(), write_and_read_undelete_days()), (days, days), "{line:?}");
        }
    }

    #[test]
    fn three_control_plane_nodes_share_members_and_provisioning() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = FleetLayout::resolve(dir.path(), Some(9500))
            .and_then(|layout| layout.with_control_plane_count(Some(3)))
            .expect("a new directory accepts three control plane nodes");
        write(&layout, None, OPTIONS, &Rng::from_seed(1)).expect("writable");

        let load = |name: &str| config::load::<Config>(&layout.file_path(name)).expect("valid");
        let configs = ["control-plane.toml", "control-plane-2.toml", "control-plane-3.toml"].map(load);
        for (index, config) in configs.iter().enumerate() {
            assert_eq!(
                (config.voters(), config.api_addresses()),
                (configs[0].voters(), layout.control_plane_api_addresses())
            );
            assert_eq!(
                (config.bootstraps_raft_group(), config.api),
                (index == 0, layout.control_plane_api_addresses()[index])
            );
            assert_eq!(config.provision, configs[0].provision);
        }
    }

    #[test]
    fn certification_waiver_is_persisted() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = FleetLayout::resolve(dir.path(), Some(9500)).expect("the layout of a new directory is valid");
        assert!(!is_certification_waived(&layout));
        for uncertified in [true, false] {
            write(&layout, None, ConfigOptions { waive_certification: uncertified, ..OPTIONS }, &Rng::from_os())
                .expect("writable");
            assert_eq!(is_certification_waived(&layout), uncertified);
        }
    }

    #[test]
    fn tls_certificates_appear_in_every_config() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = FleetLayout::resolve(dir.path(), Some(9500)).expect("the layout of a new directory is valid");
        certificates::create_for_mutual_tls(&layout, &Clock::system()).expect("writable");
        certificates::create_for_s3(&layout, &Clock::system()).expect("writable");

        write(&layout, None, OPTIONS, &Rng::from_seed(1)).expect("writable");
        let config: Config = config::load(&layout.file_path("control-plane.toml")).expect("valid");
        assert!(config.tls.is_some() && config.tls == layout.mutual_tls_files());

        let router = std::fs::read_to_string(layout.file_path("router.toml")).expect("written");
        assert!(router.contains("[tls]") && router.contains("[s3_tls]\nlisten = \"127.0.0.1:9508\""), "{router}");
    }
}
