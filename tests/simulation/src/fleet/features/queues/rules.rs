//! Compares the messages that consumers received with the requests in the history.

use super::{COPIES, DEAD, Delivery, RETENTION, WORK, text};
use crate::fleet::{
    features::{Rule, accounts, objects},
    history::{Event, History, MINUTE, Outcome},
    oracle::{self, exemptions},
    scenario::Fleet,
};
use serde_json::Value;
use std::collections::BTreeSet;

const EVENTS: &str = "events required";
const MESSAGES: &str = "messages required";
const MOVED: &str = "messages required in another cell";
const RECOVERED: &str = "messages required after a setback";
const DEAD_LETTERS: &str = "dead letters required";
const CAUSES: &str = "events traced to a request";
const DELETIONS: &str = "deletions of messages checked";
const MOVED_RECEIPTS: &str = "receipts used in another cell";
const SEQUENCERS: &str = "sequencers compared";
pub const COUNTS: [&str; 9] =
    [EVENTS, MESSAGES, MOVED, RECOVERED, DEAD_LETTERS, CAUSES, DELETIONS, MOVED_RECEIPTS, SEQUENCERS];

impl Delivery {
    /// The record of an event about an object.
    fn record(&self) -> Option<&Value> {
        self.body["Records"].get(0)
    }

    /// The position in the history of the request that caused the message. An event has none if its request got no response.
    fn origin(&self, history: &History) -> Option<usize> {
        let Some(record) = self.record() else { return self.body.as_u64().map(|at| at as usize) };
        let id = record["responseElements"]["x-amz-request-id"].as_str()?;
        history.events.iter().position(|event| event.request_id.as_deref() == Some(id))
    }
}

fn path(record: &Value) -> String {
    format!("{}/{}", text(&record["s3"]["bucket"]["name"]), text(&record["s3"]["object"]["key"]))
}

/// The queues to which a request adds a message.
fn destinations(account: usize, request: &Event) -> &'static [&'static str] {
    match request.kind {
        "send" => &[WORK],
        "publish" => &[WORK, COPIES],
        "put" if request.subject.starts_with(&objects::plain(account)) => &[WORK],
        "put" if request.subject.starts_with(&objects::versioned(account)) => &[WORK, COPIES],
        _ => &[],
    }
}

/// Looks for the messages of all acknowledged requests from position `first` on. An earlier delivery suffices only if its consumer tried to delete it.
pub fn find_acknowledged(
    fleet: &Fleet,
    account: usize,
    first: usize,
    (earlier, present): (&[Delivery], &[Delivery]),
) -> Result<(), String> {
    let history = fleet.history();
    let mut counts = Vec::new();
    let may_be_deleted =
        |one: &&Delivery| history.of(account, &["delete-message"]).any(|event| event.subject == one.name);
    let found: Vec<_> =
        present.iter().chain(earlier.iter().filter(may_be_deleted)).map(|one| (one.origin(&history), one)).collect();
    let requests = history.events.iter().enumerate().skip(first);
    for (at, request) in requests.filter(|(_, event)| event.account == Some(account) && event.is_done()) {
        for &queue in destinations(account, request) {
            let may_be_destroyed = oracle::has_no_copy(&history, request, &request.message_name());
            if may_be_destroyed || fleet.now() + MINUTE >= retained_since(&history, account, request) + RETENTION {
                counts.push(("messages excused", true));
                continue;
            }
            let (_, delivery) = found
                .iter()
                .find(|(origin, one)| *origin == Some(at) && (one.queue == queue || (queue, one.queue) == (WORK, DEAD)))
                .ok_or_else(|| format!("queue {queue} has no message for {} {}", request.kind, request.subject))?;
            let receive = &history.events[delivery.receive];
            counts.extend([
                (if request.kind == "put" { EVENTS } else { MESSAGES }, true),
                (MOVED, receive.cell != request.cell),
                (
                    RECOVERED,
                    history.setbacks(account).any(|(_, one)| (request.ended..receive.began).contains(&one.began)),
                ),
                (DEAD_LETTERS, delivery.queue == DEAD),
            ]);
        }
    }
    counts.into_iter().filter(|(_, applies)| *applies).for_each(|(name, _)| fleet.count(name.into()));
    Ok(())
}

