//! `bulkhead rollout`: upgrades the fleet to a new build, or rolls it back.

use super::{
    CliError, Connection, Output,
    host::agent_service,
    operation::WaitOption,
    output::{format_time, key_value_lines, render_table},
    prompt::Confirmation,
};
use crate::{
    endpoints::{
        hosts, operations,
        rollouts::{self, RolloutStatus, StartRollout},
    },
    limits::{DEFAULT_BAKE_REQUESTS, DEFAULT_BAKE_SECONDS},
    progress::{Progress, ProgressAmount},
};
use bulkhead_api::{
    OperationStep,
    hosts::standalone_rollout_reason,
    rollout::{BuildRollout, RolloutCriteria, RolloutState, Wave},
};
use bulkhead_hosting::{builds, cold_start, error::io_error_at, host_dir::HostDir, limits::REPORT_POLL_INTERVAL};
use bulkhead_model::upgrade_floor::FLOOR_RELEASE;
use bulkhead_service::env::Clock;
use clap::Subcommand;
use std::{
    fs::File,
    path::{Path, PathBuf},
    time::Duration,
};

/// The directory in which the package installs its builds.
const PACKAGED_BUILDS_DIR: &str = "/usr/lib/bulkhead";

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
        #[arg(long, value_name = "SECONDS", default_value_t = DEFAULT_BAKE_SECONDS)]
        bake_seconds: u64,
        /// Number of requests of each kind (write, read, list and delete) that a wave must serve.
        ///
        /// The control plane sends synthetic requests if tenant traffic is too low.
        #[arg(long, default_value_t = DEFAULT_BAKE_REQUESTS)]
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
        wait: WaitOption,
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
        wait: WaitOption,
    },
    /// Finish the rollout and enable the build's new data formats.
    ///
    /// Every process must be running the new build. Once the new formats are enabled, you cannot roll back.
    #[command(after_help = "Example: bulkhead rollout finish")]
    Finish {
        #[command(flatten)]
        yes: Confirmation,
        #[command(flatten)]
        wait: WaitOption,
    },
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let should_wait = match &self {
            Self::Start { wait, .. } | Self::Finish { wait, .. } | Self::Rollback { wait } => wait.wait > 0,
            Self::Status { wait } => *wait > 0,
            Self::Pause | Self::Resume => false,
        };

        let status = match self {
            Self::Start { build, bake_seconds, requests, no_new_cell, finish, wait } => {
                let program =
                    build.map_or_else(std::env::current_exe, Ok).map_err(io_error_at(Path::new("bulkhead")))?;
                start(
                    api,
                    &program,
                    RolloutCriteria { bake_seconds, requests_min: requests, finishes_automatically: finish },
                    !no_new_cell,
                    wait,
                )
                .await?
            }
            Self::Status { wait } => watch(api, WaitOption { wait }).await?,
            Self::Pause => api.call(rollouts::PAUSE).await?,
            Self::Resume => api.call(rollouts::RESUME).await?,
            Self::Finish { yes: confirmation, wait } => {
                confirmation
                    .confirm("This enables the build's new data formats. You will not be able to roll back.")?;
                api.call(rollouts::FINISH).await?;
                watch(api, wait).await?
            }
            Self::Rollback { wait } => {
                api.call(rollouts::ROLL_BACK).await?;
                watch(api, wait).await?
            }
        };

        let has_timed_out = should_wait && status.rollout.as_ref().is_some_and(BuildRollout::is_in_progress);
        Ok(Output::formatted(format_status, &status).with_exit_status(has_timed_out.into()))
    }
}

/// Installs a build on this machine, starts its rollout, and prints the steps.
///
/// # Errors
/// Fails if the build is rejected or rolled back.
pub async fn start(
    api: &Connection,
    build: &Path,
    criteria: RolloutCriteria,
    certify_in_new_cell: bool,
    wait: WaitOption,
) -> Result<RolloutStatus, CliError> {
    let initial_status = api.call(rollouts::STATUS).await?;
    // The control plane refuses too, but only after the build has been installed.
    if initial_status.can_share_hosts
        && let Some(server) = api.call(hosts::LIST).await?.iter().find(|host| host.is_standalone())
    {
        return Err(CliError::Failed(standalone_rollout_reason(&server.name)));
    }

    let host_dir = HostDir { dir: initial_status.builds_parent_dir };
    if !host_dir.dir.is_dir() {
        let dir = host_dir.dir.display();
        return Err(CliError::Failed(format!("{dir} not found; run this command on a control plane machine")));
    }

    let path = find_executable(&host_dir, build)?;
    let too_old = || CliError::Failed(format!("{} is not `bulkhead`, or is too old for a rollout", path.display()));
    let build_info = builds::query_info(&path).await?.ok_or_else(too_old)?;
    if initial_status.can_share_hosts && !cold_start::may_be_below_floor(&build_info.build) {
        check_agents(api, &host_dir).await?;
    }

    let program = File::open(&path).map_err(io_error_at(&path))?;
    agent_service::run_as_agent_user(&host_dir, || Ok(builds::install(&host_dir, &build_info.build, program)?))?;

    let is_already_deployed = initial_status.processes_by_build.len() == 1
        && initial_status.processes_by_build.contains_key(&build_info.build);
    let may_be_below_floor =
        initial_status.processes_by_build.keys().any(|build| cold_start::may_be_below_floor(build));
    match api.call_with_body(rollouts::START, &StartRollout { build_info, criteria, certify_in_new_cell }).await {
        // The control plane that refuses is the old one, which does not know the remedy.
        Err(CliError::Failed(reason)) if may_be_below_floor => {
            return Err(CliError::Failed(format!("{reason}\n{}", cold_start::INSTRUCTIONS)));
        }
        result => result?,
    };
    if is_already_deployed {
        eprintln!("The fleet already runs this build, so the rollout only checks it. Use --build to select another.");
    }

    let status = watch(api, wait).await?;
    match &status.rollout {
        Some(BuildRollout { build, state: RolloutState::RolledBack { reason }, .. }) => {
            Err(CliError::Failed(format!("build {build} was rolled back: {reason}")))
        }
        Some(_) | None => Ok(status),
    }
}

