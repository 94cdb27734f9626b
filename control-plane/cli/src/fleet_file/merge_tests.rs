//! Tests of what `apply` changes in an account, given the file that it applied before and the account's state.

use super::{
    accounts::{self, DeclaredAccount},
    current_account::CurrentAccount,
    plan::{AccountChange, AccountKey, Action, Plan},
    planner::Planner,
    schema,
    source::Source,
    statements::meaning,
};
use crate::endpoints::accounts::{BucketSettings, ResourceChange};
use bulkhead_model::{
    AccountId, Timestamp,
    api::{
        custom_keys::CustomKey,
        declarations::{AppliedItems, Merge},
    },
};
use std::collections::BTreeMap;

const READ: &str = r#"{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}"#;
const LIST: &str = r#"{"Effect": "Allow", "Principal": "*", "Action": "s3:ListBucket"}"#;
const DENY: &str = r#"{"Sid": "Drafts", "Effect": "Deny", "Principal": "*", "Action": "s3:GetObject"}"#;
const RECOVERY_DENY: &str = r#"{"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject"}"#;

fn account_id() -> AccountId {
    "123456789012".parse().expect("an id")
}

fn policy(statements: &[&str]) -> String {
    format!(r#"{{"Statement": [{}]}}"#, statements.join(", "))
}

fn with_policy(statements: &[&str]) -> String {
    format!("buckets.photos.policy = '{}'", policy(statements))
}

/// An account with the bucket `photos` and the key `app`.
struct Fixture {
    record: BTreeMap<String, String>,
    policy: Option<String>,
    is_key_disabled: bool,
    should_overwrite: bool,
}

impl Fixture {
    fn after(file: &str) -> Self {
        let mut fixture =
            Self { record: BTreeMap::new(), policy: None, is_key_disabled: false, should_overwrite: false };
        fixture.apply(file);
        fixture
    }

    fn current(&self) -> CurrentAccount {
        let mut current = CurrentAccount::default();
        let settings = BucketSettings { policy: self.policy.clone(), ..BucketSettings::default() };
        current.resources.buckets.insert("photos".into(), settings);
        current.custom_keys.push(CustomKey {
            account_id: account_id(),
            access_key_id: "app".parse().expect("an id"),
            stored_id: "stored".parse().expect("an id"),
            user: None,
            created_at: Timestamp(0),
            disabled: self.is_key_disabled,
            expires_at: None,
            policy: None,
            name: None,
            description: None,
        });
        current
    }

    /// Returns the differences.
    fn apply(&mut self, file: &str) -> Vec<String> {
        let table: schema::Account = toml::from_str(&format!("email = 'a@example.org'\n{file}")).expect("valid");
        let account = DeclaredAccount { source: &Source::named("file"), label: "a", table: &table };
        let applied = AppliedItems { is_known: true, is_writable: true, items: self.record.clone() };
        let merge = Merge::new(applied, self.should_overwrite);
        let mut planner = Planner::new(&account, AccountKey::Existing(account_id()), merge);
        accounts::plan_resources(&mut planner, &self.current()).expect("valid");

        let Plan { changes, differences, .. } = planner.finish();
        for change in changes {
            match change.action {
                Action::Record => {}
                Action::ChangeAccount(_, AccountChange::SetKeyDisabled(_, state)) => self.is_key_disabled = state,
                Action::ChangeAccount(_, AccountChange::Resource(ResourceChange::DeleteBucketPolicy { .. })) => {
                    self.policy = None;
                }
                Action::ChangeAccount(_, AccountChange::Resource(ResourceChange::SetBucketPolicy { policy, .. })) => {
                    self.policy = Some(policy);
                }
                _ => panic!("unexpected change: {:?}", change.descriptions),
            }
            self.record.retain(|item, _| !change.updates.contains_key(item));
            self.record.extend(change.updates.into_iter().filter_map(|(item, value)| Some((item, value?))));
        }
        differences
    }

    #[track_caller]
    fn assert_policy(&self, statements: &[&str]) {
        let actual = self.policy.as_ref().map(|text| meaning(text, None));
        assert_eq!(actual, Some(meaning(&policy(statements), None)), "{:?}", self.policy);
    }
}

#[test]
fn edit_of_one_statement_leaves_the_changes_by_hand_to_the_others() {
    let mut fixture = Fixture::after(&with_policy(&[READ]));
    fixture.policy = Some(policy(&[DENY]));

    assert_eq!(fixture.apply(&with_policy(&[READ, LIST])).len(), 2);
    fixture.assert_policy(&[DENY, LIST]);
}

#[test]
fn omitted_policy_loses_its_grants_and_keeps_its_denials() {
    let mut fixture = Fixture::after(&with_policy(&[READ, DENY]));
    fixture.policy = Some(policy(&[READ, DENY, LIST]));

    fixture.apply("");
    fixture.assert_policy(&[DENY, LIST]);
}

#[test]
fn omitted_grant_is_taken_out_of_a_statement_that_was_extended_by_hand() {
    let statement = |actions: &str, resources: &str| {
        format!(r#"{{"Effect": "Allow", "Principal": "*", "Action": [{actions}], "Resource": [{resources}]}}"#)
    };
    let mut fixture = Fixture::after(&with_policy(&[&statement(r#""get""#, r#""all""#)]));
    fixture.policy = Some(policy(&[&statement(r#""get", "put""#, r#""all", "docs""#)]));

    fixture.apply("");
    fixture.assert_policy(&[&statement(r#""get", "put""#, r#""docs""#), &statement(r#""put""#, r#""all""#)]);
}

#[test]
fn omitted_statements_are_removed_and_can_return() {
    let mut fixture = Fixture::after(&with_policy(&[READ, DENY]));
    fixture.apply(&with_policy(&[READ]));
    fixture.assert_policy(&[READ]);

    fixture.apply("buckets.photos = {}");
    assert_eq!(fixture.policy, None);
    fixture.apply(&with_policy(&[READ]));
    fixture.assert_policy(&[READ]);
}

#[test]
fn overwriting_keeps_only_denials_that_a_recovery_may_have_added() {
    let mut fixture = Fixture::after(&with_policy(&[READ]));
    fixture.policy = Some(policy(&[LIST, DENY, RECOVERY_DENY]));
    fixture.should_overwrite = true;

    assert!(fixture.apply(&with_policy(&[READ])).is_empty());
    fixture.assert_policy(&[READ, RECOVERY_DENY]);
}

#[test]
fn only_a_key_that_the_file_disabled_is_enabled_again() {
    let mut fixture = Fixture::after("keys.app = {}");
    fixture.apply("");
    assert!(fixture.is_key_disabled);
    fixture.apply("keys.app = {}");
    assert!(!fixture.is_key_disabled);

    fixture.is_key_disabled = true;
    fixture.should_overwrite = true;
    fixture.apply("");
    assert_eq!(fixture.apply("keys.app = {}").len(), 1);
    assert!(fixture.is_key_disabled);
}

#[test]
fn equivalent_policies_have_the_same_meaning() {
    let meaning =
        |principal: &str| meaning(&policy(&[&format!(r#"{{"Principal": {principal}}}"#)]), Some(account_id()));
    assert_eq!(meaning(r#"{"AWS": ["{account}"]}"#), meaning(r#"{"AWS": "arn:aws:iam::123456789012:root"}"#));
    assert_eq!(meaning(r#""*""#), meaning(r#"{"AWS": ["*"]}"#));
    assert_ne!(meaning(r#""*""#), meaning(r#"{"AWS": "{account}"}"#));
}
