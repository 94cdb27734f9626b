//! Pure rules under which a cell accepts accounts only with a certificate (a signed load test result) that is valid for
//! its blueprint and build.
//!
//! [`certificate::verify`] checks the signature, validity period, blueprint, build, cell and certification profile
//! (full or quick), then each result against its threshold. The results of a full certification must also be within a
//! tolerance band around those of the reference certificate, which is the oldest certificate of another cell with the
//! same blueprint and build. Quick certifications run on shared machines, so their deviations are only reported.
//!
//! A cell with tenants cannot be certified again, so its certificate does not expire. After an upgrade, the new build
//! must have been proven in some cell with the same blueprint ([`check_still_valid`]).

use crate::directory::record::CertificateSummary;
use bulkhead_api::certificate::{
    self, Certificate, CertificateStatement, ExpectedCertificate, ParseError, ReferenceCertificate, Threshold,
    VerifyError, VerifyingKey,
};
use bulkhead_model::{
    CellId, Timestamp,
    certification::{Certification, CertificationProfile},
};
use sha2::{Digest as _, Sha256};

/// The values that the certificate of a cell must match.
#[derive(Debug, Clone, Copy)]
pub struct CertificateRequirements<'a> {
    pub cell: &'a CellId,
    pub blueprint_hash: &'a str,
    /// The certification profile and tolerance that the blueprint requires.
    pub certification: &'a Certification,
    /// The build that every node of the cell runs.
    pub build: &'a str,
    pub now: Timestamp,
    /// The key that certificates must be signed with.
    pub trusted_key: &'a VerifyingKey,
    /// The reference certificate of this blueprint; `None` for the first cell.
    pub reference: Option<&'a CertificateStatement>,
}

/// The reason that a certificate is rejected.
#[derive(Debug, thiserror::Error)]
pub enum CertificateRejection {
    #[error(transparent)]
    Unreadable(#[from] ParseError),
    #[error("{}", describe_verify_error(.0))]
    Rejected(#[from] VerifyError),
    #[error(
        "its certificate is for another build, {found}; its nodes run {running}, which is not yet certified for this \
         blueprint; run `bulkhead rollout start --build {running}` or `bulkhead cell stamp`"
    )]
    UnprovenBuild { found: String, running: String },
}

impl CertificateRejection {
    /// Whether the certificate is genuine, but shows that the cell did not pass the load test.
    pub fn is_load_test_failure(&self) -> bool {
        matches!(
            self,
            Self::Rejected(
                VerifyError::Failed { .. } | VerifyError::MissingPhase { .. } | VerifyError::OutsideTolerance { .. }
            )
        )
    }
}

fn describe_verify_error(error: &VerifyError) -> String {
    match error {
        VerifyError::Failed { quantity, threshold: Threshold::AtLeast(rate), .. } if quantity == "knee_per_second" => {
            format!(
                "the load test failed: the cell did not keep up with the {rate} requests per second that its blueprint \
                 declares"
            )
        }
        VerifyError::Failed { phase, quantity, actual, threshold } => {
            format!("the load test failed in phase {phase}: {quantity} is {actual}, but must be {threshold}")
        }
        VerifyError::MissingPhase { .. } | VerifyError::OutsideTolerance { .. } => {
            format!("the load test failed: {error}")
        }
        _ => format!("the load test certificate is not valid: {error}"),
    }
}

/// A valid certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcceptedCertificate {
    pub certificate_summary: CertificateSummary,
    /// Results outside the tolerance band around the reference certificate, for profiles that do not enforce the band.
    pub warnings: Vec<String>,
}

/// Verifies a certificate against `requirements`.
///
/// # Errors
/// Returns a [`CertificateRejection`] for the first check that fails.
pub fn verify(
    document: &[u8],
    requirements: &CertificateRequirements<'_>,
) -> Result<AcceptedCertificate, CertificateRejection> {
    let certificate = Certificate::parse(document)?;
    let tolerance_percent = requirements.certification.tolerance_percent;
    let reference = requirements.reference.map(|statement| ReferenceCertificate { statement, tolerance_percent });
    let enforces_tolerance = requirements.certification.profile == CertificationProfile::Full;
    let expected = ExpectedCertificate {
        blueprint_hash: requirements.blueprint_hash,
        build: requirements.build,
        now: requirements.now,
        trusted_key: requirements.trusted_key,
        cell: Some(requirements.cell),
        profile_min: requirements.certification.profile,
        reference: reference.filter(|_| enforces_tolerance),
    };

    certificate::verify(&certificate, &expected)?;
    let statement = &certificate.statement;
    let deviations = reference
        .filter(|_| !enforces_tolerance)
        .map(|reference| certificate::tolerance_violations(statement, &reference));
    let warnings = deviations.unwrap_or_default().iter().map(ToString::to_string).collect();

    let certificate_summary = CertificateSummary {
        blueprint_hash: statement.blueprint_hash.clone(),
        build: statement.build.clone(),
        digest: hex::encode(Sha256::digest(document)),
        issued_at: statement.issued_at,
        expires_at: statement.expires_at,
    };

    Ok(AcceptedCertificate { certificate_summary, warnings })
}

/// Checks that a cell that was opened with this certificate may still accept accounts. `is_build_proven` is whether the
/// build on its nodes has already worked in some cell with the same blueprint.
///
/// # Errors
/// Returns a [`CertificateRejection`] for the first check that fails.
pub fn check_still_valid(
    document: &str,
    requirements: &CertificateRequirements<'_>,
    is_build_proven: bool,
) -> Result<(), CertificateRejection> {
    let check_for_build =
        |build: &str| verify(document.as_bytes(), &CertificateRequirements { build, ..*requirements });
    let certified_build = match check_for_build(requirements.build) {
        Ok(_) => return Ok(()),
        Err(CertificateRejection::Rejected(VerifyError::OtherBuild { actual: certified_build, .. })) => certified_build,
        Err(error) => return Err(error),
    };

    check_for_build(&certified_build)?;
    if is_build_proven {
        Ok(())
    } else {
        Err(CertificateRejection::UnprovenBuild { found: certified_build, running: requirements.build.into() })
    }
}

/// Returns the statement (the signed contents) of an accepted certificate, for use as the reference for other cells.
/// Returns `None` if the document cannot be parsed.
pub fn parse_statement(document: &str) -> Option<CertificateStatement> {
    Certificate::parse(document.as_bytes()).ok().map(|certificate| certificate.statement)
}

#[cfg(test)]
pub(crate) mod tests;
