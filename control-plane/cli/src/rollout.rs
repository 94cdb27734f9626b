//! `bulkhead rollout`: upgrades the fleet to a new build, or rolls it back.

use super::{
    CliError, Connection, Output,
    host::system,
    operation::Wait,
    output::{facts, table, time},
    question::Yes,
};
use crate::{
    endpoints::{operations, rollouts},
    limits::{WAVE_REQUESTS, WAVE_SECONDS},
    progress::{Amount, Progress},
};
use bulkhead_api::OperationStep;
use bulkhead_control_plane::{
    directory::record::rollout::{BuildRollout, Pace, RolloutState, Wave},
    rollouts::endpoints::{RolloutStatus, StartRollout},
};
use bulkhead_hosting::{
    builds::{self, About},
    error::at,
    home::Home,
    limits::REPORT_INTERVAL,
};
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
    /// Upgrade the fleet to a new build.
    ///
    /// The build is certified in a temporary cell and then deployed in waves: one node, the cells, the routers and the
    /// control plane. It is rolled back automatically if it crashes, fails more requests or is slower. Run this command
    /// on a control plane machine.
    #[command(after_help = "Example: bulkhead rollout start --build target/release/bulkhead")]
    Start {
        /// Path to a `bulkhead` executable or its directory, or the name of an installed build. Default: this
        /// executable.
        #[arg(long, value_name = "PATH-OR-VERSION")]
        build: Option<PathBuf>,
        /// Seconds to monitor each wave before starting the next.
        #[arg(long, value_name = "SECONDS", default_value_t = WAVE_SECONDS)]
        bake_seconds: u64,
        /// Number of requests of each kind (write, read, list and delete) that a wave must serve.
        ///
        /// The control plane sends synthetic requests if tenant traffic is too low.
        #[arg(long, default_value_t = WAVE_REQUESTS)]
        requests: u64,
        /// Skip certification in a temporary cell.
        ///
        /// Use this if the fleet has no room for another cell. The build's capacity will not be measured.
        #[arg(long)]
        no_new_cell: bool,
        /// Run `rollout finish` automatically when every process is upgraded.
        #[arg(long)]
        finish: bool,
        #[command(flatten)]
        wait: Wait,
    },
    /// Show the latest rollout and the builds that are running.
    #[command(after_help = "Example: bulkhead rollout status")]
    Status {
        /// Seconds to follow the rollout's progress; 0 returns immediately.
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        wait: u64,
    },
    /// Pause the rollout.
    ///
    /// No more processes are upgraded. A crash still triggers a rollback.
    #[command(after_help = "Example: bulkhead rollout pause")]
    Pause,
    /// Resume a paused rollout.
    #[command(after_help = "Example: bulkhead rollout resume")]
    Resume,
    /// Roll every process back to its previous build, one at a time.
    #[command(after_help = "Example: bulkhead rollout rollback")]
    Rollback {
        #[command(flatten)]
        wait: Wait,
    },
    /// Finish the rollout and enable the build's new data formats.
    ///
    /// Every process must be running the new build. Once the new formats are enabled, you cannot roll back.
    #[command(after_help = "Example: bulkhead rollout finish")]
    Finish {
        #[command(flatten)]
        yes: Yes,
        #[command(flatten)]
        wait: Wait,
    },
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let waits = match &self {
            Self::Start { wait, .. } | Self::Finish { wait, .. } | Self::Rollback { wait } => wait.wait > 0,
            Self::Status { wait } => *wait > 0,
            Self::Pause | Self::Resume => false,
        };
        let status = match self {
            Self::Start { build, bake_seconds, requests, no_new_cell, finish, wait } => {
                let program = build.map_or_else(std::env::current_exe, Ok).map_err(at(Path::new("bulkhead")))?;
                start(api, &program, Pace { bake_seconds, requests, finishes: finish }, !no_new_cell, wait).await?
            }
            Self::Status { wait } => watch(api, Wait { wait }).await?,
            Self::Pause => api.call(rollouts::PAUSE).await?,
            Self::Resume => api.call(rollouts::RESUME).await?,
            Self::Finish { yes, wait } => {
                yes.ask("This enables the build's new data formats. You will not be able to roll back.")?;
                api.call(rollouts::FINISH).await?;
                watch(api, wait).await?
            }
            Self::Rollback { wait } => {
                api.call(rollouts::ROLL_BACK).await?;
                watch(api, wait).await?
            }
        };
        let has_expired = waits && status.rollout.as_ref().is_some_and(BuildRollout::is_under_way);
        Ok(Output::of(text, &status).ending_with(has_expired.into()))
    }
}

