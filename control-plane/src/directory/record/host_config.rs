//! Records of the configuration that all hosts share.

use crate::directory::format::V13;
use bulkhead_model::Timestamp;
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};

/// A nonce of 12 bytes, followed by the configuration as JSON, encrypted with AES-256-GCM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedHostConfig(pub Vec<u8>);

/// The time of the last change. It is a separate record because it is read often.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostConfigChangedAt(pub Timestamp);

records! { V13; EncryptedHostConfig => "configuration of hosts", HostConfigChangedAt => "change to hosts"; }
