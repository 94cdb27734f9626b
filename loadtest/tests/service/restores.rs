//! Accounts that go back to a moment. The case is a function of `restores.py`.

use crate::{clients::boto3, support::suite::Case};
use futures::FutureExt;

pub const CASES: &[Case] = &[("an_account_goes_back_to_a_moment_through_crashes_and_forward_again", |fleet| {
    boto3::case(fleet, "restores", "everything").boxed_local()
})];
