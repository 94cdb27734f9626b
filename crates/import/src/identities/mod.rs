//! Synchronises MinIO's users, groups, policies and keys with the account.
//!
//! Imported users, groups and policies have an IAM path that identifies their source, and imported keys have a mark in
//! their description. Nothing else is ever changed or deleted. An interrupted pass leaves nobody with more access than
//! the source gives now, or gave in the previous pass.

mod changes;
mod iam;
mod keys;
mod state;
mod translate;

use crate::{Destination, Findings, Mode, Result, Source, client::Call, limits, minio_export::IamExport, xml::Element};
use bulkhead_model::{
    AccessKeyId,
    api::custom_keys::{CustomKey, KeyOutcome, SetKey},
};
use changes::Change;
use http::Method;
use serde::Serialize;
use state::{Marks, State};
use std::collections::BTreeSet;

/// The calls of the operator API for the destination account. Only an operator can choose the ids of keys.
pub trait Operator {
    fn user_names(&self) -> impl Future<Output = Result<Vec<String>>>;
    fn custom_keys(&self) -> impl Future<Output = Result<Vec<CustomKey>>>;
    /// Whether any account has a key with this id.
    fn key_exists(&self, id: &AccessKeyId) -> impl Future<Output = Result<bool>>;
    fn set_key(&self, key: &SetKey) -> impl Future<Output = Result<KeyOutcome>>;
    fn set_key_disabled(&self, id: &AccessKeyId, is_disabled: bool) -> impl Future<Output = Result<()>>;
    fn delete_key(&self, id: &AccessKeyId) -> impl Future<Output = Result<()>>;
}

/// What can be imported, and how many changes the destination needed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct IdentityCounts {
    pub users: usize,
    pub groups: usize,
    pub policies: usize,
    pub keys: usize,
    pub changes: usize,
}

/// One pass over the identities of a MinIO source.
pub struct Identities<'a, O> {
    pub source: &'a Source,
    /// Identifies the source. A pass with another name treats the earlier entities as someone else's.
    pub source_name: &'a str,
    pub operator: &'a O,
    pub findings: &'a Findings,
}

impl<O: Operator> Identities<'_, O> {
    /// # Errors
    /// Fails if a side cannot be read, or if a change fails on which later ones depend.
    pub async fn sync(&self, mode: Mode<'_>) -> Result<IdentityCounts> {
        let export = IamExport::read(self.source).await?;
        let marks = Marks::new(self.source_name);
        let all_keys = self.operator.custom_keys().await?;

        let mut current = State::default();
        let mut account = iam::Account::default();
        if let Some(destination) = mode.destination() {
            account = iam::read(destination, &marks, &mut current).await?;
            self.warn_about_other_buckets(destination).await?;
        } else {
            // Only IAM shows who owns a user, so assume that a user with an imported key is imported.
            let imported_keys = all_keys.iter().filter(|key| marks.owns_key(key));
            let imported_users: BTreeSet<_> = imported_keys.filter_map(|key| key.user.as_ref()).collect();
            let names = self.operator.user_names().await?.into_iter().filter(|name| !imported_users.contains(name));
            account.other_users = names.map(|name| name.to_ascii_lowercase()).collect();
        }

        let (mut desired, owners) = translate::translate(&export, &account, self.findings);
        desired.keys = keys::translate(&export, &owners, &marks, self.source, self.findings);
        self.read_keys(&all_keys, &marks, &mut current, &mut desired).await?;
        let root_key = self.missing_root_key(&export, &all_keys).await?;

        let mut changes = changes::plan(&current, &desired);
        changes.extend(root_key.map(Change::SetKey));
        match mode {
            Mode::Plan => changes.clear(),
            Mode::Apply(destination) => self.apply(&changes, destination, &marks, &mut account).await?,
            Mode::Compare(_) => {
                let subjects: BTreeSet<_> = changes.iter().map(Change::subject).collect();
                subjects.iter().for_each(|subject| self.findings.difference(subject, "differs from the source"));
            }
        }

        Ok(IdentityCounts {
            users: desired.users.len(),
            groups: desired.groups.len(),
            policies: desired.policies.len(),
            keys: desired.keys.len(),
            changes: changes.len(),
        })
    }

    async fn apply(
        &self,
        changes: &[Change],
        destination: &Destination,
        marks: &Marks,
        account: &mut iam::Account,
    ) -> Result<()> {
        // A key that could not be changed may still have a policy that allows too much, so its user stays disabled.
        let mut failed = BTreeSet::new();
        for change in changes {
            let result = match change {
                Change::SetKey(_) | Change::SetKeyDisabled(..) | Change::SetDisabled(..)
                    if failed.contains(&change.subject()) =>
                {
                    continue;
                }
                Change::SetKey(key) => self.operator.set_key(key).await.map(drop),
                Change::SetKeyDisabled(id, is_disabled) => self.operator.set_key_disabled(id, *is_disabled).await,
                Change::DeleteKey(id) => self.operator.delete_key(id).await,
                _ => iam::apply(destination, marks, account, change).await,
            };

            match (result, change) {
                (Ok(()), _) => {}
                (Err(error), Change::SetKey(key)) => {
                    self.findings.error(change.subject(), error);
                    failed.insert(change.subject());
                    failed.extend(key.user.iter().map(|user| format!("user {user}")));
                }
                (Err(error), Change::Delete(..) | Change::DeletePolicy(_)) => {
                    self.findings.error(change.subject(), error);
                }
                (Err(error), _) => {
                    let message = "could not be changed. Users whose access was changing stay disabled until a run \
                        succeeds";
                    self.findings.warning(change.subject(), message);
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    async fn warn_about_other_buckets(&self, destination: &Destination) -> Result<()> {
        let in_account = bucket_names(destination.request(Method::GET, "", "")).await?;
        let in_source = bucket_names(self.source.get("", "")).await?;

        let others: Vec<_> = in_account.difference(&in_source).map(String::as_str).collect();
        if !others.is_empty() {
            let examples = others[..others.len().min(limits::EXAMPLE_NAMES_MAX)].join(", ");
            let message = format!(
                "imported root keys, and policies with wildcards such as readwrite, also give access to the account's \
                 other buckets ({} in all: {examples}). To prevent that, import into an account of its own",
                others.len()
            );
            self.findings.warning("identities", message);
        }
        Ok(())
    }
}

async fn bucket_names(call: Call<'_>) -> Result<BTreeSet<String>> {
    let listing = Element::from_response(&call, &call.send().await?, "ListAllMyBucketsResult")?;
    let buckets = listing.all("Buckets").flat_map(|list| &list.children);
    Ok(buckets.map(|bucket| bucket.text_of("Name").to_owned()).collect())
}
