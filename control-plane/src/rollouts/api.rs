//! `/v1/rollout`: starts, reports and controls rollouts.

use super::{
    command::RolloutCommand,
    plan::{list_processes, plan_trial_cell},
    rules, standalone,
};
use crate::{
    context::Context,
    directory::{
        format, read,
        record::{
            Cell, CertificateStatus,
            rollout::{BuildProofs, BuildRollout, RolloutState, Wave},
        },
    },
    http::{
        error::{ApiResult, HttpError},
        extract::JsonBody,
        routes::Routes,
    },
    limits::{
        BAKE_SECONDS_MAX, POLL_INTERVAL, RECORD_BYTES_MAX,
        hosts::FIRST_HOST_REPORT_TIMEOUT,
        rollouts::{INITIAL_RECORD_SIZE_PERCENT_MAX, RECORD_BYTES_PER_UPDATED_PROCESS, WAVE_REQUESTS_MAX},
    },
    provision::{
        hosts::rules::standalone_rollout_reason,
        restart_safety::is_in_service,
        rollout_provisioner::{Process, ProcessGroup, TrialCell},
    },
};
use axum::{Json, extract::State};
use bulkhead_api::endpoints::rollouts::{self as endpoints, RolloutStatus, ServerUpgradeStatus, StartRollout};
use bulkhead_hosting::{
    builds::{self, BuildInfo, FormatRange},
    host_dir::HostDir,
};
use bulkhead_model::CellId;
use bulkhead_service::server_upgrade::{self, ServerUpgrade};
use futures::future::join_all;
use http::StatusCode;
use std::collections::{BTreeMap, BTreeSet};
use tokio_util::io::ReaderStream;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::STATUS, status)
        .add(endpoints::START, start)
        .add(endpoints::PAUSE, |cx| propose_command(cx, RolloutCommand::PauseRollout))
        .add(endpoints::RESUME, |cx| propose_command(cx, RolloutCommand::ResumeRollout))
        .add(endpoints::ROLL_BACK, roll_back)
        .add(endpoints::FINISH, finish)
}

/// Streams the executable of a build to a machine that downloads it.
pub async fn download_program(cx: &Context, build: &str) -> Result<axum::body::Body, HttpError> {
    let dir = builds::dir(&HostDir { dir: cx.provisioner.rollout_provisioner.builds_parent_dir() }, build)
        .map_err(HttpError::bad_request)?;
    let program = tokio::fs::File::open(dir.join("bulkhead")).await;
    let program = program.map_err(|reason| {
        HttpError::not_found(format!("build {build} not found on control-plane-{}: {reason}", cx.node_id))
    })?;
    Ok(axum::body::Body::from_stream(ReaderStream::with_capacity(program, 256 << 10)))
}

fn running_builds(processes: &[Process]) -> impl Iterator<Item = (&Process, &String)> {
    processes.iter().filter_map(|process| Some((process, &process.running.as_ref()?.build)))
}

async fn status(State(cx): State<Context>) -> ApiResult<RolloutStatus> {
    let provisioner = &*cx.provisioner.rollout_provisioner;
    let view = cx.directory.linearizable_view().await?;
    let cells = read::cells(&view)?;
    let proofs = read::proven_builds(&view)?;
    let processes = list_processes(provisioner, &cells, "")?;
    let mut builds = BTreeMap::<String, Vec<String>>::new();
    running_builds(&processes)
        .for_each(|(process, build)| builds.entry(build.clone()).or_default().push(process.name.clone()));

    let mut builds_by_cell = BTreeMap::<&CellId, Vec<&String>>::new();
    for (process, build) in running_builds(&processes) {
        if let ProcessGroup::Cell(cell) = &process.group {
            builds_by_cell.entry(cell).or_default().push(build);
        }
    }

    let is_unproven = |(id, cell): &&(CellId, Cell)| {
        let CertificateStatus::Certified(certificate_summary) = &cell.certificate else { return false };
        let mut cell_builds = builds_by_cell.get(id).into_iter().flatten();
        cell_builds
            .any(|build| **build != certificate_summary.build && proofs.find(build, &cell.blueprint_hash).is_none())
    };

    let unproven = cells.iter().filter(is_unproven).map(|(id, _)| id.clone()).collect();
    Ok(Json(RolloutStatus {
        rollout: read::last_rollout(&view)?,
        processes_by_build: builds,
        proven_builds: proofs.0,
        unproven_cells: unproven,
        builds_parent_dir: provisioner.builds_parent_dir(),
        can_share_hosts: cx.provisioner.host_provisioner().is_some(),
        server_upgrade: server_upgrade::current()
            .map(|upgrade| ServerUpgradeStatus { is_finished: upgrade.is_finished(), description: upgrade.describe() }),
    }))
}

