//! A certificate: the signed results of a cell's certification run.
//!
//! All figures are whole numbers with the unit in their name, so that every machine signs the same bytes. [`verify`] does not trust the
//! recorded verdicts: it compares each figure with its threshold again. Pure: the caller supplies the key and the time.

use bulkhead_model::{
    CellId, Timestamp,
    certification::{Phase, Profile},
};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt, str::FromStr, time::Duration};

/// The version of the documents that this build writes.
pub const CERTIFICATE_VERSION: u32 = 1;
/// The largest document that is read, in bytes.
pub const CERTIFICATE_BYTES_MAX: usize = 1 << 20;
/// How far the clocks of signer and verifier may differ.
pub const CLOCK_SKEW: Duration = Duration::from_secs(5 * 60);

/// The figures that must lie within the band around the reference: throughput, and median latency at the declared capacity. Tail latency is
/// not among them: it has an objective, and two runs on one machine differ by more than any band.
pub const BANDED: [(Phase, &str); 4] = [
    (Phase::Ramp, "knee_per_second"),
    (Phase::Hold, "done_per_second"),
    (Phase::Hold, "put_p50_us"),
    (Phase::Hold, "get_p50_us"),
];

/// A signed certificate, as it is stored in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Certificate {
    pub statement: Statement,
    pub signature: Signature,
}

/// The content that is signed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Statement {
    /// [`CERTIFICATE_VERSION`].
    pub version: u32,
    pub blueprint: String,
    pub blueprint_hash: String,
    /// The build of the cell's program.
    pub build: String,
    pub cell: CellId,
    pub machine: Machine,
    pub profile: Profile,
    pub issued: Timestamp,
    pub expires: Timestamp,
    pub phases: Vec<PhaseFigures>,
    pub criteria: Vec<Criterion>,
}

/// The machine that the cell ran on, as the load test saw it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Machine {
    pub cpus: u64,
    pub cpu_model: String,
    pub memory_bytes: u64,
    pub kernel: String,
    /// The load test ran on the same machine and used a part of it.
    pub shared_with_load_test: bool,
}

/// The measurements of a phase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PhaseFigures {
    pub phase: Phase,
    /// Since the certification began.
    pub began_ms: u64,
    pub lasted_ms: u64,
    /// By name, which ends in the unit.
    pub figures: BTreeMap<String, u64>,
}

/// A requirement of a phase, and the value that was found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Criterion {
    pub phase: Phase,
    /// The measured quantity, with its unit.
    pub what: String,
    pub found: u64,
    pub threshold: Threshold,
    /// The verdict of the load test; [`verify`] ignores it.
    pub passed: bool,
}

/// The bound of a figure.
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

/// The text is not a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a key must be 64 hex digits")]
pub struct KeyError;

/// The bytes are not a certificate.
#[derive(Debug, thiserror::Error)]
pub enum ParseError {
    #[error("a certificate must not exceed {CERTIFICATE_BYTES_MAX} bytes, but this one has {0}")]
    Large(usize),
    #[error("this is not a certificate: {0}")]
    Syntax(#[from] serde_json::Error),
}

/// What a certificate must match to be valid.
#[derive(Debug, Clone, Copy)]
pub struct Expectations<'a> {
    pub blueprint_hash: &'a str,
    pub build: &'a str,
    pub now: Timestamp,
    /// The trusted key.
    pub key: &'a VerifyingKey,
    /// The cell that it must be for; `None` accepts any.
    pub cell: Option<&'a CellId>,
    /// The least thorough profile that is accepted.
    pub profile: Profile,
    /// The certificate to compare its figures with; `None` for a blueprint's first cell.
    pub reference: Option<Reference<'a>>,
}

/// The certificate that a blueprint's cells are compared with.
#[derive(Debug, Clone, Copy)]
pub struct Reference<'a> {
    pub statement: &'a Statement,
    /// Percent, to either side.
    pub band_percent: u64,
}

