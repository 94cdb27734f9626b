//! `/v1/rollout`: starts, reports and controls rollouts.

use super::{
    command::RolloutCommand,
    endpoints::{self, RolloutStatus, StartRollout},
    plan::processes,
    rules,
};
use crate::{
    context::Context,
    directory::{
        format, read,
        record::{
            Cell, Vouched,
            rollout::{BuildRollout, RolloutState},
        },
    },
    http::{
        error::{Failure, Reply},
        extract::Body,
        routes::Routes,
    },
    limits::{
        BAKE_SECONDS_MAX, CELL_CALL_DEADLINE, POLL_PAUSE, RECORD_BYTES_MAX, RECORD_BYTES_MAX_V11,
        hosts::LISTENED_AFTER,
        rollouts::{REACHED_BYTES, RECORD_PERCENT_MAX, WAVE_REQUESTS_MAX},
    },
    provision::programs::{Group, Process},
};
use axum::{Json, extract::State};
use bulkhead_hosting::{
    builds::{self, About, Formats},
    home::Home,
};
use bulkhead_model::CellId;
use futures::future::join_all;
use http::StatusCode;
use std::collections::BTreeMap;
use tokio_util::io::ReaderStream;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::STATUS, status)
        .add(endpoints::START, start)
        .add(endpoints::PAUSE, |cx| change(cx, RolloutCommand::PauseRollout))
        .add(endpoints::RESUME, |cx| change(cx, RolloutCommand::ResumeRollout))
        .add(endpoints::ROLL_BACK, |cx| change(cx, RolloutCommand::RollBackRollout))
        .add(endpoints::FINISH, |cx| change(cx, RolloutCommand::FinishRollout))
}

/// The program of a build, for machines that fetch it.
pub async fn program(cx: &Context, build: &str) -> Result<axum::body::Body, Failure> {
    let dir = builds::dir(&Home { dir: cx.provisioner.programs.home() }, build).map_err(Failure::invalid)?;
    let program = tokio::fs::File::open(dir.join("bulkhead")).await;
    let program = program
        .map_err(|why| Failure::not_found(format!("build {build} not found on control-plane-{}: {why}", cx.node)))?;
    Ok(axum::body::Body::from_stream(ReaderStream::with_capacity(program, 256 << 10)))
}

fn builds_of(processes: &[Process]) -> impl Iterator<Item = (&Process, &String)> {
    processes.iter().filter_map(|process| Some((process, &process.running.as_ref()?.build)))
}

async fn status(State(cx): State<Context>) -> Reply<RolloutStatus> {
    let programs = &*cx.provisioner.programs;
    let view = cx.directory.view().await?;
    let cells = read::cells(&view)?;
    let proofs = read::proofs(&view)?;
    let processes = processes(programs, &cells, "")?;
    let mut builds = BTreeMap::<String, Vec<String>>::new();
    builds_of(&processes)
        .for_each(|(process, build)| builds.entry(build.clone()).or_default().push(process.name.clone()));
    let mut of_cells = BTreeMap::<&CellId, Vec<&String>>::new();
    for (process, build) in builds_of(&processes) {
        if let Group::Cell(cell) = &process.group {
            of_cells.entry(cell).or_default().push(build);
        }
    }
    let is_unproven = |(id, cell): &&(CellId, Cell)| {
        let Vouched::By(certified) = &cell.vouched else { return false };
        let mut own = of_cells.get(id).into_iter().flatten();
        own.any(|build| **build != certified.build && proofs.find(build, &cell.blueprint_hash).is_none())
    };
    let unproven = cells.iter().filter(is_unproven).map(|(id, _)| id.clone()).collect();
    Ok(Json(RolloutStatus {
        rollout: read::rollout(&view)?,
        builds,
        proofs: proofs.0,
        unproven,
        home: programs.home(),
    }))
}

async fn change(State(cx): State<Context>, command: RolloutCommand) -> Reply<RolloutStatus> {
    cx.directory.propose(command).await?;
    cx.wake.notify_waiters();
    status(State(cx)).await
}

