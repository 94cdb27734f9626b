//! Tracks the steps of replication that keep failing, so that `bulkhead health` can report them.
//!
//! Each destination is tracked separately, because deliveries to one bucket say nothing about another.

use bulkhead_transfer::{call::TransferFailure, replication::ReplicationQueue};
use std::collections::BTreeMap;

/// A step in processing a queue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Reading a page, and recording the outcomes of its versions.
    ProcessPage,
    PrepareReplicas,
    /// Delivering a version to the bucket with this name.
    Deliver(String),
}

struct Stall {
    first_failure: String,
    has_failed_in_this_pass: bool,
}

/// The steps that have not succeeded since a transient failure.
#[derive(Default)]
pub(super) struct Stalls(BTreeMap<(ReplicationQueue, Step), Stall>);

impl Stalls {
    /// Records the result of a step. Permanent failures are not stalls, because the tenant sees them in the status of
    /// the version.
    pub(super) fn record(&mut self, queue: ReplicationQueue, step: Step, failure: Option<&TransferFailure>) {
        match failure {
            Some(failure @ TransferFailure::Transient(_)) if !queue.is_failed_queue => {
                let new_stall = || Stall { first_failure: failure.to_string(), has_failed_in_this_pass: true };
                self.0.entry((queue, step)).or_insert_with(new_stall).has_failed_in_this_pass = true;
            }
            Some(_) | None => drop(self.0.remove(&(queue, step))),
        }
    }

    /// Records the result of processing a page, which is `Ok(false)` at the end of a pass over the queue. A step that
    /// has not failed during a whole pass is no longer needed, for example because its destination was removed.
    pub(super) fn record_page(&mut self, queue: ReplicationQueue, result: &Result<bool, TransferFailure>) {
        let failure = result.as_ref().err().map(|failure| TransferFailure::Transient(failure.to_string()));
        self.record(queue, Step::ProcessPage, failure.as_ref());
        if matches!(result, Ok(false)) {
            self.0.retain(|(other, _), stall| *other != queue || std::mem::take(&mut stall.has_failed_in_this_pass));
        }
    }

    /// Forgets the queues that are not in `queues`, and returns the failure of one remaining stall.
    pub(super) fn first_failure_among(&mut self, queues: &[ReplicationQueue]) -> Option<String> {
        self.0.retain(|(queue, _), _| queues.contains(queue));
        self.0.values().next().map(|stall| stall.first_failure.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::AccountId;

    fn queue() -> ReplicationQueue {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        ReplicationQueue { account, bucket_id: 1, is_failed_queue: false }
    }

    fn timeout() -> TransferFailure {
        TransferFailure::Transient("timeout".into())
    }

    #[test]
    fn delivery_to_one_destination_does_not_hide_the_failures_of_another() {
        let mut stalls = Stalls::default();
        stalls.record(queue(), Step::Deliver("far".into()), Some(&timeout()));
        stalls.record(queue(), Step::Deliver("near".into()), None);
        stalls.record_page(queue(), &Ok(false));
        assert_eq!(stalls.first_failure_among(&[queue()]), Some(timeout().to_string()));

        stalls.record(queue(), Step::Deliver("far".into()), None);
        assert_eq!(stalls.first_failure_among(&[queue()]), None);
    }

    #[test]
    fn destination_that_is_no_longer_used_is_forgotten_after_a_whole_pass() {
        let mut stalls = Stalls::default();
        stalls.record(queue(), Step::Deliver("far".into()), Some(&timeout()));
        stalls.record_page(queue(), &Ok(false));
        stalls.record_page(queue(), &Ok(false));
        assert_eq!(stalls.first_failure_among(&[queue()]), None);
    }

    #[test]
    fn failure_to_read_a_page_is_reported_until_a_page_is_read() {
        let mut stalls = Stalls::default();
        stalls.record_page(queue(), &Err(timeout()));
        assert!(stalls.first_failure_among(&[queue()]).is_some());

        stalls.record_page(queue(), &Ok(true));
        assert_eq!(stalls.first_failure_among(&[queue()]), None);
    }
}