/// Refuses a rollout unless every host's agent is known to be at or above the floor. A rollout does not upgrade agents.
async fn check_agents(api: &Connection, host_dir: &HostDir) -> Result<(), CliError> {
    let mut old_hosts = Vec::new();
    for host in api.call(hosts::LIST).await? {
        let Some(report) = host.report else { continue };
        let is_recent = match &report.agent_build {
            Some(build) => matches!(cold_start::is_below_floor(host_dir, build).await, Ok(false)),
            None => false,
        };
        if !is_recent {
            old_hosts.push(host.name.to_string());
        }
    }

    if old_hosts.is_empty() {
        return Ok(());
    }
    Err(CliError::Failed(format!(
        "the agents of {} may be older than release {FLOOR_RELEASE}; install this release there, and run `sudo \
         systemctl restart bulkhead-host`\n{}",
        old_hosts.join(", "),
        cold_start::INSTRUCTIONS
    )))
}

/// Resolves a path or a build name to an executable.
fn find_executable(host_dir: &HostDir, path_or_name: &Path) -> Result<PathBuf, CliError> {
    let dirs = [
        path_or_name.to_owned(),
        host_dir.file_path("builds").join(path_or_name),
        Path::new(PACKAGED_BUILDS_DIR).join(path_or_name),
    ];

    let executable = std::iter::once(path_or_name.to_owned())
        .chain(dirs.map(|dir| dir.join("bulkhead")))
        .find(|file| file.is_file());
    let Some(executable) = executable else {
        let installed_builds = builds::list(host_dir)?;
        return Err(CliError::Failed(format!(
            "build {} not found; specify a `bulkhead` executable, its directory, a build in {PACKAGED_BUILDS_DIR} or \
             an installed build (installed: {})",
            path_or_name.display(),
            if installed_builds.is_empty() { "none".into() } else { installed_builds.join(", ") }
        )));
    };

    Ok(std::path::absolute(&executable).map_err(io_error_at(&executable))?)
}

/// Prints the rollout's steps until it finishes or the wait expires. Failed API requests are retried, because the
/// rollout also restarts the control plane.
async fn watch(api: &Connection, wait: WaitOption) -> Result<RolloutStatus, CliError> {
    let clock = Clock::system();
    let mut last_printed = None::<OperationStep>;
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let mut progress = Progress::start();
    loop {
        let status = api.call(rollouts::STATUS).await;
        if let Some(rollout) = status.as_ref().ok().and_then(|status| status.rollout.as_ref()).filter(|_| wait.wait > 0)
            && let Ok(operation) = api.call(operations::SHOW.with_ids(&rollout.operation)).await
        {
            let first_new_step = operation
                .steps
                .iter()
                .position(|step| Some(step) == last_printed.as_ref())
                .map_or(0, |index| index + 1);
            operation.steps[first_new_step..].iter().for_each(|step| progress.log(step.at, &step.description));
            progress.update_bar_only(&rollout.progress, progress_amount(rollout));
            last_printed = operation.steps.last().cloned();
        }

        match status {
            Ok(status) if !status.rollout.as_ref().is_some_and(BuildRollout::is_in_progress) => return Ok(status),
            Err(error @ CliError::Failed(_)) if last_printed.is_none() => return Err(error),
            Err(error @ CliError::Unauthorized { .. }) => return Err(error),
            status if clock.now() >= deadline => return status,
            Ok(_) | Err(_) => tokio::time::sleep(REPORT_POLL_INTERVAL).await,
        }
    }
}

