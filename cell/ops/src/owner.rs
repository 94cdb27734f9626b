//! The account that listings and ACL responses report as the owner of a bucket or object.

use super::OpError;
use bulkhead_cell_index::view::IndexView;
use bulkhead_model::AccountId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    pub account: AccountId,
    pub display_name: String,
}

impl Owner {
    /// Looks up the display name, which is empty if the view does not have the account.
    pub(super) fn load(view: &IndexView, account: AccountId) -> Result<Self, OpError> {
        let display_name = view.account(account)?.map(|account_record| account_record.display_name).unwrap_or_default();
        Ok(Self { account, display_name })
    }
}
