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

const BUCKET_NAME: &str = "photos";

/// The state of the bucket name in one account's cell.
#[derive(Debug, Default)]
struct CellModel {
    bucket_claim: Option<ClaimId>,
    /// Claims up to this one can no longer create a bucket.
    fenced_up_to: ClaimId,
    pending_releases: VecDeque<ClaimId>,
}

impl CellModel {
    fn create(&mut self, claim: ClaimId) {
        if claim > self.fenced_up_to && self.bucket_claim.is_none() {
            self.bucket_claim = Some(claim);
        }
    }

    fn delete(&mut self) {
        if let Some(claim) = self.bucket_claim.take() {
            self.fenced_up_to = self.fenced_up_to.max(claim);
            self.pending_releases.push_back(claim);
        }
    }

    fn resolve_claim(&mut self, claim: ClaimId) -> bool {
        if self.bucket_claim == Some(claim) {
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
    /// A bucket creation request claims the name in the directory, and remembers the claim.
    Claim,
    /// A request creates the bucket in the cell, using one of the account's claims, perhaps an old one. `history_index`
    /// selects the claim, counting back from the newest.
    Create {
        history_index: usize,
    },
    Delete,
    /// The cell sends its oldest pending release to the directory. The entry is removed only when the directory has
    /// responded.
    Release {
        is_response_lost: bool,
    },
    /// The controller queries the cell about the directory's current claim, and stores the response.
    QueryCell,
    /// The controller sends a stored response to the directory, perhaps much later and perhaps twice. `history_index`
    /// selects the response, counting back from the newest.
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
struct AccountModel {
    cell: CellModel,
    claims: Vec<ClaimId>,
    cell_responses: Vec<(ClaimId, bool)>,
}

fn apply_step(fixture: &mut DirectoryFixture, account_index: u64, account_model: &mut AccountModel, step: Step) {
    let bucket = || BUCKET_NAME.to_owned();
    match step {
        Step::Claim => {
            let result = fixture.apply(Command::ClaimBucket { bucket: bucket(), account: account_id(account_index) });
            if let Ok(CommandResult::BucketClaimed { claim }) = result {
                account_model.claims.push(claim);
            }
        }
        Step::Create { history_index } => {
            if let Some(&claim) = account_model.claims.iter().rev().nth(history_index) {
                account_model.cell.create(claim);
            }
        }
        Step::Delete => account_model.cell.delete(),
        Step::Release { is_response_lost } => {
            if let Some(&claim) = account_model.cell.pending_releases.front() {
                fixture.apply_ok(Command::ReleaseBucket { bucket: bucket(), claim });
                if !is_response_lost {
                    account_model.cell.pending_releases.pop_front();
                }
            }
        }
        Step::QueryCell => {
            let record = read::bucket(&fixture.store, BUCKET_NAME).expect("readable");
            if let Some(record) =
                record.filter(|record| record.account == account_id(account_index) && !record.committed)
            {
                let exists = account_model.cell.resolve_claim(record.claim);
                account_model.cell_responses.push((record.claim, exists));
            }
        }
        Step::ReportToDirectory { history_index } => match account_model.cell_responses.iter().rev().nth(history_index)
        {
            Some(&(claim, true)) => fixture.apply_ok(Command::CommitBucket { bucket: bucket(), claim }),
            Some(&(claim, false)) => fixture.apply_ok(Command::ReleaseBucket { bucket: bucket(), claim }),
            None => {}
        },
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn a_bucket_name_never_has_two_owners(steps in vec((0..2usize, step_strategy()), 1..120)) {
        let mut fixture = DirectoryFixture::with_cells(&["c1"], 100).with_account(0).with_account(1);
        let mut account_models = [AccountModel::default(), AccountModel::default()];
        for (n, step) in steps {
            apply_step(&mut fixture, n as u64, &mut account_models[n], step);
            let record = read::bucket(&fixture.store, BUCKET_NAME).expect("readable");
            for (n, account_model) in account_models.iter().enumerate() {
                if account_model.cell.bucket_claim.is_some() {
                    let owner = record.as_ref().map(|record| record.account);
                    prop_assert_eq!(owner, Some(account_id(n as u64)), "a bucket exists, but the directory does not \
                        assign its name to its account");
                }
            }
        }
    }

    #[test]
    fn settling_always_frees_the_name_or_confirms_the_bucket(steps in vec((0..2usize, step_strategy()), 1..60)) {
        let mut fixture = DirectoryFixture::with_cells(&["c1"], 100).with_account(0).with_account(1);
        let mut account_models = [AccountModel::default(), AccountModel::default()];
        for (n, step) in steps {
            apply_step(&mut fixture, n as u64, &mut account_models[n], step);
        }
        for (n, account_model) in account_models.iter_mut().enumerate() {
            while !account_model.cell.pending_releases.is_empty() {
                apply_step(&mut fixture, n as u64, account_model, Step::Release { is_response_lost: false });
            }
            apply_step(&mut fixture, n as u64, account_model, Step::QueryCell);
            apply_step(&mut fixture, n as u64, account_model, Step::ReportToDirectory { history_index: 0 });
        }
        let record = read::bucket(&fixture.store, BUCKET_NAME).expect("readable");
        let exists = account_models.iter().any(|account_model| account_model.cell.bucket_claim.is_some());
        prop_assert_eq!(record.is_some(), exists);
        prop_assert!(record.is_none_or(|record| record.committed));
    }
}
