//! The configuration of `bulkhead-control-plane`.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::{
    certification::CertificationConfig,
    context::{
        config::{HeadroomConfig, MovesConfig, SnapshotConfig},
        dns::DnsConfig,
        endpoint_url::EndpointUrlTemplate,
    },
    http::sessions::sso::SsoConfig,
    limits::{
        PROBE_INTERVAL_SECONDS_DEFAULT, PROBE_INTERVAL_SECONDS_MAX, UNDELETE_DAYS_MAX,
        sessions::{DEFAULT_SESSION_MINUTES, SESSION_LIFETIME_MINUTES_MAX},
    },
    provision::ProvisionConfig,
};
use bulkhead_hosting::limits::DEFAULT_UNDELETE_DAYS;
use bulkhead_model::{Az, NodeId, api::cell::Member, text};
use bulkhead_service::{
    config::{DocumentedConfig, Validate},
    telemetry::TelemetryConfig,
    tls::{TlsConfig, check_plain_http_allowed},
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf};

/// The configuration of `bulkhead-control-plane`.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The node's id. Never reuse the id of a current or former control plane node.
    pub node: NodeId,
    /// The node's availability zone.
    #[serde(default = "default_az")]
    pub az: Az,
    /// Directory in which the control plane stores its data.
    pub data: PathBuf,
    /// Listen address of the API.
    pub api: SocketAddr,
    /// Listen address for traffic between control plane nodes.
    pub peer: SocketAddr,
    /// File containing the admin token.
    pub token_file: PathBuf,
    /// File containing the machine token, or the word `retired` if all processes have certificates with roles.
    pub machine_token_file: PathBuf,
    /// File containing the token that control plane nodes use to authenticate each other and to sign operator
    /// sessions. Optional for a single node, whose sessions then end when it restarts.
    #[serde(default)]
    pub peer_token_file: Option<PathBuf>,
    /// Directory containing blueprints for new cells, each in a file `NAME.toml`. Defaults to the built-in blueprints.
    #[serde(default)]
    pub blueprints: Option<PathBuf>,
    /// All control plane nodes, including this one. Leave empty for a single node.
    #[serde(default)]
    pub members: Vec<Member>,
    /// API addresses of all control plane nodes, written to the configuration of new cells. Defaults to this node's
    /// address.
    #[serde(default)]
    pub apis: Vec<SocketAddr>,
    /// How cells are provisioned.
    pub provision: ProvisionConfig,
    pub certification: CertificationConfig,
    /// Scheduled snapshots of the directory. Disabled if omitted.
    #[serde(default)]
    #[serde(rename = "backup")]
    pub snapshots: Option<SnapshotConfig>,
    /// Automatic stamping of cells. Disabled unless `floor_percent` is set.
    #[serde(default)]
    pub headroom: HeadroomConfig,
    #[serde(default)]
    pub moves: MovesConfig,
    #[serde(default)]
    pub workers: WorkersConfig,
    /// Issues TLS certificates to machines that run `bulkhead tls request`. Disabled if omitted, and unused on hosts.
    #[serde(default)]
    pub enrolment: Option<EnrolmentConfig>,
    /// Number of days during which a deleted account can be undeleted. With 0, its data is purged immediately. Use the
    /// same value on all nodes.
    #[serde(default = "default_undelete_days")]
    #[serde(rename = "restore_days")]
    pub undelete_days: u64,
    /// Seconds between probes of each cell through two routers' `s3` ports. The maximum is 30, and 0 disables probes.
    #[serde(default = "default_probe_seconds")]
    pub probe_seconds: u64,
    /// Lifetime of operator sessions in minutes. The maximum is 1440.
    #[serde(default = "default_session_minutes")]
    pub session_minutes: u64,
    /// The URL to show as each account's endpoint, instead of its DNS name or its cell's addresses. `{account}` and
    /// `{cell}` are replaced with the account's id and cell.
    #[schemars(with = "Option<String>")]
    #[serde(default)]
    pub endpoint_url: Option<EndpointUrlTemplate>,
    /// Single sign-on for operators through OpenID Connect. Disabled if omitted. Use the same values on all nodes.
    #[serde(default)]
    pub sso: Option<SsoConfig>,
    /// Per-account DNS names that resolve to cell endpoints or routers. Disabled if omitted.
    #[serde(default)]
    pub dns: Option<DnsConfig>,
    #[serde(default)]
    pub telemetry: TelemetryConfig,
    /// Mutual TLS for both listeners, outgoing requests and locally provisioned nodes. If omitted, they use plain HTTP,
    /// which is only suitable for a single machine.
    #[serde(default)]
    pub tls: Option<TlsConfig>,
    /// Allows plain HTTP between machines when `[tls]` is omitted.
    #[serde(default)]
    pub plain_http: bool,
}

