//! Rollouts on a single machine. As on a host, builds are stored in `builds/` next to the run files.

use super::Local;
use crate::{
    directory::{read, record::rollout::BuildRollout},
    limits::rollouts::SWITCH_WATCHED,
    provision::{
        ProvisionError,
        programs::{Group, Process, Programs},
    },
};
use async_trait::async_trait;
use bulkhead_hosting::{
    builds,
    home::Home,
    limits::POLL_PAUSE,
    process::{End, Hold, Processes, Spec, addresses, text},
    run_file::{Role, RunFile},
};
use bulkhead_model::{CellId, NodeId};
use bulkhead_service::env::Clock;
use std::path::{Path, PathBuf};

impl Local {
    fn builds(&self) -> Home {
        Home { dir: self.home() }
    }

    /// The directory with the programs that a node is to start with.
    pub(super) fn programs_of(&self, name: &str, cell: &CellId) -> Result<PathBuf, ProvisionError> {
        let rollout = read::rollout(&self.directory.local_view())?;
        let kept =
            rollout.map(|rollout| builds::dir(&self.builds(), rollout.build_of(name, Some(cell)))).transpose()?;
        Ok(kept.filter(|dir| dir.is_dir()).unwrap_or_else(|| self.config.binaries.clone()))
    }

    /// Keeps the programs that run, to go back to: their files may have been replaced already. From now on processes start with these copies.
    async fn keep_programs(&self) -> Result<(), ProvisionError> {
        let home = self.builds();
        let processes = self.processes.clone();
        let keep = move || -> Result<(), ProvisionError> {
            for run in processes.list()?.into_iter().filter(|run| !run.starts_below(&home.file("builds"))) {
                let Some(running) = run.running() else { continue };
                if builds::install_running(&home, &running)? {
                    let dir = builds::dir(&home, &running.build)?;
                    builds::add_names(&dir)?;
                    processes.set_programs(&run.name, &dir)?;
                }
            }
            Ok(())
        };
        let kept = self.env.tasks.blocking(keep).await;
        kept.map_err(|why| ProvisionError::File { file: self.home(), why: std::io::Error::other(why) })?
    }

    /// A process cannot restart itself, so a helper does, from the program that is known to work.
    fn switch_self(&self, run: &RunFile, to: &Path) -> Result<(), ProvisionError> {
        let argv = ["/proc/self/exe", "node", "switch", &text(&self.config.run), &run.name, &text(to)];
        let helper = Spec {
            name: "switch".into(),
            role: Role::ControlPlane,
            cell: None,
            az: None,
            node: NodeId(0),
            argv: argv.map(String::from).into(),
            addresses: addresses([]),
            log: run.log.clone(),
        };
        Ok(Processes::new(self.home().join("switch")).start(&helper, Hold::Lift).map(drop)?)
    }
}

#[async_trait]
impl Programs for Local {
    fn home(&self) -> PathBuf {
        self.config.run.parent().unwrap_or(&self.config.run).to_owned()
    }

    fn has_listened(&self) -> bool {
        true
    }

    fn processes(&self, build: &str) -> Result<Vec<Process>, ProvisionError> {
        let has_build = builds::list(&self.builds())?.iter().any(|known| known == build);
        let process = |run: RunFile| {
            let group = match run.role {
                Role::Cell => Group::Cell(run.cell.clone()?),
                Role::Router => Group::Routers,
                Role::Worker => Group::Workers,
                Role::ControlPlane => Group::ControlPlane,
                Role::Dns | Role::Certification => return None,
            };
            Some(Process {
                group,
                node: run.node,
                admin: *run.addresses.get("admin").or(run.addresses.get("api"))?,
                s3: run.addresses.get("s3").copied(),
                running: run.running(),
                started_with: run.started_with().map(str::to_owned),
                stopped: run.stopped.clone(),
                is_excused: run.held,
                has_build,
                is_ready: false,
                is_whole: false,
                is_leader: false,
                name: run.name,
            })
        };
        Ok(self.processes.list()?.into_iter().filter_map(process).collect())
    }

    async fn follow(&self, rollout: &BuildRollout) -> Result<(), ProvisionError> {
        let home = self.builds();
        builds::set_on_trial(&home, rollout.on_trial())?;
        if !rollout.is_under_way() {
            let needed = rollout.before.values().chain([&rollout.build]).map(String::as_str);
            return Ok(builds::prune(&home, &needed.collect::<Vec<_>>())?);
        }
        self.keep_programs().await?;
        let Some(restart) = &rollout.restart else { return Ok(()) };
        let Some(run) = self.processes.find(&restart.process)? else { return Ok(()) };
        let build = rollout.build_of(&run.name, run.cell.as_ref());
        let to = builds::dir(&home, build)?;
        let running = run.running();
        match running {
            Some(running) if running.build == build => Ok(()),
            // Its helper has started the old build again, and the next step will say so.
            Some(running)
                if run.role == Role::ControlPlane
                    && rollout.has_reached(&run.name)
                    && restart.of.as_ref().is_some_and(|of| *of != running.instance) =>
            {
                Ok(())
            }
            Some(running) if running.instance.pid == std::process::id() => self.switch_self(&run, &to),
            Some(_) | None => {
                self.restarts.lock().forgive(&run.name);
                switch(&self.processes, &run.name, &to, &self.env.clock).await
            }
        }
    }
}

/// Restarts a process with the program of its name in the directory `to`. One that an operator stopped only starts with it later.
///
/// # Errors
/// When it does not end, or cannot be started.
pub async fn switch(processes: &Processes, name: &str, to: &Path, clock: &Clock) -> Result<(), ProvisionError> {
    // First, so that whoever starts the process from now on takes the new program.
    let run = processes.set_programs(name, to)?;
    run.end(End::Stop, clock).await?;
    Ok(processes.revive(run).map(drop)?)
}

/// The same for a process that nobody else looks after: if it ends soon, it gets its old build again. Returns whether it has kept the new one.
///
/// # Errors
/// As [`switch`].
pub async fn switch_watched(run: &Path, name: &str, to: &Path, clock: &Clock) -> Result<bool, ProvisionError> {
    let processes = Processes::new(run.to_owned());
    let old = processes.get(name)?.running().map(|running| to.with_file_name(running.build));
    let started = switch(&processes, name, to, clock).await;
    let deadline = clock.now() + SWITCH_WATCHED;
    let has_ended = |run: RunFile| !run.is_alive() && !run.held && run.starts_below(to);
    while started.is_ok() && !has_ended(processes.get(name)?) {
        if clock.now() >= deadline {
            return Ok(true);
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }
    if let Some(old) = old {
        switch(&processes, name, &old, clock).await?;
    }
    started.map(|()| false)
}
