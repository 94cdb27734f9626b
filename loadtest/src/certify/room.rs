//! Tests the cell's capacity limits, and verifies all data that the run has written.

use super::{filling, record::PhaseTrace, run::Run, subject::Made};
use crate::{
    client::{Outcome, PayloadHash, Put, Refusal, Session},
    load::Verified,
};
use bulkhead_api::certificate::Threshold;
use bulkhead_model::api::faults::Ballast;
use std::time::Duration;

/// The room that is left in the cell while its limits are tested. Ballast fills the rest.
const ROOM_OBJECTS: u64 = 20;
const ROOM_BYTES: u64 = 200 << 10;
/// The size of each object; [`ROOM_BYTES`] is a multiple of it.
const OBJECT_BYTES: u64 = 20 << 10;
/// Writes beyond the limit, each of which must be refused.
const BEYOND: u64 = 5;
/// Objects that are deleted from the full cell, which must then accept as many new ones.
const DELETED: u64 = 3;

/// The results of writing to a cell until it is full.
#[derive(Debug, Default, PartialEq, Eq)]
struct Filled {
    /// Accepted writes.
    taken: u64,
    refused: u64,
    /// Errors other than the one for a full cell.
    unclear: Vec<String>,
    /// Accepted writes after the deletions.
    taken_again: u64,
}

/// Fills the cell with real objects if this run does that, then with ballast up to a small rest. The cell must accept exactly that much, then refuse writes with the error for a full cell,
/// and accept as many new objects as are deleted.
pub async fn full(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    if run.filling > Duration::ZERO {
        filling::run(run, trace).await?;
    }
    let account = run.subject.account("full").await?;
    let capacity = run.subject.blueprint.capacity.clone();
    for (what, room) in [("objects", ROOM_OBJECTS), ("bytes", ROOM_BYTES / OBJECT_BYTES)] {
        // Asks the leader: followers may not have applied the last acknowledged writes yet.
        let usage = run.subject.leader().await?.admin.status().await?.usage;
        let ballast = if what == "objects" {
            Ballast { objects: capacity.objects.saturating_sub(usage.objects + room), bytes: 0 }
        } else {
            Ballast { bytes: capacity.bytes.saturating_sub(usage.bytes + ROOM_BYTES), objects: 0 }
        };
        run.subject.any(async |admin| admin.ballast(ballast).await).await?;
        run.event(trace, format!("{what} limited to room for {room} more objects"));
        let filled = fill(&account, what, room).await;
        run.subject.any(async |admin| admin.ballast(Ballast::default()).await).await?;
        run.event(trace, "limit lifted");
        let filled = filled?;
        for unclear in &filled.unclear {
            trace.notes.push(format!("neither accepted nor refused as full: {unclear}"));
        }
        for (name, found, threshold) in [
            ("taken", filled.taken, Threshold::AtLeast(room)),
            ("taken_beyond", filled.taken.saturating_sub(room), Threshold::AtMost(0)),
            ("unclear_refusals", filled.unclear.len() as u64, Threshold::AtMost(0)),
            ("taken_after_deletion", filled.taken_again, Threshold::AtLeast(DELETED)),
        ] {
            trace.record(&format!("{what}_{name}"), found, threshold);
        }
    }
    Ok(())
}

async fn fill(account: &Made, what: &str, room: u64) -> anyhow::Result<Filled> {
    let mut session = Session::new(account.target.clone(), PayloadHash::Unsigned);
    let mut filled = Filled::default();
    let name = |number: u64| format!("{what}/{number:04}");
    for number in 0..room + BEYOND {
        if filled.note(put(&mut session, account, &name(number)).await) {
            filled.taken += 1;
        }
    }
    for number in 0..DELETED.min(filled.taken) {
        session.delete(&account.bucket, &name(number)).await.required("deleting from a full cell")?;
    }
    for number in 0..DELETED {
        if filled.note(put(&mut session, account, &format!("again-{}", name(number))).await) {
            filled.taken_again += 1;
        }
    }
    Ok(filled)
}

async fn put(session: &mut Session, account: &Made, key: &str) -> Outcome<()> {
    let put = Put::generated(&account.bucket, key, 1, OBJECT_BYTES);
    session.put(&put).await.map(drop)
}

impl Filled {
    /// Counts the outcome of a write. Returns whether it was accepted.
    fn note(&mut self, outcome: Outcome<()>) -> bool {
        match outcome {
            Outcome::Ok(()) => return true,
            Outcome::Refused(refusal) if says_full(&refusal) => self.refused += 1,
            Outcome::Refused(refusal) => self.unclear.push(refusal.to_string()),
            Outcome::Unsent(why) => self.unclear.push(why),
            Outcome::Unknown(lost) => self.unclear.push(lost.to_string()),
        }
        false
    }
}

fn says_full(refusal: &Refusal) -> bool {
    refusal.status == 507 && refusal.code == "InsufficientStorage"
}

/// Reads every key that was written, and checks that it has the acknowledged content.
pub async fn verify(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let mut all = Verified::default();
    for engine in std::iter::once(&run.main).chain(&run.others) {
        let found = engine.verify().await?;
        all.keys += found.keys;
        all.bytes += found.bytes;
        all.absent += found.absent;
        all.doubtful += found.doubtful;
        all.unreadable += found.unreadable;
        all.wrong += found.wrong;
        all.examples.extend(found.examples);
    }
    for (name, value) in [
        ("keys", all.keys),
        ("bytes", all.bytes),
        ("keys_absent", all.absent),
        ("keys_with_unknown_writes", all.doubtful),
        ("keys_unreadable", all.unreadable),
        ("keys_wrong", all.wrong),
    ] {
        trace.figures.insert(name.into(), value);
    }
    for name in ["keys_wrong", "keys_unreadable"] {
        let found = trace.figures.get(name).copied().unwrap_or(0);
        trace.require(name, found, Threshold::AtMost(0));
    }
    trace.notes.extend(all.examples);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_answer_says_clearly_that_a_cell_is_full() {
        let refusal = |status, code: &str| Refusal {
            status,
            code: code.into(),
            message: String::new(),
            retry_after: None,
            not_executed: false,
        };
        let mut filled = Filled::default();
        assert!(filled.note(Outcome::Ok(())));
        assert!(!filled.note(Outcome::Refused(refusal(507, "InsufficientStorage"))));
        assert!(!filled.note(Outcome::Refused(refusal(500, "InternalError"))));
        assert!(!filled.note(Outcome::Refused(refusal(503, "SlowDown"))));
        assert_eq!((filled.refused, filled.unclear.len()), (1, 2));
    }
}
