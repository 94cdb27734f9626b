//! Timelines in the fleet simulation: a server is rolled back to a snapshot, is copied, and gets wrong clocks. Each run
//! ends by losing the server, restoring its backups into a new fleet, and comparing them with the [`model`].
//!
//! A server is a standalone server, or a fleet of three machines that all suffer the same fault. Its history branches,
//! so these runs have a model of their own, and perform their steps one after the other.

mod clocks;
mod copies;
mod model;
mod operator;
mod restore;
mod tenants;

use super::{Action, Actor, Feature, Invariant, revocations::GrantedAccess};
use crate::{
    fleet::{
        run::{Fleet, patience_ms},
        sites::Site,
        steps::Step,
    },
    host::CrashKind,
};
use bulkhead_service::env::Rng;
use copies::{Snapshot, TargetWrites};
use model::{Server, Target};

/// Every seed from this one upwards simulates timelines.
pub const FIRST_SEED: u64 = 2_000_000;
const STEP_COUNT: usize = 12;
const DOWNTIME_MS: u64 = 300;

/// The actions that other runs have too, with their weights in these runs.
const SHARED_ACTIONS: [(&str, usize); 9] = [
    ("put", 3),
    ("put-locked", 2),
    ("delete", 1),
    ("delete-version", 2),
    ("revoke", 3),
    ("backup", 5),
    ("drill", 1),
    ("crash", 2),
    ("jump", 1),
];
const OWN_ACTIONS: [(&str, usize); 7] = [
    ("put-temporary", 1),
    ("save-disks", 1),
    ("roll-back", 3),
    ("run-copy", 2),
    ("wrong-clock", 2),
    ("right-clock", 1),
    ("switch-off", 1),
];

/// The situations that `make test` must reach.
pub const REQUIRED_COUNTERS: [&str; 13] = [
    "restarts that are no copy",
    "rollbacks behind the target",
    "revocations applied from the target",
    "copies that wrote first",
    "copies behind the target",
    "copies of a stopped original",
    "copies detached",
    "copies that took over",
    "locks held against a wrong clock",
    "clocks returned",
    "clocks confirmed",
    "latest backups restored",
    "earlier backups restored",
];

pub fn has_three_servers(seed: u64) -> bool {
    seed % 10 == 9
}

pub fn choose_actions(rng: &Rng) -> Vec<&'static str> {
    let actions = SHARED_ACTIONS.into_iter().chain(OWN_ACTIONS);
    let names: Vec<_> = actions.flat_map(|(name, weight)| vec![name; weight]).collect();
    (0..STEP_COUNT).map(|_| names[rng.below(names.len() as u64) as usize]).collect()
}

/// Makes the names of the actions known. [`run`] performs them.
pub struct Timelines;

impl Feature for Timelines {
    fn actions(&self) -> Vec<Action> {
        OWN_ACTIONS.map(|(name, _)| Actor::Fault.action(name, 0)).into()
    }
}

/// The run has broken a rule, which has been reported, and cannot continue.
struct Broken;

type Checked<T = ()> = Result<T, Broken>;

struct Timeline<'a> {
    fleet: &'a Fleet,
    /// The server that the tenants and the operator use. Between two steps, it is the only one and owns the target.
    server: Server,
    target: Target,
    target_writes: TargetWrites,
    /// The snapshot to which the server can be rolled back.
    snapshot: Option<Snapshot>,
    grants: Vec<GrantedAccess>,
    /// How far the clocks of all servers are ahead of the true time.
    clock_error_ms: i64,
    last_site: Site,
}

pub async fn run(fleet: &Fleet, steps: &[Step]) {
    let mut timeline = Timeline {
        fleet,
        server: Server::default(),
        target: Target::default(),
        target_writes: TargetWrites::observe(&fleet.network),
        snapshot: None,
        grants: Vec::new(),
        clock_error_ms: 0,
        last_site: 0,
    };

    if timeline.run(steps).await.is_err() {
        timeline.log_diagnostics().await;
    }
}

