//! Cell certificates: the signed results of the load test that certifies a cell. They are unrelated to TLS
//! certificates.
//!
//! All measurements are integers with the unit in their name, so that every machine signs the same bytes. [`verify`]
//! does not trust the recorded verdicts: it compares each measurement with its threshold again. This module is pure:
//! the caller supplies the key and the time.

use bulkhead_model::{
    CellId, Timestamp,
    certification::{CertificationProfile, Phase},
};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt, str::FromStr, time::Duration};

/// The format version of the certificates that this build writes.
pub const CERTIFICATE_VERSION: u32 = 1;
/// The maximum size of a certificate file, in bytes.
pub const CERTIFICATE_BYTES_MAX: usize = 1 << 20;
/// How far the clocks of signer and verifier may differ.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(5 * 60);

/// The metrics that must stay within a tolerance of those in the blueprint's reference certificate. They are the
/// request rate at which the cell saturates (`knee_per_second`), and the throughput (`done_per_second`) and median
/// latencies at the declared capacity. Tail latency is not included, because it has its own objective, and because two
/// load tests on one machine differ by more than any useful tolerance.
pub const TOLERANCE_METRICS: [(Phase, &str); 4] = [
    (Phase::Ramp, "knee_per_second"),
    (Phase::SteadyLoad, "done_per_second"),
    (Phase::SteadyLoad, "put_p50_us"),
    (Phase::SteadyLoad, "get_p50_us"),
];

/// A signed certificate, as it is stored in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Certificate {
    pub statement: CertificateStatement,
    pub signature: Signature,
}

/// The content that is signed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CertificateStatement {
    /// The format version. This build writes [`CERTIFICATE_VERSION`].
    pub version: u32,
    pub blueprint: String,
    pub blueprint_hash: String,
    /// The build of the cell's program.
    pub build: String,
    pub cell: CellId,
    pub machine: MachineInfo,
    pub profile: CertificationProfile,
    #[serde(rename = "issued")]
    pub issued_at: Timestamp,
    #[serde(rename = "expires")]
    pub expires_at: Timestamp,
    pub phases: Vec<PhaseMeasurements>,
    pub criteria: Vec<Criterion>,
}

/// The machine that the cell ran on, as reported by the load test.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MachineInfo {
    pub cpus: u64,
    pub cpu_model: String,
    pub memory_bytes: u64,
    pub kernel: String,
    /// Whether the load test ran on the same machine and used some of its resources.
    pub shared_with_load_test: bool,
}

/// The measurements of one phase of the load test.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PhaseMeasurements {
    pub phase: Phase,
    /// The start of the phase, relative to the start of the certification.
    #[serde(rename = "began_ms")]
    pub start_offset_ms: u64,
    #[serde(rename = "lasted_ms")]
    pub duration_ms: u64,
    /// The measurements by name. Each name ends with its unit.
    #[serde(rename = "figures")]
    pub measurements: BTreeMap<String, u64>,
}

/// A requirement that one phase of the load test must meet, and the measured value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Criterion {
    pub phase: Phase,
    /// The measured quantity, with its unit.
    #[serde(rename = "what")]
    pub quantity: String,
    #[serde(rename = "found")]
    pub measured: u64,
    pub threshold: Threshold,
    /// The verdict of the load test; [`verify`] ignores it.
    pub passed: bool,
}

/// The bound that a measurement must satisfy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Threshold {
    AtLeast(u64),
    AtMost(u64),
}

/// The signature of a statement, with the signer's public key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Signature {
    /// Ed25519, over the statement as compact JSON.
    pub ed25519: String,
    pub key: VerifyingKey,
}

/// A public key, for verifying. 64 hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct VerifyingKey([u8; 32]);

/// A secret key, for signing.
pub struct SigningKey(Ed25519KeyPair);

/// The error for text that is not a valid key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a key must be 64 hex digits")]
pub struct KeyError;

/// The reason that a document cannot be parsed as a certificate.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error("a certificate must not exceed {CERTIFICATE_BYTES_MAX} bytes, but this one has {0}")]
    TooLarge(usize),
    #[error("this is not a certificate: {0}")]
    Syntax(#[from] serde_json::Error),
}

/// The values that a certificate must match to be valid.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedCertificate<'a> {
    pub blueprint_hash: &'a str,
    pub build: &'a str,
    pub now: Timestamp,
    /// The public key of the only signer that is trusted.
    pub trusted_key: &'a VerifyingKey,
    /// The cell that the certificate must be for. `None` accepts any cell.
    pub cell: Option<&'a CellId>,
    /// The least thorough profile that is accepted.
    pub profile_min: CertificationProfile,
    /// The certificate to compare the measurements with. `None` for a blueprint's first cell.
    pub reference: Option<ReferenceCertificate<'a>>,
}

/// The certificate that a blueprint's cells are compared with.
#[derive(Debug, Clone, Copy)]
pub struct ReferenceCertificate<'a> {
    pub statement: &'a CertificateStatement,
    /// The permitted deviation in either direction, in percent.
    pub tolerance_percent: u64,
}

