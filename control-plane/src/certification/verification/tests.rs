//! Tests of certificate verification. Each test changes one property of an otherwise valid certificate.

use super::*;
use crate::machine::tests::c1;
use bulkhead_api::certificate::{
    CERTIFICATE_VERSION, Criterion, MachineInfo, PhaseMeasurements, SigningKey, TOLERANCE_METRICS, Threshold,
};
use bulkhead_model::certification::Phase;
use std::{collections::BTreeMap, time::Duration};

pub const SIGNING_KEY_SEED: [u8; 32] = [7; 32];
const NOW: Timestamp = Timestamp(1_750_000_000_000);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the unsigned contents of a certificate in which every phase of the load test passed.
pub fn passing_statement(cell: &CellId, blueprint_hash: &str, build: &str, issued: Timestamp) -> CertificateStatement {
    let mut phases: Vec<PhaseMeasurements> = Vec::new();
    for (phase, metric) in TOLERANCE_METRICS {
        let measurements = BTreeMap::from([(metric.to_owned(), 1_000)]);
        match phases.iter_mut().find(|existing| existing.phase == phase) {
            Some(existing) => existing.measurements.extend(measurements),
            None => phases.push(PhaseMeasurements { phase, start_offset_ms: 0, duration_ms: 1, measurements }),
        }
    }

    let machine = MachineInfo {
        cpus: 2,
        cpu_model: "some".into(),
        memory_bytes: 1 << 33,
        kernel: "6.1".into(),
        shared_with_load_test: true,
    };

    CertificateStatement {
        version: CERTIFICATE_VERSION,
        blueprint: "dev".into(),
        blueprint_hash: blueprint_hash.into(),
        build: build.into(),
        cell: cell.clone(),
        machine,
        profile: CertificationProfile::Quick,
        issued_at: issued,
        expires_at: issued.plus(DAY * 30),
        phases,
        criteria: Phase::ALL.map(|phase| Criterion::new(phase, "failed requests", 0, Threshold::AtMost(0))).to_vec(),
    }
}

/// Returns the certificate document for a statement, signed with the key that the tests trust.
pub fn signed_document(statement: CertificateStatement) -> String {
    statement.sign(&SigningKey::from_seed(&SIGNING_KEY_SEED)).to_json()
}

fn valid_statement() -> CertificateStatement {
    passing_statement(&c1(), "h1", "0.1.0", NOW.minus(DAY))
}

fn evaluate(
    document: &str,
    certification: &Certification,
    reference: Option<&CertificateStatement>,
) -> Result<AcceptedCertificate, CertificateRejection> {
    let cell = c1();
    let key = SigningKey::from_seed(&SIGNING_KEY_SEED).verifying_key();
    let blueprint_hash = "h1";
    let build = "0.1.0";
    let requirements = CertificateRequirements {
        cell: &cell,
        blueprint_hash,
        certification,
        build,
        now: NOW,
        trusted_key: &key,
        reference,
    };
    verify(document.as_bytes(), &requirements)
}

fn quick_certification() -> Certification {
    Certification { profile: CertificationProfile::Quick, ..Certification::default() }
}

fn rejection_reason(document: &str) -> String {
    evaluate(document, &quick_certification(), None).expect_err("the certificate is rejected").to_string()
}

#[test]
fn valid_certificate_is_accepted_and_invalid_ones_give_a_reason() {
    let accepted_certificate =
        evaluate(&signed_document(valid_statement()), &quick_certification(), None).expect("the certificate is valid");
    assert_eq!(
        (accepted_certificate.certificate_summary.build.as_str(), accepted_certificate.warnings.len()),
        ("0.1.0", 0)
    );

    let cases: [(CertificateStatement, &str); 6] = [
        (CertificateStatement { expires_at: NOW, ..valid_statement() }, "it expired 0s ago"),
        (CertificateStatement { issued_at: NOW.plus(DAY), ..valid_statement() }, "in the future"),
        (
            CertificateStatement { blueprint_hash: "h2".into(), ..valid_statement() },
            "for another blueprint, dev (h2); expected h1",
        ),
        (
            CertificateStatement { build: "0.0.9".into(), ..valid_statement() },
            "for another build, 0.0.9; expected 0.1.0",
        ),
        (
            CertificateStatement { cell: "c2".parse().expect("a valid name"), ..valid_statement() },
            "for another cell, c2; expected c1",
        ),
        (
            CertificateStatement {
                criteria: valid_statement().criteria.into_iter().skip(1).collect(),
                ..valid_statement()
            },
            "no checks ran in phase",
        ),
    ];

    for (statement, reason) in cases {
        let actual_reason = rejection_reason(&signed_document(statement));
        assert!(actual_reason.contains(reason), "{actual_reason}");
    }
    assert!(rejection_reason("not JSON").contains("this is not a certificate"));
}

