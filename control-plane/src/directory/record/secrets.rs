//! Records of the rotations of the fleet's secrets.

use crate::directory::format::V13;
use bulkhead_hosting::protocol::{FleetSecret, Secret};
use bulkhead_model::{CellId, Timestamp};
use bulkhead_raft_store::records;
use bulkhead_service::secret_file::SecretFile;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub use bulkhead_api::endpoints::rotation::{SecretName, Step};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretHistory {
    /// Increases with every change of this record or of the [`Rotation`].
    pub revision: u64,
    pub rotated_at: BTreeMap<SecretName, Timestamp>,
    /// The revision at which the admin tokens of all cells last changed.
    pub token_revision: u64,
    /// The revision at which each cell's transfer key last changed.
    pub transfer_key_revisions: BTreeMap<CellId, u64>,
    pub is_recovery_file_outdated: bool,
}

impl SecretHistory {
    /// Returns a number that changes whenever the tickets for a cell become useless.
    pub fn key_revision(&self, cell: &CellId) -> u64 {
        self.transfer_key_revisions.get(cell).copied().unwrap_or(0).max(self.token_revision)
    }
}

/// The rotation that is running. It holds secrets, so snapshots leave it out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub started_at: Timestamp,
    pub names: BTreeSet<SecretName>,
    pub step: Step,
    pub files: BTreeMap<FleetSecret, Replacement>,
    pub ca_certificates: Option<Replacement>,
    /// The name of the backup key's file in the configuration of the hosts, and the new key.
    pub backup_key: Option<(String, Secret)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The text of the file when the rotation started.
    pub previous: Secret,
    /// `None` if the secret is retired without a successor.
    pub new: Option<Secret>,
}

impl Rotation {
    pub fn step_id(&self) -> String {
        format!("{}-{}", self.started_at.0, self.step as u8)
    }

    /// Returns the text of a secret's file at the current step, if the rotation changes that secret.
    pub fn secret(&self, secret: FleetSecret) -> Option<Secret> {
        let Replacement { previous, new } = self.files.get(&secret)?;
        if secret == FleetSecret::CaKey {
            return new.clone().filter(|_| self.step > Step::Accept).or_else(|| Some(previous.clone()));
        }

        let previous = SecretFile::parse(&previous.0).unwrap_or_default();
        // Data may depend on an earlier fleet key, so all are kept.
        let mut retired = Vec::new();
        for key in previous.all().rev().filter(|_| secret == FleetSecret::FleetKey) {
            if !retired.iter().any(|other| other == key) {
                retired.insert(0, key.to_owned());
            }
        }

        let accepted = self.order(previous.accepted, new.as_ref());
        Some(Secret(SecretFile { accepted, retired }.to_text()))
    }

    /// Like [`Rotation::secret`], for the certificates of the trusted CAs.
    pub fn ca_certificates(&self) -> Option<String> {
        let Replacement { previous, new } = self.ca_certificates.as_ref()?;
        Some(self.order(vec![format!("{}\n", previous.0.trim_end())], new.as_ref()).concat())
    }

    fn order(&self, previous: Vec<String>, new: Option<&Secret>) -> Vec<String> {
        let new = Vec::from_iter(new.map(|new| new.0.clone()));
        match self.step {
            Step::Accept => [previous, new].concat(),
            Step::Use => [new, previous].concat(),
            Step::Retire | Step::Reencrypt => new,
        }
    }
}

records! { V13; SecretHistory => "history of secrets", Rotation => "rotation of secrets"; }
