//! Checks the queue messages that consumers received in the fleet simulation against the requests in the history.

use super::{DEAD_LETTER_QUEUE, Delivery, RETENTION_MS, SNS_ENVELOPE_QUEUE, WORK_QUEUE, expect_str};
use crate::fleet::{
    features::{Invariant, accounts, objects},
    history::{Event, History, MINUTE_MS, Outcome},
    oracle::{self, exemptions},
    run::Fleet,
};
use serde_json::Value;
use std::collections::BTreeSet;

const NOTIFICATION_DELIVERIES_CHECKED: &str = "events required";
const MESSAGE_DELIVERIES_CHECKED: &str = "messages required";
const CHECKED_AFTER_MOVE: &str = "messages required in another cell";
const CHECKED_AFTER_ROLLBACK: &str = "messages required after a setback";
const DEAD_LETTERS_CHECKED: &str = "dead letters required";
const NOTIFICATIONS_MATCHED_TO_REQUEST: &str = "events traced to a request";
const DELETIONS_CHECKED: &str = "deletions of messages checked";
const RECEIPT_HANDLES_USED_IN_OTHER_CELL: &str = "receipts used in another cell";
const SEQUENCERS_COMPARED: &str = "sequencers compared";
pub const COVERAGE_COUNTERS: [&str; 9] = [
    NOTIFICATION_DELIVERIES_CHECKED,
    MESSAGE_DELIVERIES_CHECKED,
    CHECKED_AFTER_MOVE,
    CHECKED_AFTER_ROLLBACK,
    DEAD_LETTERS_CHECKED,
    NOTIFICATIONS_MATCHED_TO_REQUEST,
    DELETIONS_CHECKED,
    RECEIPT_HANDLES_USED_IN_OTHER_CELL,
    SEQUENCERS_COMPARED,
];

impl Delivery {
    /// Returns the S3 event record in the message, if the message is a bucket notification.
    fn s3_event_record(&self) -> Option<&Value> {
        self.body["Records"].get(0)
    }

    /// Returns the history index of the request that caused the message. Returns `None` for a notification whose
    /// request got no response, because its request id is then unknown.
    fn causing_event_index(&self, history: &History) -> Option<usize> {
        let Some(record) = self.s3_event_record() else {
            return self.body.as_u64().map(|event_index| event_index as usize);
        };
        let id = record["responseElements"]["x-amz-request-id"].as_str()?;
        history.events.iter().position(|event| event.request_id.as_deref() == Some(id))
    }
}

fn object_path(record: &Value) -> String {
    format!("{}/{}", expect_str(&record["s3"]["bucket"]["name"]), expect_str(&record["s3"]["object"]["key"]))
}

/// The queues to which a request adds a message.
fn destination_queues(account: usize, request: &Event) -> &'static [&'static str] {
    match request.kind {
        "send" => &[WORK_QUEUE],
        "publish" => &[WORK_QUEUE, SNS_ENVELOPE_QUEUE],
        "put" if request.subject.starts_with(&objects::unversioned_bucket(account)) => &[WORK_QUEUE],
        "put" if request.subject.starts_with(&objects::versioned_bucket(account)) => &[WORK_QUEUE, SNS_ENVELOPE_QUEUE],
        _ => &[],
    }
}

