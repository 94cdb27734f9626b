//! Detects problems that affect a whole cell, and low capacity in a region.

use super::{Found, outage, warning};
use crate::{
    context::health::FailedCheckpoints,
    directory::{record::Cell, rules::cell::time},
    limits::{HEADROOM_LOW_PERCENT, JOB_FAILURES_SHOWN, ROLLBACK_REPORTED},
    monitoring::record::Probed,
};
use bulkhead_api::{
    CellState, ClosedBy,
    health::{Kind, Severity},
};
use bulkhead_model::{
    CellId, Timestamp,
    api::cell::{IndexRecovery, MemberRole},
};

/// Problems of a cell as a whole. `down` says why none of its nodes serves requests.
pub fn of_cell(id: &CellId, cell: &Cell, down: Option<&str>, builds: Option<&str>) -> Vec<Found> {
    let subject = format!("cell {id}");
    let mut found = Vec::new();
    if let Some(why) = down {
        let help = format!("find the stopped nodes with `bulkhead cell show {id}`, and start them");
        found.push(outage(
            Kind::CellDown,
            &subject,
            format!("not serving requests: {why}"),
            "all requests to the cell fail",
            help,
        ));
    }
    match &cell.state {
        CellState::Failed { why } => found.push(warning(
            Kind::CellFailed,
            &subject,
            format!("stamping failed: {why}"),
            "none; the cell has no accounts",
            format!("retry with `bulkhead cell resume {id}`, or remove the cell with `bulkhead cell teardown {id}`"),
        )),
        CellState::Closed { by: ClosedBy::Certificate { why } } => found.push(warning(
            Kind::CellClosed,
            &subject,
            format!("closed to new accounts: {why}"),
            "none",
            format!("bulkhead cell certify {id} --certificate FILE"),
        )),
        CellState::Requested
        | CellState::Provisioning
        | CellState::Forming
        | CellState::Certifying
        | CellState::Active
        | CellState::Closed { .. }
        | CellState::Draining
        | CellState::Dismantling { .. }
        | CellState::Retired
        | CellState::Lost => {}
    }
    // Until its first census, a new node does not know which chunks it lacks.
    if let Some(replacement) = &cell.replacement {
        let what = format!("node {id}-{} is being replaced", replacement.old);
        let help = format!("wait; `bulkhead cell show {id}` shows the progress");
        found.push(warning(Kind::CopiesMissing, &subject, what, "none while the other nodes are running", help));
    }
    if let Some(builds) = builds {
        let help = "check `bulkhead rollout status`; if no rollout is running, run `bulkhead rollout start`";
        found.push(warning(
            Kind::BuildsDiffer,
            &subject,
            format!("its nodes run different builds: {builds}"),
            "none",
            help,
        ));
    }
    found
}

/// A recovered cell that does not serve all its accounts yet.
pub fn of_unchecked_accounts(id: &CellId) -> Found {
    let what = "out of service until the cell's recovery has checked them";
    let help = format!("bulkhead cell recover {id}");
    outage(Kind::RequestsFail, &format!("some accounts of cell {id}"), what, "their requests fail", help)
}

/// A recent recovery that no operator has asked for.
pub fn of_rollback(id: &CellId, recovery: &IndexRecovery, now: Timestamp) -> Option<Found> {
    (recovery.expelled.is_empty() && now < recovery.at.plus(ROLLBACK_REPORTED)).then(|| {
        let impact = format!("their changes after {} may be missing", time(recovery.last_change));
        let help = format!("bulkhead cell recover {id}");
        warning(Kind::CellFailed, &format!("cell {id}"), "its nodes were started from older disks", &impact, help)
    })
}

pub fn of_checkpoints(id: &CellId, failed: &FailedCheckpoints) -> Option<Found> {
    (failed.count >= JOB_FAILURES_SHOWN).then(|| {
        warning(
            Kind::JobFails,
            &format!("checkpoints of cell {id}"),
            format!("they cannot be written: {}", failed.last_error),
            "none, but a start from older disk snapshots could lose changes unnoticed",
            "check that the cell and the directory accept writes",
        )
    })
}

