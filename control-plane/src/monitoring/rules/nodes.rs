//! Problems of one node of a cell: its process, its disk, its clock and its jobs.

use super::{Found, NOTHING_YET, outage, unknown, warning};
use crate::{directory::record::expelled::ExpelledWrites, limits::JOB_FAILURES_SHOWN};
use bulkhead_api::health::Kind;
use bulkhead_hosting::limits::CLOCK_APART;
use bulkhead_model::{
    CellId, NodeId, Timestamp,
    api::cell::{JobState, JobStatus, NodeJobs, NodeStatus, NodeStorage, ROOT_KEY_UNUSABLE},
    text,
};

const WRITES_MISSING: &str = "writes that only this node has are missing, including any from after the recovery";

/// What a node said about itself.
pub struct NodeAnswers {
    pub node: NodeId,
    pub status: Result<NodeStatus, String>,
    pub storage: Option<NodeStorage>,
    /// Operations for which its disk is much slower than those of the others.
    pub slow: Vec<String>,
    pub jobs: Option<NodeJobs>,
    /// `None` unless the directory knows that the node is expelled.
    pub expelled: Option<ExpelledWrites>,
}

/// Problems of one node. `replaced` says that another takes its place already.
pub fn of_node(cell: &CellId, said: &NodeAnswers, replaced: bool, now: Timestamp) -> Vec<Found> {
    let name = format!("{cell}-{}", said.node);
    let node = said.node;
    let subject = format!("node {name}");
    let replace = format!("bulkhead node replace {cell}-{node}");
    let status = match &said.status {
        Ok(status) => status,
        Err(why) if said.expelled.as_ref().is_some_and(|writes| *writes != ExpelledWrites::Saved) => {
            let what = format!("was expelled by a recovery, and does not answer: {why}");
            let help = format!("to save its writes: bulkhead node start {name}; to give them up: {replace} --lost");
            return vec![warning(Kind::NodeDown, &subject, what, WRITES_MISSING, help)];
        }
        Err(why) => {
            let help = format!("bulkhead node start {name}; if its machine or disk is lost: {replace}");
            return vec![warning(Kind::NodeDown, &subject, format!("does not answer: {why}"), NOTHING_YET, help)];
        }
    };
    let mut found = Vec::new();
    if status.wiped {
        let help = if replaced { format!("wait; node {name} is already being replaced") } else { replace.clone() };
        found.push(if status.is_expelled() {
            of_expelled(&name, said.expelled.as_ref(), help)
        } else {
            warning(Kind::NodeWiped, &subject, "has lost its data and cannot rejoin the cell", NOTHING_YET, help)
        });
    } else if !status.ready {
        let what = format!("not ready: waiting for {}", status.waits_for.join(", "));
        found.push(warning(
            Kind::NodeWaits,
            &subject,
            what,
            NOTHING_YET,
            "wait; if this persists, check the node's log",
        ));
    }
    let Some(storage) = &said.storage else {
        // Not known is not healthy.
        if found.is_empty() {
            let what = "running, but not reporting its disk status";
            found.push(warning(
                Kind::NodeWaits,
                &subject,
                what,
                NOTHING_YET,
                "wait; if this persists, check the node's log",
            ));
        }
        return found;
    };
    found.extend(super::disks::of_storage(&name, storage, &said.slow));
    let apart_ms = storage.machine_clock.unwrap_or(storage.now).0.abs_diff(now.0);
    if u128::from(apart_ms) > CLOCK_APART.as_millis() {
        let what = format!(
            "its clock differs from the control plane's by {}",
            text::duration(std::time::Duration::from_millis(apart_ms))
        );
        found.push(warning(
            Kind::ClockApart,
            &subject,
            what,
            "none while most nodes have the correct time",
            "synchronise the machine's clock (NTP)",
        ));
    }
    match &said.jobs {
        Some(jobs) => found.extend(jobs.jobs.iter().filter_map(|job| of_job(cell, &subject, job))),
        None if found.is_empty() => found.push(unknown(&subject, "the node does not report its background jobs")),
        None => {}
    }
    found
}

