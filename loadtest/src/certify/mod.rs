//! `certify`: tests whether a cell delivers the capacity that its blueprint declares, before the cell accepts tenants.
//!
//! The test consists of phases, such as steady load or the loss of an AZ. Each produces stats and a trace, which is a
//! detailed record of its measurements and events. The stats are evaluated against criteria and go into the signed
//! certificate. The trace is the source of the HTML report.
//!
//! The blueprint contains the objectives. The certificate contains the measured stats, whether or not they meet the
//! objectives.

mod capacity;
mod cell_under_test;
mod criteria;
mod disk_loss;
mod disk_repair;
mod erasure_coded_reads;
mod faults;
mod isolation;
mod large_objects;
mod load_phases;
mod options;
mod real_object_fill;
mod reference;
mod run;
mod signing_key;
mod trace;
mod workloads;

pub use cell_under_test::{CellUnderTest, Node};
pub use disk_repair::DiskRepairStats;
pub use large_objects::{LargeObjects, SLOW_DOWN_ERROR};
pub use options::{CertifyArgs, InjectedDefect};
pub use run::prepare_declared_load;
pub use signing_key::{read_or_create_signing_key, read_public_key};
pub use trace::{CertificationTrace, PhaseTrace, RampStep, TraceEvent, TraceTick};

use crate::{clock, html, load::ProgressDisplay, machine};
use anyhow::Context as _;
use bulkhead_api::certificate::{
    CERTIFICATE_VERSION, Certificate, CertificateStatement, MachineInfo, PhaseMeasurements, VerifyError,
};
use bulkhead_model::{
    Timestamp,
    certification::{CertificationProfile, Phase},
};
use run::CertificationRun;
use std::{path::Path, time::Duration};

/// The seed for the arrival times, keys and kinds of requests. It is fixed, so that every cell gets the same load.
const SEED: u64 = 1;

/// Certifies a cell, and writes its certificate, report and trace.
///
/// # Errors
/// Fails if the cell misses a criterion or could not be tested. In the first case the files are still written.
pub async fn run(args: &CertifyArgs) -> anyhow::Result<()> {
    let test_environment = args.open_test_environment().await?;
    let tested_cell = &test_environment.tested_cell;
    anyhow::ensure!(
        tested_cell.blueprint.is_certifiable(),
        "blueprint {} cannot be certified: it declares no rates in [capacity] or no objectives in [slo]",
        tested_cell.blueprint.name
    );

    let signing_key = read_or_create_signing_key(&args.signing_key_path())?;
    let issued_at = Timestamp(clock::unix_millis());
    let schedule = tested_cell.blueprint.certification.phase_schedule(args.profile());
    let total_ms: u64 = Phase::ALL.into_iter().map(|phase| schedule.duration_ms(phase)).sum();
    let repair_timeout =
        if args.profile() == CertificationProfile::Full { disk_repair::REPAIR_TIMEOUT } else { Duration::ZERO };
    let coding_timeout =
        tested_cell.blueprint.erasure_config().map_or(Duration::ZERO, |_| large_objects::CODING_TIMEOUT);

    // The time limit for filling the cell with objects counts three times, because the objects are written, listed and
    // finally deleted.
    tested_cell
        .allow_faults(
            Duration::from_millis(total_ms * 2) + args.fill_time_limit() * 3 + repair_timeout + coding_timeout,
        )
        .await?;

    let test_result = tokio::select! {
        test_result = run_phases(args, tested_cell) => test_result,
        _ = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
    };

    let cleanup_result = tested_cell.clean_up().await.context("the cell could not be cleaned up");
    let phases = match (test_result, cleanup_result) {
        (Ok(phases), Ok(())) => phases,
        (Err(error), Ok(())) | (Ok(_), Err(error)) => return Err(error.context(test_environment.log_tails())),
        (Err(error), Err(cleanup_error)) => {
            return Err(error.context(format!("{cleanup_error:#}\n{}", test_environment.log_tails())));
        }
    };

    let certificate = build_statement(args.profile(), tested_cell, issued_at, &phases).sign(&signing_key);
    let trace = CertificationTrace { certificate, phases };
    write_results(&args.out, &trace)?;
    println!("{}", format_summary(&trace, &args.out));
    match trace.certificate.statement.check_criteria() {
        Ok(()) => Ok(()),
        Err(rejection) => anyhow::bail!("cell {} is not certified: {rejection}", tested_cell.cell),
    }
}

