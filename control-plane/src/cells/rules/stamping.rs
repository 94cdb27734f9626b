//! The next step for a cell that is being stamped or removed. Pure.

use crate::{
    context::observation::{NodesSeen, one_build},
    directory::rules::cell,
    limits::CERTIFICATION_DEADLINE,
};
use bulkhead_api::CellState;
use bulkhead_model::{CellId, text};
use std::time::Duration;

/// State of a cell's certification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Trial {
    /// The configuration requires none.
    Waived,
    /// Not begun: the certification of this other cell is using the machine alone.
    OfAnother(CellId),
    NotBegun,
    Running,
    /// Finished with this document.
    Document(String),
    /// Finished without a document.
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// What the cell waits for.
    Wait(String),
    Move(CellState),
    Form,
    /// Certify the cell, whose nodes run this build.
    BeginTrial {
        build: String,
    },
    /// Check the document, then open the cell or mark it as failed.
    Judge {
        document: String,
        build: String,
    },
    Waive,
    /// Stop its processes and remove its files.
    Remove,
}

/// Known state of a cell.
#[derive(Debug, Clone)]
pub struct Facts<'a> {
    pub cell: &'a CellId,
    pub state: &'a CellState,
    /// The answers of its nodes, in order.
    pub seen: &'a [NodesSeen],
    pub trial: Trial,
    /// Time since the cell entered its state, or since this process took over.
    pub age: Duration,
    /// How long the nodes may take to answer, and to form their group.
    pub patience: Duration,
}

/// Decides the next step.
pub fn decide(facts: &Facts<'_>) -> Step {
    let Facts { state, seen, age, patience, .. } = facts;
    if cell::is_being_stamped(state)
        && let Some(NodesSeen::Stranger(who)) = seen.iter().find(|seen| matches!(seen, NodesSeen::Stranger(_)))
    {
        return fail(who.clone());
    }
    let answers = seen.iter().all(|seen| !matches!(seen, NodesSeen::Silent(_)));
    let ready = seen.iter().all(|seen| matches!(seen, NodesSeen::Ready { .. }));
    let late = age > patience;
    match state {
        CellState::Requested => Step::Move(CellState::Provisioning),
        CellState::Provisioning if answers => Step::Move(CellState::Forming),
        CellState::Forming if ready => Step::Move(CellState::Certifying),
        CellState::Provisioning | CellState::Forming if late => {
            fail(format!("timed out after {}: {}", text::duration(*patience), summary(facts.cell, seen)))
        }
        CellState::Forming if answers => Step::Form,
        CellState::Provisioning | CellState::Forming => Step::Wait(summary(facts.cell, seen)),
        CellState::Certifying => certifying(facts, ready),
        CellState::Dismantling { .. } => Step::Remove,
        CellState::Active
        | CellState::Closed { .. }
        | CellState::Draining
        | CellState::Failed { .. }
        | CellState::Retired
        | CellState::Lost => Step::Wait("nothing".into()),
    }
}

fn certifying(facts: &Facts<'_>, ready: bool) -> Step {
    let Facts { seen, trial, age, .. } = facts;
    match trial {
        Trial::Waived => Step::Waive,
        Trial::Failed(why) => fail(format!("certification failed: {why}")),
        Trial::Running if *age > CERTIFICATION_DEADLINE => {
            fail(format!("certification timed out after {}", text::duration(CERTIFICATION_DEADLINE)))
        }
        Trial::Running => Step::Wait("its certification".into()),
        Trial::OfAnother(cell) => {
            Step::Wait(format!("the certification of {cell}, which needs exclusive use of the machine"))
        }
        // All nodes must be ready, and run the same build, when certification begins and when its document is checked.
        Trial::NotBegun if ready => with_build(seen, |build| Step::BeginTrial { build }),
        Trial::Document(document) if ready => {
            with_build(seen, |build| Step::Judge { document: document.clone(), build })
        }
        Trial::NotBegun | Trial::Document(_) if *age > CERTIFICATION_DEADLINE => {
            fail(format!("not ready after {}: {}", text::duration(CERTIFICATION_DEADLINE), summary(facts.cell, seen)))
        }
        Trial::NotBegun | Trial::Document(_) => Step::Wait(summary(facts.cell, seen)),
    }
}

fn with_build(seen: &[NodesSeen], step: impl FnOnce(String) -> Step) -> Step {
    match one_build(seen) {
        Ok(build) => step(build),
        Err(builds) => fail(format!("its nodes run different builds: {builds}")),
    }
}

fn fail(why: String) -> Step {
    Step::Move(CellState::Failed { why })
}

