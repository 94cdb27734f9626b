//! Questions about access to an index in memory.

use super::{question::is_of_request, *};
use bulkhead_cell_index::{
    access::PublicAccessBlock,
    command::{BucketChange, Command},
    identity::{self, IdentityChange, ManagedPolicy, NamedPolicy, PolicyVersion, Revision},
    record::{BucketId, Settings},
    testing::{World, account},
};
use bulkhead_policy::{Key, Kind, Policy};
use cell::Requester::{Anonymous, Root, User};

/// A cell in which account 1 has bucket `b`, and user `bob` of group `dev`.
struct Tenant {
    world: World,
    bucket: BucketId,
}

impl Tenant {
    fn new() -> Self {
        let mut world = World::new();
        let bucket = world.bucket("b", 1);
        let allow = |action: &str, resource: &str| {
            format!(r#"{{"Effect":"Allow","Action":"{action}","Resource":"arn:aws:s3:::{resource}"}}"#)
        };
        let policy = |statements: &[String]| format!(r#"{{"Statement":[{}]}}"#, statements.join(","));
        let own = NamedPolicy { name: "own".into(), document: policy(&[allow("s3:PutObject", "b/*")]) };
        let document = policy(&[allow("s3:ListBucket", "b"), allow("s3:GetObject", "b/*")]);
        let read = ManagedPolicy {
            name: "read".into(),
            id: "ANPA".into(),
            path: "/".into(),
            description: None,
            tags: Vec::new(),
            created: Timestamp(1),
            updated: Timestamp(1),
            versions: vec![PolicyVersion { number: 1, document, created: Timestamp(1) }],
            default: 1,
            last: 1,
        };
        let identity = |kind, name: &str, policies, attached, groups| IdentityChange::Identity {
            kind,
            name: name.into(),
            identity: Some(identity::Identity {
                name: name.into(),
                id: name.into(),
                path: "/".into(),
                created: Timestamp(1),
                tags: Vec::new(),
                policies,
                attached,
                groups,
                role: None,
            }),
        };
        let changes = vec![
            IdentityChange::Policy { name: "read".into(), policy: Some(read) },
            identity(IdentityKind::Group, "dev", Vec::new(), vec!["read".into()], Vec::new()),
            identity(IdentityKind::User, "bob", vec![own], Vec::new(), vec!["dev".into()]),
        ];
        world.must(Command::ChangeIdentities { account: account(1), revision: Revision(0), changes });
        Self { world, bucket }
    }

    fn change(&mut self, change: BucketChange) {
        self.world.must(Command::ChangeBucket { bucket: self.bucket, change });
    }

    /// The answer for account `of`.
    fn ask(
        &self,
        of: u64,
        requester: cell::Requester,
        (action, resource): (&str, Option<&str>),
        with: &[(&str, &str)],
    ) -> Result<AccessExplained, AdminError> {
        let with = with.iter().map(|(key, value)| ((*key).to_owned(), vec![(*value).to_owned()])).collect();
        let question = ExplainAccess { requester, action: action.into(), resource: resource.map(str::to_owned), with };
        answer(&self.world.view(), account(of), &question, (self.world.time, now()))
    }
}

fn now() -> Instant {
    bulkhead_service::env::Clock::system().now()
}

fn statement(allows: bool, holder: PolicyHolder, policy: Option<&str>, number: usize) -> AccessReason {
    let managed = policy == Some("read");
    let sid = policy.is_none().then(|| format!("s{number}"));
    let policy = policy.map(str::to_owned);
    AccessReason::Statement(cell::DecidingStatement { allows, holder, policy, managed, number, sid })
}

#[test]
fn the_statement_that_decides_is_named_with_its_policy() {
    let mut tenant = Tenant::new();
    let bob = || PolicyHolder::User("bob".into());
    let bucket = || PolicyHolder::Bucket("b".into());
    let missing_in = |holder| AccessReason::NoStatement { missing_in: holder };
    let of_group = || statement(true, PolicyHolder::Group("dev".into()), Some("read"), 2);
    let user = || User("bob".into());
    for (requester, action, resource, allowed, expected) in [
        (user(), "s3:PutObject", Some("b/k"), true, statement(true, bob(), Some("own"), 1)),
        (user(), "s3:GetObject", Some("arn:aws:s3:::b/k"), true, of_group()),
        (user(), "s3:DeleteObject", Some("b/k"), false, missing_in(Some(bob()))),
        (user(), "s3:ListAllMyBuckets", None, false, missing_in(Some(bob()))),
        (user(), "s3:CreateBucket", Some("new"), false, missing_in(Some(bob()))),
        (Anonymous, "s3:GetObject", Some("b/k"), false, missing_in(Some(bucket()))),
        (Anonymous, "s3:GetBucketPolicy", Some("b"), false, AccessReason::OwnersPolicy),
        (Anonymous, "s3:ListAllMyBuckets", None, false, missing_in(None)),
        (Root, "s3:DeleteBucket", Some("b"), true, AccessReason::RootUser),
    ] {
        let shown = format!("{requester:?} {action}");
        let explained = tenant.ask(1, requester, (action, resource), &[]).expect(&shown);
        assert_eq!((explained.allowed, explained.decided_by), (allowed, expected), "{shown}");
    }
    let stranger = |tenant: &Tenant| {
        let explained = tenant.ask(2, Root, ("s3:GetObject", Some("b/k")), &[]).expect("a good question");
        (explained.allowed, explained.decided_by)
    };
    assert_eq!(stranger(&tenant), (false, missing_in(Some(bucket()))));
    let principal = format!(r#"{{"AWS": "{}"}}"#, account(2));
    let policy = format!(
        r#"{{"Statement": {{"Sid": "s1", "Effect": "Allow", "Principal": {principal}, "Action": "s3:*", "Resource": "arn:aws:s3:::b/*"}}}}"#
    );
    tenant.change(BucketChange::Policy(Some(policy)));
    assert_eq!(stranger(&tenant), (true, statement(true, bucket(), None, 1)));
}

#[test]
fn conditions_blocks_and_suspension_change_the_answer_and_are_named() {
    let mut tenant = Tenant::new();
    let policy = r#"{"Statement": [
        {"Sid": "s1", "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"},
        {"Sid": "s2", "Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": "arn:aws:s3:::b/*",
         "Condition": {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}]}"#;
    tenant.change(BucketChange::Policy(Some(policy.into())));
    let get = |tenant: &Tenant, address: &str| {
        let with = [("aws:SourceIp", address)];
        let explained = tenant.ask(1, Anonymous, ("s3:GetObject", Some("b/k")), &with).expect("a good question");
        (explained.allowed, explained.decided_by, explained.blocked_by)
    };
    let decided = |allows: bool| {
        let number = if allows { 1 } else { 2 };
        statement(allows, PolicyHolder::Bucket("b".into()), None, number)
    };
    let restricted = || AccessBlock::RestrictPublicBuckets("b".into());
    assert_eq!(get(&tenant, "192.0.2.1"), (false, decided(true), vec![restricted()]), "new buckets are private");
    tenant.change(BucketChange::PublicAccessBlock(None));
    assert_eq!(get(&tenant, "192.0.2.1"), (true, decided(true), Vec::new()));
    assert_eq!(get(&tenant, "198.51.100.1"), (false, decided(false), Vec::new()));
    let unknown = tenant.ask(1, Root, ("s3:GetObject", Some("b/k")), &[]).expect("a good question");
    assert_eq!((unknown.allowed, unknown.not_given), (false, vec!["aws:SourceIp".to_owned()]));

    let settings = Settings { suspended: true, version: 1, ..Settings::default() };
    tenant.world.must(Command::PutSettings { account: account(1), settings });
    let suspended = || AccessBlock::SuspendedAccount(account(1));
    let stranger = tenant.ask(2, Root, ("s3:GetObject", Some("b/k")), &[("aws:SourceIp", "192.0.2.1")]);
    assert_eq!(stranger.expect("a good question").blocked_by, [suspended()]);
    assert_eq!(get(&tenant, "192.0.2.1"), (false, decided(true), vec![suspended()]));
    tenant.change(BucketChange::PublicAccessBlock(Some(PublicAccessBlock::ALL)));
    assert_eq!(get(&tenant, "192.0.2.1"), (false, decided(true), vec![restricted(), suspended()]));
}

#[test]
fn a_listing_asks_for_a_thousand_keys_unless_it_says_otherwise() {
    let mut tenant = Tenant::new();
    let policy = r#"{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::b",
        "Condition": {"NumericGreaterThan": {"s3:max-keys": "10"}}}}"#;
    tenant.change(BucketChange::Policy(Some(policy.into())));
    for (with, allowed) in [(None, false), (Some(("s3:max-keys", "11")), false), (Some(("s3:max-keys", "10")), true)] {
        let explained = tenant.ask(1, Root, ("s3:ListBucket", Some("b")), with.as_slice()).expect("a good question");
        assert_eq!((explained.allowed, explained.not_given), (allowed, Vec::new()), "{with:?}");
    }
}

