//! Checks the queue messages that consumers received in the fleet simulation against the requests in the history.

use super::{COPIES_QUEUE, DEAD_LETTER_QUEUE, Delivery, RETENTION_MS, WORK_QUEUE, text};
use crate::fleet::{
    features::{Invariant, accounts, objects},
    history::{Event, History, MINUTE_MS, Outcome},
    oracle::{self, exemptions},
    scenario::Fleet,
};
use serde_json::Value;
use std::collections::BTreeSet;

const EVENTS_REQUIRED: &str = "events required";
const MESSAGES_REQUIRED: &str = "messages required";
const REQUIRED_AFTER_MOVE: &str = "messages required in another cell";
const REQUIRED_AFTER_ROLLBACK: &str = "messages required after a setback";
const DEAD_LETTERS: &str = "dead letters required";
const EVENTS_TRACED: &str = "events traced to a request";
const DELETIONS: &str = "deletions of messages checked";
const MOVED_RECEIPTS: &str = "receipts used in another cell";
const SEQUENCERS: &str = "sequencers compared";
pub const COUNTS: [&str; 9] = [
    EVENTS_REQUIRED,
    MESSAGES_REQUIRED,
    REQUIRED_AFTER_MOVE,
    REQUIRED_AFTER_ROLLBACK,
    DEAD_LETTERS,
    EVENTS_TRACED,
    DELETIONS,
    MOVED_RECEIPTS,
    SEQUENCERS,
];

impl Delivery {
    /// Returns the S3 event record in the message, if the message is a bucket notification.
    fn record(&self) -> Option<&Value> {
        self.body["Records"].get(0)
    }

    /// Returns the history index of the request that caused the message. Returns `None` for a notification whose
    /// request got no response, because its request id is then unknown.
    fn origin_index(&self, history: &History) -> Option<usize> {
        let Some(record) = self.record() else { return self.body.as_u64().map(|position| position as usize) };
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
        "send" => &[WORK_QUEUE],
        "publish" => &[WORK_QUEUE, COPIES_QUEUE],
        "put" if request.subject.starts_with(&objects::unversioned_bucket(account)) => &[WORK_QUEUE],
        "put" if request.subject.starts_with(&objects::versioned_bucket(account)) => &[WORK_QUEUE, COPIES_QUEUE],
        _ => &[],
    }
}

/// Checks that the messages of all acknowledged requests, starting at history index `first_event_index`, were
/// delivered. A delivery from before the current check counts only if its consumer tried to delete the message;
/// otherwise the message must be delivered again.
pub fn check_acknowledged_delivered(
    fleet: &Fleet,
    account: usize,
    first_event_index: usize,
    (earlier_deliveries, current_deliveries): (&[Delivery], &[Delivery]),
) -> Result<(), String> {
    let history = fleet.history();
    let mut counts = Vec::new();
    let may_be_deleted = |delivery: &&Delivery| {
        history.events_of(account, &["delete-message"]).any(|event| event.subject == delivery.name)
    };

    let deliveries_by_origin: Vec<_> = current_deliveries
        .iter()
        .chain(earlier_deliveries.iter().filter(may_be_deleted))
        .map(|delivery| (delivery.origin_index(&history), delivery))
        .collect();

    let requests = history.events.iter().enumerate().skip(first_event_index);
    for (position, request) in requests.filter(|(_, event)| event.account == Some(account) && event.is_success()) {
        for &queue in destinations(account, request) {
            let may_be_destroyed =
                oracle::may_have_lost_all_copies(&history, request, &request.message_inventory_entry());
            if may_be_destroyed
                || fleet.now_ms() + MINUTE_MS >= retained_since(&history, account, request) + RETENTION_MS
            {
                counts.push(("messages excused", true));
                continue;
            }

            let (_, delivery) = deliveries_by_origin
                .iter()
                .find(|(origin, delivery)| {
                    *origin == Some(position)
                        && (delivery.queue == queue || (queue, delivery.queue) == (WORK_QUEUE, DEAD_LETTER_QUEUE))
                })
                .ok_or_else(|| format!("queue {queue} has no message for {} {}", request.kind, request.subject))?;

            let receive = &history.events[delivery.receive_event_index];
            counts.extend([
                (if request.kind == "put" { EVENTS_REQUIRED } else { MESSAGES_REQUIRED }, true),
                (REQUIRED_AFTER_MOVE, receive.cell != request.cell),
                (
                    REQUIRED_AFTER_ROLLBACK,
                    history
                        .rollbacks(account)
                        .any(|(_, rollback)| (request.ended_at..receive.started_at).contains(&rollback.started_at)),
                ),
                (DEAD_LETTERS, delivery.queue == DEAD_LETTER_QUEUE),
            ]);
        }
    }

    counts.into_iter().filter(|(_, applies)| *applies).for_each(|(name, _)| fleet.increment_counter(name.into()));
    Ok(())
}