/// Certificates for machines that are not hosts.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EnrolmentConfig {
    /// Listen address for certificate requests. They carry no secrets, and use plain HTTP.
    pub listen: SocketAddr,
    /// File containing the CA's certificate and key, followed by the certificates of other trusted CAs.
    pub authority_file: PathBuf,
    /// File containing the token with which routers request their certificates.
    pub router_token_file: PathBuf,
}

/// Transfer workers.
#[derive(Debug, Clone, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct WorkersConfig {
    /// File containing the token that workers authenticate with. Defaults to `worker.token` in the directory of
    /// `machine_token_file`.
    pub token_file: Option<PathBuf>,
    /// The region in which this node runs. If no worker is available, the node transfers the data of accounts that
    /// allow this region. Defaults to the region in `[provision]`.
    pub region: Option<String>,
}

fn default_az() -> Az {
    "az-a".parse().expect("a valid name")
}

impl Config {
    /// The voters of the directory's Raft group.
    pub fn voters(&self) -> Vec<Member> {
        if self.members.is_empty() {
            return vec![Member { node: self.node, az: self.az.clone(), peer_address: self.peer }];
        }
        self.members.clone()
    }

    /// Returns the API addresses of all control plane nodes, which are written to the configuration of cells. The order
    /// is the same on every node.
    pub fn api_addresses(&self) -> Vec<SocketAddr> {
        if self.apis.is_empty() { vec![self.api] } else { self.apis.clone() }
    }

    /// Whether the control plane's nodes are on several machines, judging by their addresses.
    pub fn spans_machines(&self) -> bool {
        self.members.iter().any(|member| member.peer_address.ip() != self.peer.ip())
    }

    /// Whether this node forms the Raft group, which is the job of the node with the lowest id.
    pub fn bootstraps_raft_group(&self) -> bool {
        self.voters().iter().map(|member| member.node).min() == Some(self.node)
    }

    fn validate_members(&self) -> Result<(), String> {
        let members = &self.members;
        let nodes: BTreeSet<_> = members.iter().map(|member| member.node).collect();
        if nodes.len() != members.len() {
            return Err(format!(
                "members contains duplicates: {} entries, but only {}",
                members.len(),
                text::format_count(nodes.len(), "distinct node")
            ));
        }

        if !matches!(members.len(), 0 | 1 | 3) {
            let reason = "a single node needs no list, and two nodes cannot tolerate a failure";
            return Err(format!("members lists {} nodes, but must list 0, 1 or 3: {reason}", members.len()));
        }

        if !members.is_empty()
            && !members.iter().any(|member| member.node == self.node && member.peer_address == self.peer)
        {
            return Err(format!("node {} with peer address {} is not among the members", self.node, self.peer));
        }

        if members.len() > 1 && self.peer_token_file.is_none() {
            return Err(format!(
                "peer_token_file is required with {} members, so that they can authenticate each other",
                members.len()
            ));
        }

        let apis = self.api_addresses();
        let node_count = members.len().max(1);
        // With the `hosts` provisioner, control plane nodes are added and removed at run time and recorded only in the
        // directory. `members` may be out of date, so the number of addresses is not checked.
        let node_count = if matches!(self.provision, ProvisionConfig::Hosts(_)) { apis.len() } else { node_count };

        if apis.len() != node_count || !(self.api.ip().is_unspecified() || apis.contains(&self.api)) {
            return Err(format!(
                "apis is {apis:?}, but must list one address per member ({node_count} in total), including {}, so that \
                 cells can reach every member",
                self.api
            ));
        }

        Ok(())
    }
}