/// The reason that a certificate is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VerifyError {
    #[error("it has format version {actual}, but only version {CERTIFICATE_VERSION} is supported")]
    Version { actual: u32 },
    #[error("it is signed with the key {actual}, but the trusted key is {expected}")]
    OtherKey { actual: VerifyingKey, expected: VerifyingKey },
    #[error("it was tampered with: the signature does not match the contents")]
    Tampered,
    #[error("its issue time is {} in the future; check the clocks", bulkhead_model::text::format_duration(Duration::from_millis(*ahead_ms)))]
    NotYetIssued { ahead_ms: u64 },
    #[error("it expired {} ago", bulkhead_model::text::format_duration(Duration::from_millis(*ago_ms)))]
    Expired { ago_ms: u64 },
    #[error("it was issued for another blueprint, {actual_name} ({actual}); expected {expected}")]
    OtherBlueprint { actual_name: String, actual: String, expected: String },
    #[error("it was issued for another build, {actual}; expected {expected}")]
    OtherBuild { actual: String, expected: String },
    #[error("it was issued for another cell, {actual}; expected {expected}")]
    OtherCell { actual: CellId, expected: CellId },
    #[error("its profile is {actual}, but {expected} is required")]
    OtherProfile { actual: CertificationProfile, expected: CertificationProfile },
    #[error("no checks ran in phase {phase}")]
    MissingPhase { phase: Phase },
    #[error("it failed in phase {phase}: {quantity} is {actual}, but must be {threshold}")]
    Failed { phase: Phase, quantity: String, actual: u64, threshold: Threshold },
    #[error(
        "a result is outside the band: {metric} in phase {phase} is {actual}, but must be {min} to {max} (within \
         {tolerance_percent}% of the reference)"
    )]
    OutsideTolerance { phase: Phase, metric: String, actual: u64, tolerance_percent: u64, min: u64, max: u64 },
}

/// Checks whether a certificate is valid.
///
/// # Errors
/// Returns the first check that fails. The signature is checked before the content, because nothing in a forged
/// document can be trusted.
pub fn verify(certificate: &Certificate, expected: &ExpectedCertificate<'_>) -> Result<(), VerifyError> {
    let Certificate { statement, signature } = certificate;
    if statement.version != CERTIFICATE_VERSION {
        return Err(VerifyError::Version { actual: statement.version });
    }
    if signature.key != *expected.trusted_key {
        return Err(VerifyError::OtherKey { actual: signature.key, expected: *expected.trusted_key });
    }

    let bytes = hex::decode(&signature.ed25519).map_err(|_| VerifyError::Tampered)?;
    let key = UnparsedPublicKey::new(&ED25519, expected.trusted_key.0);
    key.verify(&statement.canonical_bytes(), &bytes).map_err(|_| VerifyError::Tampered)?;
    check_applicability(statement, expected)?;
    statement.check_criteria()?;

    match &expected.reference {
        Some(reference) => match tolerance_violations(statement, reference).into_iter().next() {
            Some(violation) => Err(violation),
            None => Ok(()),
        },
        None => Ok(()),
    }
}

/// Checks that the certificate has not expired, was not issued in the future, and has the expected blueprint, build,
/// cell and profile.
fn check_applicability(
    statement: &CertificateStatement,
    expected: &ExpectedCertificate<'_>,
) -> Result<(), VerifyError> {
    let issued_at = statement.issued_at;
    let expires_at = statement.expires_at;
    let now = expected.now;
    if issued_at > now.plus(CLOCK_SKEW_MAX) {
        return Err(VerifyError::NotYetIssued { ahead_ms: issued_at.0 - now.0 });
    }
    if expires_at <= now {
        return Err(VerifyError::Expired { ago_ms: now.0 - expires_at.0 });
    }

    if statement.blueprint_hash != expected.blueprint_hash {
        return Err(VerifyError::OtherBlueprint {
            actual_name: statement.blueprint.clone(),
            actual: statement.blueprint_hash.clone(),
            expected: expected.blueprint_hash.into(),
        });
    }

    if statement.build != expected.build {
        return Err(VerifyError::OtherBuild { actual: statement.build.clone(), expected: expected.build.into() });
    }
    if let Some(cell) = expected.cell.filter(|cell| **cell != statement.cell) {
        return Err(VerifyError::OtherCell { actual: statement.cell.clone(), expected: cell.clone() });
    }
    if statement.profile < expected.profile_min {
        return Err(VerifyError::OtherProfile { actual: statement.profile, expected: expected.profile_min });
    }
    Ok(())
}