/// An expelled node that is running with its index. `replace` is the advice for replacing it.
fn of_expelled(name: &str, writes: Option<&ExpelledWrites>, replace: String) -> Found {
    let subject = format!("node {name}");
    let expelled = "was expelled by a recovery and cannot rejoin the cell";
    match writes {
        None => warning(Kind::NodeWiped, &subject, expelled, WRITES_MISSING, replace),
        Some(ExpelledWrites::Pending) => {
            let what = format!("{expelled}; its writes have not been saved yet");
            warning(Kind::NodeWiped, &subject, what, WRITES_MISSING, "keep the node running while they are saved")
        }
        Some(ExpelledWrites::Failed { why, .. }) => {
            let what = format!("{expelled}; some of its writes cannot be saved yet: {why}");
            let help = format!(
                "start all nodes of the cell with their disks, and wait for the next attempt; to give up these writes: \
                 bulkhead node stop {name}, then bulkhead node replace {name} --lost"
            );
            warning(Kind::NodeWiped, &subject, what, WRITES_MISSING, help)
        }
        Some(ExpelledWrites::Saved) => {
            let what = format!("{expelled}; its writes have been saved");
            warning(Kind::NodeWiped, &subject, what, "none, apart from any unsent writes that await a merge", replace)
        }
    }
}

/// A node that has found `damage` in its copy of the index.
pub fn of_index(cell: &CellId, node: NodeId, damage: &str) -> Found {
    let help = format!("wait for the node to rebuild it, and start any node of cell {cell} that is down");
    let what = format!("its index is damaged: {damage}");
    warning(Kind::IndexDamaged, &format!("node {cell}-{node}"), what, "some requests to this node fail", help)
}

fn of_job(cell: &CellId, subject: &str, job: &JobStatus) -> Option<Found> {
    // A job that has panicked fails only once.
    let has_panicked = job.state == JobState::Ended && job.failures > 0;
    if job.failures < JOB_FAILURES_SHOWN && !has_panicked {
        return None;
    }
    let why = job.last_error.as_ref().map_or("", |error| error.why.as_str());
    if job.progress.contains_key(ROOT_KEY_UNUSABLE) {
        let tenants = "objects cannot be read or written, unless the node has the account's key in memory";
        let help = format!("restore access to the key in Vault; do not restart any node of cell {cell} until then");
        return Some(outage(Kind::RootKeyUnusable, subject, why, tenants, help));
    }
    let what = format!("job {} is failing: {why}", job.job);
    Some(warning(Kind::JobFails, subject, what, "none yet", format!("bulkhead cell jobs {cell}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_772_323_200_000);

    #[test]
    fn a_node_that_does_not_answer_is_a_problem_with_the_command_that_helps() {
        let cell: CellId = "c1".parse().expect("a label");
        let said = NodeAnswers {
            node: NodeId(2),
            status: Err("refused".into()),
            storage: None,
            slow: Vec::new(),
            jobs: None,
            expelled: None,
        };
        let found = of_node(&cell, &said, false, NOW);
        assert_eq!(found.len(), 1);
        assert!(found[0].help.contains("bulkhead node start c1-2"), "{found:?}");
    }

    #[test]
    fn a_node_that_does_not_say_how_its_disk_is_is_not_healthy() {
        let cell: CellId = "c1".parse().expect("a label");
        let status = crate::cells::rules::replacement::tests::status(2, 1, &[1, 2, 3], &[]);
        let said = NodeAnswers {
            node: NodeId(2),
            status: Ok(status),
            storage: None,
            slow: Vec::new(),
            jobs: None,
            expelled: None,
        };
        let found = of_node(&cell, &said, false, NOW);
        assert!(matches!(&found[..], [one] if one.what.contains("its disk status")), "{found:?}");
    }

    #[test]
    fn a_job_is_a_problem_if_it_keeps_failing_has_panicked_or_cannot_use_the_root_key() {
        let kind = |state, failures, counts: &[&str]| {
            let job = JobStatus {
                job: "root keys".into(),
                state,
                doing: String::new(),
                progress: counts.iter().map(|count| ((*count).to_owned(), 1)).collect(),
                last_step: None,
                last_step_ms: None,
                next_step: None,
                failures,
                last_error: None,
            };
            of_job(&"c1".parse().expect("a label"), "node c1-1", &job).map(|found| found.kind)
        };
        assert_eq!(kind(JobState::Waiting, 1, &[]), None);
        assert_eq!(kind(JobState::Waiting, JOB_FAILURES_SHOWN, &[]), Some(Kind::JobFails));
        assert_eq!(kind(JobState::Ended, 1, &[]), Some(Kind::JobFails));
        assert_eq!(kind(JobState::Waiting, JOB_FAILURES_SHOWN, &[ROOT_KEY_UNUSABLE]), Some(Kind::RootKeyUnusable));
    }
}
