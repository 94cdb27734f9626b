//! `server.json`, which marks a host directory as that of a standalone server and holds what the server remembers
//! between starts.

use crate::{
    error::HostError,
    host_dir::{self, HostDir},
};
use bulkhead_model::AccessKeyId;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::Path,
};

const FILE_NAME: &str = "server.json";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerState {
    /// False until the first start has created the root account. No client has been served before then.
    pub is_set_up: bool,
    pub addresses: InternalAddresses,
    /// True until the declarations of the first start have been applied.
    #[serde(default)]
    pub is_first_start: bool,
    /// Whether the last start had `--file`.
    #[serde(default)]
    pub has_fleet_file: bool,
    /// Present until the upgrade from release 0.1.0 is finished, because that release needs it.
    #[serde(flatten)]
    pub earlier_variables: Option<EarlierVariables>,
}

/// What has been applied of the server's variables, as release 0.1.0 records it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierVariables {
    /// The ids of the root keys that the server may have created.
    pub root_key_ids: BTreeSet<AccessKeyId>,
    /// A keyed hash of the root credentials that were last applied.
    pub root_credentials_digest: Option<String>,
    /// The anonymous access of each default bucket. `None` if a change was incomplete.
    pub bucket_access: BTreeMap<String, Option<AnonymousAccess>>,
}

/// The listeners through which the parts of a server call each other. They all have the same IP address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InternalAddresses {
    pub api: SocketAddr,
    pub control_plane_peer: SocketAddr,
    pub enrolment: SocketAddr,
    pub node_s3: SocketAddr,
    pub node_admin: SocketAddr,
    pub node_peer: SocketAddr,
    pub router_admin: SocketAddr,
}

impl InternalAddresses {
    pub fn all(self) -> Vec<SocketAddr> {
        let Self { api, control_plane_peer, enrolment, node_s3, node_admin, node_peer, router_admin } = self;
        vec![api, control_plane_peer, enrolment, node_s3, node_admin, node_peer, router_admin]
    }
}

/// What anyone may do in a bucket without credentials. The names are those of `mc anonymous set`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AnonymousAccess {
    None,
    Download,
    Upload,
    Public,
}

impl ServerState {
    pub fn new(addresses: InternalAddresses) -> Self {
        Self { is_set_up: false, addresses, is_first_start: true, has_fleet_file: false, earlier_variables: None }
    }

    /// Returns whether `dir` is the data directory of a standalone server.
    pub fn exists_at(dir: &Path) -> bool {
        dir.join(FILE_NAME).exists()
    }

    /// # Errors
    /// Fails if the file cannot be read.
    pub fn load(host_dir: &HostDir) -> Result<Option<Self>, HostError> {
        host_dir::read_json(&host_dir.file_path(FILE_NAME))
    }

    /// Writes nothing if the state is unchanged, because the disk may be full.
    ///
    /// # Errors
    /// Fails if the file cannot be read or written.
    pub fn save(&self, host_dir: &HostDir) -> Result<(), HostError> {
        if Self::load(host_dir)?.as_ref() == Some(self) {
            return Ok(());
        }
        host_dir::write_json(&host_dir.file_path(FILE_NAME), self)
    }
}
