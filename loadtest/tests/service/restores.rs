//! Accounts that go back to a moment. The case is a function of `restores.py`.

use crate::{
    clients::boto3,
    support::{
        fleet::Fleet,
        suite::{Case, Verdict},
    },
};
use bulkhead_loadtest::faults::binaries;
use futures::FutureExt;

pub const CASES: &[Case] =
    &[("an_account_goes_back_to_a_moment_through_crashes_and_forward_again", |fleet| run(fleet).boxed_local())];

async fn run(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let (binaries, data) = (binaries()?, fleet.cluster().data().to_string_lossy());
    boto3::run(fleet, &["tests/service/restores.py", &binaries.to_string_lossy(), &data, "everything"]).await
}
