//! Tests that invalid certificates are rejected. Each test changes one thing in a valid certificate.

use super::*;
use std::sync::LazyLock;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const NOW: Timestamp = Timestamp(1_800_000_000_000);
static TRUSTED_KEY: LazyLock<VerifyingKey> = LazyLock::new(|| signing_key().verifying_key());

fn signing_key() -> SigningKey {
    SigningKey::from_seed(&[7; 32])
}

fn statement() -> CertificateStatement {
    let mut phases: Vec<PhaseMeasurements> = Vec::new();
    for (phase, metric) in TOLERANCE_METRICS {
        match phases.iter_mut().find(|existing| existing.phase == phase) {
            Some(existing) => drop(existing.measurements.insert(metric.into(), 1_000)),
            None => phases.push(PhaseMeasurements {
                phase,
                start_offset_ms: 5,
                duration_ms: 7,
                measurements: BTreeMap::from([(metric.into(), 1_000)]),
            }),
        }
    }

    let criteria = Phase::ALL.map(|phase| Criterion::new(phase, "failed requests", 0, Threshold::AtMost(0)));
    CertificateStatement {
        version: CERTIFICATE_VERSION,
        blueprint: "dev".into(),
        blueprint_hash: "h1".into(),
        build: "0.1.0".into(),
        cell: "c1".parse().expect("a valid name"),
        machine: MachineInfo {
            cpus: 2,
            cpu_model: "some".into(),
            memory_bytes: 1 << 33,
            kernel: "6.1".into(),
            shared_with_load_test: true,
        },
        profile: CertificationProfile::Quick,
        issued_at: NOW.minus(DAY),
        expires_at: NOW.plus(DAY),
        phases,
        criteria: criteria.to_vec(),
    }
}

/// Verifies the certificate, with the expectations altered by `change`.
fn verify_with<'a>(
    certificate: &Certificate,

    change: impl FnOnce(&mut ExpectedCertificate<'a>),
) -> Result<(), VerifyError> {
    let mut expected = ExpectedCertificate {
        blueprint_hash: "h1",
        build: "0.1.0",
        now: NOW,
        trusted_key: &TRUSTED_KEY,
        cell: None,
        profile_min: CertificationProfile::Quick,
        reference: None,
    };

    change(&mut expected);
    verify(certificate, &expected)
}

fn sign_modified(change: impl FnOnce(&mut CertificateStatement)) -> Certificate {
    let mut statement = statement();
    change(&mut statement);
    statement.sign(&signing_key())
}

#[test]
fn valid_certificate_survives_json_round_trip() {
    let certificate = statement().sign(&signing_key());
    let parsed = Certificate::parse(certificate.to_json().as_bytes()).expect("as written");
    assert_eq!(parsed, certificate);
    assert_eq!(verify_with(&parsed, |_| ()), Ok(()));
}

#[test]
fn any_change_after_signing_is_detected() {
    let valid = statement().sign(&signing_key());
    let mut changed_measurement = valid.clone();
    changed_measurement.statement.criteria[2].measured = 1;

    let mut extended_expiry = valid.clone();
    extended_expiry.statement.expires_at = NOW.plus(DAY * 1000);
    let mut changed_signature = valid.clone();
    changed_signature
        .signature
        .ed25519
        .replace_range(0..2, if valid.signature.ed25519.starts_with("00") { "01" } else { "00" });

    let mut malformed_signature = valid.clone();
    malformed_signature.signature.ed25519 = "x".into();
    for tampered in [changed_measurement, extended_expiry, changed_signature, malformed_signature] {
        assert_eq!(verify_with(&tampered, |_| ()), Err(VerifyError::Tampered));
    }

    let json = valid.to_json().replacen("\"version\": 1", "\"note\": 1, \"version\": 1", 1);
    assert!(Certificate::parse(json.as_bytes()).is_err(), "an unknown, unsigned field must be rejected");
}

#[test]
fn certificate_signed_with_other_key_is_rejected() {
    let other_key = SigningKey::from_seed(&[8; 32]);
    let error = verify_with(&statement().sign(&other_key), |_| ()).expect_err("another key");
    assert_eq!(
        error,
        VerifyError::OtherKey { actual: other_key.verifying_key(), expected: signing_key().verifying_key() }
    );
    let mut forged = statement().sign(&other_key);
    forged.signature.key = signing_key().verifying_key();
    assert_eq!(verify_with(&forged, |_| ()), Err(VerifyError::Tampered));
}