async fn finish(State(cx): State<Context>) -> ApiResult<RolloutStatus> {
    let Some(upgrade) = server_upgrade::current() else {
        return propose_command(State(cx), RolloutCommand::FinishRollout).await;
    };
    standalone::finish_upgrade(&cx, upgrade).await?;
    status(State(cx)).await
}

async fn roll_back(State(cx): State<Context>) -> ApiResult<RolloutStatus> {
    match server_upgrade::current().map(ServerUpgrade::is_finished) {
        Some(true) => Err(HttpError::conflict("the server's upgrade is finished, so it cannot be undone")),
        Some(false) => Err(HttpError::conflict("to undo the upgrade, stop the server and start the previous program")),
        None => propose_command(State(cx), RolloutCommand::RollBackRollout).await,
    }
}

async fn propose_command(State(cx): State<Context>, command: RolloutCommand) -> ApiResult<RolloutStatus> {
    cx.propose_and_wake(command).await?;
    status(State(cx)).await
}

async fn start(
    State(cx): State<Context>,
    JsonBody(StartRollout { build_info, criteria, certify_in_new_cell }): JsonBody<StartRollout>,
) -> Result<(StatusCode, Json<RolloutStatus>), HttpError> {
    builds::check_name(&build_info.build).map_err(HttpError::bad_request)?;
    if criteria.bake_seconds > BAKE_SECONDS_MAX || !(1..=WAVE_REQUESTS_MAX).contains(&criteria.requests_min) {
        return Err(HttpError::bad_request(format!(
            "a wave must last at most {BAKE_SECONDS_MAX} seconds and require 1 to {WAVE_REQUESTS_MAX} requests; got {} \
             and {}",
            criteria.bake_seconds, criteria.requests_min
        )));
    }

    cx.require_directory_not_on_hold().await?;
    let standalone_server = read::hosts::standalone_server(&cx.directory.linearizable_view().await?)?;
    if let Some((name, _)) = standalone_server {
        return Err(HttpError::conflict(standalone_rollout_reason(&name)));
    }

    let view = cx.directory.linearizable_view().await?;
    let cells = read::cells(&view)?;
    let proofs = read::proven_builds(&view)?;
    let last_rollout = read::last_rollout(&view)?;

    // A temporary cell gets no wave of its own, because it may be removed at any time.
    let mut permanent_cells = Vec::new();
    for (id, cell) in &cells {
        if !read::placement::cell_purpose(&view, id)?.is_some_and(|purpose| purpose.is_temporary()) {
            permanent_cells.push((id.clone(), cell.clone()));
        }
    }
    drop(view);

    let processes = wait_for_build(&cx, &cells, &build_info.build).await?;
    let has_new_data_format = has_new_data_format(&cx, &build_info, &cells).await?;
    let mut certification_cell_names = (last_rollout.map_or(0, |last_rollout| last_rollout.version) + 1..)
        .map(|number| format!("trial-{number}").parse());
    let waves = rules::plan_waves(&permanent_cells, |cell| {
        let is_certified = proofs.is_certified(&build_info.build, &cell.blueprint_hash);
        let is_free = |name: &CellId| cells.iter().all(|(id, _)| id != name);
        certification_cell_names
            .by_ref()
            .take(cells.len() + 1)
            .flatten()
            .find(is_free)
            .filter(|_| certify_in_new_cell && !is_certified)
    });
    let waves = check_trial_cells(&cx, waves, &cells, &proofs, &build_info.build)?;

    let rollout = BuildRollout {
        criteria,
        has_new_data_format,
        state: RolloutState::Running,
        waves,
        initial_builds: running_builds(&processes)
            .map(|(process, build)| (process.name.clone(), build.clone()))
            .collect(),
        previous_build: most_common_build(&processes).unwrap_or_else(|| build_info.build.clone()),
        updated_processes: Vec::new(),
        restart: None,
        recent_restart_seconds: Vec::new(),
        progress: "started".into(),
        operation: 0,
        version: 0,
        build: build_info.build,
    };

    check_record_size(&rollout, &processes)?;
    Ok((StatusCode::ACCEPTED, propose_command(State(cx), RolloutCommand::StartRollout(Box::new(rollout))).await?))
}