fn default_undelete_days() -> u64 {
    DEFAULT_UNDELETE_DAYS
}

fn default_probe_seconds() -> u64 {
    PROBE_INTERVAL_SECONDS_DEFAULT
}

fn default_session_minutes() -> u64 {
    DEFAULT_SESSION_MINUTES
}

impl DocumentedConfig for Config {
    const SAMPLES: &[&str] = &[
        bulkhead_service::with_common_tables!(
            r#"
node = 1
az = "az-a"
data = "/var/lib/bulkhead/control-plane"
api = "127.0.0.1:9002"
peer = "127.0.0.1:9003"
token_file = "/etc/bulkhead/admin.token"
machine_token_file = "/etc/bulkhead/machine.token"
peer_token_file = "/etc/bulkhead/peer.token"
blueprints = "/usr/share/bulkhead/blueprints"
members = [{ node = 1, az = "az-a", peer = "127.0.0.1:9003" }]
apis = ["127.0.0.1:9002"]
restore_days = 7
probe_seconds = 5
session_minutes = 480
endpoint_url = "https://{cell}.example.org:9006"
plain_http = false

[provision.local]
dir = "/var/lib/bulkhead/cells"
run = "/var/lib/bulkhead/run"
binaries = "/usr/bin"
port_base = 9010
hosts = []
region = "us-east-1"
domains = ["s3.example.org"]
otlp_endpoint = "http://127.0.0.1:4318"

[certification]
key_file = "/etc/bulkhead/certification.key"
waived = false

[backup]
dir = "/var/backups/bulkhead"
every_seconds = 3600
keep_days = 28

[headroom]
floor_percent = 50
cells_max = 8
blueprint = "small"

[moves]
keep_days = 7
at_once = 4
bytes_per_second = 268435456
automatic = false

[enrolment]
listen = "10.64.33.10:9004"
authority_file = "/etc/bulkhead/authority.pem"
router_token_file = "/etc/bulkhead/router.token"

[workers]
token_file = "/etc/bulkhead/worker.token"
region = "us-east-1"

[sso]
issuer = "https://id.example.org"
client_id = "bulkhead-operators"
name_claim = "email"
groups_claim = "groups"
roles = { storage-admins = "admin", on-call = "operator", support = "read-only" }

[dns]
zone = "accounts.example.org"
name_servers = ["ns1.example.org", "ns2.example.org"]
allow_acme_challenges = false
acme_challenge_cname = "_acme-challenge.example.org"
hand = 2
ttl_seconds = 60
routers = [{ name = "router-1", address = "192.0.2.1" }, { name = "router-2", address = "192.0.2.2" }]
"#
        ),
        r#"
node = 1
az = "az-a"
data = "/var/lib/bulkhead/control-plane"
api = "127.0.0.1:9002"
peer = "127.0.0.1:9003"
token_file = "/etc/bulkhead/admin.token"
machine_token_file = "/etc/bulkhead/machine.token"

[provision.terraform]
dir = "/var/lib/bulkhead/cells"
binaries = "/usr/bin"
region = "eu-west-1"
modules = "/etc/bulkhead/terraform"
root = "environments/cell"
variables = "/etc/bulkhead/fleet.json"
backend = { bucket = "terraform-states", key = "cells/{cell}" }
admin_token = ["/etc/bulkhead/admin-token", "{cell}"]
program = "terraform"
plugins = "/usr/share/terraform/plugins"
supervisor_dir = "/var/lib/bulkhead-supervisor"

[certification]
key_file = "/etc/bulkhead/certification.key"
"#,
        r#"
node = 1
az = "az-a"
data = "/var/lib/bulkhead/host/control-plane"
api = "10.0.0.1:9002"
peer = "10.0.0.1:9003"
token_file = "/var/lib/bulkhead/host/admin.token"
machine_token_file = "/var/lib/bulkhead/host/machine.token"

[provision.hosts]
dir = "/var/lib/bulkhead/host"
binaries = "/usr/bin"
enrolment = "10.0.0.1:9004"
region = "us-east-1"
domains = ["s3.example.org"]

[certification]
key_file = "/var/lib/bulkhead/host/certify.key"

[tls]
certificate = "/var/lib/bulkhead/host/tls/fleet.crt"
key = "/var/lib/bulkhead/host/tls/fleet.key"
ca = "/var/lib/bulkhead/host/tls/ca.crt"
"#,
    ];
}

