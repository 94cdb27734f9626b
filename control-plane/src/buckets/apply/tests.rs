//! Checks that a bucket name never has two owners when two accounts race for it, with crashes between any two steps.
//!
//! The test uses the real directory (the control plane's database). The cells are modelled by the one rule that they
//! guarantee: once a cell has reported that a claim has no bucket, or has deleted the claim's bucket, it never creates
//! a bucket under that claim.

use crate::{
    directory::{
        command::{Command, CommandResult},
        read,
    },
    machine::tests::{DirectoryFixture, account_id},
};
use bulkhead_model::ClaimId;
use proptest::{collection::vec, prelude::*};
use std::collections::VecDeque;

const NAME: &str = "photos";

/// The state of the name in one account's cell.
#[derive(Debug, Default)]
struct CellModel {
    bucket: Option<ClaimId>,
    /// Claims up to this one can no longer create a bucket.
    fenced_up_to: ClaimId,
    outbox: VecDeque<ClaimId>,
}

impl CellModel {
    fn create(&mut self, claim: ClaimId) {
        if claim > self.fenced_up_to && self.bucket.is_none() {
            self.bucket = Some(claim);
        }
    }

    fn delete(&mut self) {
        if let Some(claim) = self.bucket.take() {
            self.fenced_up_to = self.fenced_up_to.max(claim);
            self.outbox.push_back(claim);
        }
    }

    fn settle(&mut self, claim: ClaimId) -> bool {
        if self.bucket == Some(claim) {
            return true;
        }
        self.fenced_up_to = self.fenced_up_to.max(claim);
        false
    }
}

/// One step of one account's bucket creation or deletion. A crash is modelled by running the remaining steps much later
/// or never.
#[derive(Debug, Clone, Copy)]
enum Step {
    /// A bucket creation request claims the name in the directory, and stores the claim.
    Claim,
    /// A request that has a claim, perhaps an old one, creates the bucket in the cell.
    Create {
        history_index: usize,
    },
    Delete,
    /// The cell's outbox notifies the directory. The entry is removed only when the directory has responded.
    Release {
        is_response_lost: bool,
    },
    /// The controller queries the cell about the directory's current claim, and stores the response.
    QueryCell,
    /// The controller sends a stored response to the directory, perhaps much later and perhaps twice.
    ReportToDirectory {
        history_index: usize,
    },
}

fn step_strategy() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => Just(Step::Claim),
        3 => (0..8usize).prop_map(|history_index| Step::Create { history_index }),
        2 => Just(Step::Delete),
        2 => any::<bool>().prop_map(|is_response_lost| Step::Release { is_response_lost }),
        2 => Just(Step::QueryCell),
        2 => (0..8usize).prop_map(|history_index| Step::ReportToDirectory { history_index }),
    ]
}

#[derive(Default)]
struct Tenant {
    cell: CellModel,
    claims: Vec<ClaimId>,
    responses: Vec<(ClaimId, bool)>,
}

fn apply_step(fleet: &mut DirectoryFixture, account_index: u64, tenant: &mut Tenant, step: Step) {
    let bucket = || NAME.to_owned();
    match step {
        Step::Claim => {
            let result = fleet.apply(Command::ClaimBucket { bucket: bucket(), account: account_id(account_index) });
            if let Ok(CommandResult::BucketClaimed { claim }) = result {
                tenant.claims.push(claim);
            }
        }
        Step::Create { history_index } => {
            if let Some(&claim) = tenant.claims.iter().rev().nth(history_index) {
                tenant.cell.create(claim);
            }
        }
        Step::Delete => tenant.cell.delete(),
        Step::Release { is_response_lost } => {
            if let Some(&claim) = tenant.cell.outbox.front() {
                fleet.apply_ok(Command::ReleaseBucket { bucket: bucket(), claim });
                if !is_response_lost {
                    tenant.cell.outbox.pop_front();
                }
            }
        }
        Step::QueryCell => {
            let record = read::bucket(&fleet.store, NAME).expect("readable");
            if let Some(record) =
                record.filter(|record| record.account == account_id(account_index) && !record.committed)
            {
                let exists = tenant.cell.settle(record.claim);
                tenant.responses.push((record.claim, exists));
            }
        }
        Step::ReportToDirectory { history_index } => match tenant.responses.iter().rev().nth(history_index) {
            Some(&(claim, true)) => fleet.apply_ok(Command::CommitBucket { bucket: bucket(), claim }),
            Some(&(claim, false)) => fleet.apply_ok(Command::ReleaseBucket { bucket: bucket(), claim }),
            None => {}
        },
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn a_bucket_name_never_has_two_owners(steps in vec((0..2usize, step_strategy()), 1..120)) {
        let mut fleet = DirectoryFixture::with_cells(&["c1"], 100).with_account(0).with_account(1);
        let mut tenants = [Tenant::default(), Tenant::default()];
        for (n, step) in steps {
            apply_step(&mut fleet, n as u64, &mut tenants[n], step);
            let record = read::bucket(&fleet.store, NAME).expect("readable");
            for (n, tenant) in tenants.iter().enumerate() {
                if tenant.cell.bucket.is_some() {
                    let owner = record.as_ref().map(|record| record.account);
                    prop_assert_eq!(owner, Some(account_id(n as u64)), "a bucket without its name");
                }
            }
        }
    }

    #[test]
    fn settling_always_frees_the_name_or_confirms_the_bucket(steps in vec((0..2usize, step_strategy()), 1..60)) {
        let mut fleet = DirectoryFixture::with_cells(&["c1"], 100).with_account(0).with_account(1);
        let mut tenants = [Tenant::default(), Tenant::default()];
        for (n, step) in steps {
            apply_step(&mut fleet, n as u64, &mut tenants[n], step);
        }
        for (n, tenant) in tenants.iter_mut().enumerate() {
            while !tenant.cell.outbox.is_empty() {
                apply_step(&mut fleet, n as u64, tenant, Step::Release { is_response_lost: false });
            }
            apply_step(&mut fleet, n as u64, tenant, Step::QueryCell);
            apply_step(&mut fleet, n as u64, tenant, Step::ReportToDirectory { history_index: 0 });
        }
        let record = read::bucket(&fleet.store, NAME).expect("readable");
        let exists = tenants.iter().any(|tenant| tenant.cell.bucket.is_some());
        prop_assert_eq!(record.is_some(), exists);
        prop_assert!(record.is_none_or(|record| record.committed));
    }
}
