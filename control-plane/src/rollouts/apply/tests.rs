//! Tests of rollouts and proofs in the directory.

use crate::{
    directory::{
        command::Command,
        read,
        record::{
            Certified,
            hosts::Turn,
            rollout::{BuildRollout, Proof, Reached, Restart, RolloutState, Wave},
        },
    },
    hosts::apply::tests::says,
    machine::tests::Fleet,
    rollouts::{command::RolloutCommand, rules::tests::rollout},
};
use bulkhead_api::CellState;
use bulkhead_model::{CellId, Timestamp, api::control_plane::Figures};

impl Fleet {
    fn roll(&mut self, command: RolloutCommand) -> Result<(), String> {
        self.apply(command).map(drop).map_err(|refusal| refusal.to_string())
    }

    fn start(&mut self, build: &str, waves: Vec<Wave>) -> Result<(), String> {
        self.roll(RolloutCommand::StartRollout(Box::new(BuildRollout { build: build.into(), ..rollout(waves) })))
    }

    fn rollout(&self) -> BuildRollout {
        read::rollout(&self.store).expect("readable").expect("started")
    }

    fn step(&mut self, next: BuildRollout) -> Result<(), String> {
        self.roll(RolloutCommand::StepRollout { next: Box::new(next), step: None })
    }
}

fn restarting(rollout: BuildRollout) -> BuildRollout {
    let restart = Some(Restart { process: "c1-1".into(), of: None, since: Timestamp(0) });
    BuildRollout { restart, reached: vec![Reached { process: "c1-1".into(), instance: None }], ..rollout }
}

#[test]
fn a_build_is_on_trial_until_it_is_finished_and_then_its_format_cannot_be_taken_back() {
    let mut fleet = Fleet::default();
    fleet.start("2", Vec::new()).expect("the first");
    says(fleet.start("3", Vec::new()), "is under way");
    says(fleet.roll(RolloutCommand::FinishRollout), "has not reached every process");
    let done = BuildRollout { state: RolloutState::Done, ..fleet.rollout() };
    fleet.roll(RolloutCommand::PauseRollout).expect("it runs");
    says(fleet.step(done.clone()), "has changed in the meantime");
    fleet.step(BuildRollout { version: fleet.rollout().version, ..done }).expect("the current version");
    says(fleet.start("3", Vec::new()), "still on trial");
    assert_eq!(fleet.rollout().build_of("c9-1", None), "1", "a new cell could not go back");
    assert_eq!(fleet.rollout().on_trial(), Some("2"));
    fleet.roll(RolloutCommand::FinishRollout).expect("it is done");
    assert!(fleet.rollout().is_under_way() && fleet.rollout().pace.finishes, "new processes get the build first");
    fleet.step(BuildRollout { state: RolloutState::Finished, ..fleet.rollout() }).expect("the current version");
    assert_eq!(fleet.rollout().on_trial(), None);
    says(fleet.roll(RolloutCommand::RollBackRollout), "writes formats that the previous build cannot read");
}

#[test]
fn a_rollout_and_a_host_never_have_their_turns_together() {
    let mut fleet = Fleet::with_hosts(3);
    fleet.start("2", Vec::new()).expect("the first");
    let before = fleet.rollout();
    fleet.turn(2, Turn::None, Turn::Restarting).expect("nothing restarts");
    says(fleet.step(before), "has changed in the meantime");
    says(fleet.step(restarting(fleet.rollout())), "host h2 is still out of service");
    fleet.turn(2, Turn::Restarting, Turn::None).expect("it is back");
    fleet.step(restarting(fleet.rollout())).expect("no host is out");
    says(fleet.turn(2, Turn::None, Turn::Restarting), "a rollout is currently restarting c1-1");
}

#[test]
fn the_new_cell_of_a_rollout_never_opens_and_its_proof_outlives_it_and_a_rollback() {
    let mut fleet = Fleet::default();
    let cell = "trial-1".parse::<CellId>().expect("a label");
    let id = || cell.clone();
    fleet.start("2", vec![Wave::NewCell { cell: id(), like: id() }, Wave::Routers]).expect("the first");
    let blueprint = "dev".into();
    let blueprint_hash = "h1".into();
    let region = "eu".into();
    let request = Command::RequestCell { cell: id(), blueprint, blueprint_hash, region, capacity: Figures::default() };
    fleet.apply(request).expect("a new name");
    for to in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
        fleet.advance_cell("trial-1", to).expect("the next state");
    }
    let issued = Timestamp(0);
    let expires = Timestamp(u64::MAX);
    let certified = Certified { blueprint_hash: "h1".into(), build: "2".into(), digest: "d".into(), issued, expires };
    fleet.apply(Command::CertifyCell { cell: id(), certified, document: "{}".into() }).expect("valid");
    assert_eq!(
        (fleet.cell("trial-1").state, fleet.rollout().waves),
        (CellState::Dismantling { forget: true }, vec![Wave::Routers])
    );
    fleet.apply(Command::ForgetCell { cell: id() }).expect("it is removed");

    for blueprint_hash in ["h1".into(), "h2".into()] {
        let baked = Proof { build: "2".into(), blueprint_hash, cell: id(), at: issued, certificate: None };
        fleet.roll(RolloutCommand::ProveBuild(baked)).expect("never refused");
    }
    let proofs = |fleet: &Fleet| {
        let proofs = read::proofs(&fleet.store).expect("readable");
        ["h1", "h2"].map(|blueprint| proofs.find("2", blueprint).map(|proof| proof.certificate.is_some()))
    };
    assert_eq!(proofs(&fleet), [Some(true), Some(false)]);
    fleet.step(restarting(fleet.rollout())).expect("the current version");
    fleet.roll(RolloutCommand::RollBackRollout).expect("it runs");
    assert_eq!(proofs(&fleet), [Some(true), None]);
}
