//! Verifies cell certificates (signed load test results) with this control plane's key and configuration.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

pub mod verification;

use crate::{
    directory::{
        Directory,
        command::Command,
        read,
        record::{Cell, CertificateStatus, CertificateSummary},
    },
    limits::{CELL_CERTIFICATE_RENEWAL_LEAD_TIME, RENEWED_CELL_CERTIFICATE_VALIDITY},
};
use bulkhead_api::certificate::{CertificateStatement, SigningKey, VerifyingKey};
use bulkhead_model::{CellId, certification::Certification};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::{
    config::{self, ConfigError},
    env::Clock,
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::{collections::BTreeMap, path::PathBuf};
use verification::{AcceptedCertificate, CertificateRejection, CertificateRequirements};

/// The blueprints for which the configuration can waive certification. They are for development, so their cells hold no
/// real data.
pub const WAIVABLE_BLUEPRINTS: [&str; 2] = bulkhead_model::blueprint::DEV_BLUEPRINTS;

/// Load test certification. A cell needs a signed certificate before it accepts accounts.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CertificationConfig {
    /// File containing the seed of the certificate signing key, as 64 hex digits.
    pub key_file: PathBuf,
    /// Lets cells with the `dev` blueprint accept accounts without a certificate. For tests only. The API and the CLI
    /// mark these cells.
    #[serde(default)]
    pub waived: bool,
}

/// Checks certificates. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CertificateVerifier {
    key: VerifyingKey,
    is_waiver_enabled: bool,
    clock: Clock,
}

impl CertificateVerifier {
    /// Reads the key from its file.
    ///
    /// # Errors
    /// Fails if the key cannot be read.
    pub fn new(config: &CertificationConfig, clock: Clock) -> Result<Self, ConfigError> {
        let key = SigningKey::from_seed(&config::read_key(&config.key_file)?).verifying_key();
        Ok(Self { key, is_waiver_enabled: config.waived, clock })
    }

    /// Creates a verifier that trusts the given key.
    pub fn with_key(key: VerifyingKey, is_waiver_enabled: bool, clock: Clock) -> Self {
        Self { key, is_waiver_enabled, clock }
    }

    /// The key that certificates must be signed with.
    pub fn key(&self) -> &VerifyingKey {
        &self.key
    }

    /// Whether some cells need no certificate.
    pub fn has_waivers(&self) -> bool {
        self.is_waiver_enabled
    }

    /// Whether cells of a blueprint need no certificate.
    pub fn is_waived_for(&self, blueprint: &str) -> bool {
        self.is_waiver_enabled && WAIVABLE_BLUEPRINTS.contains(&blueprint)
    }

    /// Whether this is the first cell to be certified with its blueprint and `build`.
    pub fn is_first_to_be_certified(
        &self,
        view: &dyn StateReader,
        id: &CellId,
        cell: &Cell,
        build: &str,
    ) -> Result<bool, StoreError> {
        let cells = BTreeMap::from_iter(read::cells(view)?);
        Ok(reference_certificate_statement(view, &cells, id, &cell.blueprint_hash, build)?.is_none())
    }

    /// Verifies a certificate document for a cell. This reads the local replica of the directory, so call
    /// [`Directory::linearizable_view`] first to bring it up to date.
    pub fn evaluate(
        &self,
        directory: &Directory,
        id: &CellId,
        cell: &Cell,
        certification: &Certification,
        document: &[u8],
        build: &str,
    ) -> Result<Result<AcceptedCertificate, CertificateRejection>, StoreError> {
        let cells = directory.local_cells()?;
        let reference =
            reference_certificate_statement(&directory.local_view(), &cells, id, &cell.blueprint_hash, build)?;
        let requirements = CertificateRequirements {
            cell: id,
            blueprint_hash: &cell.blueprint_hash,
            certification,
            build,
            now: self.clock.wall_time(),
            trusted_key: &self.key,
            reference: reference.as_ref(),
        };

        Ok(verification::verify(document, &requirements))
    }

