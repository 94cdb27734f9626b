//! Calls that read and store an account's restrictions (records of withdrawn access). A cell with an older build has
//! none, and cannot store any.

use super::{CellAdminClient, CellError};
use bulkhead_model::{
    AccountId, CellId,
    api::cell::{AccountRestrictions, ActivateCopy, ResendReplicas},
    restrictions::Restrictions,
};
use http::{Method, StatusCode};

impl CellAdminClient {
    pub async fn restrictions(&self, cell: &CellId, account: AccountId) -> Result<Restrictions, CellError> {
        default_if_unsupported(self.call_account_api(cell, account, (Method::GET, "restrictions"), None::<&()>).await)
    }

    pub async fn restrictions_of_all_accounts(&self, cell: &CellId) -> Result<Vec<AccountRestrictions>, CellError> {
        default_if_unsupported(
            self.fetch_all_pages(cell, "restrictions", |entry: &AccountRestrictions| entry.account.to_string()).await,
        )
    }

    pub async fn merge_restrictions(
        &self,
        cell: &CellId,
        account: AccountId,
        restrictions: &Restrictions,
    ) -> Result<(), CellError> {
        default_if_unsupported(
            self.call_account_api(cell, account, (Method::POST, "restrictions"), Some(restrictions)).await,
        )
    }

    /// Requests that the cell resend one page of objects to their S3 replication destinations. Returns the cursor of
    /// the next page.
    pub async fn resend_replicas(
        &self,
        cell: &CellId,
        account: AccountId,
        request: &ResendReplicas,
    ) -> Result<Option<String>, CellError> {
        default_if_unsupported(self.call_account_api(cell, account, (Method::POST, "resend"), Some(request)).await)
    }

    /// Makes the cell serve its copy of the account, which may be missing changes. Returns false if the cell's build
    /// does not support this call.
    pub async fn activate_copy(
        &self,
        cell: &CellId,
        account: AccountId,
        request: &ActivateCopy,
    ) -> Result<bool, CellError> {
        default_if_unsupported(
            self.call_account_api(cell, account, (Method::POST, "activation"), Some(request)).await.map(|()| true),
        )
    }
}

pub(super) fn default_if_unsupported<T: Default>(result: Result<T, CellError>) -> Result<T, CellError> {
    match result {
        Err(CellError::Rejected { status: StatusCode::NOT_FOUND, .. }) => Ok(T::default()),
        result => result,
    }
}
