//! `verify`, `diff` and `report`: commands that read existing results and certificates. A certificate is the signed
//! result of a cell's load test; it is unrelated to TLS.

use crate::{
    certify::{CertificationTrace, read_public_key},
    clock, html,
    load::LoadReport,
};
use anyhow::Context as _;
use bulkhead_api::certificate::{
    self, Certificate, CertificateStatement, ExpectedCertificate, ReferenceCertificate, TOLERANCE_METRICS, VerifyError,
};
use bulkhead_model::{Blueprint, CellId, Timestamp, certification::CertificationProfile};
use clap::Args;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// The certificate file
    certificate: PathBuf,
    /// The blueprint that the certificate must belong to
    #[arg(long)]
    blueprint: PathBuf,
    /// Trusted public key, as 64 hex digits or a file such as certify.key.pub
    #[arg(long)]
    key: String,
    /// The build that the certificate must belong to, such as 0.1.0+078f2ff431dd [default: any]
    #[arg(long)]
    build: Option<String>,
    /// The cell that the certificate must belong to
    #[arg(long)]
    cell: Option<CellId>,
    /// Reference certificate; results must be within the blueprint's band_percent of it
    #[arg(long)]
    reference: Option<PathBuf>,
    /// Check validity at this Unix time in milliseconds [default: now]
    #[arg(long)]
    at: Option<u64>,
}

#[derive(Debug, Args)]
pub struct DiffArgs {
    /// The reference certificate
    reference: PathBuf,
    /// The certificate to compare
    certificate: PathBuf,
    /// Allowed deviation in percent, up or down
    #[arg(long, default_value_t = 10)]
    band: u64,
}

#[derive(Debug, Args)]
pub struct ReportArgs {
    /// Results file: trace.json from `certify`, or the JSON output of `load` or `overload`
    results: PathBuf,
    /// The HTML file to write
    #[arg(long, default_value = "report.html")]
    out: PathBuf,
}

/// Verifies a certificate and prints a summary.
///
/// # Errors
/// Fails with the reason why the certificate is rejected.
pub fn verify(args: &VerifyArgs) -> anyhow::Result<()> {
    let certificate = read_certificate(&args.certificate)?;
    let text =
        std::fs::read_to_string(&args.blueprint).with_context(|| format!("reading {}", args.blueprint.display()))?;
    let blueprint = Blueprint::parse(&text)?;
    let hash = blueprint.hash();
    let key = read_public_key(&args.key)?;
    let reference = args.reference.as_deref().map(read_certificate).transpose()?;
    let tolerance_percent = blueprint.certification.tolerance_percent;

    let expected = ExpectedCertificate {
        blueprint_hash: &hash,
        build: args.build.as_ref().unwrap_or(&certificate.statement.build),
        now: Timestamp(args.at.unwrap_or_else(clock::unix_millis)),
        trusted_key: &key,
        cell: args.cell.as_ref(),
        profile_min: blueprint.certification.profile,
        reference: reference
            .as_ref()
            .map(|certificate| ReferenceCertificate { statement: &certificate.statement, tolerance_percent }),
    };

    certificate::verify(&certificate, &expected).context("the certificate is refused")?;
    let CertificateStatement { cell, blueprint, build, profile, criteria, .. } = &certificate.statement;
    let criterion_count = criteria.len();
    println!(
        "good: cell {cell} of blueprint {blueprint}, build {build}, profile {profile}, {criterion_count} criteria met"
    );
    Ok(())
}

/// Compares two certificates.
///
/// # Errors
/// Fails if a measurement differs from the reference by more than the tolerance (`--band`).
pub fn diff(args: &DiffArgs) -> anyhow::Result<()> {
    let reference = read_certificate(&args.reference)?.statement;
    let candidate = read_certificate(&args.certificate)?.statement;
    if reference.blueprint_hash != candidate.blueprint_hash {
        println!(
            "the certificates belong to different blueprints: {} and {}",
            reference.blueprint_hash, candidate.blueprint_hash
        );
    }

    if reference.profile == CertificationProfile::Quick || candidate.profile == CertificationProfile::Quick {
        println!("quick runs are inaccurate: their phases last a second or two");
    }
    for line in format_changes(&reference, &candidate, args.band) {
        println!("{line}");
    }

    let violations = certificate::tolerance_violations(
        &candidate,
        &ReferenceCertificate { statement: &reference, tolerance_percent: args.band },
    );
    let messages: Vec<String> = violations.iter().map(VerifyError::to_string).collect();
    anyhow::ensure!(messages.is_empty(), "{}", messages.join("\n"));
    println!("every banded figure lies within {}%", args.band);
    Ok(())
}

/// Returns one line for each measurement that both certificates contain, with its relative change.
fn format_changes(
    reference: &CertificateStatement,
    candidate: &CertificateStatement,
    tolerance_percent: u64,
) -> Vec<String> {
    let mut lines =
        vec![format!("{:<11} {:<28} {:>14} {:>14} {:>8}", "phase", "figure", "reference", "this", "change")];
    for phase in &reference.phases {
        for (name, reference_value) in &phase.measurements {
            let Some(candidate_value) = candidate.measurement(phase.phase, name) else { continue };
            let change = if *reference_value == 0 {
                0.0
            } else {
                candidate_value as f64 / *reference_value as f64 * 100.0 - 100.0
            };
            let has_tolerance = TOLERANCE_METRICS.contains(&(phase.phase, name.as_str()));
            let annotation = match (has_tolerance, change.abs() > tolerance_percent as f64) {
                (true, true) => "  outside the band",
                (true, false) => "  within the band",
                (false, _) => "",
            };

            lines.push(format!(
                "{:<11} {name:<28} {reference_value:>14} {candidate_value:>14} {change:>7.1}%{annotation}",
                phase.phase
            ));
        }
    }

    lines
}

/// Writes an HTML report.
///
/// # Errors
/// Fails if the results cannot be read or the report cannot be written.
pub fn report(args: &ReportArgs) -> anyhow::Result<()> {
    let bytes = std::fs::read(&args.results).with_context(|| format!("reading {}", args.results.display()))?;
    let page =
        match (serde_json::from_slice::<CertificationTrace>(&bytes), serde_json::from_slice::<LoadReport>(&bytes)) {
            (Ok(trace), _) => html::render_certification_report(&trace),
            (Err(_), Ok(report)) => html::render_load_report(&report),
            (Err(trace_error), Err(report_error)) => {
                anyhow::bail!(
                    "{} is neither a trace ({trace_error}) nor a report of load ({report_error})",
                    args.results.display()
                )
            }
        };

    std::fs::write(&args.out, page).with_context(|| format!("writing {}", args.out.display()))?;
    println!("{}", args.out.display());
    Ok(())
}

pub(crate) fn read_certificate(file: &Path) -> anyhow::Result<Certificate> {
    let bytes = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    Certificate::parse(&bytes).with_context(|| format!("{}", file.display()))
}
