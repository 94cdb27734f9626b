//! Tests of the directory's records of rollouts and of proven builds.

use crate::{
    directory::{
        command::Command,
        read,
        record::{
            CertificateSummary,
            hosts::RestartPermit,
            rollout::{BuildProof, BuildRollout, Restart, RolloutState, UpdatedProcess, Wave},
        },
    },
    hosts::apply::tests::assert_error_contains,
    machine::tests::DirectoryFixture,
    rollouts::{command::RolloutCommand, rules::tests::sample_rollout},
};
use bulkhead_api::CellState;
use bulkhead_model::{CellId, Timestamp, api::control_plane::ResourceAmounts};

impl DirectoryFixture {
    fn apply_rollout(&mut self, command: RolloutCommand) -> Result<(), String> {
        self.apply(command).map(drop).map_err(|rejection| rejection.to_string())
    }

    fn start(&mut self, build: &str, waves: Vec<Wave>) -> Result<(), String> {
        self.apply_rollout(RolloutCommand::StartRollout(Box::new(BuildRollout {
            build: build.into(),
            ..sample_rollout(waves)
        })))
    }

    fn rollout(&self) -> BuildRollout {
        read::last_rollout(&self.store).expect("readable").expect("started")
    }

    fn step(&mut self, next: BuildRollout) -> Result<(), String> {
        self.apply_rollout(RolloutCommand::StepRollout { next: Box::new(next), step: None })
    }
}

fn with_restart(rollout: BuildRollout) -> BuildRollout {
    let restart = Some(Restart { process: "c1-1".into(), instance: None, since: Timestamp(0) });
    BuildRollout {
        restart,
        updated_processes: vec![UpdatedProcess { process: "c1-1".into(), instance: None }],
        ..rollout
    }
}

#[test]
fn build_is_on_trial_until_finished_and_then_cannot_be_rolled_back() {
    let mut fleet = DirectoryFixture::default();
    fleet.start("2", Vec::new()).expect("no other rollout exists");
    assert_error_contains(fleet.start("3", Vec::new()), "is under way");
    assert_error_contains(fleet.apply_rollout(RolloutCommand::FinishRollout), "has not reached every process");

    let done = BuildRollout { state: RolloutState::Done, ..fleet.rollout() };
    fleet.apply_rollout(RolloutCommand::PauseRollout).expect("the rollout is running");
    assert_error_contains(fleet.step(done.clone()), "has changed in the meantime");
    fleet.step(BuildRollout { version: fleet.rollout().version, ..done }).expect("the current version");
    assert_error_contains(fleet.start("3", Vec::new()), "still on trial");

    assert_eq!(
        fleet.rollout().desired_build("c9-1", None),
        "1",
        "a new cell starts with the previous build, so that a rollback stays possible"
    );

    assert_eq!(fleet.rollout().trial_build(), Some("2"));
    fleet.apply_rollout(RolloutCommand::FinishRollout).expect("the rollout has reached every process");
    assert!(
        fleet.rollout().is_in_progress() && fleet.rollout().pace.finishes_automatically,
        "new processes get the build first"
    );

    fleet.step(BuildRollout { state: RolloutState::Finished, ..fleet.rollout() }).expect("the current version");
    assert_eq!(fleet.rollout().trial_build(), None);
    assert_error_contains(
        fleet.apply_rollout(RolloutCommand::RollBackRollout),
        "writes formats that the previous build cannot read",
    );
}

#[test]
fn rollout_restart_and_host_restart_exclude_each_other() {
    let mut fleet = DirectoryFixture::with_hosts(3);
    fleet.start("2", Vec::new()).expect("no other rollout exists");
    let before = fleet.rollout();
    fleet.change_permit(2, RestartPermit::None, RestartPermit::Restarting).expect("no process is restarting");
    assert_error_contains(fleet.step(before), "has changed in the meantime");
    assert_error_contains(fleet.step(with_restart(fleet.rollout())), "host h2 is still out of service");
    fleet.change_permit(2, RestartPermit::Restarting, RestartPermit::None).expect("the host is back in service");
    fleet.step(with_restart(fleet.rollout())).expect("no host is out of service");
    assert_error_contains(
        fleet.change_permit(2, RestartPermit::None, RestartPermit::Restarting),
        "a rollout is currently restarting c1-1",
    );
}

#[test]
fn trial_cell_never_opens_and_its_proof_survives_removal_and_rollback() {
    let mut fleet = DirectoryFixture::default();
    let cell = "trial-1".parse::<CellId>().expect("a label");
    let id = || cell.clone();
    fleet
        .start("2", vec![Wave::NewCell { cell: id(), template_cell: id() }, Wave::Routers])
        .expect("no other rollout exists");

    let blueprint = "dev".into();
    let blueprint_hash = "h1".into();
    let region = "eu".into();
    let request =
        Command::RequestCell { cell: id(), blueprint, blueprint_hash, region, capacity: ResourceAmounts::default() };
    fleet.apply(request).expect("a new name");
    for to in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
        fleet.advance_cell("trial-1", to).expect("the next state");
    }

    let issued = Timestamp(0);
    let expires = Timestamp(u64::MAX);
    let certificate_summary =
        CertificateSummary { blueprint_hash: "h1".into(), build: "2".into(), digest: "d".into(), issued, expires };
    fleet.apply(Command::CertifyCell { cell: id(), certificate_summary, document: "{}".into() }).expect("valid");
    assert_eq!(
        (fleet.cell_record("trial-1").state, fleet.rollout().waves),
        (CellState::Dismantling { release_name: true }, vec![Wave::Routers])
    );
    fleet.apply(Command::ForgetCell { cell: id() }).expect("it is removed");

    for blueprint_hash in ["h1".into(), "h2".into()] {
        let proof_from_bake =
            BuildProof { build: "2".into(), blueprint_hash, cell: id(), proven_at: issued, certificate: None };
        fleet.apply_rollout(RolloutCommand::ProveBuild(proof_from_bake)).expect("a proof is never rejected");
    }

    let proofs = |fleet: &DirectoryFixture| {
        let proofs = read::proven_builds(&fleet.store).expect("readable");
        ["h1", "h2"].map(|blueprint| proofs.find("2", blueprint).map(|proof| proof.certificate.is_some()))
    };

    assert_eq!(proofs(&fleet), [Some(true), Some(false)]);
    fleet.step(with_restart(fleet.rollout())).expect("the current version");
    fleet.apply_rollout(RolloutCommand::RollBackRollout).expect("the rollout is running");
    assert_eq!(proofs(&fleet), [Some(true), None]);
}