async fn start(
    State(cx): State<Context>,
    Body(StartRollout { about, pace, new_cell }): Body<StartRollout>,
) -> Result<(StatusCode, Json<RolloutStatus>), Failure> {
    builds::check_name(&about.build).map_err(Failure::invalid)?;
    if pace.bake_seconds > BAKE_SECONDS_MAX || !(1..=WAVE_REQUESTS_MAX).contains(&pace.requests) {
        return Err(Failure::invalid(format!(
            "a wave must last at most {BAKE_SECONDS_MAX} seconds and require 1 to {WAVE_REQUESTS_MAX} requests; got {} and {}",
            pace.bake_seconds, pace.requests
        )));
    }
    cx.relies_on_directory().await?;
    // A control plane that was just upgraded by hand takes a second to write the format of rollouts.
    let deadline = cx.env.clock.now() + CELL_CALL_DEADLINE;
    while cx.directory.replica().version() < format::V10 && cx.env.clock.now() < deadline {
        tokio::time::sleep(POLL_PAUSE).await;
    }
    let view = cx.directory.view().await?;
    let cells = read::cells(&view)?;
    let proofs = read::proofs(&view)?;
    let last = read::rollout(&view)?;
    drop(view);
    let processes = with_build(&cx, &cells, &about.build).await?;
    let has_new_format = has_new_format(&cx, &about, &cells).await?;
    let mut names = (last.map_or(0, |last| last.version) + 1..).map(|number| format!("trial-{number}").parse());
    let waves = rules::plan(&cells, |cell| {
        let is_certified =
            proofs.find(&about.build, &cell.blueprint_hash).is_some_and(|proof| proof.certificate.is_some());
        let is_free = |name: &CellId| cells.iter().all(|(id, _)| id != name);
        names.by_ref().take(cells.len() + 1).flatten().find(is_free).filter(|_| new_cell && !is_certified)
    });
    let rollout = BuildRollout {
        pace,
        has_new_format,
        state: RolloutState::Running,
        waves,
        before: builds_of(&processes).map(|(process, build)| (process.name.clone(), build.clone())).collect(),
        usual: usual(&processes).unwrap_or_else(|| about.build.clone()),
        reached: Vec::new(),
        restart: None,
        restart_seconds: Vec::new(),
        progress: "started".into(),
        operation: 0,
        version: 0,
        build: about.build,
    };
    check_size(&rollout, &processes, cx.directory.replica().version())?;
    Ok((StatusCode::ACCEPTED, change(State(cx), RolloutCommand::StartRollout(Box::new(rollout))).await?))
}

/// Refuses a rollout whose record would outgrow a Raft entry before every process is upgraded.
fn check_size(rollout: &BuildRollout, processes: &[Process], directory_format: u8) -> Result<(), Failure> {
    let max = if directory_format >= format::V12 { RECORD_BYTES_MAX } else { RECORD_BYTES_MAX_V11 };
    let max = max * RECORD_PERCENT_MAX / 100;
    let count = processes.len();
    let growth: usize = processes.iter().map(|process| process.name.len() + REACHED_BYTES).sum();
    let needed = format::encode(rollout).len() + growth;
    if needed > max {
        let supported = count * max / needed;
        return Err(Failure::refused(format!(
            "a rollout supports about {supported} processes, but the fleet has {count}"
        )));
    }
    Ok(())
}