/// Retention stops while an account is suspended, and starts again afterwards.
fn retained_since(history: &History, account: usize, request: &Event) -> u64 {
    let in_time = request.began..request.began + RETENTION - MINUTE;
    let suspension = history.of(account, &["suspend"]).find(|one| one.is_done() && in_time.contains(&one.ended));
    let end =
        suspension.and_then(|one| history.of(account, &["resume", "recover"]).find(|end| end.until() >= one.began));
    end.map_or(request.began, |end| end.began.max(request.began))
}

/// A message must come from a request or command of its account that may have been executed.
pub fn check_cause(fleet: &Fleet, delivery: &Delivery) {
    let history = fleet.history();
    let account = delivery.account;
    let origin = delivery.origin(&history).and_then(|at| history.events.get(at));
    let is_origin = |request: &Event| origin.is_some_and(|origin| std::ptr::eq(origin, request));
    let has_cause = if let Some(record) = delivery.record() {
        let is_created = text(&record["eventName"]).starts_with("ObjectCreated:");
        let (kinds, subject): (&[&str], _) = if is_created {
            (&["put"], format!("{} ({} bytes)", path(record), record["s3"]["object"]["size"]))
        } else {
            (&["delete", "delete-version"], path(record))
        };
        let mut requests = history.of(account, kinds).filter(|request| request.subject.starts_with(&subject));
        if origin.is_some() {
            fleet.count(CAUSES.into());
            requests.any(is_origin)
        } else {
            // Rewinds, restores and merges write old objects again, and may remove any object.
            let is_rewritten = history.since(0, account, &history.rewriting);
            requests.any(|request| request.outcome == Outcome::Unknown || is_rewritten)
                || !is_created && (is_rewritten || accounts::may_be_purged(&history, account, fleet.now()))
        }
    } else {
        delivery.body["Event"] == "s3:TestEvent" || history.of(account, &["send", "publish"]).any(is_origin)
    };
    fleet.require(has_cause, Rule::Caused, || format!("nothing caused message {}: {}", delivery.name, delivery.body));
}

/// A deleted message must not return to its queue. A receipt does not delete a message that has already become a dead letter.
pub fn check_deletions(fleet: &Fleet, all: &[Delivery]) {
    let history = fleet.history();
    for deletion in history.events.iter().filter(|event| event.kind == "delete-message" && event.is_done()) {
        let mut receives =
            all.iter().filter(|one| one.name == deletion.subject).map(|one| &history.events[one.receive]);
        if receives.clone().all(|receive| receive.cell != deletion.cell) {
            fleet.count(MOVED_RECEIPTS.into());
        }
        if history.may_be_undone(deletion) {
            continue;
        }
        let origin = all.iter().find(|one| one.name == deletion.subject).and_then(|one| one.origin(&history));
        let sent = origin.and_then(|at| history.events.get(at));
        if exemptions::may_be_redelivered(&history, sent, deletion) {
            continue;
        }
        fleet.count(DELETIONS.into());
        // A cell that is cut off from a forced failover still delivers its own copy.
        let is_back = receives.any(|receive| receive.began > deletion.ended && !history.may_be_undone(receive));
        fleet.require(!is_back, Rule::StaysDeleted, || format!("message {} is back", deletion.subject));
    }
}

/// If one change of a key was acknowledged before another began, its event must have the lower sequencer.
pub fn check_sequencers(fleet: &Fleet, all: &[Delivery]) {
    let history = fleet.history();
    let change = |delivery: &Delivery| {
        let record = delivery.record()?;
        let sequencer =
            u128::from_str_radix(text(&record["s3"]["object"]["sequencer"]), 16).expect("a hexadecimal number");
        Some((path(record), delivery.origin(&history)?, sequencer))
    };
    let changes: BTreeSet<_> = all.iter().filter_map(change).collect();
    for (path, first, lower) in &changes {
        for (_, second, higher) in changes.iter().filter(|(other, ..)| other == path) {
            let first = &history.events[*first];
            let second = &history.events[*second];
            if first.until() + exemptions::sequencer_margin(&history, first, second) < second.began {
                fleet.count(SEQUENCERS.into());
                fleet.require(lower < higher, Rule::Caused, || {
                    format!("{} {} has sequencer {higher:X}, but follows {lower:X}", second.kind, second.subject)
                });
            }
        }
    }
}