/// Checks that the messages of all acknowledged requests, starting at history index `first_event_index`, were
/// delivered. One of the `earlier_deliveries` counts only if its consumer tried to delete the message; otherwise the
/// message must be among the `current_deliveries`.
pub fn check_acknowledged_delivered(
    fleet: &Fleet,
    account: usize,
    first_event_index: usize,
    (earlier_deliveries, current_deliveries): (&[Delivery], &[Delivery]),
) -> Result<(), String> {
    let history = fleet.history();
    let mut counter_conditions = Vec::new();
    let may_be_deleted = |delivery: &&Delivery| {
        history.events_of_kinds(account, &["delete-message"]).any(|event| event.subject == delivery.event_subject)
    };

    let deliveries_by_cause: Vec<_> = current_deliveries
        .iter()
        .chain(earlier_deliveries.iter().filter(may_be_deleted))
        .map(|delivery| (delivery.causing_event_index(&history), delivery))
        .collect();

    let requests = history.events.iter().enumerate().skip(first_event_index);
    for (event_index, request) in requests.filter(|(_, event)| event.account == Some(account) && event.is_success()) {
        for &queue in destination_queues(account, request) {
            let may_be_destroyed =
                oracle::may_have_lost_all_copies(&history, request, &request.message_inventory_entry());
            if may_be_destroyed
                || fleet.now_ms() + MINUTE_MS >= retention_start(&history, account, request) + RETENTION_MS
            {
                counter_conditions.push(("messages excused", true));
                continue;
            }

            let (_, delivery) = deliveries_by_cause
                .iter()
                .find(|(cause_index, delivery)| {
                    *cause_index == Some(event_index)
                        && (delivery.queue == queue || (queue, delivery.queue) == (WORK_QUEUE, DEAD_LETTER_QUEUE))
                })
                .ok_or_else(|| format!("queue {queue} has no message for {} {}", request.kind, request.subject))?;

            let receive_event = &history.events[delivery.receive_event_index];
            counter_conditions.extend([
                (
                    if request.kind == "put" { NOTIFICATION_DELIVERIES_CHECKED } else { MESSAGE_DELIVERIES_CHECKED },
                    true,
                ),
                (CHECKED_AFTER_MOVE, receive_event.cell != request.cell),
                (
                    CHECKED_AFTER_ROLLBACK,
                    history.rollbacks(account).any(|(_, rollback)| {
                        (request.ended_at..receive_event.started_at).contains(&rollback.started_at)
                    }),
                ),
                (DEAD_LETTERS_CHECKED, delivery.queue == DEAD_LETTER_QUEUE),
            ]);
        }
    }

    counter_conditions
        .into_iter()
        .filter(|(_, applies)| *applies)
        .for_each(|(name, _)| fleet.increment_counter(name.into()));
    Ok(())
}

/// Returns the time from which a message's retention period is counted. The period stops while the account is
/// suspended, and restarts when it is resumed.
fn retention_start(history: &History, account: usize, request: &Event) -> u64 {
    let retention_window = request.started_at..request.started_at + RETENTION_MS - MINUTE_MS;
    let suspension = history
        .events_of_kinds(account, &["suspend"])
        .find(|event| event.is_success() && retention_window.contains(&event.ended_at));
    let resumption = suspension.and_then(|suspend_event| {
        history
            .events_of_kinds(account, &["resume", "recover"])
            .find(|resumption| resumption.latest_possible_effect_at() >= suspend_event.started_at)
    });

    resumption.map_or(request.started_at, |resumption| resumption.started_at.max(request.started_at))
}

/// Checks that a message was caused by a request or command of its account that may have been executed.
pub fn check_has_causing_request(fleet: &Fleet, delivery: &Delivery) {
    let history = fleet.history();
    let account = delivery.account;
    let causing_request =
        delivery.causing_event_index(&history).and_then(|event_index| history.events.get(event_index));
    let is_causing_request = |request: &Event| causing_request.is_some_and(|origin| std::ptr::eq(origin, request));
    let has_cause = if let Some(record) = delivery.s3_event_record() {
        let is_created = expect_str(&record["eventName"]).starts_with("ObjectCreated:");
        let (kinds, subject): (&[&str], _) = if is_created {
            (&["put"], format!("{} ({} bytes)", object_path(record), record["s3"]["object"]["size"]))
        } else {
            (&["delete", "delete-version"], object_path(record))
        };

        let mut requests =
            history.events_of_kinds(account, kinds).filter(|request| request.subject.starts_with(&subject));
        if causing_request.is_some() {
            fleet.increment_counter(NOTIFICATIONS_MATCHED_TO_REQUEST.into());
            requests.any(is_causing_request)
        } else {
            // Rewinds, restores and merges of unsent writes store old objects again, and may remove any object.
            let may_be_rewritten = history.has_event_since(0, account, &history.version_changing_event_kinds);
            requests.any(|request| request.outcome == Outcome::Unknown || may_be_rewritten)
                || !is_created && (may_be_rewritten || accounts::may_be_purged(&history, account, fleet.now_ms()))
        }
    } else {
        delivery.body["Event"] == "s3:TestEvent"
            || history.events_of_kinds(account, &["send", "publish"]).any(is_causing_request)
    };

    fleet.require(has_cause, Invariant::MessagesMatchRequests, || {
        format!("nothing caused message {}: {}", delivery.event_subject, delivery.body)
    });
}

