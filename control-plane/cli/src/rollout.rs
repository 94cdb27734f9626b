//! `bulkhead rollout`: brings a build to the fleet, and takes it back.

use super::{
    CliError, Connection, Output,
    host::system,
    operation::Wait,
    output::{facts, table, time},
};
use crate::{
    endpoints::{operations, rollouts},
    limits::{WAVE_REQUESTS, WAVE_SECONDS},
};
use bulkhead_control_plane::{
    directory::record::rollout::{BuildRollout, Pace, RolloutState},
    limits::hosts::REPORT_INTERVAL,
    provision::{
        builds::{self, About},
        hosts::{error::at, home::Home},
    },
    rollouts::endpoints::{RolloutStatus, StartRollout},
};
use bulkhead_model::api::control_plane::OperationStep;
use bulkhead_service::env::Clock;
use clap::Subcommand;
use std::{
    fs::File,
    path::{Path, PathBuf},
    time::Duration,
};

/// Where the package puts its builds.
const PACKAGED: &str = "/usr/lib/bulkhead";

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Bring a build to a new cell, one node, the cells, the routers and the control plane, in this order. If it is worse, it is taken back by itself. Run it on a
    /// machine of the control plane.
    #[command(after_help = "Example: bulkhead rollout start --build target/release/bulkhead")]
    Start {
        /// The program `bulkhead`, its directory, or the name of a build that is installed here. Default: this program.
        #[arg(long, value_name = "PATH-OR-VERSION")]
        build: Option<PathBuf>,
        /// How long each wave is watched.
        #[arg(long, default_value_t = WAVE_SECONDS)]
        bake_seconds: u64,
        /// Writes, reads, listings and deletions that each wave must answer. What tenants do not send, the control plane does.
        #[arg(long, default_value_t = WAVE_REQUESTS)]
        requests: u64,
        /// Do not certify the build in a new cell first: for fleets without room for one. Its capacity is then not measured.
        #[arg(long)]
        no_new_cell: bool,
        /// Write new formats as soon as every process has the build, without `rollout finish`.
        #[arg(long)]
        finish: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Show the last rollout, what it waits for, which builds run, and which are proven.
    #[command(after_help = "Example: bulkhead rollout status")]
    Status {
        /// Seconds to wait for its end, printing each step.
        #[arg(long, default_value_t = 0)]
        wait: u64,
    },
    /// Restart no further process. A crash still takes the build back.
    #[command(after_help = "Example: bulkhead rollout pause")]
    Pause,
    /// Go on after a pause.
    #[command(after_help = "Example: bulkhead rollout resume")]
    Resume,
    /// Give every process the build that it had before, one at a time.
    #[command(after_help = "Example: bulkhead rollout rollback")]
    Rollback {
        #[command(flatten)]
        wait: Wait,
    },
    /// Let a build that has reached every process write its new formats. The build before cannot come back then.
    #[command(after_help = "Example: bulkhead rollout finish")]
    Finish {
        #[command(flatten)]
        wait: Wait,
    },
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let status = match self {
            Self::Start { build, bake_seconds, requests, no_new_cell, finish, wait } => {
                let program = build.map_or_else(std::env::current_exe, Ok).map_err(at(Path::new("bulkhead")))?;
                start(api, &program, Pace { bake_seconds, requests, finishes: finish }, !no_new_cell, wait).await?
            }
            Self::Status { wait } => watch(api, Wait { wait }).await?,
            Self::Pause => api.call(rollouts::PAUSE).await?,
            Self::Resume => api.call(rollouts::RESUME).await?,
            Self::Finish { wait } => {
                api.call(rollouts::FINISH).await?;
                watch(api, wait).await?
            }
            Self::Rollback { wait } => {
                api.call(rollouts::ROLL_BACK).await?;
                watch(api, wait).await?
            }
        };
        Ok(Output::of(text, &status))
    }
}

/// Installs a build on this machine, starts its rollout, and prints the steps.
///
/// # Errors
/// When the build is refused or taken back.
pub async fn start(
    api: &Connection,
    build: &Path,
    pace: Pace,
    new_cell: bool,
    wait: Wait,
) -> Result<RolloutStatus, CliError> {
    let home = Home { dir: api.call(rollouts::STATUS).await?.home };
    if !home.dir.is_dir() {
        let dir = home.dir.display();
        return Err(CliError::Refused(format!("there is no {dir}: run this on a machine of the control plane")));
    }
    let path = find(&home, build)?;
    let (about, program) = (About::of(&path).await?, File::open(&path).map_err(at(&path))?);
    system::as_owner(&home, || Ok(builds::install(&home, &about.build, program)?))?;
    api.send(rollouts::START, &StartRollout { about, pace, new_cell }).await?;
    let status = watch(api, wait).await?;
    match &status.rollout {
        Some(BuildRollout { build, state: RolloutState::RolledBack { why }, .. }) => {
            Err(CliError::Refused(format!("build {build} was taken back: {why}")))
        }
        Some(_) | None => Ok(status),
    }
}

