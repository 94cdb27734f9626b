//! Tests of access queries, which ask whether a hypothetical S3 request would be allowed, against an in-memory index.

use super::{query::is_request_condition_key, *};
use bulkhead_cell_index::{
    access::PublicAccessBlock,
    command::{BucketChange, Command},
    identity::{self, AccountConfigChange, AccountConfigRevision, InlinePolicy, ManagedPolicy, PolicyVersion},
    record::{AccountSettingsRecord, BucketId},
};
use bulkhead_index_testing::{TestIndex, account, put_settings};
use bulkhead_policy::{Key, Policy, ValueType};
use cell::Requester::{Anonymous, Root, User};

/// A cell in which account 1 has the bucket `b` and the user `bob`, who is in the group `dev`.
struct Fixture {
    test_index: TestIndex,
    bucket: BucketId,
}

impl Fixture {
    fn new() -> Self {
        let mut test_index = TestIndex::new();
        let bucket = test_index.create_bucket("b", 1);
        let allow = |action: &str, resource: &str| {
            format!(r#"{{"Effect":"Allow","Action":"{action}","Resource":"arn:aws:s3:::{resource}"}}"#)
        };
        let policy = |statements: &[String]| format!(r#"{{"Statement":[{}]}}"#, statements.join(","));
        let inline_policy = InlinePolicy { name: "own".into(), document: policy(&[allow("s3:PutObject", "b/*")]) };
        let document = policy(&[allow("s3:ListBucket", "b"), allow("s3:GetObject", "b/*")]);

        let managed_policy = ManagedPolicy {
            name: "read".into(),
            id: "ANPA".into(),
            path: "/".into(),
            description: None,
            tags: Vec::new(),
            created_at: Timestamp(1),
            updated_at: Timestamp(1),
            versions: vec![PolicyVersion { number: 1, document, created_at: Timestamp(1) }],
            default_version: 1,
            last_version_number: 1,
        };

        let identity = |kind, name: &str, inline_policies, attached_policies, groups| AccountConfigChange::Identity {
            kind,
            name: name.into(),
            identity: Some(identity::Identity {
                inline_policies,
                attached_policies,
                groups,
                ..identity::Identity::new(name.into(), name.into(), Timestamp(1))
            }),
        };

        let changes = vec![
            AccountConfigChange::Policy { name: "read".into(), policy: Some(managed_policy) },
            identity(IdentityKind::Group, "dev", Vec::new(), vec!["read".into()], Vec::new()),
            identity(IdentityKind::User, "bob", vec![inline_policy], Vec::new(), vec!["dev".into()]),
        ];

        test_index.run_ok(Command::ChangeAccountConfig {
            account: account(1),
            revision: AccountConfigRevision(0),
            changes,
        });
        Self { test_index, bucket }
    }

    fn change_bucket(&mut self, change: BucketChange) {
        self.test_index.run_ok(Command::ChangeBucket { bucket: self.bucket, change });
    }

    /// Runs an access query for the account with the given number.
    fn explain(
        &self,
        account_number: u64,
        requester: cell::Requester,
        (action, resource): (&str, Option<&str>),
        condition_values: &[(&str, &str)],
    ) -> Result<AccessExplanation, AdminError> {
        let condition_values =
            condition_values.iter().map(|(key, value)| ((*key).to_owned(), vec![(*value).to_owned()])).collect();
        let query =
            ExplainAccess { requester, action: action.into(), resource: resource.map(str::to_owned), condition_values };
        evaluate_access(&self.test_index.view(), account(account_number), &query, (self.test_index.time, now()))
    }
}

fn now() -> Instant {
    bulkhead_service::env::Clock::system().now()
}

fn decided_by_statement(allows: bool, holder: PolicyHolder, policy: Option<&str>, number: usize) -> AccessReason {
    let is_managed = policy == Some("read");
    let sid = policy.is_none().then(|| format!("s{number}"));
    let policy = policy.map(str::to_owned);
    AccessReason::Statement(cell::DecidingStatement { allows, holder, policy, managed: is_managed, number, sid })
}

#[test]
fn deciding_statement_is_reported_with_its_policy() {
    let mut fixture = Fixture::new();
    let bob = || PolicyHolder::User("bob".into());
    let bucket = || PolicyHolder::Bucket("b".into());
    let no_allow_statement_in = |holder| AccessReason::NoStatement { holder_lacking_statement: holder };
    let group_statement = || decided_by_statement(true, PolicyHolder::Group("dev".into()), Some("read"), 2);
    let user = || User("bob".into());

    for (requester, action, resource, allowed, expected) in [
        (user(), "s3:PutObject", Some("b/k"), true, decided_by_statement(true, bob(), Some("own"), 1)),
        (user(), "s3:GetObject", Some("arn:aws:s3:::b/k"), true, group_statement()),
        (user(), "s3:DeleteObject", Some("b/k"), false, no_allow_statement_in(Some(bob()))),
        (user(), "s3:ListAllMyBuckets", None, false, no_allow_statement_in(Some(bob()))),
        (user(), "s3:CreateBucket", Some("new"), false, no_allow_statement_in(Some(bob()))),
        (Anonymous, "s3:GetObject", Some("b/k"), false, no_allow_statement_in(Some(bucket()))),
        (Anonymous, "s3:GetBucketPolicy", Some("b"), false, AccessReason::OwnerOnlyAction),
        (Anonymous, "s3:ListAllMyBuckets", None, false, no_allow_statement_in(None)),
        (Root, "s3:DeleteBucket", Some("b"), true, AccessReason::RootUser),
    ] {
        let case_name = format!("{requester:?} {action}");
        let explanation = fixture.explain(1, requester, (action, resource), &[]).expect(&case_name);
        assert_eq!((explanation.allowed, explanation.decided_by), (allowed, expected), "{case_name}");
    }

    let other_account_result = |fixture: &Fixture| {
        let explanation = fixture.explain(2, Root, ("s3:GetObject", Some("b/k")), &[]).expect("the query is valid");
        (explanation.allowed, explanation.decided_by)
    };

    assert_eq!(other_account_result(&fixture), (false, no_allow_statement_in(Some(bucket()))));
    let principal = format!(r#"{{"AWS": "{}"}}"#, account(2));
    let policy = format!(
        r#"{{"Statement": {{"Sid": "s1", "Effect": "Allow", "Principal": {principal}, "Action": "s3:*", "Resource": "arn:aws:s3:::b/*"}}}}"#
    );
    fixture.change_bucket(BucketChange::Policy(Some(policy)));
    assert_eq!(other_account_result(&fixture), (true, decided_by_statement(true, bucket(), None, 1)));
}

#[test]
fn conditions_public_access_block_and_suspension_are_reported() {
    let mut fixture = Fixture::new();
    let policy = r#"{"Statement": [
        {"Sid": "s1", "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"},
        {"Sid": "s2", "Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::b/*",
         "Condition": {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}]}"#;

    fixture.change_bucket(BucketChange::Policy(Some(policy.into())));
    let explain_get_from_ip = |fixture: &Fixture, address: &str| {
        let condition_values = [("aws:SourceIp", address)];
        let explanation = fixture
            .explain(1, Anonymous, ("s3:GetObject", Some("b/k")), &condition_values)
            .expect("the query is valid");
        (explanation.allowed, explanation.decided_by, explanation.blocked_by)
    };

    let deciding_statement = |allows: bool| {
        let number = if allows { 1 } else { 2 };
        decided_by_statement(allows, PolicyHolder::Bucket("b".into()), None, number)
    };

    let public_access_block = || BlockingSetting::RestrictPublicBuckets("b".into());
    assert_eq!(
        explain_get_from_ip(&fixture, "192.0.2.1"),
        (false, deciding_statement(true), vec![public_access_block()]),
        "new buckets are private"
    );

    fixture.change_bucket(BucketChange::PublicAccessBlock(None));
    assert_eq!(explain_get_from_ip(&fixture, "192.0.2.1"), (true, deciding_statement(true), Vec::new()));
    assert_eq!(explain_get_from_ip(&fixture, "198.51.100.1"), (false, deciding_statement(false), Vec::new()));

    let without_address = fixture.explain(1, Root, ("s3:GetObject", Some("b/k")), &[]).expect("the query is valid");
    assert_eq!(
        (without_address.allowed, without_address.missing_condition_keys),
        (false, vec!["aws:SourceIp".to_owned()])
    );

    let settings = AccountSettingsRecord { is_suspended: true, version: 1, ..AccountSettingsRecord::default() };
    fixture.test_index.run_ok(put_settings(1, settings));
    let suspended = || BlockingSetting::SuspendedAccount(account(1));
    let other_account_result =
        fixture.explain(2, Root, ("s3:GetObject", Some("b/k")), &[("aws:SourceIp", "192.0.2.1")]);
    assert_eq!(other_account_result.expect("the query is valid").blocked_by, [suspended()]);
    assert_eq!(explain_get_from_ip(&fixture, "192.0.2.1"), (false, deciding_statement(true), vec![suspended()]));
    fixture.change_bucket(BucketChange::PublicAccessBlock(Some(PublicAccessBlock::BLOCK_ALL)));
    assert_eq!(
        explain_get_from_ip(&fixture, "192.0.2.1"),
        (false, deciding_statement(true), vec![public_access_block(), suspended()])
    );
}

#[test]
fn listing_defaults_to_max_keys_of_1000() {
    let mut fixture = Fixture::new();
    let policy = r#"{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::b",
        "Condition": {"NumericGreaterThan": {"s3:max-keys": "10"}}}}"#;
    fixture.change_bucket(BucketChange::Policy(Some(policy.into())));
    for (condition_values, allowed) in
        [(None, false), (Some(("s3:max-keys", "11")), false), (Some(("s3:max-keys", "10")), true)]
    {
        let explanation = fixture
            .explain(1, Root, ("s3:ListBucket", Some("b")), condition_values.as_slice())
            .expect("the query is valid");
        assert_eq!(
            (explanation.allowed, explanation.missing_condition_keys),
            (allowed, Vec::new()),
            "{condition_values:?}"
        );
    }
}