/// Returns the time from which a message's retention period is counted. The period stops while the account is
/// suspended, and restarts when it is resumed.
fn retained_since(history: &History, account: usize, request: &Event) -> u64 {
    let retention_window = request.started_at..request.started_at + RETENTION_MS - MINUTE_MS;
    let suspension = history
        .events_of(account, &["suspend"])
        .find(|event| event.is_success() && retention_window.contains(&event.ended_at));
    let resumption = suspension.and_then(|suspend_event| {
        history
            .events_of(account, &["resume", "recover"])
            .find(|resumption| resumption.latest_effect_at() >= suspend_event.started_at)
    });

    resumption.map_or(request.started_at, |resumption| resumption.started_at.max(request.started_at))
}

/// Checks that a message was caused by a request or command of its account that may have been executed.
pub fn check_cause(fleet: &Fleet, delivery: &Delivery) {
    let history = fleet.history();
    let account = delivery.account;
    let origin = delivery.origin_index(&history).and_then(|position| history.events.get(position));
    let is_origin = |request: &Event| origin.is_some_and(|origin| std::ptr::eq(origin, request));
    let has_cause = if let Some(record) = delivery.record() {
        let is_created = text(&record["eventName"]).starts_with("ObjectCreated:");
        let (kinds, subject): (&[&str], _) = if is_created {
            (&["put"], format!("{} ({} bytes)", path(record), record["s3"]["object"]["size"]))
        } else {
            (&["delete", "delete-version"], path(record))
        };

        let mut requests = history.events_of(account, kinds).filter(|request| request.subject.starts_with(&subject));
        if origin.is_some() {
            fleet.increment_counter(EVENTS_TRACED.into());
            requests.any(is_origin)
        } else {
            // Rewinds, restores and merges write old objects again, and may remove any object.
            let is_rewritten = history.has_event_since(0, account, &history.object_rewriting_kinds);
            requests.any(|request| request.outcome == Outcome::Unknown || is_rewritten)
                || !is_created && (is_rewritten || accounts::may_be_purged(&history, account, fleet.now_ms()))
        }
    } else {
        delivery.body["Event"] == "s3:TestEvent" || history.events_of(account, &["send", "publish"]).any(is_origin)
    };

    fleet.require(has_cause, Invariant::Caused, || {
        format!("nothing caused message {}: {}", delivery.name, delivery.body)
    });
}

/// Checks that no deleted message returns to its queue. Each queue is checked separately, because a deletion has no
/// effect on a message that has already moved to the dead-letter queue.
pub fn check_deletions(fleet: &Fleet, deliveries: &[Delivery]) {
    let history = fleet.history();
    for deletion in history.events.iter().filter(|event| event.kind == "delete-message" && event.is_success()) {
        let mut receives = deliveries
            .iter()
            .filter(|delivery| delivery.name == deletion.subject)
            .map(|delivery| &history.events[delivery.receive_event_index]);

        if receives.clone().all(|receive| receive.cell != deletion.cell) {
            fleet.increment_counter(MOVED_RECEIPTS.into());
        }
        if history.may_be_rolled_back(deletion) {
            continue;
        }

        let origin = deliveries
            .iter()
            .find(|delivery| delivery.name == deletion.subject)
            .and_then(|delivery| delivery.origin_index(&history));

        let send_event = origin.and_then(|position| history.events.get(position));
        if exemptions::may_be_redelivered(&history, send_event, deletion) {
            continue;
        }

        fleet.increment_counter(DELETIONS.into());
        // Ignore receives from the old cell of a forced failover, which still delivers its own copy while it is cut
        // off.
        let is_redelivered =
            receives.any(|receive| receive.started_at > deletion.ended_at && !history.may_be_rolled_back(receive));
        fleet.require(!is_redelivered, Invariant::StaysDeleted, || format!("message {} is back", deletion.subject));
    }
}

/// Checks that if one change of a key was acknowledged before another started, its event has the lower sequencer.
pub fn check_sequencers(fleet: &Fleet, deliveries: &[Delivery]) {
    let history = fleet.history();
    let change = |delivery: &Delivery| {
        let record = delivery.record()?;
        let sequencer =
            u128::from_str_radix(text(&record["s3"]["object"]["sequencer"]), 16).expect("a hexadecimal number");
        Some((path(record), delivery.origin_index(&history)?, sequencer))
    };

    let changes: BTreeSet<_> = deliveries.iter().filter_map(change).collect();
    for (path, first, first_sequencer) in &changes {
        for (_, second, second_sequencer) in changes.iter().filter(|(other, ..)| other == path) {
            let first = &history.events[*first];
            let second = &history.events[*second];
            if first.latest_effect_at() + exemptions::sequencer_margin_ms(&history, first, second) < second.started_at {
                fleet.increment_counter(SEQUENCERS.into());
                fleet.require(first_sequencer < second_sequencer, Invariant::Caused, || {
                    format!(
                        "{} {} has sequencer {second_sequencer:X}, but follows {first_sequencer:X}",
                        second.kind, second.subject
                    )
                });
            }
        }
    }
}
