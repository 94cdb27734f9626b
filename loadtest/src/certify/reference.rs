//! Compares a cell with a reference that has the same blueprint. The reference is either an earlier certificate or
//! another running cell.
//!
//! If the reference cell still exists, it is more accurate to measure the two cells alternately (tested, reference,
//! reference, tested). Two certificates come from different times, and the state of the machine may have changed in
//! between.

use super::{PhaseTrace, cell_under_test::CellUnderTest};
use crate::{
    certificates::read_certificate,
    compare::{self, BenchmarkCase, ComparedService, Operation, WindowOptions},
    resource_meter::ResourceMeter,
};
use anyhow::Context as _;
use bulkhead_api::certificate::{TOLERANCE_METRICS, Threshold};
use bulkhead_model::certification::{CertificationProfile, Phase};
use std::{path::Path, time::Duration};

/// The loads that are measured on both cells, each with the prefix of its stats. They use small objects, and enough
/// clients to saturate a cell.
const CASES: [(BenchmarkCase, &str); 2] = [
    (BenchmarkCase::new(Operation::Put, 4 << 10, 16), "reference_put"),
    (BenchmarkCase::new(Operation::Get, 4 << 10, 16), "reference_get"),
];

/// Adds criteria that compare each measurement in [`TOLERANCE_METRICS`] with the reference certificate.
///
/// # Errors
/// Fails if the file is not a certificate, or belongs to another blueprint.
pub fn compare_with_certificate(
    file: &Path,
    tested_cell: &CellUnderTest,
    phases: &mut [PhaseTrace],
) -> anyhow::Result<()> {
    let reference = read_certificate(file)?.statement;
    let hash = tested_cell.blueprint.hash();
    anyhow::ensure!(reference.blueprint_hash == hash, "the reference has blueprint {}", reference.blueprint_hash);

    let tolerance_percent = tested_cell.blueprint.certification.tolerance_percent;
    for (phase, stat_name) in TOLERANCE_METRICS {
        let Some(reference_value) = reference.measurement(phase, stat_name) else { continue };
        let Some(trace) = phases.iter_mut().find(|trace| trace.phase == phase) else { continue };
        let name = format!("{stat_name} beside the reference");
        let measured = trace.stats.get(stat_name).copied().unwrap_or(0);
        let tolerance = reference_value * tolerance_percent / 100;
        trace.add_criterion(&name, measured, Threshold::AtLeast(reference_value.saturating_sub(tolerance)));
        trace.add_criterion(&name, measured, Threshold::AtMost(reference_value.saturating_add(tolerance)));
    }

    Ok(())
}

/// Measures both cells alternately. Their rates must not differ by more than the blueprint's tolerance.
///
/// # Errors
/// Fails if the other cell is not empty, has a different blueprint, or cannot be measured.
pub async fn compare_with_cell(
    tested_cell: &CellUnderTest,
    reference_cell: &CellUnderTest,
    profile: CertificationProfile,
    phases: &mut [PhaseTrace],
) -> anyhow::Result<()> {
    anyhow::ensure!(
        tested_cell.blueprint.hash() == reference_cell.blueprint.hash(),
        "cell {} has another blueprint, {}",
        reference_cell.cell,
        reference_cell.blueprint.hash()
    );

    reference_cell.allow_faults(Duration::from_secs(300)).await?;
    let result = measure_both(tested_cell, reference_cell, profile, phases).await;
    reference_cell.clean_up().await?;
    result
}

async fn measure_both(
    tested_cell: &CellUnderTest,
    reference_cell: &CellUnderTest,
    profile: CertificationProfile,
    phases: &mut [PhaseTrace],
) -> anyhow::Result<()> {
    let seconds = if profile == CertificationProfile::Quick { 0.5 } else { 4.0 };
    let window_options = WindowOptions {
        duration: Duration::from_secs_f64(seconds),
        rounds: 2,
        pause: Duration::from_millis(100),
        deletes_per_window: None,
    };

    let compared_service = async |cell: &CellUnderTest| {
        let account = cell.create_account("compared").await?.to_load_account();
        let meter = ResourceMeter::for_pids(Vec::new(), None);
        anyhow::Ok(ComparedService { name: cell.cell.to_string(), account, meter })
    };

    let tested_service = compared_service(tested_cell).await?;
    let reference_service = compared_service(reference_cell).await?;
    let tolerance_percent = tested_cell.blueprint.certification.tolerance_percent;
    for (case, stat_prefix) in CASES {
        let comparison = compare::compare(case, [&tested_service, &reference_service], window_options).await?;
        let ratio = comparison.ratio.with_context(|| format!("{case}: one measurement served no request"))?;
        let permille = |value: f64| (value * 1_000.0).clamp(0.0, 1e9) as u64;
        let Some(trace) = phases.iter_mut().find(|trace| trace.phase == Phase::Ramp) else { continue };
        let stats =
            [("ratio", ratio.ratio), ("ratio_low", ratio.low), ("ratio_high", ratio.high), ("drift", ratio.drift)];
        for (label, value) in stats {
            trace.stats.insert(format!("{stat_prefix}_{label}_permille"), permille(value));
        }

        let criterion_name = format!("{stat_prefix}_ratio_permille");
        let measured = permille(ratio.ratio);
        trace.add_criterion(&criterion_name, measured, Threshold::AtLeast(1_000 - tolerance_percent * 10));
        trace.add_criterion(&criterion_name, measured, Threshold::AtMost(1_000 + tolerance_percent * 10));
    }

    Ok(())
}