/// The reason of each node that is not ready.
pub fn summary(cell: &CellId, seen: &[NodesSeen]) -> String {
    let one = |(index, seen): (usize, &NodesSeen)| match seen {
        NodesSeen::Silent(why) => Some(format!("node {cell}-{} does not answer ({why})", index + 1)),
        NodesSeen::Stranger(who) => Some(who.clone()),
        NodesSeen::WaitsFor(what) => Some(format!("node {cell}-{} is waiting for {}", index + 1, what.join(", "))),
        NodesSeen::Ready { .. } => None,
    };
    seen.iter().enumerate().filter_map(one).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::CELL_STEP_DEADLINE;

    const SECOND: Duration = Duration::from_secs(1);

    fn c1() -> CellId {
        "c1".parse().expect("a label")
    }

    fn silent() -> NodesSeen {
        NodesSeen::Silent("refused".into())
    }

    fn waits() -> NodesSeen {
        NodesSeen::WaitsFor(vec!["a leader".into()])
    }

    fn ready() -> NodesSeen {
        NodesSeen::Ready { build: "1".into() }
    }

    fn step(state: &CellState, seen: &[NodesSeen], trial: Trial, age: Duration) -> Step {
        decide(&Facts { cell: &c1(), state, seen, trial, age, patience: CELL_STEP_DEADLINE })
    }

    #[test]
    fn a_cell_moves_on_only_when_all_its_nodes_do() {
        let young = SECOND;
        let old = CELL_STEP_DEADLINE + SECOND;
        let wait = |seen: &[NodesSeen]| Step::Wait(summary(&c1(), seen));
        let table = [
            (CellState::Requested, vec![], young, Step::Move(CellState::Provisioning)),
            (CellState::Provisioning, vec![ready(), silent()], young, wait(&[ready(), silent()])),
            (CellState::Provisioning, vec![waits(), waits()], young, Step::Move(CellState::Forming)),
            (CellState::Provisioning, vec![waits(), waits()], old, Step::Move(CellState::Forming)),
            (CellState::Forming, vec![waits(), waits()], young, Step::Form),
            (CellState::Forming, vec![ready(), waits()], young, Step::Form),
            (CellState::Forming, vec![ready(), silent()], young, wait(&[ready(), silent()])),
            (CellState::Forming, vec![ready(), ready()], old, Step::Move(CellState::Certifying)),
            (CellState::Active, vec![silent()], old, Step::Wait("nothing".into())),
            (CellState::Dismantling { forget: true }, vec![silent()], old, Step::Remove),
        ];
        for (state, seen, age, expected) in table {
            assert_eq!(step(&state, &seen, Trial::NotBegun, age), expected, "{state:?} {seen:?}");
        }
    }

    #[test]
    fn a_cell_that_takes_too_long_fails_with_the_cause() {
        let seen = [ready(), NodesSeen::Silent("connection refused".into())];
        let why = "timed out after 1m 30s: node c1-2 does not answer (connection refused)".into();
        let late = step(&CellState::Provisioning, &seen, Trial::NotBegun, CELL_STEP_DEADLINE + SECOND);
        assert_eq!(late, Step::Move(CellState::Failed { why }));
    }

    #[test]
    fn a_stranger_at_a_nodes_address_fails_the_cell_at_once() {
        let seen = [NodesSeen::Stranger("node 1 of cell c9 answers".into())];
        let failed = Step::Move(CellState::Failed { why: "node 1 of cell c9 answers".into() });
        for state in [CellState::Provisioning, CellState::Forming, CellState::Certifying] {
            assert_eq!(step(&state, &seen, Trial::Running, Duration::ZERO), failed);
        }
    }

    #[test]
    fn a_cell_is_judged_once_its_certification_has_ended_and_its_nodes_are_back_and_alike() {
        let state = CellState::Certifying;
        let document = || Trial::Document("d".into());
        let other = NodesSeen::Ready { build: "2".into() };
        let failed = |why: &str| Step::Move(CellState::Failed { why: why.into() });
        let judge = Step::Judge { document: "d".into(), build: "1".into() };
        let table = [
            (vec![ready(), ready()], Trial::NotBegun, Step::BeginTrial { build: "1".into() }),
            (vec![ready(), silent()], Trial::NotBegun, Step::Wait(summary(&c1(), &[ready(), silent()]))),
            // The certification stops nodes itself.
            (vec![ready(), silent()], Trial::Running, Step::Wait("its certification".into())),
            (vec![ready(), silent()], document(), Step::Wait(summary(&c1(), &[ready(), silent()]))),
            (vec![ready(), ready()], document(), judge),
            (vec![ready(), other], document(), failed("its nodes run different builds: 1, 2")),
            (vec![ready()], Trial::Failed("w".into()), failed("certification failed: w")),
            (vec![ready()], Trial::Waived, Step::Waive),
        ];
        for (seen, trial, expected) in table {
            assert_eq!(step(&state, &seen, trial.clone(), SECOND), expected, "{seen:?} {trial:?}");
        }
    }
}