    /// Returns the reason why an opened cell has no valid certificate, or `None` if it has one or needs none. `build`
    /// is the build that the cell's nodes run, if known.
    pub fn invalid_certificate_reason(
        &self,
        view: &dyn StateReader,
        id: &CellId,
        cell: &Cell,
        build: Option<&str>,
    ) -> Result<Option<String>, StoreError> {
        let certificate_summary = match &cell.certificate {
            CertificateStatus::Missing => return Ok(Some("it has no certificate".into())),
            CertificateStatus::Standalone => return Ok(None),
            CertificateStatus::Waived if self.is_waived_for(&cell.blueprint) => return Ok(None),
            CertificateStatus::Waived => {
                return Ok(Some("it has no certificate, and the configuration requires one".into()));
            }
            CertificateStatus::Certified(certificate_summary) => certificate_summary,
        };

        let Some(record) = read::certificate(view, id)? else {
            return Ok(Some("its certificate is missing".into()));
        };

        // The load test's measurements were checked when the certificate was stored. Only the signature and the values
        // that may have changed are checked again, so the least strict certification profile is used.
        let certification = Certification {
            profile: bulkhead_model::certification::CertificationProfile::Quick,
            ..Certification::default()
        };
        let requirements = CertificateRequirements {
            cell: id,
            blueprint_hash: &cell.blueprint_hash,
            certification: &certification,
            build: build.unwrap_or(&certificate_summary.build),
            now: self.clock.wall_time(),
            trusted_key: &self.key,
            reference: None,
        };

        let is_proven = requirements.build != certificate_summary.build
            && read::proven_builds(view)?.find(requirements.build, &cell.blueprint_hash).is_some();
        let requirements = CertificateRequirements {
            now: if has_tenants(cell) { certificate_summary.issued_at } else { requirements.now },
            ..requirements
        };
        Ok(verification::check_still_valid(&record.document, &requirements, is_proven)
            .err()
            .map(|error| error.to_string()))
    }

    /// Returns the command that extends an expiring or expired certificate, if the cell has tenants and therefore
    /// cannot be certified again. The caller must check that the certificate is otherwise valid.
    pub fn renewal_command(
        &self,
        view: &dyn StateReader,
        id: &CellId,
        cell: &Cell,
    ) -> Result<Option<Command>, StoreError> {
        let now = self.clock.wall_time();
        let CertificateStatus::Certified(certificate_summary) = &cell.certificate else { return Ok(None) };
        if !has_tenants(cell) || certificate_summary.expires_at > now.plus(CELL_CERTIFICATE_RENEWAL_LEAD_TIME) {
            return Ok(None);
        }

        let certificate_summary = CertificateSummary {
            expires_at: now.plus(RENEWED_CELL_CERTIFICATE_VALIDITY),
            ..certificate_summary.clone()
        };
        let document = read::certificate(view, id)?.map(|record| record.document);
        Ok(document.map(|document| Command::CertifyCell { cell: id.clone(), certificate_summary, document }))
    }
}

/// Returns whether the cell has any accounts. Such a cell cannot be certified, because certification kills nodes,
/// breaks disks and fills the cell.
fn has_tenants(cell: &Cell) -> bool {
    cell.account_count > 0
}

/// Returns the reference certificate of a blueprint, which is the oldest certificate of another cell with the same
/// blueprint and build.
fn reference_certificate_statement(
    view: &dyn StateReader,
    cells: &BTreeMap<CellId, Cell>,
    id: &CellId,
    blueprint_hash: &str,
    build: &str,
) -> Result<Option<CertificateStatement>, StoreError> {
    let mut oldest: Option<(bulkhead_model::Timestamp, &CellId)> = None;
    for (other_id, cell) in cells {
        let CertificateStatus::Certified(certificate_summary) = &cell.certificate else { continue };
        let is_comparable = other_id != id
            && certificate_summary.blueprint_hash == blueprint_hash
            && certificate_summary.build == build;
        if is_comparable && oldest.as_ref().is_none_or(|(issued, _)| certificate_summary.issued_at < *issued) {
            oldest = Some((certificate_summary.issued_at, other_id));
        }
    }

    let Some((_, oldest_id)) = oldest else { return Ok(None) };
    Ok(read::certificate(view, oldest_id)?.and_then(|record| verification::parse_statement(&record.document)))
}
