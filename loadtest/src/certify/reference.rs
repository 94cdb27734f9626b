//! Compares a cell with a reference of the same blueprint: with the figures of a certificate, or with another cell, measured in turns.
//!
//! Measuring two cells in turns (A B B A) is more exact, if the reference cell still exists: two certificates come from different times, and
//! the state of the machine may have changed in between.

use super::{PhaseTrace, subject::CellUnderTest};
use crate::compare::{self, Case, Side, Windows};
use anyhow::Context as _;
use bulkhead_api::certificate::{BANDED, Certificate, Threshold};
use bulkhead_model::certification::{Phase, Profile};
use std::{path::Path, time::Duration};

/// The loads that are measured in turns: small objects, with enough clients to saturate a cell.
const CASES: [(Case, &str); 2] = [
    (Case::Put { bytes: 4 << 10, clients: 16 }, "reference_put"),
    (Case::Get { bytes: 4 << 10, clients: 16 }, "reference_get"),
];

/// Adds criteria that compare each figure of [`BANDED`] with the reference certificate.
///
/// # Errors
/// When the file is not a certificate, or belongs to another blueprint.
pub fn certificate(file: &Path, subject: &CellUnderTest, phases: &mut [PhaseTrace]) -> anyhow::Result<()> {
    let bytes = std::fs::read(file).with_context(|| format!("reading {}", file.display()))?;
    let reference = Certificate::parse(&bytes).with_context(|| format!("{}", file.display()))?.statement;
    let hash = subject.blueprint.hash();
    anyhow::ensure!(reference.blueprint_hash == hash, "the reference has blueprint {}", reference.blueprint_hash);
    let band = subject.blueprint.certification.band_percent;
    for (phase, figure) in BANDED {
        let Some(of) = reference.figure(phase, figure) else { continue };
        within(phases, phase, &format!("{figure} beside the reference"), figure, of, band);
    }
    Ok(())
}

fn within(phases: &mut [PhaseTrace], phase: Phase, what: &str, figure: &str, of: u64, band: u64) {
    let Some(trace) = phases.iter_mut().find(|trace| trace.phase == phase) else { return };
    let found = trace.figures.get(figure).copied().unwrap_or(0);
    let by = of * band / 100;
    trace.require(what, found, Threshold::AtLeast(of.saturating_sub(by)));
    trace.require(what, found, Threshold::AtMost(of.saturating_add(by)));
}

/// Measures both cells in turns. The ratio of their rates must be within the blueprint's band.
///
/// # Errors
/// When the other cell is not empty, has another blueprint, or cannot be measured.
pub async fn cell(
    subject: &CellUnderTest,
    other: &CellUnderTest,
    profile: Profile,
    phases: &mut [PhaseTrace],
) -> anyhow::Result<()> {
    anyhow::ensure!(
        subject.blueprint.hash() == other.blueprint.hash(),
        "cell {} has another blueprint, {}",
        other.cell,
        other.blueprint.hash()
    );
    other.mark(Duration::from_secs(300)).await?;
    let measured = both(subject, other, profile, phases).await;
    other.clean().await?;
    measured
}

async fn both(
    subject: &CellUnderTest,
    other: &CellUnderTest,
    profile: Profile,
    phases: &mut [PhaseTrace],
) -> anyhow::Result<()> {
    let seconds = if profile == Profile::Quick { 0.5 } else { 4.0 };
    let windows = Windows {
        lasts: Duration::from_secs_f64(seconds),
        rounds: 2,
        pause: Duration::from_millis(100),
        delete_keys: 0,
    };
    let [a, b] = [subject.account("compared").await?, other.account("compared").await?];
    let side = |of: &CellUnderTest, made: &super::subject::Made| Side {
        name: of.cell.to_string(),
        target: made.target.clone(),
        bucket: made.bucket.clone(),
        pids: Vec::new(),
        data: None,
    };
    let a = side(subject, &a);
    let b = side(other, &b);
    let band = subject.blueprint.certification.band_percent;
    for (case, name) in CASES {
        let compared = compare::compare(case, [&a, &b], windows).await?;
        let ratio = compared.ratio.with_context(|| format!("{case}: one measurement served no request"))?;
        let permille = |value: f64| (value * 1_000.0).clamp(0.0, 1e9) as u64;
        let Some(trace) = phases.iter_mut().find(|trace| trace.phase == Phase::Ramp) else { continue };
        let figures =
            [("ratio", ratio.ratio), ("ratio_low", ratio.low), ("ratio_high", ratio.high), ("drift", ratio.drift)];
        for (what, value) in figures {
            trace.figures.insert(format!("{name}_{what}_permille"), permille(value));
        }
        let what = format!("{name}_ratio_permille");
        let found = permille(ratio.ratio);
        trace.require(&what, found, Threshold::AtLeast(1_000 - band * 10));
        trace.require(&what, found, Threshold::AtMost(1_000 + band * 10));
    }
    Ok(())
}
