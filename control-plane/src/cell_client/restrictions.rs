//! The calls about restrictions. A cell with an older build has none, and cannot store any.

use super::{CellError, Cells};
use bulkhead_model::{
    AccountId, CellId,
    api::cell::{Activation, HeldRestrictions, ResendReplicas},
    restrictions::Restrictions,
};
use http::{Method, StatusCode};

impl Cells {
    pub async fn restrictions(&self, cell: &CellId, account: AccountId) -> Result<Restrictions, CellError> {
        if_supported(self.of_account(cell, account, (Method::GET, "restrictions"), None::<&()>).await)
    }

    pub async fn held_restrictions(&self, cell: &CellId) -> Result<Vec<HeldRestrictions>, CellError> {
        if_supported(self.pages(cell, "restrictions", |held: &HeldRestrictions| held.account.to_string()).await)
    }

    pub async fn merge_restrictions(
        &self,
        cell: &CellId,
        account: AccountId,
        restrictions: &Restrictions,
    ) -> Result<(), CellError> {
        if_supported(self.of_account(cell, account, (Method::POST, "restrictions"), Some(restrictions)).await)
    }

    /// Returns the position of the next page.
    pub async fn resend(
        &self,
        cell: &CellId,
        account: AccountId,
        wanted: &ResendReplicas,
    ) -> Result<Option<String>, CellError> {
        if_supported(self.of_account(cell, account, (Method::POST, "resend"), Some(wanted)).await)
    }

    /// Returns false if the cell is too old for this call.
    pub async fn activate(&self, cell: &CellId, account: AccountId, wanted: &Activation) -> Result<bool, CellError> {
        if_supported(self.of_account(cell, account, (Method::POST, "activation"), Some(wanted)).await.map(|()| true))
    }
}

pub(super) fn if_supported<T: Default>(result: Result<T, CellError>) -> Result<T, CellError> {
    match result {
        Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(T::default()),
        result => result,
    }
}