/// Returns an error for each metric of [`TOLERANCE_METRICS`] that is missing or differs from the reference by more than
/// the tolerance. Metrics that are missing from the reference are skipped.
pub fn tolerance_violations(
    statement: &CertificateStatement,
    reference: &ReferenceCertificate<'_>,
) -> Vec<VerifyError> {
    let tolerance_percent = reference.tolerance_percent;
    let violations = TOLERANCE_METRICS.into_iter().filter_map(|(phase, metric)| {
        let measured = statement.measurement(phase, metric);
        let reference_value = reference.statement.measurement(phase, metric)?;
        let tolerance = reference_value.saturating_mul(tolerance_percent) / 100;
        let min = reference_value.saturating_sub(tolerance);
        let max = reference_value.saturating_add(tolerance);
        let measured = measured.unwrap_or(0);
        let is_within_tolerance = (min..=max).contains(&measured);

        (!is_within_tolerance).then(|| VerifyError::OutsideTolerance {
            phase,
            metric: metric.into(),
            actual: measured,
            tolerance_percent,
            min,
            max,
        })
    });

    violations.collect()
}

impl CertificateStatement {
    /// The bytes that are signed.
    fn canonical_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a statement has only string keys and plain values")
    }

    /// Returns a measurement of a phase, if it was recorded.
    pub fn measurement(&self, phase: Phase, name: &str) -> Option<u64> {
        self.phases.iter().find(|entry| entry.phase == phase).and_then(|entry| entry.measurements.get(name).copied())
    }

    /// Checks that every phase was run and every criterion is met.
    ///
    /// # Errors
    /// Returns the first phase that was not run, or else the first criterion that is not met.
    pub fn check_criteria(&self) -> Result<(), VerifyError> {
        for phase in Phase::ALL {
            if !self.criteria.iter().any(|criterion| criterion.phase == phase) {
                return Err(VerifyError::MissingPhase { phase });
            }
        }
        let failed_criterion =
            self.criteria.iter().find(|criterion| !criterion.threshold.is_met_by(criterion.measured));
        failed_criterion.map_or(Ok(()), |criterion| Err(criterion.to_error()))
    }

    pub fn sign(self, key: &SigningKey) -> Certificate {
        let ed25519 = hex::encode(key.0.sign(&self.canonical_bytes()));
        Certificate { statement: self, signature: Signature { ed25519, key: key.verifying_key() } }
    }
}

impl Certificate {
    /// Parses a certificate from JSON. Does not check whether it is valid: see [`verify`].
    ///
    /// # Errors
    /// Fails if the JSON is too large or malformed, or has a missing or unknown field.
    pub fn parse(bytes: &[u8]) -> Result<Self, ParseError> {
        if bytes.len() > CERTIFICATE_BYTES_MAX {
            return Err(ParseError::TooLarge(bytes.len()));
        }
        Ok(serde_json::from_slice(bytes)?)
    }

    /// Returns the certificate as indented JSON.
    pub fn to_json(&self) -> String {
        let mut text = serde_json::to_string_pretty(self).expect("a certificate has only string keys and plain values");
        text.push('\n');
        text
    }
}

impl Criterion {
    /// Compares `measured` with `threshold`, and records the verdict.
    pub fn new(phase: Phase, quantity: impl Into<String>, measured: u64, threshold: Threshold) -> Self {
        Self { phase, quantity: quantity.into(), measured, threshold, passed: threshold.is_met_by(measured) }
    }

    fn to_error(&self) -> VerifyError {
        let quantity = self.quantity.clone();
        let threshold = self.threshold;
        VerifyError::Failed { phase: self.phase, quantity, actual: self.measured, threshold }
    }
}

impl Threshold {
    /// Returns whether `measured` is within the bound.
    pub fn is_met_by(self, measured: u64) -> bool {
        match self {
            Self::AtLeast(min) => measured >= min,
            Self::AtMost(max) => measured <= max,
        }
    }
}

impl fmt::Display for Threshold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtLeast(min) => write!(f, "at least {min}"),
            Self::AtMost(max) => write!(f, "at most {max}"),
        }
    }
}

impl SigningKey {
    /// Derives the key from 32 random bytes. Only these bytes need to be stored.
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self(Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a seed"))
    }

    /// Like [`Self::from_seed`], but takes the seed as 64 hex digits.
    ///
    /// # Errors
    /// Fails if the text is not 64 hex digits.
    pub fn from_hex(text: &str) -> Result<Self, KeyError> {
        parse_hex(text).map(|seed| Self::from_seed(&seed))
    }

    /// The public key.
    pub fn verifying_key(&self) -> VerifyingKey {
        let bytes = self.0.public_key().as_ref().try_into().expect("a public key has 32 bytes");
        VerifyingKey(bytes)
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey(of {})", self.verifying_key())
    }
}

impl fmt::Display for VerifyingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl FromStr for VerifyingKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        parse_hex(text).map(Self)
    }
}

impl TryFrom<String> for VerifyingKey {
    type Error = KeyError;

    fn try_from(text: String) -> Result<Self, KeyError> {
        text.parse()
    }
}

impl From<VerifyingKey> for String {
    fn from(key: VerifyingKey) -> Self {
        key.to_string()
    }
}

fn parse_hex(text: &str) -> Result<[u8; 32], KeyError> {
    let bytes = hex::decode(text.trim()).map_err(|_| KeyError)?;
    bytes.try_into().map_err(|_| KeyError)
}

#[cfg(test)]
#[path = "certificate_tests.rs"]
mod tests;