/// Installs a build on this machine, starts its rollout, and prints the steps.
///
/// # Errors
/// Fails if the build is rejected or rolled back.
pub async fn start(
    api: &Connection,
    build: &Path,
    pace: Pace,
    new_cell: bool,
    wait: Wait,
) -> Result<RolloutStatus, CliError> {
    let before = api.call(rollouts::STATUS).await?;
    let home = Home { dir: before.home };
    if !home.dir.is_dir() {
        let dir = home.dir.display();
        return Err(CliError::Refused(format!("{dir} not found; run this command on a control plane machine")));
    }
    let path = find(&home, build)?;
    let about = About::of(&path).await?;
    let program = File::open(&path).map_err(at(&path))?;
    system::as_owner(&home, || Ok(builds::install(&home, &about.build, program)?))?;
    let is_running = before.builds.len() == 1 && before.builds.contains_key(&about.build);
    api.send(rollouts::START, &StartRollout { about, pace, new_cell }).await?;
    if is_running {
        eprintln!("The fleet already runs this build, so the rollout only checks it. Use --build to select another.");
    }
    let status = watch(api, wait).await?;
    match &status.rollout {
        Some(BuildRollout { build, state: RolloutState::RolledBack { why }, .. }) => {
            Err(CliError::Refused(format!("build {build} was rolled back: {why}")))
        }
        Some(_) | None => Ok(status),
    }
}

/// Resolves a path or a build name to an executable.
fn find(home: &Home, given: &Path) -> Result<PathBuf, CliError> {
    let dirs = [given.to_owned(), home.file("builds").join(given), Path::new(PACKAGED).join(given)];
    let found =
        std::iter::once(given.to_owned()).chain(dirs.map(|dir| dir.join("bulkhead"))).find(|file| file.is_file());
    let Some(found) = found else {
        let kept = builds::list(home)?;
        return Err(CliError::Refused(format!(
            "build {} not found; specify a `bulkhead` executable, its directory, a build in {PACKAGED} or an installed build (installed: {})",
            given.display(),
            if kept.is_empty() { "none".into() } else { kept.join(", ") }
        )));
    };
    Ok(std::path::absolute(&found).map_err(at(&found))?)
}