#[test]
fn invalid_query_is_rejected_with_allowed_values() {
    let fixture = Fixture::new();
    let get_action = "s3:GetObject";
    let object = Some("b/k");
    for (action, resource, condition_values, expected_text) in [
        ("s3:GetObjects", object, None, ["s3:GetObjects", "s3:GetObjectTagging"]),
        ("iam:GetUser", None, None, ["iam:GetUser", "s3:GetObjectTagging"]),
        (get_action, Some("b"), None, ["\"b\"", "BUCKET/KEY"]),
        (get_action, None, None, ["none was specified", "BUCKET/KEY"]),
        ("s3:ListBucket", object, None, ["\"b/k\"", "a bucket (BUCKET)"]),
        ("s3:ListAllMyBuckets", object, None, ["\"b/k\"", "omitted"]),
        (get_action, object, Some(("aws:SourceVpc", "a")), ["aws:SourceVpc", "aws:SourceIp"]),
        (get_action, object, Some(("aws:username", "a")), ["aws:username", "aws:SourceIp"]),
        (get_action, object, Some(("aws:SourceIp", "here")), ["\"here\"", "an IP address"]),
        (get_action, object, Some(("s3:VersionId", "1")), ["\"1\"", "32 hex digits"]),
        (get_action, object, Some(("s3:VersionId", "null")), [get_action, "s3:GetObjectVersion"]),
    ] {
        let error =
            fixture.explain(1, User("bob".into()), (action, resource), condition_values.as_slice()).expect_err(action);
        let AdminError::InvalidRequest(message) = error else { panic!("{error}") };
        assert!(expected_text.iter().all(|part| message.contains(part)), "{message}");
    }

    for (user, resource, expected_text) in [("bob", "c/k", "no bucket c"), ("eve", "b/k", "user eve not found")] {
        let error = fixture.explain(1, User(user.into()), (get_action, Some(resource)), &[]).expect_err(expected_text);
        assert!(matches!(&error, AdminError::NoSuchResource(message) if message.contains(expected_text)), "{error}");
    }
}