#[test]
fn a_question_that_no_request_answers_is_refused_with_what_is_allowed() {
    let tenant = Tenant::new();
    let get = "s3:GetObject";
    let object = Some("b/k");
    for (action, resource, with, says) in [
        ("s3:GetObjects", object, None, ["s3:GetObjects", "s3:GetObjectTagging"]),
        ("iam:GetUser", None, None, ["iam:GetUser", "s3:GetObjectTagging"]),
        (get, Some("b"), None, ["\"b\"", "BUCKET/KEY"]),
        (get, None, None, ["none was specified", "BUCKET/KEY"]),
        ("s3:ListBucket", object, None, ["\"b/k\"", "a bucket (BUCKET)"]),
        ("s3:ListAllMyBuckets", object, None, ["\"b/k\"", "omitted"]),
        (get, object, Some(("aws:SourceVpc", "a")), ["aws:SourceVpc", "aws:SourceIp"]),
        (get, object, Some(("aws:username", "a")), ["aws:username", "aws:SourceIp"]),
        (get, object, Some(("aws:SourceIp", "here")), ["\"here\"", "an IP address"]),
        (get, object, Some(("s3:VersionId", "1")), ["\"1\"", "32 hex digits"]),
        (get, object, Some(("s3:VersionId", "null")), [get, "s3:GetObjectVersion"]),
    ] {
        let refused = tenant.ask(1, User("bob".into()), (action, resource), with.as_slice()).expect_err(action);
        let AdminError::Invalid(why) = refused else { panic!("{refused}") };
        assert!(says.iter().all(|part| why.contains(part)), "{why}");
    }
    for (user, resource, says) in [("bob", "c/k", "no bucket c"), ("eve", "b/k", "user eve not found")] {
        let refused = tenant.ask(1, User(user.into()), (get, Some(resource)), &[]).expect_err(says);
        assert!(matches!(&refused, AdminError::Missing(why) if why.contains(says)), "{refused}");
    }
}

