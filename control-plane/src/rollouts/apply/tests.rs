//! Tests of the directory's records of rollouts and of proven builds.

use crate::{
    directory::{
        command::Command,
        read,
        record::{
            hosts::MaintenanceState,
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
    fn start_rollout(&mut self, build: &str, waves: Vec<Wave>) -> Result<(), String> {
        self.try_apply(RolloutCommand::StartRollout(Box::new(BuildRollout {
            build: build.into(),
            ..sample_rollout(waves)
        })))
    }

    fn rollout(&self) -> BuildRollout {
        read::last_rollout(&self.store).expect("readable").expect("started")
    }

    fn update_rollout(&mut self, next: BuildRollout) -> Result<(), String> {
        self.try_apply(RolloutCommand::UpdateRollout { next: Box::new(next), step_description: None })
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
    let mut fixture = DirectoryFixture::default();
    fixture.start_rollout("2", Vec::new()).expect("no other rollout exists");
    assert_error_contains(fixture.start_rollout("3", Vec::new()), "is under way");
    assert_error_contains(fixture.try_apply(RolloutCommand::FinishRollout), "has not reached every process");

    let done = BuildRollout { state: RolloutState::AwaitingFinish, ..fixture.rollout() };
    fixture.try_apply(RolloutCommand::PauseRollout).expect("the rollout is running");
    assert_error_contains(fixture.update_rollout(done.clone()), "has changed in the meantime");
    fixture
        .update_rollout(BuildRollout { version: fixture.rollout().version, ..done })
        .expect("the rollout's version is current");
    assert_error_contains(fixture.start_rollout("3", Vec::new()), "still on trial");

    assert_eq!(
        fixture.rollout().desired_build("c9-1", None),
        "1",
        "a new cell starts with the previous build, so that a rollback stays possible"
    );

    assert_eq!(fixture.rollout().trial_build(), Some("2"));
    fixture.try_apply(RolloutCommand::FinishRollout).expect("the rollout has reached every process");
    assert!(
        fixture.rollout().is_in_progress() && fixture.rollout().criteria.finishes_automatically,
        "processes that joined since the last wave are upgraded before the rollout finishes"
    );

    fixture
        .update_rollout(BuildRollout { state: RolloutState::Finished, ..fixture.rollout() })
        .expect("the rollout's version is current");
    assert_eq!(fixture.rollout().trial_build(), None);
    assert_error_contains(
        fixture.try_apply(RolloutCommand::RollBackRollout),
        "writes formats that the previous build cannot read",
    );
}

#[test]
fn rollout_restart_and_host_restart_exclude_each_other() {
    let mut fixture = DirectoryFixture::with_hosts(3);
    fixture.start_rollout("2", Vec::new()).expect("no other rollout exists");
    let before = fixture.rollout();
    fixture
        .set_maintenance_state(2, MaintenanceState::None, MaintenanceState::Restarting)
        .expect("no process is restarting");
    assert_error_contains(fixture.update_rollout(before), "has changed in the meantime");
    assert_error_contains(fixture.update_rollout(with_restart(fixture.rollout())), "host h2 is still out of service");
    fixture
        .set_maintenance_state(2, MaintenanceState::Restarting, MaintenanceState::None)
        .expect("the host is back in service");
    fixture.update_rollout(with_restart(fixture.rollout())).expect("no host is out of service");
    assert_error_contains(
        fixture.set_maintenance_state(2, MaintenanceState::None, MaintenanceState::Restarting),
        "a rollout is currently restarting c1-1",
    );
}

#[test]
fn certification_cell_never_opens_and_build_stays_proven_after_rollback() {
    let mut fixture = DirectoryFixture::default();
    let cell = "trial-1".parse::<CellId>().expect("a valid name");
    let id = || cell.clone();
    fixture
        .start_rollout("2", vec![Wave::NewCell { cell: id(), template_cell: id() }, Wave::Routers])
        .expect("no other rollout exists");

    let blueprint = "dev".into();
    let blueprint_hash = "h1".into();
    let region = "eu".into();
    let request =
        Command::RequestCell { cell: id(), blueprint, blueprint_hash, region, capacity: ResourceAmounts::default() };
    fixture.apply(request).expect("a new name");
    for to in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
        fixture.advance_cell_state("trial-1", to).expect("the state transition is valid");
    }

    fixture.certify(id(), "h1", "2", Timestamp(u64::MAX)).expect("valid");
    assert_eq!(
        (fixture.cell_record("trial-1").state, fixture.rollout().waves),
        (CellState::Dismantling { release_name: true }, vec![Wave::Routers])
    );
    fixture.apply(Command::RemoveCellRecord { cell: id() }).expect("it is removed");

    for blueprint_hash in ["h1".into(), "h2".into()] {
        let proof_from_bake = BuildProof {
            build: "2".into(),
            blueprint_hash,
            cell: id(),
            proven_at: Timestamp(1),
            certificate_digest: None,
        };
        fixture.try_apply(RolloutCommand::RecordBuildProof(proof_from_bake)).expect("a proof is never rejected");
    }

    let proofs = |fixture: &DirectoryFixture| {
        let proofs = read::proven_builds(&fixture.store).expect("readable");
        ["h1", "h2"].map(|blueprint| proofs.find("2", blueprint).map(|proof| proof.certificate_digest.is_some()))
    };

    assert_eq!(proofs(&fixture), [Some(true), Some(false)]);
    fixture.update_rollout(with_restart(fixture.rollout())).expect("the rollout's version is current");
    fixture.try_apply(RolloutCommand::RollBackRollout).expect("the rollout is running");
    assert_eq!(proofs(&fixture), [Some(true), None]);
}