#[test]
fn every_request_condition_key_reaches_policies() {
    for name in Key::names() {
        let key = Key::parse(&name).expect("every listed condition key parses");
        let value = match key.value_type() {
            ValueType::Text | ValueType::TextList => "a",
            ValueType::Number => "1",
            ValueType::Date => "2026-01-31T00:00:00Z",
            ValueType::Bool => "true",
            ValueType::IpAddress => "192.0.2.1",
            ValueType::Arn => "arn:aws:iam::100000000001:user/a",
        };

        // Skip the condition keys that a query cannot set. `s3:VersionId` is skipped too, because its value is passed
        // to the policies as part of the resource.
        if !is_request_condition_key(&key) || key == Key::VersionId {
            continue;
        }

        let (condition_values, _) =
            QueriedConditionValues::parse(&[(name.clone(), vec![value.into()])].into(), Timestamp(1))
                .expect("the value is valid for its condition key");
        let policy = format!(
            r#"{{"Statement": {{"Effect": "Allow", "Action": "s3:ListAllMyBuckets", "Resource": "*",
                "Condition": {{"ForAnyValue:StringEquals": {{"{name}": "{value}"}}}}}}}}"#
        );

        let identity_policies = [Arc::new(Policy::for_identity(&policy).expect(&name))].into();
        let caller_policies = CallerPolicies { identity_policies, ..CallerPolicies::default() };
        let identity = Identity::User { account: account(1), path: "/".into(), name: "bob".into(), id: "1".into() };
        let identity = bulkhead_policy::Caller::Authenticated(identity);
        let requester = AuthorizationContext {
            identity,
            caller_policies,
            condition_values: Box::new(condition_values),
            policy_cache: PolicyCache::default(),
        };

        let caller = Caller::internal(account(1), requester, RequestId(0), now());
        assert!(evaluate_in_account(&caller, "s3:ListAllMyBuckets", "*").is_allowed(), "{name}");
    }
}