#[test]
fn tampered_failed_or_wrongly_signed_certificate_is_rejected() {
    let tampered =
        signed_document(CertificateStatement { build: "0.0.9".into(), ..valid_statement() }).replace("0.0.9", "0.1.0");
    assert!(rejection_reason(&tampered).contains("tampered with"), "{}", rejection_reason(&tampered));
    let failed_criterion = Criterion::new(Phase::ALL[0], "failed requests", 9, Threshold::AtMost(0));
    let failed = CertificateStatement {
        criteria: valid_statement().criteria.into_iter().chain([failed_criterion]).collect(),
        ..valid_statement()
    };

    assert!(rejection_reason(&signed_document(failed)).contains("is 9, but must be at most 0"));
    let signed_with_other_key = valid_statement().sign(&SigningKey::from_seed(&[8; 32])).to_json();
    assert!(
        rejection_reason(&signed_with_other_key).contains("is signed with the key"),
        "{}",
        rejection_reason(&signed_with_other_key)
    );
}

#[test]
fn certificate_for_another_build_is_valid_if_running_build_is_proven() {
    let cell_id = c1();
    let key = SigningKey::from_seed(&SIGNING_KEY_SEED).verifying_key();
    let certification = quick_certification();
    let requirements = CertificateRequirements {
        cell: &cell_id,
        blueprint_hash: "h1",
        certification: &certification,
        build: "0.2.0",
        now: NOW,
        trusted_key: &key,
        reference: None,
    };

    let evaluate = |statement, is_proven| {
        check_still_valid(&signed_document(statement), &requirements, is_proven).map_err(|error| error.to_string())
    };
    assert_eq!(evaluate(valid_statement(), true), Ok(()));
    assert_eq!(
        evaluate(CertificateStatement { build: "0.2.0".into(), ..valid_statement() }, false),
        Ok(()),
        "the certificate is for the running build"
    );

    let error = evaluate(valid_statement(), false).expect_err("the running build is not proven");
    assert!(
        error.contains("is for another build, 0.1.0;") && error.contains("0.2.0, which is not yet certified"),
        "{error}"
    );

    // A proven build only replaces the build check. All other checks still apply.
    let error = evaluate(CertificateStatement { expires_at: NOW, ..valid_statement() }, true)
        .expect_err("the certificate has expired");
    assert!(error.contains("it expired"), "{error}");

    let error = evaluate(CertificateStatement { cell: "c2".parse().expect("a valid name"), ..valid_statement() }, true)
        .expect_err("the certificate is for another cell");
    assert!(error.contains("for another cell"), "{error}");
}

#[test]
fn tolerance_is_enforced_for_full_profile_and_only_reported_for_quick() {
    let mut slow_statement = valid_statement();
    for phase in &mut slow_statement.phases {
        phase.measurements.values_mut().for_each(|value| *value = 2_000);
    }

    let accepted = evaluate(&signed_document(slow_statement.clone()), &quick_certification(), Some(&valid_statement()))
        .expect("the quick profile does not enforce the tolerance");
    assert_eq!(accepted.warnings.len(), TOLERANCE_METRICS.len(), "{:?}", accepted.warnings);

    let full = Certification { profile: CertificationProfile::Full, ..Certification::default() };
    let slow_statement = CertificateStatement { profile: CertificationProfile::Full, ..slow_statement };
    let error = evaluate(&signed_document(slow_statement), &full, Some(&valid_statement()))
        .expect_err("the results are outside the tolerance")
        .to_string();
    assert!(error.contains("outside the band"), "{error}");

    let error = evaluate(&signed_document(valid_statement()), &full, None)
        .expect_err("a quick certificate does not satisfy the full profile")
        .to_string();
    assert!(error.contains("profile"), "{error}");
}

#[test]
fn slow_cell_is_reported_as_a_failed_load_test() {
    let rejection = super::CertificateRejection::Rejected(super::VerifyError::Failed {
        phase: Phase::Ramp,
        quantity: "knee_per_second".into(),
        actual: 0,
        threshold: Threshold::AtLeast(254),
    });

    assert!(rejection.is_load_test_failure());
    assert!(rejection.to_string().starts_with("the load test failed: the cell did not keep up with the 254 requests"));
}
