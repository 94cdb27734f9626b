//! Calls that read and store an account's restrictions (records of withdrawn access).

use super::{CellAdminClient, CellError, accounts::ignore_not_found};
use bulkhead_model::{
    AccountId, CellId,
    api::cell::{AccountRestrictions, ActivateCopy, ResendReplicas},
    restrictions::Restrictions,
};
use http::Method;

impl CellAdminClient {
    pub async fn restrictions(&self, cell: &CellId, account: AccountId) -> Result<Restrictions, CellError> {
        self.call_account_api(cell, account, (Method::GET, "restrictions"), None::<&()>).await
    }

    pub async fn restrictions_of_all_accounts(&self, cell: &CellId) -> Result<Vec<AccountRestrictions>, CellError> {
        self.fetch_all_pages(cell, "restrictions", |entry: &AccountRestrictions| entry.account.to_string()).await
    }

    pub async fn merge_restrictions(
        &self,
        cell: &CellId,
        account: AccountId,
        restrictions: &Restrictions,
    ) -> Result<(), CellError> {
        self.call_account_api(cell, account, (Method::POST, "restrictions"), Some(restrictions)).await
    }

    /// Requests that the cell resend one page of objects to their S3 replication destinations. Returns the cursor of
    /// the next page. A cell that does not have the account has nothing to resend.
    pub async fn resend_replicas(
        &self,
        cell: &CellId,
        account: AccountId,
        request: &ResendReplicas,
    ) -> Result<Option<String>, CellError> {
        ignore_not_found(self.call_account_api(cell, account, (Method::POST, "resend"), Some(request)).await)
    }

    /// Makes the cell serve its copy of the account, which may be missing changes.
    pub async fn activate_copy(
        &self,
        cell: &CellId,
        account: AccountId,
        request: &ActivateCopy,
    ) -> Result<(), CellError> {
        self.call_account_api(cell, account, (Method::POST, "activation"), Some(request)).await
    }
}
