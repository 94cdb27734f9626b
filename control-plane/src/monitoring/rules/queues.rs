//! Full queues and lost messages. A tenant can cause both, so they are never more than warnings.

use super::{Found, warning};
use crate::directory::rules::cell::time;
use bulkhead_api::health::Kind;
use bulkhead_model::{
    CellId,
    api::{
        cell::{QueueFault, QueueProblem, QueueSurvey},
        usage::QueueUsage,
    },
    text::{bytes, count},
};

const REFUSED: &str = "sending messages fails; uploads succeed, but their events are dropped at twice the quota";
const LOST: &str = "these messages will never be delivered; objects are not affected";

pub fn of_queues(cell: &CellId, survey: &QueueSurvey) -> Vec<Found> {
    let mut found: Vec<_> = survey.problems.iter().map(of_queue).collect();
    let others = format!("other queues in cell {cell}");
    if survey.usage.is_full() {
        let help = format!(
            "find the largest queues with `bulkhead usage --cell {cell}`; have them emptied, or move their accounts"
        );
        found.push(warning(Kind::QueuesFull, &format!("cell {cell}"), full(survey.usage), REFUSED, help));
    }
    if survey.more_full > 0 {
        let what = format!("the queues of {} are full", count(survey.more_full, "more account"));
        found.push(warning(Kind::QueuesFull, &others, what, REFUSED, format!("bulkhead usage --cell {cell}")));
    }
    if survey.more_losses > 0 {
        let what = format!("{} of lost messages", count(survey.more_losses, "more report"));
        found.push(warning(Kind::MessagesLost, &others, what, LOST, "fix the listed queues first"));
    }
    found
}

fn full(used: QueueUsage) -> String {
    format!("its queues hold {}, and their quota is {}", bytes(used.bytes), bytes(used.quota_bytes))
}

fn of_queue(QueueProblem { account, queue, fault }: &QueueProblem) -> Found {
    let owner = format!("account {account}");
    let (total, last, why, help) = match *fault {
        QueueFault::Full(used) => {
            let largest = if queue.is_empty() { "being purged" } else { queue };
            let help = "ask the tenant to consume or purge the messages, or raise the account's byte quota";
            return warning(
                Kind::QueuesFull,
                &owner,
                format!("{}; the largest is {largest}", full(used)),
                REFUSED,
                help,
            );
        }
        QueueFault::Dropped { total, last } if queue.is_empty() => (
            total,
            last,
            "dropped because the destination does not exist or denies the sender",
            "ask the tenant to recreate the queue or topic, to allow the sender in its policy, or to remove its notification or subscription",
        ),
        QueueFault::Dropped { total, last } => (
            total,
            last,
            "dropped because the queues were full",
            "tell the tenant, who can list the bucket to find the missed objects",
        ),
        QueueFault::Expired { total, last } => (
            total,
            last,
            "expired before the endpoint accepted delivery",
            "ask the tenant to fix the endpoint, and check that its host is still allowed",
        ),
    };
    let subject = if queue.is_empty() { owner } else { format!("queue {queue} of {owner}") };
    warning(
        Kind::MessagesLost,
        &subject,
        format!("{} {why}, most recently at {}", count(total, "message"), time(last)),
        LOST,
        help,
    )
}