/// Rejects a rollout that has no room for a trial cell. Returns the waves without those that would certify the build
/// for the same small blueprint again.
fn check_trial_cells(
    cx: &Context,
    waves: Vec<Wave>,
    cells: &[(CellId, Cell)],
    proofs: &BuildProofs,
    build: &str,
) -> Result<Vec<Wave>, HttpError> {
    let mut small_blueprints = BTreeSet::new();
    let mut needed_waves = Vec::new();
    for wave in waves {
        if let Wave::NewCell { cell, template_cell } = &wave
            && let Some(template) = cells.iter().find(|(id, _)| id == template_cell)
        {
            match plan_trial_cell(&cx.provisioner, cell, template)? {
                TrialCell::FullSize => {}
                TrialCell::Small(blueprint) => {
                    if proofs.is_certified(build, &blueprint.hash()) || !small_blueprints.insert(blueprint.hash()) {
                        continue;
                    }
                }
                TrialCell::NoRoom(reason) => {
                    return Err(HttpError::conflict(format!(
                        "the hosts have no room for a trial cell; use --no-new-cell to upgrade without one. Nothing \
                         was changed: {reason}"
                    )));
                }
            }
        }
        needed_waves.push(wave);
    }

    Ok(needed_waves)
}

/// Rejects a rollout whose record would outgrow a Raft entry before every process is upgraded.
fn check_record_size(rollout: &BuildRollout, processes: &[Process]) -> Result<(), HttpError> {
    let max_bytes = RECORD_BYTES_MAX * INITIAL_RECORD_SIZE_PERCENT_MAX / 100;
    let count = processes.len();
    let growth_bytes: usize =
        processes.iter().map(|process| process.name.len() + RECORD_BYTES_PER_UPDATED_PROCESS).sum();
    let needed_bytes = format::encode(rollout).len() + growth_bytes;

    if needed_bytes > max_bytes {
        let supported_count = count * max_bytes / needed_bytes;
        return Err(HttpError::unprocessable(format!(
            "a rollout supports about {supported_count} processes, but the fleet has {count}"
        )));
    }

    Ok(())
}

