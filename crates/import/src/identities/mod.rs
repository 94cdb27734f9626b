//! Synchronises MinIO's users, groups, policies and keys with the account.
//!
//! Imported users, groups and policies have an IAM path that identifies their source, and imported keys have a mark in
//! their description. Nothing else is ever changed or deleted. A pass changes only what has changed in the source since
//! the previous one. If it is interrupted, nobody has more access than the source gives now, or than they had before.

mod changes;
mod iam;
mod items;
mod keys;
mod merge;
mod state;
mod translate;

use crate::{
    Destination, Dialect, Findings, Mode, Result, Source,
    client::Call,
    finished_buckets::require_writable,
    limits,
    minio_export::IamExport,
    operator::{Operator, Record},
};
use bulkhead_model::api::declarations::{ItemUpdates, Merge, in_progress};
use changes::Change;
use http::Method;
pub use merge::KeptChange;
use merge::Merger;
use serde::Serialize;
use state::{Kind, Marks, State};
use std::collections::BTreeSet;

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
    pub dialect: Dialect,
    /// Identifies the source. A pass with another name treats the earlier entities as someone else's.
    pub source_name: &'a str,
    pub operator: &'a O,
    /// Whether changes that were made by hand are undone. Revoked keys and secrets stay revoked.
    pub should_overwrite: bool,
    pub findings: &'a Findings,
}

impl<O: Operator> Identities<'_, O> {
    /// # Errors
    /// Fails if a side cannot be read, or if a change fails on which later ones depend.
    pub async fn sync(&self, mode: Mode<'_>) -> Result<(IdentityCounts, Vec<KeptChange>)> {
        let export = IamExport::read(self.source).await?;
        let marks = Marks::new(self.source_name);
        let all_keys = self.operator.custom_keys().await?;
        let mut merge = self.operator.load_record(Record::Identities, self.should_overwrite).await?;
        require_writable(&merge)?;

        let mut current = State::default();
        let mut account = iam::Account::default();
        keys::read(&all_keys, &marks, &merge, &mut current);
        if let Some(destination) = mode.destination() {
            account = iam::read(destination, &marks, &merge, &mut current).await?;
            self.warn_about_other_buckets(destination).await?;
        } else {
            // Only IAM shows who owns a user, so assume that a user with an imported key is imported.
            let imported_users: BTreeSet<_> =
                current.keys.values().filter_map(|key| key.request.user.as_ref()).collect();
            let names = self.operator.user_names().await?.into_iter().filter(|name| !imported_users.contains(name));
            account.other_users = names.map(|name| name.to_ascii_lowercase()).collect();
        }

        // An account without imported identities has no changes to keep, although it has no record that says so.
        if !merge.is_known() && current == State::default() {
            merge = self.operator.load_record(Record::Identities, true).await?;
        }

        let (mut desired, owners) = translate::translate(&export, self.dialect, &account, self.findings);
        desired.keys = keys::translate(&export, &owners, &marks, self.source, self.dialect, self.findings);
        self.skip_taken_names(&current, &mut desired);
        self.skip_taken_ids(&current, &mut desired).await?;
        let mut kept = Vec::new();
        let root_key = self.missing_root_key(&export, &all_keys, &mut merge, &mut kept).await?;

        let mut counts = IdentityCounts {
            users: desired.users.len(),
            groups: desired.groups.len(),
            policies: desired.policies.len(),
            keys: desired.keys.len(),
            changes: 0,
        };
        let Some(destination) = mode.destination() else { return Ok((counts, Vec::new())) };

        let secrets = self.read_secrets(&current, &desired).await?;
        let (target, kept_by_merge) = Merger::run(&mut merge, &current, &desired, &secrets);
        kept.extend(kept_by_merge);
        for change in &kept {
            let description = &change.description;
            self.findings.warning(&change.subject, format_args!("{description}. This difference is kept"));
        }

        let mut changes = changes::plan(&current, &target);
        changes.extend(root_key.map(Change::SetKey));
        counts.changes = changes.len();
        if matches!(mode, Mode::Apply(_)) {
            self.apply_and_record(&changes, merge, destination, &marks, &mut account).await?;
        } else {
            let subjects: BTreeSet<_> = changes.iter().map(Change::subject).collect();
            subjects.iter().for_each(|subject| self.findings.difference(subject, "differs from the source"));
        }
        Ok((counts, kept))
    }

    /// IAM ignores the case of names, and the users that the source no longer has still exist.
    fn skip_taken_names(&self, current: &State, desired: &mut State) {
        let taken: BTreeSet<_> = current.users.keys().map(|name| name.to_ascii_lowercase()).collect();
        let is_taken = |name: &String| !current.users.contains_key(name) && taken.contains(&name.to_ascii_lowercase());
        for name in desired.users.keys().filter(|name| is_taken(name)) {
            let message = "an earlier pass has imported a user whose name differs only in case. Delete that user";
            self.findings.skipped(Kind::User.subject(name), message);
        }

        desired.users.retain(|name, _| !is_taken(name));
        desired.keys.retain(|_, key| !key.request.user.as_ref().is_some_and(is_taken));
    }

    async fn apply_and_record(
        &self,
        changes: &[Change],
        mut merge: Merge,
        destination: &Destination,
        marks: &Marks,
        account: &mut iam::Account,
    ) -> Result<()> {
        let mut staged = merge.take_staged();
        let mut updates = items::settled_updates(&mut merge, &staged);
        updates.extend(in_progress(&staged));
        self.operator.save_record(Record::Identities, &updates).await?;

        // A key that could not be changed may still have a policy that allows too much, so its user stays suspended.
        let mut failed = BTreeSet::new();
        let mut applied = ItemUpdates::new();
        let mut outcome = Ok(());
        for change in changes {
            let result = match change {
                Change::SetKey(_) | Change::SetKeyDisabled(..) | Change::SetDisabled(..) | Change::SetSuspended(..)
                    if failed.contains(&change.subject()) =>
                {
                    continue;
                }
                Change::SetKey(key) => self.operator.set_key(key).await.map(drop),
                Change::SetKeyDisabled(id, is_disabled) => self.operator.set_key_disabled(id, *is_disabled).await,
                _ => iam::apply(destination, marks, account, change).await,
            };

            match (result, change) {
                (Ok(()), _) => {
                    applied.extend(items::completed_by(change).iter().filter_map(|item| staged.remove_entry(item)));
                }
                (Err(error), Change::SetKey(key)) => {
                    self.findings.error(change.subject(), error);
                    failed.insert(change.subject());
                    failed.extend(key.user.iter().map(|user| Kind::User.subject(user)));
                }
                (Err(error), Change::DeleteGroup(_) | Change::DeletePolicy(_)) => {
                    self.findings.error(change.subject(), error);
                }
                (Err(error), _) => {
                    let message = "could not be changed. Users whose access was changing are denied everything until \
                        a run succeeds";
                    self.findings.warning(change.subject(), message);
                    outcome = Err(error);
                    break;
                }
            }

            if applied.len() >= limits::UNSAVED_ITEMS_MAX {
                self.operator.save_record(Record::Identities, &std::mem::take(&mut applied)).await?;
            }
        }

        let saved = self.operator.save_record(Record::Identities, &applied).await;
        outcome.and(saved)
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
    let listing = call.parse_tree(&call.send().await?, "ListAllMyBucketsResult")?;
    let buckets = listing.children_named("Buckets").flat_map(|list| &list.children);
    Ok(buckets.map(|bucket| bucket.text_of("Name").to_owned()).collect())
}
