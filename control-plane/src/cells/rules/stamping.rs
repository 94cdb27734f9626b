//! Pure rules that decide the next step for a cell that is being stamped (created from a blueprint) or removed.

use crate::{
    context::observation::{NodeObservation, common_build},
    directory::rules::cell,
    limits::CERTIFICATION_TIMEOUT,
};
use bulkhead_api::CellState;
use bulkhead_model::{CellId, text};
use std::time::Duration;

/// State of a cell's certification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CertificationStatus {
    /// The configuration waives certification for this cell.
    Waived,
    /// Not started, because the load test of the given cell is using the control plane's machine, which runs only one
    /// load test at a time.
    WaitingForOtherCell(CellId),
    NotStarted,
    Running,
    /// The load test finished and produced this certificate document.
    Certified(String),
    /// The load test failed for this reason.
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Wait for the described condition.
    Wait(String),
    TransitionTo(CellState),
    FormRaftGroup,
    /// Certify the cell, whose nodes run this build.
    StartCertification {
        build: String,
    },
    /// Verify the certificate document, then either open the cell or mark it as failed.
    EvaluateCertificate {
        document: String,
        build: String,
    },
    WaiveCertification,
    /// Stop the cell's processes and remove its files.
    Remove,
}

/// The observed state of a cell, from which [`decide`] chooses the next step.
#[derive(Debug, Clone)]
pub struct StampingInput<'a> {
    pub cell: &'a CellId,
    pub state: &'a CellState,
    /// One observation for each of the cell's nodes, in order.
    pub observations: &'a [NodeObservation],
    pub certification: CertificationStatus,
    /// The time since the cell entered its state, or since this control plane node became leader, whichever is shorter.
    pub time_in_state: Duration,
    /// How long the nodes may take to respond and to form their Raft group.
    pub timeout: Duration,
}

/// Decides the next step of stamping or removing the cell.
pub fn decide(input: &StampingInput<'_>) -> Step {
    let StampingInput { state, observations, time_in_state, timeout, .. } = input;
    if cell::is_being_stamped(state)
        && let Some(NodeObservation::WrongNode(description)) =
            observations.iter().find(|observation| matches!(observation, NodeObservation::WrongNode(_)))
    {
        return fail(description.clone());
    }

    let all_responded = observations.iter().all(|observation| !matches!(observation, NodeObservation::Unreachable(_)));
    let all_ready = observations.iter().all(|observation| matches!(observation, NodeObservation::Ready { .. }));
    let is_timed_out = time_in_state > timeout;
    match state {
        CellState::Requested => Step::TransitionTo(CellState::Provisioning),
        CellState::Provisioning if all_responded => Step::TransitionTo(CellState::Forming),
        CellState::Forming if all_ready => Step::TransitionTo(CellState::Certifying),
        CellState::Provisioning | CellState::Forming if is_timed_out => fail(format!(
            "timed out after {}: {}",
            text::format_duration(*timeout),
            describe_unready_nodes(input.cell, observations)
        )),
        CellState::Forming if all_responded => Step::FormRaftGroup,
        CellState::Provisioning | CellState::Forming => Step::Wait(describe_unready_nodes(input.cell, observations)),
        CellState::Certifying => decide_certifying(input, all_ready),
        CellState::Dismantling { .. } => Step::Remove,
        CellState::Active
        | CellState::Closed { .. }
        | CellState::Draining
        | CellState::Failed { .. }
        | CellState::Retired
        | CellState::Lost => Step::Wait("nothing".into()),
    }
}

fn decide_certifying(input: &StampingInput<'_>, all_ready: bool) -> Step {
    let StampingInput { observations, certification, time_in_state, .. } = input;
    match certification {
        CertificationStatus::Waived => Step::WaiveCertification,
        CertificationStatus::Failed(reason) => fail(format!("certification failed: {reason}")),
        CertificationStatus::Running if *time_in_state > CERTIFICATION_TIMEOUT => {
            fail(format!("certification timed out after {}", text::format_duration(CERTIFICATION_TIMEOUT)))
        }
        CertificationStatus::Running => Step::Wait("its certification".into()),
        CertificationStatus::WaitingForOtherCell(cell) => {
            Step::Wait(format!("the certification of {cell}, which needs exclusive use of the machine"))
        }
        // All nodes must be ready, and run the same build, when certification begins and when the certificate is
        // checked.
        CertificationStatus::NotStarted if all_ready => {
            step_with_common_build(observations, |build| Step::StartCertification { build })
        }
        CertificationStatus::Certified(document) if all_ready => step_with_common_build(observations, |build| {
            Step::EvaluateCertificate { document: document.clone(), build }
        }),
        CertificationStatus::NotStarted | CertificationStatus::Certified(_)
            if *time_in_state > CERTIFICATION_TIMEOUT =>
        {
            fail(format!(
                "not ready after {}: {}",
                text::format_duration(CERTIFICATION_TIMEOUT),
                describe_unready_nodes(input.cell, observations)
            ))
        }
        CertificationStatus::NotStarted | CertificationStatus::Certified(_) => {
            Step::Wait(describe_unready_nodes(input.cell, observations))
        }
    }
}

fn step_with_common_build(observations: &[NodeObservation], step: impl FnOnce(String) -> Step) -> Step {
    match common_build(observations) {
        Ok(build) => step(build),
        Err(builds) => fail(format!("its nodes run different builds: {builds}")),
    }
}

fn fail(reason: String) -> Step {
    Step::TransitionTo(CellState::Failed { reason })
}

