//! The certificate gate of this control plane, with its key and its configuration.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

pub mod gate;

use crate::{
    directory::{
        Directory,
        command::Command,
        read,
        record::{Cell, Certified, Vouched},
    },
    limits::{RENEWAL_DUE, RENEWAL_HOLDS},
};
use bulkhead_api::certificate::{SigningKey, Statement, VerifyingKey};
use bulkhead_model::{CellId, certification::Certification};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::{
    config::{self, ConfigError},
    env::Clock,
};
use gate::{Admitted, Demand, GateError};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{collections::BTreeMap, path::PathBuf};

/// The only blueprints that the configuration can exempt from certificates: their cells hold no real data.
pub const WAIVABLE: [&str; 2] = bulkhead_model::blueprint::DEV_BLUEPRINTS;

/// Load test certification. A cell needs a signed certificate before it accepts accounts.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CertificationConfig {
    /// File containing the seed of the certificate signing key, as 64 hex digits.
    pub key_file: PathBuf,
    /// Lets cells with the `dev` blueprint accept accounts without a certificate. For tests only. The API and the CLI mark these cells.
    #[serde(default)]
    pub waived: bool,
}

/// Checks certificates. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Certifier {
    key: VerifyingKey,
    waived: bool,
    clock: Clock,
}

impl Certifier {
    /// Reads the key from its file.
    ///
    /// # Errors
    /// When the key cannot be read.
    pub fn new(config: &CertificationConfig, clock: Clock) -> Result<Self, ConfigError> {
        let key = SigningKey::from_seed(&config::read_key(&config.key_file)?).verifying();
        Ok(Self { key, waived: config.waived, clock })
    }

    /// Uses the given key.
    pub fn with_key(key: VerifyingKey, waived: bool, clock: Clock) -> Self {
        Self { key, waived, clock }
    }

    /// The key that certificates must be signed with.
    pub fn key(&self) -> &VerifyingKey {
        &self.key
    }

    /// Whether some cells need no certificate.
    pub fn waives_any(&self) -> bool {
        self.waived
    }

    /// Whether cells of a blueprint need no certificate.
    pub fn waives(&self, blueprint: &str) -> bool {
        self.waived && WAIVABLE.contains(&blueprint)
    }

    /// Whether no other cell with this blueprint was certified with this build.
    pub fn is_first(&self, view: &dyn Reader, id: &CellId, cell: &Cell, build: &str) -> Result<bool, StoreError> {
        let cells = BTreeMap::from_iter(read::cells(view)?);
        Ok(reference(view, &cells, id, &cell.blueprint_hash, build)?.is_none())
    }

    /// Checks a certificate document for a cell. Reads this node's own state, so call [`Directory::view`] first to bring that up to date.
    pub fn judge(
        &self,
        directory: &Directory,
        id: &CellId,
        cell: &Cell,
        certification: &Certification,
        document: &[u8],
        build: &str,
    ) -> Result<Result<Admitted, GateError>, StoreError> {
        let cells = directory.local_cells()?;
        let reference = reference(&directory.local_view(), &cells, id, &cell.blueprint_hash, build)?;
        let demand = Demand {
            cell: id,
            blueprint_hash: &cell.blueprint_hash,
            certification,
            build,
            now: self.clock.wall(),
            key: &self.key,
            reference: reference.as_ref(),
        };
        Ok(gate::admit(document, &demand))
    }

    /// Why an opened cell has no valid certificate now; `None` when it has one or needs none. `build` is what the cell's nodes run, if
    /// known.
    pub fn unvouched(
        &self,
        view: &dyn Reader,
        id: &CellId,
        cell: &Cell,
        build: Option<&str>,
    ) -> Result<Option<String>, StoreError> {
        let certified = match &cell.vouched {
            Vouched::Nothing => return Ok(Some("it has no certificate".into())),
            Vouched::Waived if self.waives(&cell.blueprint) => return Ok(None),
            Vouched::Waived => return Ok(Some("it has no certificate, and the configuration requires one".into())),
            Vouched::By(certified) => certified,
        };
        let Some(record) = read::certificate(view, id)? else {
            return Ok(Some("its certificate is missing".into()));
        };
        // The measured figures were checked when the certificate was stored. The signature and everything that may have changed is checked again.
        let certification =
            Certification { profile: bulkhead_model::certification::Profile::Quick, ..Certification::default() };
        let demand = Demand {
            cell: id,
            blueprint_hash: &cell.blueprint_hash,
            certification: &certification,
            build: build.unwrap_or(&certified.build),
            now: self.clock.wall(),
            key: &self.key,
            reference: None,
        };
        let is_proven =
            demand.build != certified.build && read::proofs(view)?.find(demand.build, &cell.blueprint_hash).is_some();
        let demand = Demand { now: if has_tenants(cell) { certified.issued } else { demand.now }, ..demand };
        Ok(gate::vouched(&record.document, &demand, is_proven).err().map(|error| error.to_string()))
    }

    /// The command that extends a certificate that expires soon or has expired, if the cell has tenants and so cannot be certified again. The caller must check
    /// that the certificate is valid otherwise.
    pub fn renewal(&self, view: &dyn Reader, id: &CellId, cell: &Cell) -> Result<Option<Command>, StoreError> {
        let now = self.clock.wall();
        let Vouched::By(certified) = &cell.vouched else { return Ok(None) };
        if !has_tenants(cell) || certified.expires > now.plus(RENEWAL_DUE) {
            return Ok(None);
        }
        let certified = Certified { expires: now.plus(RENEWAL_HOLDS), ..certified.clone() };
        let document = read::certificate(view, id)?.map(|record| record.document);
        Ok(document.map(|document| Command::CertifyCell { cell: id.clone(), certified, document }))
    }
}

/// A cell with tenants cannot be certified, because certification kills nodes, breaks disks and fills the cell.
fn has_tenants(cell: &Cell) -> bool {
    cell.accounts > 0
}

/// The reference certificate of a blueprint: the oldest of another cell with the same blueprint and build.
fn reference(
    view: &dyn Reader,
    cells: &BTreeMap<CellId, Cell>,
    id: &CellId,
    blueprint_hash: &str,
    build: &str,
) -> Result<Option<Statement>, StoreError> {
    let mut oldest: Option<(bulkhead_model::Timestamp, &CellId)> = None;
    for (other, cell) in cells {
        let Vouched::By(certified) = &cell.vouched else { continue };
        let is_like = other != id && certified.blueprint_hash == blueprint_hash && certified.build == build;
        if is_like && oldest.as_ref().is_none_or(|(issued, _)| certified.issued < *issued) {
            oldest = Some((certified.issued, other));
        }
    }
    let Some((_, other)) = oldest else { return Ok(None) };
    Ok(read::certificate(view, other)?.and_then(|record| gate::reference(&record.document)))
}
