//! The directory commands that record and revoke the keys of machines that are not hosts.

use super::DirectoryCommand;
use crate::directory::record::enrolled_keys::EnrolledKey;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnrolledKeyCommand {
    /// Records a key before a certificate is issued for it. Rejected if the machine must not get one.
    EnrolKey { digest: String, key: EnrolledKey },
    /// Revokes all keys of the machine at this address. Idempotent.
    RevokeMachine { address: IpAddr },
}

impl DirectoryCommand for EnrolledKeyCommand {
    const TAG: Option<u32> = Some(78);
}