/// Waits until a machine of the control plane has reported that it has the build, and returns all processes.
async fn wait_for_build(cx: &Context, cells: &[(CellId, Cell)], build: &str) -> Result<Vec<Process>, HttpError> {
    let provisioner = &*cx.provisioner.rollout_provisioner;
    let deadline = cx.env.clock.now() + FIRST_HOST_REPORT_TIMEOUT;
    loop {
        let has_waited_for_reports = provisioner.has_waited_for_first_reports();
        let fleet_processes = list_processes(provisioner, cells, build)?;
        if has_waited_for_reports
            && fleet_processes
                .iter()
                .any(|process| process.group == ProcessGroup::ControlPlane && process.has_rollout_build)
        {
            return Ok(fleet_processes);
        }

        if has_waited_for_reports && cx.env.clock.now() >= deadline {
            let reason = "is not installed; run `bulkhead rollout start --build PATH` on a control plane machine";
            return Err(HttpError::not_found(format!("build {build} {reason}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the build that the largest number of processes run.
fn most_common_build(processes: &[Process]) -> Option<String> {
    let mut counts = BTreeMap::<&String, usize>::new();
    running_builds(processes).for_each(|(_, build)| *counts.entry(build).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(build, _)| build.clone())
}

/// Returns whether the build has a newer data format than the directory or some cell currently writes.
///
/// # Errors
/// Fails if the build cannot read the format that the directory or a cell writes, or if a cell does not respond.
async fn has_new_data_format(
    cx: &Context,
    build_info: &BuildInfo,
    cells: &[(CellId, Cell)],
) -> Result<bool, HttpError> {
    let check = |component: &str, readable_formats: FormatRange, written_format: u8| {
        readable_formats
            .supports_newer_format_than(written_format)
            .map_err(|reason| HttpError::unprocessable(format!("{component} {reason}")))
    };
    let mut is_newer =
        check("the control plane", build_info.directory_formats, cx.directory.raft_replica().format_version())?;
    let cells: Vec<_> = cells.iter().filter(|(_, cell)| is_in_service(cell)).collect();
    let formats = join_all(cells.iter().map(|(id, cell)| cx.cell_admin.index_format(id, &cell.nodes))).await;

    for ((id, _), format) in cells.iter().zip(formats) {
        let format = format.map_err(|error| {
            let reason = "so it is not known whether the build can read its data; start its nodes, or write it off";
            HttpError::unprocessable(format!("cell {id} is unreachable ({error}), {reason}"))
        })?;
        is_newer |= check(&format!("cell {id}"), build_info.index_formats, format)?;
    }

    Ok(is_newer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        directory::{
            command::{Command, RecoveryStep},
            record::rollout::UpdatedProcess,
        },
        limits::IMPORT_BYTES_PER_COMMAND,
        recovery::snapshot::{self, DirectorySnapshot},
        testing::ControlPlaneFixture,
    };
    use bulkhead_hosting::process_record::ProcessInstance;
    use bulkhead_model::{FleetId, NodeId, Timestamp};

    fn rollout_with_processes(count: usize) -> (BuildRollout, Vec<Process>) {
        let admin = ([127, 0, 0, 1], 0).into();
        let process =
            |n| Process::without_report(format!("router-{n:013}"), ProcessGroup::Routers, NodeId(1), admin, None);
        let fleet_processes: Vec<_> = (0..count).map(process).collect();
        let initial_builds =
            fleet_processes.iter().map(|process| (process.name.clone(), "0.1.0+078f2ff431dd".into())).collect();
        (BuildRollout { initial_builds, ..rules::tests::sample_rollout(Vec::new()) }, fleet_processes)
    }

    #[test]
    fn rollout_is_rejected_if_its_record_would_become_too_large() {
        for (count, expected) in [(28_000, true), (29_000, false)] {
            let (rollout, fleet_processes) = rollout_with_processes(count);
            assert_eq!(check_record_size(&rollout, &fleet_processes).is_ok(), expected);
        }
    }

    #[tokio::test]
    async fn largest_rollout_is_stored_and_recovered_from_a_snapshot() {
        let original = ControlPlaneFixture::start().await;
        let recovered = ControlPlaneFixture::start().await;
        let fleet = FleetId(1);
        let stored = |fixture: &ControlPlaneFixture| {
            read::last_rollout(&fixture.cx.directory.local_view()).expect("readable").expect("started")
        };
        let (rollout, fleet_processes) = rollout_with_processes(28_000);
        original.propose(Command::Recover(RecoveryStep::InitialiseFleet { fleet })).await;
        original.propose(RolloutCommand::StartRollout(Box::new(rollout))).await;

        let instance = Some(ProcessInstance { pid: 1 << 22, start_ticks: 1 << 35, boot_id: "b".repeat(36) });
        let updated_processes = fleet_processes
            .into_iter()
            .map(|process| UpdatedProcess { process: process.name, instance: instance.clone() })
            .collect();

        let next = Box::new(BuildRollout { updated_processes, ..stored(&original) });
        original.propose(RolloutCommand::UpdateRollout { next, step_description: None }).await;

        let file = original.temp_dir.path().join("snapshot");
        let mut bytes = Vec::new();
        snapshot::write(&original.cx.directory.local_view(), "1", Timestamp(0), &mut bytes).expect("written");
        std::fs::write(&file, bytes).expect("writable");

        let opened_snapshot = DirectorySnapshot::open(&file).expect("valid");
        recovered
            .propose(Command::Recover(RecoveryStep::StartRecovery {
                fleet,
                snapshot_hash: Some(opened_snapshot.digest.clone()),
            }))
            .await;

        for rows in opened_snapshot.batches(IMPORT_BYTES_PER_COMMAND).expect("readable") {
            recovered.propose(Command::Recover(RecoveryStep::ImportSnapshotRows { rows: rows.expect("valid") })).await;
        }
        assert_eq!(stored(&recovered).updated_processes.len(), 28_000);
    }

    #[tokio::test]
    async fn cell_that_fails_to_report_its_format_prevents_a_rollout() {
        let fixture = ControlPlaneFixture::start().await;
        let cells = [("c1".parse().expect("a valid name"), fixture.cell_record("c1"))];
        let build_info = builds::current_info(u8::MAX, crate::directory::format::NEWEST);
        assert!(has_new_data_format(&fixture.cx, &build_info, &cells).await.is_err());
    }
}