/// Returns how many processes have been upgraded. The remaining time is estimated from the bake time of the remaining
/// waves and the duration of the latest restart.
fn progress_amount(rollout: &BuildRollout) -> ProgressAmount {
    let total = rollout.initial_builds.values().filter(|build| **build != rollout.build).count() as u64;
    let is_restarting = rollout.restart.as_ref().is_some_and(|restart| rollout.has_updated(&restart.process));
    let done = (rollout.updated_processes.len() as u64).saturating_sub(is_restarting.into());
    let restart_seconds =
        total.saturating_sub(done) * rollout.recent_restart_seconds.first().copied().unwrap_or_default();
    let remaining_time =
        Duration::from_secs(rollout.waves.len() as u64 * rollout.criteria.bake_seconds + restart_seconds);
    let is_certifying = matches!(rollout.waves.first(), Some(Wave::NewCell { .. }));
    let can_estimate_time = rollout.state == RolloutState::Running && !is_certifying && total > 0;

    ProgressAmount::Steps {
        done,
        total,
        label: "processes upgraded",
        remaining_time: can_estimate_time.then_some(remaining_time),
    }
}

fn format_status(status: &RolloutStatus) -> String {
    if let Some(upgrade) = &status.server_upgrade {
        return format!("Upgrade: {}.\n", upgrade.description);
    }

    let last_rollout =
        status.rollout.as_ref().map_or_else(|| "No rollout has been started.\n".to_owned(), describe_rollout);
    let build_rows = status.processes_by_build.iter().map(|(build, names)| {
        [build.clone(), if names.len() > 12 { format!("{} processes", names.len()) } else { names.join(", ") }]
    });

    let proven_build_rows = status
        .proven_builds
        .iter()
        .filter(|proven_build| status.processes_by_build.contains_key(&proven_build.build))
        .map(|proven_build| {
            let tested_by =
                if proven_build.certificate_digest.is_some() { "certification" } else { "rollout (not certified)" };
            [
                proven_build.build.clone(),
                proven_build.blueprint_hash.chars().take(12).collect(),
                proven_build.cell.to_string(),
                format_time(proven_build.proven_at),
                tested_by.into(),
            ]
        });

    let unproven_cell_warnings = status
        .unproven_cells
        .iter()
        .map(|cell| format!("Cell {cell} runs a build that has not been tested with its blueprint.\n"));

    format!(
        "{last_rollout}\n{}\n{}{}",
        render_table(["build", "processes"], build_rows, "No processes are running."),
        render_table(
            ["tested build", "blueprint", "cell", "time", "tested by"],
            proven_build_rows,
            "No running build has been tested yet."
        ),
        unproven_cell_warnings.collect::<String>()
    )
}

fn describe_rollout(rollout: &BuildRollout) -> String {
    let has_nothing_to_upgrade =
        rollout.updated_processes.is_empty() && rollout.initial_builds.values().all(|build| *build == rollout.build);
    let state = match &rollout.state {
        RolloutState::Running => "running; follow it with `bulkhead rollout status --wait 3600`".into(),
        RolloutState::Paused => "paused".into(),
        RolloutState::AwaitingFinish => "on trial; you can roll back until you run `bulkhead rollout finish`".into(),
        RolloutState::Finished if has_nothing_to_upgrade => {
            "nothing to upgrade: the fleet already runs this build".into()
        }
        RolloutState::Finished => "finished".into(),
        RolloutState::RollingBack { reason } => format!("rolling back: {reason}"),
        RolloutState::RolledBack { reason } => format!("rolled back: {reason}"),
    };

    let mut lines =
        vec![("build", rollout.build.clone()), ("previous build", rollout.previous_build.clone()), ("state", state)];
    if matches!(rollout.state, RolloutState::Running | RolloutState::Paused) {
        lines.push(("waves left", rollout.waves.iter().map(ToString::to_string).collect::<Vec<_>>().join(", then ")));
    }

    lines.extend(rollout.is_in_progress().then(|| ("current step", rollout.progress.clone())));
    // If the control plane's database was rebuilt from the cells, the rollout has no operation record (its id is 0), so
    // there is no history to show.
    if rollout.operation > 0 {
        lines.push(("history", format!("bulkhead operation show {}", rollout.operation)));
    }
    key_value_lines(&lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rollout(previous_build: &str, state: RolloutState) -> BuildRollout {
        BuildRollout {
            build: "new".into(),
            criteria: RolloutCriteria { bake_seconds: 60, requests_min: 1, finishes_automatically: false },
            has_new_data_format: false,
            state,
            waves: vec![Wave::Routers],
            initial_builds: [("router-1".to_owned(), previous_build.to_owned())].into(),
            previous_build: previous_build.into(),
            updated_processes: Vec::new(),
            restart: None,
            recent_restart_seconds: vec![5],
            progress: String::new(),
            operation: 1,
            version: 1,
        }
    }

    #[test]
    fn rollout_of_running_build_reports_nothing_to_upgrade() {
        assert!(describe_rollout(&rollout("new", RolloutState::Finished)).contains("already runs this build"));
        assert!(describe_rollout(&rollout("old", RolloutState::Finished)).contains("finished"));
    }

    #[test]
    fn only_running_rollout_has_time_estimate() {
        let expected =
            |remaining_time| ProgressAmount::Steps { done: 0, total: 1, label: "processes upgraded", remaining_time };
        assert_eq!(progress_amount(&rollout("old", RolloutState::Running)), expected(Some(Duration::from_secs(65))));
        assert_eq!(progress_amount(&rollout("old", RolloutState::Paused)), expected(None));
    }
}