/// Describes why each node that is not ready is waiting.
pub fn describe_unready_nodes(cell: &CellId, observations: &[NodeObservation]) -> String {
    let describe = |(index, observation): (usize, &NodeObservation)| match observation {
        NodeObservation::Unreachable(reason) => Some(format!("node {cell}-{} does not answer ({reason})", index + 1)),
        NodeObservation::WrongNode(description) => Some(description.clone()),
        NodeObservation::WaitingFor(conditions) => {
            Some(format!("node {cell}-{} is waiting for {}", index + 1, conditions.join(", ")))
        }
        NodeObservation::Ready { .. } => None,
    };

    observations.iter().enumerate().filter_map(describe).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{limits::STAMPING_STEP_TIMEOUT, machine::tests::c1};

    const SECOND: Duration = Duration::from_secs(1);

    fn unreachable() -> NodeObservation {
        NodeObservation::Unreachable("refused".into())
    }

    fn waiting() -> NodeObservation {
        NodeObservation::WaitingFor(vec!["a leader".into()])
    }

    fn ready() -> NodeObservation {
        NodeObservation::Ready { build: "1".into() }
    }

    fn decide_step(
        state: &CellState,
        observations: &[NodeObservation],
        certification: CertificationStatus,
        time_in_state: Duration,
    ) -> Step {
        decide(&StampingInput {
            cell: &c1(),
            state,
            observations,
            certification,
            time_in_state,
            timeout: STAMPING_STEP_TIMEOUT,
        })
    }

    #[test]
    fn cell_advances_only_when_all_nodes_have_advanced() {
        let within_timeout = SECOND;
        let past_timeout = STAMPING_STEP_TIMEOUT + SECOND;
        let wait = |observations: &[NodeObservation]| Step::Wait(describe_unready_nodes(&c1(), observations));
        let table = [
            (CellState::Requested, vec![], within_timeout, Step::TransitionTo(CellState::Provisioning)),
            (CellState::Provisioning, vec![ready(), unreachable()], within_timeout, wait(&[ready(), unreachable()])),
            (
                CellState::Provisioning,
                vec![waiting(), waiting()],
                within_timeout,
                Step::TransitionTo(CellState::Forming),
            ),
            (CellState::Provisioning, vec![waiting(), waiting()], past_timeout, Step::TransitionTo(CellState::Forming)),
            (CellState::Forming, vec![waiting(), waiting()], within_timeout, Step::FormRaftGroup),
            (CellState::Forming, vec![ready(), waiting()], within_timeout, Step::FormRaftGroup),
            (CellState::Forming, vec![ready(), unreachable()], within_timeout, wait(&[ready(), unreachable()])),
            (CellState::Forming, vec![ready(), ready()], past_timeout, Step::TransitionTo(CellState::Certifying)),
            (CellState::Active, vec![unreachable()], past_timeout, Step::Wait("nothing".into())),
            (CellState::Dismantling { release_name: true }, vec![unreachable()], past_timeout, Step::Remove),
        ];

        for (state, observations, time_in_state, expected) in table {
            assert_eq!(
                decide_step(&state, &observations, CertificationStatus::NotStarted, time_in_state),
                expected,
                "{state:?} {observations:?}"
            );
        }
    }

    #[test]
    fn timed_out_cell_fails_with_cause() {
        let observations = [ready(), NodeObservation::Unreachable("connection refused".into())];
        let reason = "timed out after 1m 30s: node c1-2 does not answer (connection refused)".into();
        let next_step = decide_step(
            &CellState::Provisioning,
            &observations,
            CertificationStatus::NotStarted,
            STAMPING_STEP_TIMEOUT + SECOND,
        );
        assert_eq!(next_step, Step::TransitionTo(CellState::Failed { reason }));
    }

    #[test]
    fn wrong_node_at_address_fails_cell_immediately() {
        let observations = [NodeObservation::WrongNode("node 1 of cell c9 answers".into())];
        let failed = Step::TransitionTo(CellState::Failed { reason: "node 1 of cell c9 answers".into() });
        for state in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
            assert_eq!(decide_step(&state, &observations, CertificationStatus::Running, Duration::ZERO), failed);
        }
    }

    #[test]
    fn certificate_is_evaluated_once_all_nodes_are_ready_on_one_build() {
        let state = CellState::Certifying;
        let document = || CertificationStatus::Certified("d".into());
        let other_build = NodeObservation::Ready { build: "2".into() };
        let failed = |reason: &str| Step::TransitionTo(CellState::Failed { reason: reason.into() });
        let evaluate = Step::EvaluateCertificate { document: "d".into(), build: "1".into() };

        let table = [
            (vec![ready(), ready()], CertificationStatus::NotStarted, Step::StartCertification { build: "1".into() }),
            (
                vec![ready(), unreachable()],
                CertificationStatus::NotStarted,
                Step::Wait(describe_unready_nodes(&c1(), &[ready(), unreachable()])),
            ),
            // A node may be unreachable during certification, because the load test stops nodes on purpose.
            (vec![ready(), unreachable()], CertificationStatus::Running, Step::Wait("its certification".into())),
            (
                vec![ready(), unreachable()],
                document(),
                Step::Wait(describe_unready_nodes(&c1(), &[ready(), unreachable()])),
            ),
            (vec![ready(), ready()], document(), evaluate),
            (vec![ready(), other_build], document(), failed("its nodes run different builds: 1, 2")),
            (vec![ready()], CertificationStatus::Failed("w".into()), failed("certification failed: w")),
            (vec![ready()], CertificationStatus::Waived, Step::WaiveCertification),
        ];

        for (observations, certification, expected) in table {
            assert_eq!(
                decide_step(&state, &observations, certification.clone(), SECOND),
                expected,
                "{observations:?} {certification:?}"
            );
        }
    }
}