/// Follows the rollout until it finishes or the wait expires. Retries on errors, because the control plane restarts
/// too.
async fn watch(api: &Connection, wait: Wait) -> Result<RolloutStatus, CliError> {
    let clock = Clock::system();
    let mut told = None::<OperationStep>;
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let mut progress = Progress::start();
    loop {
        let status = api.call(rollouts::STATUS).await;
        if let Some(rollout) = status.as_ref().ok().and_then(|status| status.rollout.as_ref()).filter(|_| wait.wait > 0)
            && let Ok(operation) = api.call(operations::SHOW.of(&rollout.operation)).await
        {
            let known = operation.steps.iter().position(|step| Some(step) == told.as_ref()).map_or(0, |at| at + 1);
            operation.steps[known..].iter().for_each(|step| progress.log(step.at, &step.what));
            progress.draw(&rollout.progress, amount(rollout));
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

/// Counts upgraded processes. The time left is estimated from the remaining waves and the latest restart.
fn amount(rollout: &BuildRollout) -> Amount {
    let total = rollout.before.values().filter(|build| **build != rollout.build).count() as u64;
    let is_restarting = rollout.restart.as_ref().is_some_and(|restart| rollout.has_reached(&restart.process));
    let done = (rollout.reached.len() as u64).saturating_sub(is_restarting.into());
    let restarts = total.saturating_sub(done) * rollout.restart_seconds.first().copied().unwrap_or_default();
    let left = Duration::from_secs(rollout.waves.len() as u64 * rollout.pace.bake_seconds + restarts);
    let is_certifying = matches!(rollout.waves.first(), Some(Wave::NewCell { .. }));
    let is_predictable = rollout.state == RolloutState::Running && !is_certifying && total > 0;
    Amount::Steps { done, total, label: "processes upgraded", left: is_predictable.then_some(left) }
}

fn text(status: &RolloutStatus) -> String {
    let last = status.rollout.as_ref().map_or_else(|| "No rollout has been started.\n".to_owned(), described);
    let running = status.builds.iter().map(|(build, names)| {
        [build.clone(), if names.len() > 12 { format!("{} processes", names.len()) } else { names.join(", ") }]
    });
    let proofs = status.proofs.iter().filter(|proof| status.builds.contains_key(&proof.build)).map(|proof| {
        let by = if proof.certificate.is_some() { "certification" } else { "rollout (not certified)" };
        [
            proof.build.clone(),
            proof.blueprint_hash.chars().take(12).collect(),
            proof.cell.to_string(),
            time(proof.at),
            by.into(),
        ]
    });
    let unproven = status
        .unproven
        .iter()
        .map(|cell| format!("Cell {cell} runs a build that has not been tested with its blueprint.\n"));
    format!(
        "{last}\n{}\n{}{}",
        table(["build", "processes"], running, "No processes are running."),
        table(
            ["tested build", "blueprint", "cell", "time", "tested by"],
            proofs,
            "No running build has been tested yet."
        ),
        unproven.collect::<String>()
    )
}

fn described(rollout: &BuildRollout) -> String {
    let is_unchanged = rollout.reached.is_empty() && rollout.before.values().all(|build| *build == rollout.build);
    let state = match &rollout.state {
        RolloutState::Running => "running; follow it with `bulkhead rollout status --wait 3600`".into(),
        RolloutState::Paused => "paused".into(),
        RolloutState::Done => "on trial; you can roll back until you run `bulkhead rollout finish`".into(),
        RolloutState::Finished if is_unchanged => "nothing to upgrade: the fleet already runs this build".into(),
        RolloutState::Finished => "finished".into(),
        RolloutState::RollingBack { why } => format!("rolling back: {why}"),
        RolloutState::RolledBack { why } => format!("rolled back: {why}"),
    };
    let mut lines = vec![("build", rollout.build.clone()), ("previous build", rollout.usual.clone()), ("state", state)];
    if matches!(rollout.state, RolloutState::Running | RolloutState::Paused) {
        lines.push(("waves left", rollout.waves.iter().map(ToString::to_string).collect::<Vec<_>>().join(", then ")));
    }
    lines.extend(rollout.is_under_way().then(|| ("current step", rollout.progress.clone())));
    // A rollout that was recovered from the cells has no history.
    if rollout.operation > 0 {
        lines.push(("history", format!("bulkhead operation show {}", rollout.operation)));
    }
    facts(&lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rollout(before: &str, state: RolloutState) -> BuildRollout {
        BuildRollout {
            build: "new".into(),
            pace: Pace { bake_seconds: 60, requests: 1, finishes: false },
            has_new_format: false,
            state,
            waves: vec![Wave::Routers],
            before: [("router-1".to_owned(), before.to_owned())].into(),
            usual: before.into(),
            reached: Vec::new(),
            restart: None,
            restart_seconds: vec![5],
            progress: String::new(),
            operation: 1,
            version: 1,
        }
    }

    #[test]
    fn a_rollout_of_the_running_build_says_so() {
        assert!(described(&rollout("new", RolloutState::Finished)).contains("already runs this build"));
        assert!(described(&rollout("old", RolloutState::Finished)).contains("finished"));
    }

    #[test]
    fn only_a_running_rollout_has_an_estimate() {
        let expected = |left| Amount::Steps { done: 0, total: 1, label: "processes upgraded", left };
        assert_eq!(amount(&rollout("old", RolloutState::Running)), expected(Some(Duration::from_secs(65))));
        assert_eq!(amount(&rollout("old", RolloutState::Paused)), expected(None));
    }
}