#[test]
fn policies_see_every_value_that_a_question_can_have() {
    for name in Key::names() {
        let key = Key::parse(&name).expect("its own name");
        let value = match key.kind() {
            Kind::Text | Kind::Texts => "a",
            Kind::Number => "1",
            Kind::Date => "2026-01-31T00:00:00Z",
            Kind::Bool => "true",
            Kind::Address => "192.0.2.1",
            Kind::Arn => "arn:aws:iam::100000000001:user/a",
        };
        // A version counts as part of the resource.
        if !is_of_request(&key) || key == Key::VersionId {
            continue;
        }
        let (given, _) = Given::read(&[(name.clone(), vec![value.into()])].into(), Timestamp(1)).expect("possible");
        let policy = format!(
            r#"{{"Statement": {{"Effect": "Allow", "Action": "s3:ListAllMyBuckets", "Resource": "*",
                "Condition": {{"ForAnyValue:StringEquals": {{"{name}": "{value}"}}}}}}}}"#
        );
        let own = [Arc::new(Policy::of_identity(&policy).expect(&name))].into();
        let own = OwnPolicies { identity: own, ..OwnPolicies::default() };
        let identity = Identity::User { account: account(1), path: "/".into(), name: "bob".into(), id: "1".into() };
        let identity = bulkhead_policy::Caller::Known(identity);
        let requester = Requester { identity, own, values: Box::new(given), policies: ParsedPolicies::default() };
        let requester = Arc::new(requester);
        let request = RequestId(0);
        let deadline = now();
        let caller =
            Caller { account: account(1), requester, request, routed: None, deadline, admitted: None, call: None };
        assert!(judge_in_account(&caller, "s3:ListAllMyBuckets", "*").is_allowed(), "{name}");
    }
}