/// All processes, once a machine of the control plane has reported that it has the build.
async fn with_build(cx: &Context, cells: &[(CellId, Cell)], build: &str) -> Result<Vec<Process>, Failure> {
    let programs = &*cx.provisioner.programs;
    let deadline = cx.env.clock.now() + LISTENED_AFTER;
    loop {
        let has_listened = programs.has_listened();
        let all = processes(programs, cells, build)?;
        if has_listened && all.iter().any(|process| process.group == Group::ControlPlane && process.has_build) {
            return Ok(all);
        }
        if has_listened && cx.env.clock.now() >= deadline {
            let why = "is not installed; run `bulkhead rollout start --build PATH` on a control plane machine";
            return Err(Failure::not_found(format!("build {build} {why}")));
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
}

/// The build of most processes.
fn usual(processes: &[Process]) -> Option<String> {
    let mut counts = BTreeMap::<&String, usize>::new();
    builds_of(processes).for_each(|(_, build)| *counts.entry(build).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(build, _)| build.clone())
}

/// Whether a build has a format that the directory or a cell does not write yet. Builds from before rollouts do not name theirs, which is older.
///
/// # Errors
/// When the build cannot read what one of them writes, or a cell does not answer.
async fn has_new_format(cx: &Context, about: &About, cells: &[(CellId, Cell)]) -> Result<bool, Failure> {
    let check = |whose: &str, reads: Formats, writes: u8| {
        reads.is_newer_than(writes).map_err(|why| Failure::refused(format!("{whose} {why}")))
    };
    let mut is_newer = check("the control plane", about.directory, cx.directory.replica().version())?;
    let cells: Vec<_> = cells.iter().filter(|(_, cell)| rules::takes_part(cell)).collect();
    let formats = join_all(cells.iter().map(|(id, cell)| cx.cells.index_format(id, &cell.nodes))).await;
    for ((id, _), format) in cells.iter().zip(formats) {
        let format = format.map_err(|error| {
            let why = "so it is not known whether the build can read its data; start its nodes, or write it off";
            Failure::refused(format!("cell {id} is unreachable ({error}), {why}"))
        })?;
        is_newer |= format.map_or(Ok(true), |format| check(&format!("cell {id}"), about.index, format))?;
    }
    Ok(is_newer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        directory::{
            command::{Command, RecoveryStep},
            record::rollout::Reached,
        },
        limits::IMPORT_BYTES,
        recovery::snapshot::{self, DirectorySnapshot},
        testing::World,
    };
    use bulkhead_hosting::run_file::Instance;
    use bulkhead_model::{FleetId, NodeId, Timestamp};

    fn fleet_of(count: usize) -> (BuildRollout, Vec<Process>) {
        let admin = ([127, 0, 0, 1], 0).into();
        let process = |n| Process::silent(format!("router-{n:013}"), Group::Routers, NodeId(1), admin, None);
        let all: Vec<_> = (0..count).map(process).collect();
        let before = all.iter().map(|process| (process.name.clone(), "0.1.0+078f2ff431dd".into())).collect();
        (BuildRollout { before, ..rules::tests::rollout(Vec::new()) }, all)
    }

    #[test]
    fn a_rollout_is_refused_if_its_record_would_become_too_large() {
        for (count, expected) in [(7_000, [true, true]), (28_000, [false, true]), (29_000, [false, false])] {
            let (rollout, all) = fleet_of(count);
            assert_eq!([format::V11, format::V12].map(|format| check_size(&rollout, &all, format).is_ok()), expected);
        }
    }

    #[tokio::test]
    async fn the_largest_rollout_is_stored_and_recovered_from_a_snapshot() {
        let old = World::start().await;
        let new = World::start().await;
        let fleet = FleetId(1);
        let stored =
            |world: &World| read::rollout(&world.cx.directory.local_view()).expect("readable").expect("started");
        let (rollout, all) = fleet_of(28_000);
        old.propose(Command::Recover(RecoveryStep::Found { fleet })).await;
        old.propose(RolloutCommand::StartRollout(Box::new(rollout))).await;
        let instance = Some(Instance { pid: 1 << 22, start_ticks: 1 << 35, boot: "b".repeat(36) });
        let reached = all.into_iter().map(|one| Reached { process: one.name, instance: instance.clone() }).collect();
        let next = Box::new(BuildRollout { reached, ..stored(&old) });
        old.propose(RolloutCommand::StepRollout { next, step: None }).await;

        let file = old.dir.path().join("snapshot");
        let mut bytes = Vec::new();
        snapshot::write(&old.cx.directory.local_view(), "1", Timestamp(0), &mut bytes).expect("written");
        std::fs::write(&file, bytes).expect("writable");
        let copy = DirectorySnapshot::open(&file).expect("valid");
        new.propose(Command::Recover(RecoveryStep::Begin { fleet, copy: Some(copy.digest.clone()) })).await;
        for rows in copy.batches(IMPORT_BYTES).expect("readable") {
            new.propose(Command::Recover(RecoveryStep::Import { rows: rows.expect("valid") })).await;
        }
        assert_eq!(stored(&new).reached.len(), 28_000);
    }

    #[tokio::test]
    async fn a_cell_that_fails_to_report_its_format_is_not_taken_for_an_old_one() {
        let world = World::start().await;
        let cells = [("c1".parse().expect("a label"), world.record("c1"))];
        let about = About::own(1, crate::directory::format::NEWEST);
        world.cell.lock().is_old = true;
        assert!(has_new_format(&world.cx, &about, &cells).await.is_ok_and(|is_newer| is_newer));
        world.cell.lock().is_old = false;
        assert!(has_new_format(&world.cx, &about, &cells).await.is_err());
    }
}