async fn run_phases(args: &CertifyArgs, tested_cell: &CellUnderTest) -> anyhow::Result<Vec<PhaseTrace>> {
    let progress_display = ProgressDisplay::with_mode(args.progress);
    args.inject_defect(tested_cell).await?;
    progress_display.print_line(&format!(
        "cell {} of blueprint {}, profile {}",
        tested_cell.cell,
        tested_cell.blueprint.name,
        args.profile()
    ));

    let mut run = CertificationRun::prepare(tested_cell, args.profile(), progress_display, SEED).await?;
    run.fill_time_limit = args.fill_time_limit();
    run.run_phases().await?;

    let mut phases = run.phase_traces;
    args.compare_with_reference(tested_cell, &mut phases).await?;
    Ok(phases)
}

fn build_statement(
    profile: CertificationProfile,
    tested_cell: &CellUnderTest,
    issued_at: Timestamp,
    phases: &[PhaseTrace],
) -> CertificateStatement {
    let days = tested_cell.blueprint.certification.valid_days;
    let stats = phases.iter().map(|trace| PhaseMeasurements {
        phase: trace.phase,
        start_offset_ms: trace.started_ms,
        duration_ms: trace.duration_ms,
        measurements: trace.stats.clone(),
    });

    CertificateStatement {
        version: CERTIFICATE_VERSION,
        blueprint: tested_cell.blueprint.name.clone(),
        blueprint_hash: tested_cell.blueprint.hash(),
        build: tested_cell.build.clone(),
        cell: tested_cell.cell.clone(),
        machine: MachineInfo {
            cpus: machine::core_count() as u64,
            cpu_model: machine::cpu_model().unwrap_or_else(|| "unknown".into()),
            memory_bytes: machine::memory_bytes().unwrap_or(0),
            kernel: machine::kernel_release().unwrap_or_else(|| "unknown".into()),
            shared_with_load_test: tested_cell.is_local(),
        },
        profile,
        issued_at,
        expires_at: issued_at.plus(Duration::from_secs(days * 24 * 60 * 60)),
        phases: stats.collect(),
        criteria: phases.iter().flat_map(|trace| trace.criteria.clone()).collect(),
    }
}

/// Writes certificate, report and trace to one directory.
fn write_results(directory: &Path, trace: &CertificationTrace) -> anyhow::Result<()> {
    std::fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
    for (name, text) in [
        ("certificate.json", trace.certificate.to_json()),
        ("report.html", html::render_certification_report(trace)),
        ("trace.json", serde_json::to_string(trace)?),
    ] {
        let file = directory.join(name);
        std::fs::write(&file, text).with_context(|| format!("writing {}", file.display()))?;
    }

    Ok(())
}

fn format_summary(trace: &CertificationTrace, directory: &Path) -> String {
    let Certificate { statement, signature } = &trace.certificate;
    let failed_count = statement.criteria.iter().filter(|criterion| !criterion.passed).count();
    let seconds: u64 = trace.phases.iter().map(|phase| phase.started_ms + phase.duration_ms).max().unwrap_or(0) / 1_000;
    let outcome = match statement.check_criteria() {
        Ok(()) => "certified".to_owned(),
        Err(VerifyError::MissingPhase { phase }) => format!("not certified: phase {phase} was not run"),
        Err(_) => format!("not certified: {failed_count} criteria of {} are not met", statement.criteria.len()),
    };

    format!(
        "cell {} is {outcome} ({} criteria, {seconds} s); signed with key {}; see {}/report.html",
        statement.cell,
        statement.criteria.len(),
        signature.key,
        directory.display()
    )
}