/// Why a certificate is not valid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("it has format version {found}, but only version {CERTIFICATE_VERSION} is supported")]
    Version { found: u32 },
    #[error("it is signed with the key {found}, but the trusted key is {expected}")]
    OtherKey { found: VerifyingKey, expected: VerifyingKey },
    #[error("it was tampered with: the signature does not match the contents")]
    Tampered,
    #[error("its issue time is {} in the future; check the clocks", bulkhead_model::text::duration(Duration::from_millis(*ahead_ms)))]
    NotYetIssued { ahead_ms: u64 },
    #[error("it expired {} ago", bulkhead_model::text::duration(Duration::from_millis(*ago_ms)))]
    Expired { ago_ms: u64 },
    #[error("it was issued for another blueprint, {found_name} ({found}); expected {expected}")]
    OtherBlueprint { found_name: String, found: String, expected: String },
    #[error("it was issued for another build, {found}; expected {expected}")]
    OtherBuild { found: String, expected: String },
    #[error("it was issued for another cell, {found}; expected {expected}")]
    OtherCell { found: CellId, expected: CellId },
    #[error("its profile is {found}, but {expected} is required")]
    OtherProfile { found: Profile, expected: Profile },
    #[error("no checks ran in phase {phase}")]
    Incomplete { phase: Phase },
    #[error("it failed in phase {phase}: {what} is {found}, but must be {threshold}")]
    Failed { phase: Phase, what: String, found: u64, threshold: Threshold },
    #[error(
        "a result is outside the band: {figure} in phase {phase} is {found}, but must be {least} to {most} \
         (within {band_percent}% of the reference)"
    )]
    OutsideBand { phase: Phase, figure: String, found: u64, band_percent: u64, least: u64, most: u64 },
}

/// Checks whether a certificate is valid.
///
/// # Errors
/// The first reason why it is not. The signature is checked before the content, because nothing in a forged document can be trusted.
pub fn verify(certificate: &Certificate, expected: &Expectations<'_>) -> Result<(), Refusal> {
    let Certificate { statement, signature } = certificate;
    if statement.version != CERTIFICATE_VERSION {
        return Err(Refusal::Version { found: statement.version });
    }
    if signature.key != *expected.key {
        return Err(Refusal::OtherKey { found: signature.key, expected: *expected.key });
    }
    let bytes = hex::decode(&signature.ed25519).map_err(|_| Refusal::Tampered)?;
    let key = UnparsedPublicKey::new(&ED25519, expected.key.0);
    key.verify(&statement.canonical(), &bytes).map_err(|_| Refusal::Tampered)?;
    for_what(statement, expected)?;
    statement.judge()?;
    match &expected.reference {
        Some(reference) => match outside_band(statement, reference).into_iter().next() {
            Some(refusal) => Err(refusal),
            None => Ok(()),
        },
        None => Ok(()),
    }
}

/// Checks time, blueprint, build, cell and profile.
fn for_what(statement: &Statement, expected: &Expectations<'_>) -> Result<(), Refusal> {
    let issued = statement.issued;
    let expires = statement.expires;
    let now = expected.now;
    if issued > now.plus(CLOCK_SKEW) {
        return Err(Refusal::NotYetIssued { ahead_ms: issued.0 - now.0 });
    }
    if expires <= now {
        return Err(Refusal::Expired { ago_ms: now.0 - expires.0 });
    }
    if statement.blueprint_hash != expected.blueprint_hash {
        return Err(Refusal::OtherBlueprint {
            found_name: statement.blueprint.clone(),
            found: statement.blueprint_hash.clone(),
            expected: expected.blueprint_hash.into(),
        });
    }
    if statement.build != expected.build {
        return Err(Refusal::OtherBuild { found: statement.build.clone(), expected: expected.build.into() });
    }
    if let Some(cell) = expected.cell.filter(|cell| **cell != statement.cell) {
        return Err(Refusal::OtherCell { found: statement.cell.clone(), expected: cell.clone() });
    }
    if statement.profile < expected.profile {
        return Err(Refusal::OtherProfile { found: statement.profile, expected: expected.profile });
    }
    Ok(())
}