impl Validate for Config {
    fn validate(&self) -> Result<(), String> {
        self.validate_members()?;
        // The addresses in `local.node_addresses` belong to network namespaces of this machine, so they also count as
        // one machine.
        let is_one_machine = match &self.provision {
            ProvisionConfig::Local(local) => {
                self.api.ip().is_loopback() || (!local.node_addresses.is_empty() && !self.api.ip().is_unspecified())
            }
            ProvisionConfig::Terraform(terraform) => {
                terraform.validate()?;
                self.api.ip().is_loopback()
            }
            ProvisionConfig::Hosts(_) if self.tls.is_none() => {
                return Err(
                    "[provision.hosts] requires [tls], because secrets are sent to hosts over the network".into()
                );
            }
            ProvisionConfig::Hosts(_) => false,
        };

        if self.certification.waived && !is_one_machine {
            return Err(format!(
                "certification.waived is for tests on a single machine, and must be false when the API listens on {}",
                self.api
            ));
        }

        self.moves.validate()?;
        if self.headroom.cells_max < 1 {
            return Err("headroom.cells_max is 0, but must be at least 1".into());
        }
        if self.undelete_days > UNDELETE_DAYS_MAX {
            return Err(format!("restore_days is {}, but must be at most {UNDELETE_DAYS_MAX}", self.undelete_days));
        }
        if self.probe_seconds > PROBE_INTERVAL_SECONDS_MAX {
            return Err(format!(
                "probe_seconds is {}, but must be at most {PROBE_INTERVAL_SECONDS_MAX}",
                self.probe_seconds
            ));
        }
        if self.api == self.peer {
            return Err(format!("api and peer are both {}, but must use different ports", self.api));
        }
        if !(1..=SESSION_LIFETIME_MINUTES_MAX).contains(&self.session_minutes) {
            return Err(format!(
                "session_minutes is {}, but must be 1 to {SESSION_LIFETIME_MINUTES_MAX}",
                self.session_minutes
            ));
        }
        if let Some(sso) = &self.sso {
            sso.validate()?;
        }

        if let Some(dns) = &self.dns {
            dns.validate(match &self.provision {
                ProvisionConfig::Local(local) => &local.domains,
                ProvisionConfig::Hosts(hosts) => &hosts.domains,
                ProvisionConfig::Terraform(_) => &[],
            })?;
        }

        if let Some(snapshots) = &self.snapshots {
            snapshots.validate()?;
        }

        check_plain_http_allowed(self.tls.as_ref(), self.plain_http, &[("api", self.api), ("peer", self.peer)])?;
        self.telemetry.validate()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SINGLE_NODE_CONFIG: &str = r#"
        node = 1
        data = "/d"
        api = "127.0.0.1:9002"
        peer = "127.0.0.1:9003"
        token_file = "/d/admin.token"
        machine_token_file = "/d/machine.token"
        blueprints = "/d/blueprints"
        [provision.local]
        dir = "/d/cells"
        run = "/d/run"
        binaries = "/bin"
        port_base = 9100
        region = "us-east-1"
        [certification]
        key_file = "/d/certification.key"
    "#;

    fn parse(text: &str) -> Result<Config, String> {
        let config: Config = toml::from_str(text).map_err(|error| error.to_string())?;
        config.validate().map(|()| config)
    }

    #[test]
    fn single_node_needs_no_members_and_forms_its_own_group() {
        let config = parse(SINGLE_NODE_CONFIG).expect("valid");
        assert_eq!(config.voters().len(), 1);
        assert!(config.bootstraps_raft_group());
    }

    #[test]
    fn invalid_config_is_rejected_with_reason() {
        let member = |node, port| format!("[[members]]\nnode = {node}\naz = \"az-a\"\npeer = \"127.0.0.1:{port}\"\n");
        let sso =
            |issuer| format!("{SINGLE_NODE_CONFIG}\n[sso]\nissuer = '{issuer}'\nclient_id = 'console'\nroles = {{}}");
        let cases = [
            (sso("http://id.example.org"), "must begin with https://"),
            (sso("https://id.example.org"), "sso.roles must not be empty"),
            (format!("session_minutes = 0\n{SINGLE_NODE_CONFIG}"), "must be 1 to 1440"),
            (format!("{SINGLE_NODE_CONFIG}\n{}{}", member(1, 9003), member(2, 9004)), "members lists 2 nodes"),
            (format!("{SINGLE_NODE_CONFIG}\n{}", member(2, 9003)), "node 1 with peer address"),
            (
                format!("{SINGLE_NODE_CONFIG}\n{}{}{}", member(1, 9003), member(2, 9004), member(3, 9005)),
                "peer_token_file is required",
            ),
            (
                format!(
                    "peer_token_file = \"/d/t\"\n{SINGLE_NODE_CONFIG}\n{}{}{}",
                    member(1, 9003),
                    member(2, 9004),
                    member(3, 9005)
                ),
                "one address per member (3 in total)",
            ),
            (format!("apis = [\"127.0.0.1:9004\"]\n{SINGLE_NODE_CONFIG}"), "including 127.0.0.1:9002"),
            (SINGLE_NODE_CONFIG.replace("9003", "9002"), "must use different ports"),
            (format!("restore_days = 4000\n{SINGLE_NODE_CONFIG}"), "restore_days is 4000, but must be at most 3650"),
            (
                SINGLE_NODE_CONFIG.replace("127.0.0.1:9003", "10.0.0.1:9003"),
                "peer is 10.0.0.1:9003, which other machines may reach",
            ),
            (
                format!("{SINGLE_NODE_CONFIG}\nwaived = true\n").replace("127.0.0.1:9002", "10.0.0.1:9002"),
                "must be false when",
            ),
            (format!("{SINGLE_NODE_CONFIG}\n[headroom]\ncells_max = 0\n"), "at least 1"),
            (
                SINGLE_NODE_CONFIG.replace("provision.local", "provision.cloud"),
                "expected one of `local`, `terraform`, `hosts`",
            ),
            (format!("colour = 1\n{SINGLE_NODE_CONFIG}"), "unknown field `colour`"),
            (format!("{SINGLE_NODE_CONFIG}\n[tls]\ncertificate = \"c\"\nkey = \"k\"\n"), "missing field `ca`"),
        ];

        for (text, reason) in cases {
            let error = parse(&text).expect_err(reason);
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn config_written_by_terraform_is_valid() {
        let common_template = include_str!("../../terraform/modules/control-plane/config.toml.tftpl");
        let members = (1..=3).map(|n| format!(r#"{{ node = {n}, az = "az-a", peer = "10.64.33.{n}:9003" }}"#));
        let members = format!("[{}]", members.collect::<Vec<_>>().join(", "));
        for provision in [
            include_str!("../../terraform/modules/control-plane/local.toml.tftpl"),
            include_str!("../../terraform/modules/control-plane/stamping.toml.tftpl"),
        ] {
            let tls = include_str!("../../terraform/modules/machine/tls.toml");
            // The Terraform module writes the `restore_days` setting itself, before the text of the templates.
            let mut text = ["restore_days = 7\n", common_template, provision, tls].concat();
            text = text.replace("${states.bucket}", "states").replace("${states.prefix}", "cells");
            text = text.replace("${headroom.floor_percent}", "50").replace("${headroom.cells_max}", "8");

            for (name, value) in [
                ("${node}", "2"),
                ("${az}", "az-b"),
                ("${address}", "10.64.33.2"),
                ("${ports.api}", "9002"),
                ("${ports.peer}", "9003"),
                ("${members}", &members),
                ("${apis}", r#"["10.64.33.1:9002", "10.64.33.2:9002", "10.64.33.3:9002"]"#),
                ("${region}", "eu-west-1"),
            ] {
                assert!(text.contains(name), "{name} is not in the template");
                text = text.replace(name, value);
            }

            let config = parse(&text).expect("every value is filled in");
            assert_eq!(
                (config.voters().len(), config.bootstraps_raft_group(), config.spans_machines()),
                (3, false, true)
            );
            assert!(config.tls.is_some(), "TLS is required, because the nodes are on several machines");
            assert_eq!(config.undelete_days, 7);
        }
    }
}
