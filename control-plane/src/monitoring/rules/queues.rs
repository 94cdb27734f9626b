//! Detects full message queues and lost messages. A tenant can cause both, so they are only reported as warnings.

use super::{DetectedProblem, warning};
use crate::directory::rules::cell::format_time;
use bulkhead_api::health::ProblemKind;
use bulkhead_model::{
    CellId,
    api::{
        cell::{QueueProblem, QueueProblemKind, QueueScanResult},
        usage::QueueUsage,
    },
    text::{format_bytes, format_count},
};

const QUEUES_FULL_IMPACT: &str =
    "sending messages fails; uploads succeed, but their events are dropped at twice the quota";
const MESSAGES_LOST_IMPACT: &str = "these messages will never be delivered; objects are not affected";

pub fn queue_problems(cell: &CellId, scan_result: &QueueScanResult) -> Vec<DetectedProblem> {
    let mut problems: Vec<_> = scan_result.problems.iter().map(queue_problem).collect();
    let other_queues_subject = format!("other queues in cell {cell}");
    if scan_result.usage.is_full() {
        let remediation = format!(
            "find the largest queues with `bulkhead usage --cell {cell}`; have them emptied, or move their accounts"
        );
        problems.push(warning(
            ProblemKind::QueuesFull,
            &format!("cell {cell}"),
            describe_usage(scan_result.usage),
            QUEUES_FULL_IMPACT,
            remediation,
        ));
    }

    if scan_result.omitted_full_accounts > 0 {
        let description =
            format!("the queues of {} are full", format_count(scan_result.omitted_full_accounts, "more account"));
        problems.push(warning(
            ProblemKind::QueuesFull,
            &other_queues_subject,
            description,
            QUEUES_FULL_IMPACT,
            format!("bulkhead usage --cell {cell}"),
        ));
    }

    if scan_result.omitted_loss_reports > 0 {
        let description = format!("{} of lost messages", format_count(scan_result.omitted_loss_reports, "more report"));
        problems.push(warning(
            ProblemKind::MessagesLost,
            &other_queues_subject,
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

fn queue_problem(QueueProblem { account, queue, kind }: &QueueProblem) -> DetectedProblem {
    let account_subject = format!("account {account}");
    let (total, last_lost_at, reason, remediation) = match *kind {
        QueueProblemKind::Full(usage) => {
            let largest = if queue.is_empty() { "being purged" } else { queue };
            let remediation = "ask the tenant to consume or purge the messages, or raise the account's byte quota";
            return warning(
                ProblemKind::QueuesFull,
                &account_subject,
                format!("{}; the largest is {largest}", describe_usage(usage)),
                QUEUES_FULL_IMPACT,
                remediation,
            );
        }
        QueueProblemKind::Dropped { total, last_at } if queue.is_empty() => (
            total,
            last_at,
            "dropped because the destination does not exist or denies the sender",
            "ask the tenant to recreate the queue or topic, to allow the sender in its policy, or to remove its \
             notification or subscription",
        ),
        QueueProblemKind::Dropped { total, last_at } => (
            total,
            last_at,
            "dropped because the queues were full",
            "tell the tenant, who can list the bucket to find the missed objects",
        ),
        QueueProblemKind::Expired { total, last_at } => (
            total,
            last_at,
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
        remediation,
    )
}