/// The program that a path or the name of a build stands for.
fn find(home: &Home, given: &Path) -> Result<PathBuf, CliError> {
    let dirs = [given.to_owned(), home.file("builds").join(given), Path::new(PACKAGED).join(given)];
    let found =
        std::iter::once(given.to_owned()).chain(dirs.map(|dir| dir.join("bulkhead"))).find(|file| file.is_file());
    let Some(found) = found else {
        let kept = builds::list(home)?;
        return Err(CliError::Refused(format!(
            "{} is neither the program `bulkhead`, nor its directory, nor a build in {PACKAGED} or one that the fleet has kept ({})",
            given.display(),
            if kept.is_empty() { "none".into() } else { kept.join(", ") }
        )));
    };
    Ok(std::path::absolute(&found).map_err(at(&found))?)
}

/// Prints each step until the rollout has ended or the time is over. The control plane restarts on the way.
async fn watch(api: &Connection, wait: Wait) -> Result<RolloutStatus, CliError> {
    let (clock, mut told) = (Clock::system(), None::<OperationStep>);
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    loop {
        let status = api.call(rollouts::STATUS).await;
        if let Some(rollout) = status.as_ref().ok().and_then(|status| status.rollout.as_ref()).filter(|_| wait.wait > 0)
            && let Ok(operation) = api.call(operations::SHOW.of(&rollout.operation)).await
        {
            let known = operation.steps.iter().position(|step| Some(step) == told.as_ref()).map_or(0, |at| at + 1);
            operation.steps[known..].iter().for_each(|step| eprintln!("{}  {}", time(step.at), step.what));
            told = operation.steps.last().cloned();
        }
        match status {
            Ok(status) if !status.rollout.as_ref().is_some_and(BuildRollout::is_under_way) => return Ok(status),
            Err(error @ CliError::Refused(_)) if told.is_none() => return Err(error),
            Err(error @ CliError::Unauthorized { .. }) => return Err(error),
            status if clock.now() >= deadline => return status,
            Ok(_) | Err(_) => tokio::time::sleep(REPORT_INTERVAL).await,
        }
    }
}

fn text(status: &RolloutStatus) -> String {
    let last = status.rollout.as_ref().map_or_else(|| "No rollout was started yet.\n".to_owned(), described);
    let running = status.builds.iter().map(|(build, names)| {
        [build.clone(), if names.len() > 12 { format!("{} processes", names.len()) } else { names.join(", ") }]
    });
    let proofs = status.proofs.iter().filter(|proof| status.builds.contains_key(&proof.build)).map(|proof| {
        let by = if proof.certificate.is_some() { "a certificate" } else { "a rollout, without a certificate" };
        [
            proof.build.clone(),
            proof.blueprint_hash.chars().take(12).collect(),
            proof.cell.to_string(),
            time(proof.at),
            by.into(),
        ]
    });
    let unproven = status.unproven.iter().map(|cell| format!("Cell {cell} runs a build that is not proven yet.\n"));
    format!(
        "{last}\n{}\n{}{}",
        table(["build", "runs"], running, "No process runs."),
        table(["proven", "blueprint", "cell", "at", "by"], proofs, "No build that runs has a proof."),
        unproven.collect::<String>()
    )
}

fn described(rollout: &BuildRollout) -> String {
    let state = match &rollout.state {
        RolloutState::Running => "running; `bulkhead rollout status --wait 3600` follows it".into(),
        RolloutState::Paused => "paused".into(),
        RolloutState::Done => "on trial: it can be taken back until `bulkhead rollout finish`".into(),
        RolloutState::Finished => "finished".into(),
        RolloutState::RollingBack { why } => format!("turns back: {why}"),
        RolloutState::RolledBack { why } => format!("taken back: {why}"),
    };
    let mut lines = vec![("build", rollout.build.clone()), ("before", rollout.usual.clone()), ("state", state)];
    if matches!(rollout.state, RolloutState::Running | RolloutState::Paused) {
        lines.push(("waves", rollout.waves.iter().map(ToString::to_string).collect::<Vec<_>>().join(", then ")));
    }
    lines.extend(rollout.is_under_way().then(|| ("now", rollout.progress.clone())));
    lines.push(("steps", format!("bulkhead operation show {}", rollout.operation)));
    facts(&lines)
}