/// Points out which of the nodes that are down are voters, in a cell that also has learners.
pub fn mark_voters(cell: &CellId, roles: &[MemberRole], found: &mut [Found]) {
    let voters: Vec<_> = roles.iter().filter(|role| role.votes).map(|role| format!("{cell}-{}", role.node)).collect();
    if voters.len() == roles.len() {
        return;
    }
    for one in found.iter_mut().filter(|one| matches!(one.kind, Kind::NodeDown | Kind::NodeWiped)) {
        if voters.iter().any(|name| one.subject == format!("node {name}")) {
            one.what += &format!("; it is a voter, and the cell needs a majority of {}", voters.join(", "));
        }
    }
}

/// A cell whose probes fail, unless one of the problems in `found` says why.
pub fn of_probes(cell: &CellId, probed: &Probed, found: &[Found], now: Timestamp) -> Option<Found> {
    let subject = format!("cell {cell}");
    let explains = |one: &Found| {
        one.severity == Severity::Outage
            && one.kind != Kind::RequestsFail
            && (one.subject == subject || one.kind == Kind::RouterDown)
    };
    let breach = probed.outage(now).filter(|_| !found.iter().any(explains))?;
    let what = format!("probes are failing: {}", breach.symptom);
    let help = "check `bulkhead slo` and the log of that router or node";
    if probed.days.values().all(|day| day.failed == day.requests) {
        let help = "allow the control plane to reach the routers' s3 port, or set probe_seconds = 0";
        return Some(warning(Kind::ProbesFail, &subject, what, "not known; no probe has ever succeeded", help));
    }
    Some(outage(Kind::ProbesFail, &subject, what, "requests fail in the same way as the probes", help))
}

/// A region that will soon have no room for new accounts. `floor` is where its next cell is stamped; 0 stamps none.
pub fn of_headroom(region: &str, percent: u64, floor: u64, next: &str) -> Option<Found> {
    let what = format!("free capacity is down to {percent}% of one cell");
    let tenants = if percent == 0 { "new accounts are refused" } else { "none yet" };
    let help = if floor == 0 { "bulkhead cell stamp --name NAME" } else { next };
    (percent < floor.max(HEADROOM_LOW_PERCENT))
        .then(|| warning(Kind::HeadroomLow, &format!("region {region}"), what, tenants, help))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_772_323_200_000);

    #[test]
    fn failing_probes_are_an_outage_of_their_own_only_if_nothing_explains_them() {
        use crate::directory::command::probes::{Counts, ProbeNote};
        let cell = "c1".parse().expect("a label");
        let mut probed = Probed::default();
        for at in [NOW.minus(crate::limits::PROBES_FAIL_AFTER), NOW] {
            probed.add(
                at,
                ProbeNote {
                    counts: Counts { requests: 4, failed: 4, slow: 0 },
                    symptom: Some("503".into()),
                    cause: None,
                },
            );
        }
        let beside =
            |down| of_probes(&cell, &probed, &[outage(Kind::CellDown, down, "", "", "")], NOW).map(|one| one.kind);
        assert_eq!((beside("cell c1"), beside("cell c2")), (None, Some(Kind::ProbesFail)));
    }

    #[test]
    fn headroom_is_a_problem_before_it_is_gone() {
        assert_eq!(of_headroom("eu", HEADROOM_LOW_PERCENT, 0, ""), None);
        let low = of_headroom("eu", 40, 50, "stamp another cell now").expect("it is below the floor");
        assert_eq!((low.tenants.as_str(), low.help.as_str()), ("none yet", "stamp another cell now"));
        assert_eq!(of_headroom("eu", 0, 0, "").expect("there is none").tenants, "new accounts are refused");
    }
}