/// Checks that no deleted message returns to its queue. Each queue is checked separately, because a deletion has no
/// effect on a message that has already moved to the dead-letter queue.
pub fn check_deletions(fleet: &Fleet, deliveries: &[Delivery]) {
    let history = fleet.history();
    for deletion in history.events.iter().filter(|event| event.kind == "delete-message" && event.is_success()) {
        let mut receive_events = deliveries
            .iter()
            .filter(|delivery| delivery.event_subject == deletion.subject)
            .map(|delivery| &history.events[delivery.receive_event_index]);

        if receive_events.clone().all(|receive_event| receive_event.cell != deletion.cell) {
            fleet.increment_counter(RECEIPT_HANDLES_USED_IN_OTHER_CELL.into());
        }
        if history.may_be_rolled_back(deletion) {
            continue;
        }

        let cause_index = deliveries
            .iter()
            .find(|delivery| delivery.event_subject == deletion.subject)
            .and_then(|delivery| delivery.causing_event_index(&history));

        let send_event = cause_index.and_then(|event_index| history.events.get(event_index));
        if exemptions::may_be_redelivered(&history, send_event, deletion) {
            continue;
        }

        fleet.increment_counter(DELETIONS_CHECKED.into());
        // Ignore messages received from the cell that lost the account in a forced failover. That cell still delivers
        // its own copy of the message while it is cut off.
        let is_redelivered = receive_events.any(|receive_event| {
            receive_event.started_at > deletion.ended_at && !history.may_be_rolled_back(receive_event)
        });
        fleet.require(!is_redelivered, Invariant::DeletedStaysDeleted, || {
            format!("message {} is back", deletion.subject)
        });
    }
}

/// Checks that if one change of a key was acknowledged before another started, the S3 notification of the earlier
/// change has the lower `sequencer` value.
pub fn check_sequencers(fleet: &Fleet, deliveries: &[Delivery]) {
    let history = fleet.history();
    let parse_change = |delivery: &Delivery| {
        let record = delivery.s3_event_record()?;
        let sequencer =
            u128::from_str_radix(expect_str(&record["s3"]["object"]["sequencer"]), 16).expect("a hexadecimal number");
        Some((object_path(record), delivery.causing_event_index(&history)?, sequencer))
    };

    let changes: BTreeSet<_> = deliveries.iter().filter_map(parse_change).collect();
    for (path, first, first_sequencer) in &changes {
        for (_, second, second_sequencer) in changes.iter().filter(|(other, ..)| other == path) {
            let first = &history.events[*first];
            let second = &history.events[*second];
            if first.latest_possible_effect_at() + exemptions::sequencer_margin_ms(&history, first, second)
                < second.started_at
            {
                fleet.increment_counter(SEQUENCERS_COMPARED.into());
                fleet.require(first_sequencer < second_sequencer, Invariant::MessagesMatchRequests, || {
                    format!(
                        "{} {} has sequencer {second_sequencer:X}, but follows {first_sequencer:X}",
                        second.kind, second.subject
                    )
                });
            }
        }
    }
}