/// Every figure of [`BANDED`] that is missing or lies outside the band around the reference. Figures that the reference lacks are skipped.
pub fn outside_band(statement: &Statement, reference: &Reference<'_>) -> Vec<Refusal> {
    let band_percent = reference.band_percent;
    let judged = BANDED.into_iter().filter_map(|(phase, figure)| {
        let found = statement.figure(phase, figure);
        let of = reference.statement.figure(phase, figure)?;
        let by = of.saturating_mul(band_percent) / 100;
        let least = of.saturating_sub(by);
        let most = of.saturating_add(by);
        let found = found.unwrap_or(0);
        let inside = (least..=most).contains(&found);
        (!inside).then(|| Refusal::OutsideBand { phase, figure: figure.into(), found, band_percent, least, most })
    });
    judged.collect()
}

impl Statement {
    /// The bytes that are signed.
    fn canonical(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a statement has only string keys and plain values")
    }

    /// A figure of a phase, if it was measured.
    pub fn figure(&self, phase: Phase, name: &str) -> Option<u64> {
        self.phases.iter().find(|figures| figures.phase == phase).and_then(|figures| figures.figures.get(name).copied())
    }

    /// Checks that every phase was run and every criterion is met.
    ///
    /// # Errors
    /// The first phase that was not run, or else the first criterion that is not met.
    pub fn judge(&self) -> Result<(), Refusal> {
        for phase in Phase::ALL {
            if !self.criteria.iter().any(|criterion| criterion.phase == phase) {
                return Err(Refusal::Incomplete { phase });
            }
        }
        let failed = self.criteria.iter().find(|criterion| !criterion.threshold.admits(criterion.found));
        failed.map_or(Ok(()), |criterion| Err(criterion.refusal()))
    }

    pub fn sign(self, key: &SigningKey) -> Certificate {
        let ed25519 = hex::encode(key.0.sign(&self.canonical()));
        Certificate { statement: self, signature: Signature { ed25519, key: key.verifying() } }
    }
}

impl Certificate {
    /// Parses a document. Does not check whether it is valid: see [`verify`].
    ///
    /// # Errors
    /// Too many bytes, invalid JSON, or a field that is missing or unknown.
    pub fn parse(bytes: &[u8]) -> Result<Self, ParseError> {
        if bytes.len() > CERTIFICATE_BYTES_MAX {
            return Err(ParseError::Large(bytes.len()));
        }
        Ok(serde_json::from_slice(bytes)?)
    }

    /// The document as indented JSON.
    pub fn to_json(&self) -> String {
        let mut text = serde_json::to_string_pretty(self).expect("a certificate has only string keys and plain values");
        text.push('\n');
        text
    }
}

impl Criterion {
    /// Compares `found` with `threshold`, and records the verdict.
    pub fn new(phase: Phase, what: impl Into<String>, found: u64, threshold: Threshold) -> Self {
        Self { phase, what: what.into(), found, threshold, passed: threshold.admits(found) }
    }

    fn refusal(&self) -> Refusal {
        let what = self.what.clone();
        let threshold = self.threshold;
        Refusal::Failed { phase: self.phase, what, found: self.found, threshold }
    }
}

impl Threshold {
    /// Whether `found` is within the bound.
    pub fn admits(self, found: u64) -> bool {
        match self {
            Self::AtLeast(least) => found >= least,
            Self::AtMost(most) => found <= most,
        }
    }
}

impl fmt::Display for Threshold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtLeast(least) => write!(f, "at least {least}"),
            Self::AtMost(most) => write!(f, "at most {most}"),
        }
    }
}

impl SigningKey {
    /// The key for 32 random bytes, which are all that needs to be stored.
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self(Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a seed"))
    }

    /// As [`Self::from_seed`], from 64 hex digits.
    ///
    /// # Errors
    /// When the text is not 64 hex digits.
    pub fn from_hex(text: &str) -> Result<Self, KeyError> {
        parse_hex(text).map(|seed| Self::from_seed(&seed))
    }

    /// The public key.
    pub fn verifying(&self) -> VerifyingKey {
        let bytes = self.0.public_key().as_ref().try_into().expect("a public key has 32 bytes");
        VerifyingKey(bytes)
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey(of {})", self.verifying())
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
