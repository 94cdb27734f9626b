//! `verify`, `diff` and `report`: commands that read existing certificates and results.

use crate::{
    certify::{Trace, read_public},
    clock, html,
    load::Report,
};
use anyhow::Context as _;
use bulkhead_api::certificate::{self, BANDED, Certificate, Expectations, Reference, Refusal, Statement};
use bulkhead_model::{Blueprint, CellId, Timestamp, certification::Profile};
use clap::Args;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub struct Verify {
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
pub struct Diff {
    /// The reference certificate
    reference: PathBuf,
    /// The certificate to compare
    certificate: PathBuf,
    /// Allowed deviation in percent, up or down
    #[arg(long, default_value_t = 10)]
    band: u64,
}

#[derive(Debug, Args)]
pub struct MakeReport {
    /// Results file: trace.json from `certify`, or the JSON output of `load` or `overload`
    results: PathBuf,
    /// The HTML file to write
    #[arg(long, default_value = "report.html")]
    out: PathBuf,
}

/// Verifies a certificate and prints a summary.
///
/// # Errors
/// The reason why the certificate is refused.
pub fn verify(verify: &Verify) -> anyhow::Result<()> {
    let found = read(&verify.certificate)?;
    let text = std::fs::read_to_string(&verify.blueprint)
        .with_context(|| format!("reading {}", verify.blueprint.display()))?;
    let blueprint = Blueprint::parse(&text)?;
    let hash = blueprint.hash();
    let key = read_public(&verify.key)?;
    let reference = verify.reference.as_deref().map(read).transpose()?;
    let band_percent = blueprint.certification.band_percent;
    let expected = Expectations {
        blueprint_hash: &hash,
        build: verify.build.as_ref().unwrap_or(&found.statement.build),
        now: Timestamp(verify.at.unwrap_or_else(clock::stamp)),
        key: &key,
        cell: verify.cell.as_ref(),
        profile: blueprint.certification.profile,
        reference: reference.as_ref().map(|of| Reference { statement: &of.statement, band_percent }),
    };
    certificate::verify(&found, &expected).context("the certificate is refused")?;
    let Statement { cell, blueprint, build, profile, criteria, .. } = &found.statement;
    let criteria = criteria.len();
    println!("good: cell {cell} of blueprint {blueprint}, build {build}, profile {profile}, {criteria} criteria met");
    Ok(())
}

/// Compares two certificates.
///
/// # Errors
/// When a figure lies outside the band.
pub fn diff(diff: &Diff) -> anyhow::Result<()> {
    let reference = read(&diff.reference)?.statement;
    let found = read(&diff.certificate)?.statement;
    if reference.blueprint_hash != found.blueprint_hash {
        println!(
            "the certificates belong to different blueprints: {} and {}",
            reference.blueprint_hash, found.blueprint_hash
        );
    }
    if reference.profile == Profile::Quick || found.profile == Profile::Quick {
        println!("quick runs are inaccurate: their phases last a second or two");
    }
    for line in changes(&reference, &found, diff.band) {
        println!("{line}");
    }
    let outside = certificate::outside_band(&found, &Reference { statement: &reference, band_percent: diff.band });
    let said: Vec<String> = outside.iter().map(Refusal::to_string).collect();
    anyhow::ensure!(said.is_empty(), "{}", said.join("\n"));
    println!("every banded figure lies within {}%", diff.band);
    Ok(())
}

/// One line for each figure that both certificates have, with its change.
fn changes(reference: &Statement, found: &Statement, band: u64) -> Vec<String> {
    let mut lines =
        vec![format!("{:<11} {:<28} {:>14} {:>14} {:>8}", "phase", "figure", "reference", "this", "change")];
    for phase in &reference.phases {
        for (name, before) in &phase.figures {
            let Some(after) = found.figure(phase.phase, name) else { continue };
            let change = if *before == 0 { 0.0 } else { after as f64 / *before as f64 * 100.0 - 100.0 };
            let banded = BANDED.contains(&(phase.phase, name.as_str()));
            let mark = match (banded, change.abs() > band as f64) {
                (true, true) => "  outside the band",
                (true, false) => "  within the band",
                (false, _) => "",
            };
            lines.push(format!("{:<11} {name:<28} {before:>14} {after:>14} {change:>7.1}%{mark}", phase.phase));
        }
    }
    lines
}

/// Writes an HTML report.
///
/// # Errors
/// When the results cannot be read or the report cannot be written.
pub fn report(make: &MakeReport) -> anyhow::Result<()> {
    let bytes = std::fs::read(&make.results).with_context(|| format!("reading {}", make.results.display()))?;
    let page = match (serde_json::from_slice::<Trace>(&bytes), serde_json::from_slice::<Report>(&bytes)) {
        (Ok(trace), _) => html::of_trace(&trace),
        (Err(_), Ok(report)) => html::of_report(&report),
        (Err(trace), Err(report)) => {
            anyhow::bail!("{} is neither a trace ({trace}) nor a report of load ({report})", make.results.display())
        }
    };
    std::fs::write(&make.out, page).with_context(|| format!("writing {}", make.out.display()))?;
    println!("{}", make.out.display());
    Ok(())
}

fn read(file: &Path) -> anyhow::Result<Certificate> {
    let bytes = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    Certificate::parse(&bytes).with_context(|| format!("{}", file.display()))
}