impl Timeline<'_> {
    async fn run(&mut self, steps: &[Step]) -> Checked {
        self.create_first_data().await?;
        self.back_up_all().await?;
        self.check_health().await?;
        self.snapshot = Some(self.take_snapshot().await);

        for step in steps {
            self.fleet.log(format!("# step {step}"));
            self.perform(*step).await?;
        }

        self.fleet.log("# the faults have ended");
        self.return_clock(None).await?;
        self.check_server().await?;
        self.check_health().await?;
        self.lose_server_and_restore().await
    }

    async fn perform(&mut self, step: Step) -> Checked {
        match step.action.name {
            "put" => self.put_any(step).await,
            "put-locked" => self.put_locked(step).await,
            "put-temporary" => self.put_temporary(step.account).await,
            "delete" => self.delete(step).await,
            "delete-version" => self.delete_version(step).await,
            "revoke" => self.revoke(step, "access").await,
            "backup" => self.back_up(step.account).await,
            "drill" => self.drill(step.account).await,
            "crash" => self.crash_under_load(step).await,
            "jump" => self.let_time_pass(step).await,
            "save-disks" => {
                self.snapshot = Some(self.take_snapshot().await);
                Ok(())
            }
            "roll-back" => self.roll_back(step).await,
            "run-copy" => self.run_copy(step).await,
            "wrong-clock" => self.set_wrong_clock(step).await,
            "right-clock" => self.set_right_clock(step).await,
            "switch-off" => self.switch_off(step).await,
            name => panic!("{name} is not an action of the seeds from {FIRST_SEED} on"),
        }
    }

    fn count(&self, counter: &str) {
        self.fleet.increment_counter(counter.into());
    }

    fn require(&self, condition: bool, invariant: Invariant, describe: impl FnOnce() -> String) -> Checked {
        self.fleet.require(condition, invariant, describe);
        if self.fleet.has_violation.get() { Err(Broken) } else { Ok(()) }
    }

    /// Retries `attempt`, and reports its last error as a violation of `invariant`.
    async fn eventually<T>(&self, invariant: Invariant, attempt: impl AsyncFn() -> Result<T, String>) -> Checked<T> {
        let result = self.fleet.retry_for(patience_ms(), attempt).await;
        result.map_err(|reason| {
            self.fleet.require(false, invariant, || reason);
            Broken
        })
    }

    async fn stop_server(&self, crash_kind: CrashKind) {
        let site = self.server.site;
        self.fleet.log(format!("# the server at site {site} stops: {crash_kind:?}"));
        self.fleet.world.submit_and_wait(move |world| world.stop_site(site, crash_kind)).await;
    }

    async fn start_server(&self) {
        let site = self.server.site;
        self.fleet.sleep_ms(DOWNTIME_MS).await;
        self.fleet.log(format!("# the server at site {site} starts"));
        self.fleet.world.submit_and_wait(move |world| world.start_site(site)).await;
    }

    /// Makes the tenants and the operator use `server`, and returns the one that they have used so far.
    async fn switch_to(&mut self, server: Server) -> Server {
        let site = server.site;
        self.fleet.log(format!("# the clients use site {site}"));
        self.fleet.world.submit_and_wait(move |world| world.connect_clients_to(site)).await;
        self.fleet.http_client.take();
        std::mem::replace(&mut self.server, server)
    }

    /// Crashes the server during a write, and sometimes during a backup.
    async fn crash_under_load(&mut self, step: Step) -> Checked {
        let version = self.choose_version(step);
        let backup = async {
            if step.with_chance_one_in("during a backup", 2) {
                self.run_backup_command(step.account).await;
            }
        };
        let crash = async {
            self.fleet.sleep_ms(step.pick("crash after", &[10, 20, 30, 60, 120, 250, 500])).await;
            self.stop_server(step.pick("how", &[CrashKind::Kill, CrashKind::Power])).await;
            self.start_server().await;
        };

        let (reply, (), ()) = tokio::join!(self.fleet.send(step.account, version.put_request()), backup, crash);
        self.record_put(version, &reply).await?;
        self.check_server().await?;
        self.check_is_original().await?;
        self.count("restarts that are no copy");
        Ok(())
    }
}

/// Picks whether, and how, the server is stopped while its clock changes.
fn pick_restart(step: Step) -> Option<CrashKind> {
    step.pick("restart", &[None, None, Some(CrashKind::Kill), Some(CrashKind::Power)])
}