#[test]
fn certificate_is_valid_only_between_issue_and_expiry() {
    let valid = statement().sign(&signing_key());
    let verify_at = |now| verify_with(&valid, |expected| expected.now = now);
    assert_eq!(verify_at(NOW.plus(DAY)), Err(VerifyError::Expired { ago_ms: 0 }));
    assert_eq!(verify_at(NOW.minus(DAY).minus(CLOCK_SKEW_MAX)), Ok(()));
    let before_issue = NOW.minus(DAY).minus(CLOCK_SKEW_MAX * 2);
    assert_eq!(verify_at(before_issue), Err(VerifyError::NotYetIssued { ahead_ms: 600_000 }));
}

#[test]
fn mismatched_certificate_error_reports_the_mismatch() {
    let valid = statement().sign(&signing_key());
    let error_text = |result: Result<(), VerifyError>| result.expect_err("refused").to_string();
    assert_eq!(
        error_text(verify_with(&valid, |expected| expected.blueprint_hash = "h2")),
        "it was issued for another blueprint, dev (h1); expected h2"
    );

    assert_eq!(
        error_text(verify_with(&valid, |expected| expected.build = "0.2.0")),
        "it was issued for another build, 0.1.0; expected 0.2.0"
    );

    let c2 = "c2".parse().expect("a valid name");
    assert_eq!(
        error_text(verify_with(&valid, |expected| expected.cell = Some(&c2))),
        "it was issued for another cell, c1; expected c2"
    );

    assert_eq!(
        error_text(verify_with(&valid, |expected| expected.profile_min = CertificationProfile::Full)),
        "its profile is quick, but full is required"
    );

    let newer = sign_modified(|statement| statement.version = 2);
    assert_eq!(verify_with(&newer, |_| ()), Err(VerifyError::Version { actual: 2 }));
}

#[test]
fn unmet_criterion_is_rejected_despite_recorded_verdict() {
    let failed = sign_modified(|statement| {
        statement.criteria[4].measured = 3;
        statement.criteria[4].passed = true;
    });
    assert_eq!(
        verify_with(&failed, |_| ()).expect_err("three requests failed").to_string(),
        "it failed in phase recovery: failed requests is 3, but must be at most 0"
    );
}

#[test]
fn missing_phase_is_rejected() {
    for phase in Phase::ALL {
        let incomplete = sign_modified(|statement| statement.criteria.retain(|criterion| criterion.phase != phase));
        assert_eq!(verify_with(&incomplete, |_| ()), Err(VerifyError::MissingPhase { phase }));
    }
}

#[test]
fn measurements_must_be_within_tolerance_of_reference() {
    let reference = statement();
    let verify_measurement = |measured: u64| {
        let certificate = sign_modified(|statement| {
            for phase in &mut statement.phases {
                phase.measurements.values_mut().for_each(|value| *value = measured);
            }
        });
        verify_with(&certificate, |expected| {
            expected.reference = Some(ReferenceCertificate { statement: &reference, tolerance_percent: 10 });
        })
    };

    assert_eq!((verify_measurement(900), verify_measurement(1_100)), (Ok(()), Ok(())));
    for measured in [899, 1_101] {
        let error = verify_measurement(measured).expect_err("the measurement is outside the tolerance");
        let metric = "knee_per_second".to_owned();
        let expected = VerifyError::OutsideTolerance {
            phase: Phase::Ramp,
            metric,
            actual: measured,
            tolerance_percent: 10,
            min: 900,
            max: 1_100,
        };

        assert_eq!(error, expected);
    }

    let unmeasured = sign_modified(|statement| statement.phases.clear());
    let result = verify_with(&unmeasured, |expected| {
        expected.reference = Some(ReferenceCertificate { statement: &reference, tolerance_percent: 10 });
    });
    assert!(matches!(result, Err(VerifyError::OutsideTolerance { actual: 0, .. })), "{result:?}");
}

#[test]
fn signature_of_fixed_statement_is_stable() {
    let certificate = statement().sign(&signing_key());
    assert_eq!(
        certificate.signature.key.to_string(),
        "ea4a6c63e29c520abef5507b132ec5f9954776aebebe7b92421eea691446d22c"
    );
    assert!(certificate.signature.ed25519.starts_with(EXPECTED_SIGNATURE_PREFIX), "{}", certificate.signature.ed25519);
}

/// The first half of the expected signature of the test statement, in hex.
const EXPECTED_SIGNATURE_PREFIX: &str = "402090502de421ce6e48e8532ac84660aeb8408df670f5e66f166796b7d7f4ba";

#[test]
fn debug_output_omits_secret_key() {
    let debug_output = format!("{:?}", signing_key());
    assert!(!debug_output.contains("0707"), "{debug_output}");
    assert!(SigningKey::from_hex("07").is_err());
    assert!(SigningKey::from_hex(&"07".repeat(32)).is_ok());
    assert!("zz".parse::<VerifyingKey>().is_err());
}
