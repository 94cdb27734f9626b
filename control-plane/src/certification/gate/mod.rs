//! The certificate gate: a cell accepts accounts only with a certificate that is valid for its blueprint and build. Pure.
//!
//! [`certificate::verify`] checks the signature, validity period, blueprint, build, cell and profile, then each result against its threshold. A full
//! certification must also be within a band around the blueprint's reference. Quick certifications run on shared machines, so their deviations are
//! only reported.
//!
//! A cell with tenants cannot be certified again, so its certificate stays valid for its machines regardless of age. After an upgrade, the new build
//! must have been proven in some cell with the same blueprint ([`vouched`]).

use crate::directory::record::Certified;
use bulkhead_api::certificate::{self, Certificate, Expectations, ParseError, Reference, Statement, VerifyingKey};
use bulkhead_model::{
    CellId, Timestamp,
    certification::{Certification, Profile},
};
use sha2::{Digest as _, Sha256};

/// What the certificate of a cell must match.
#[derive(Debug, Clone, Copy)]
pub struct Demand<'a> {
    pub cell: &'a CellId,
    pub blueprint_hash: &'a str,
    /// The blueprint's requirements.
    pub certification: &'a Certification,
    /// The build that every node of the cell runs.
    pub build: &'a str,
    pub now: Timestamp,
    /// The key that certificates must be signed with.
    pub key: &'a VerifyingKey,
    /// The reference certificate of this blueprint; `None` for the first cell.
    pub reference: Option<&'a Statement>,
}

/// Why a certificate does not open a cell.
#[derive(Debug, thiserror::Error)]
pub enum GateError {
    #[error(transparent)]
    Unreadable(#[from] ParseError),
    #[error("the certificate is not valid: {0}")]
    Refused(#[from] certificate::Refusal),
    #[error(
        "its certificate is for another build, {found}; its nodes run {running}, which is not yet certified for this \
         blueprint; run `bulkhead rollout start --build {running}` or `bulkhead cell stamp`"
    )]
    UntriedBuild { found: String, running: String },
}

/// A valid certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admitted {
    pub certified: Certified,
    /// Figures outside the band around the reference, where the band does not decide.
    pub remarks: Vec<String>,
}

/// Checks a certificate.
///
/// # Errors
/// [`GateError`] with the first failed check.
pub fn admit(document: &[u8], demand: &Demand<'_>) -> Result<Admitted, GateError> {
    let certificate = Certificate::parse(document)?;
    let band_percent = demand.certification.band_percent;
    let reference = demand.reference.map(|statement| Reference { statement, band_percent });
    let decides = demand.certification.profile == Profile::Full;
    let expected = Expectations {
        blueprint_hash: demand.blueprint_hash,
        build: demand.build,
        now: demand.now,
        key: demand.key,
        cell: Some(demand.cell),
        profile: demand.certification.profile,
        reference: reference.filter(|_| decides),
    };
    certificate::verify(&certificate, &expected)?;
    let statement = &certificate.statement;
    let outside = reference.filter(|_| !decides).map(|reference| certificate::outside_band(statement, &reference));
    let remarks = outside.unwrap_or_default().iter().map(ToString::to_string).collect();
    let certified = Certified {
        blueprint_hash: statement.blueprint_hash.clone(),
        build: statement.build.clone(),
        digest: hex::encode(Sha256::digest(document)),
        issued: statement.issued,
        expires: statement.expires,
    };
    Ok(Admitted { certified, remarks })
}

/// Whether a cell that this certificate has opened may still take accounts. `is_proven` says whether the build of its nodes is proven for its blueprint.
///
/// # Errors
/// [`GateError`] with the first reason against it.
pub fn vouched(document: &str, demand: &Demand<'_>, is_proven: bool) -> Result<(), GateError> {
    let judge = |build: &str| admit(document.as_bytes(), &Demand { build, ..*demand });
    let found = match judge(demand.build) {
        Ok(_) => return Ok(()),
        Err(GateError::Refused(certificate::Refusal::OtherBuild { found, .. })) => found,
        Err(error) => return Err(error),
    };
    judge(&found)?;
    if is_proven { Ok(()) } else { Err(GateError::UntriedBuild { found, running: demand.build.into() }) }
}

/// Reads the statement of an admitted certificate, as the reference for others; `None` when it cannot be parsed.
pub fn reference(document: &str) -> Option<Statement> {
    Certificate::parse(document.as_bytes()).ok().map(|certificate| certificate.statement)
}

#[cfg(test)]
pub(crate) mod tests;
