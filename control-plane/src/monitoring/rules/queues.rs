//! Detects full message queues and lost messages. A tenant can cause both, so they are only reported as warnings.

use super::{DetectedProblem, warning};
use crate::directory::rules::cell::format_time;
use bulkhead_api::health::ProblemKind;
use bulkhead_model::{
    CellId,
    api::{
        cell::{QueueFault, QueueProblem, QueueSurvey},
        usage::QueueUsage,
    },
    text::{format_bytes, format_count},
};

const QUEUES_FULL_IMPACT: &str =
    "sending messages fails; uploads succeed, but their events are dropped at twice the quota";
const MESSAGES_LOST_IMPACT: &str = "these messages will never be delivered; objects are not affected";

pub fn queue_problems(cell: &CellId, survey: &QueueSurvey) -> Vec<DetectedProblem> {
    let mut problems: Vec<_> = survey.problems.iter().map(queue_problem).collect();
    let other_queues = format!("other queues in cell {cell}");
    if survey.usage.is_full() {
        let help = format!(
            "find the largest queues with `bulkhead usage --cell {cell}`; have them emptied, or move their accounts"
        );
        problems.push(warning(
            ProblemKind::QueuesFull,
            &format!("cell {cell}"),
            describe_usage(survey.usage),
            QUEUES_FULL_IMPACT,
            help,
        ));
    }

    if survey.omitted_full_accounts > 0 {
        let description =
            format!("the queues of {} are full", format_count(survey.omitted_full_accounts, "more account"));
        problems.push(warning(
            ProblemKind::QueuesFull,
            &other_queues,
            description,
            QUEUES_FULL_IMPACT,
            format!("bulkhead usage --cell {cell}"),
        ));
    }

    if survey.omitted_losses > 0 {
        let description = format!("{} of lost messages", format_count(survey.omitted_losses, "more report"));
        problems.push(warning(
            ProblemKind::MessagesLost,
            &other_queues,
            description,
            MESSAGES_LOST_IMPACT,
            "fix the listed queues first",
        ));
    }

    problems
}

fn describe_usage(usage: QueueUsage) -> String {
    format!("its queues hold {}, and their quota is {}", format_bytes(usage.bytes), format_bytes(usage.quota_bytes))
}

fn queue_problem(QueueProblem { account, queue, fault }: &QueueProblem) -> DetectedProblem {
    let account_subject = format!("account {account}");
    let (total, last_lost_at, reason, help) = match *fault {
        QueueFault::Full(usage) => {
            let largest = if queue.is_empty() { "being purged" } else { queue };
            let help = "ask the tenant to consume or purge the messages, or raise the account's byte quota";
            return warning(
                ProblemKind::QueuesFull,
                &account_subject,
                format!("{}; the largest is {largest}", describe_usage(usage)),
                QUEUES_FULL_IMPACT,
                help,
            );
        }
        QueueFault::Dropped { total, last } if queue.is_empty() => (
            total,
            last,
            "dropped because the destination does not exist or denies the sender",
            "ask the tenant to recreate the queue or topic, to allow the sender in its policy, or to remove its \
             notification or subscription",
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

    let subject = if queue.is_empty() { account_subject } else { format!("queue {queue} of {account_subject}") };
    warning(
        ProblemKind::MessagesLost,
        &subject,
        format!("{} {reason}, most recently at {}", format_count(total, "message"), format_time(last_lost_at)),
        MESSAGES_LOST_IMPACT,
        help,
    )
}
