//! Pins the results on which the state machine of a cell's index depends.
//!
//! Each line of `index_results.txt` has a function, its input and the result of release 0.1.0, separated by tabs. Never
//! change a result: replicas that run different builds would diverge.

use bulkhead_model::AccountId;
use bulkhead_policy::{
    AccessRequest, Caller, ConditionValueList, Key, NotifyingService, Operator, Policies, Policy, TagOwner, decide,
    parse_date, restore_point_tags,
};
use bulkhead_s3::messaging::MessagingService;

const BUCKET_RESOURCES: [&str; 4] = ["arn:aws:s3:::b", "arn:aws:s3:::b/*", "arn:aws:s3:::other/*", "*"];

fn statement(action: &str, resource: &str) -> String {
    format!(
        r#"{{"Version":"2012-10-17","Statement":[{{"Effect":"Deny","Principal":"*","Action":"{action}","Resource":"{resource}"}}]}}"#
    )
}

/// Lists the policies that may contain the action: a bucket's for each of [`BUCKET_RESOURCES`], a queue's, a topic's.
fn policies_that_accept(action: &str) -> String {
    let in_bucket = BUCKET_RESOURCES.map(|resource| Policy::for_bucket(&statement(action, resource), "b"));
    let in_messaging = [MessagingService::Sqs, MessagingService::Sns]
        .map(|service| Policy::for_messaging(&statement(action, "*"), service));
    in_bucket.iter().chain(&in_messaging).map(|policy| if policy.is_ok() { 'y' } else { '-' }).collect()
}

/// Decides the delivery of a message by `service`, with the condition values that the index supplies.
fn decide_delivery(document: &str, service: NotifyingService, destination_service: MessagingService) -> String {
    let Ok(policy) = Policy::for_messaging(document, destination_service) else { return "invalid".into() };
    let owner = AccountId::new(AccountId::FIRST).expect("in range");
    let source = match service {
        NotifyingService::S3 => "arn:aws:s3:::b".to_owned(),
        NotifyingService::Sns => format!("arn:aws:sns:us-east-1:{owner}:t"),
    };
    let (action, resource) = match destination_service {
        MessagingService::Sqs => ("sqs:SendMessage", format!("arn:aws:sqs:us-east-1:{owner}:q")),
        MessagingService::Sns => ("sns:Publish", format!("arn:aws:sns:us-east-1:{owner}:t")),
    };

    let tags = [("team", "a"), ("stage", "new"), ("bulkhead:earlier:stage", "old")]
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
    let values = ConditionValueList::default()
        .with_tags(TagOwner::Resource, &tags)
        .with(&Key::GlobalResourceAccount, [owner])
        .with(&Key::SourceArn, [source])
        .with(&Key::SourceAccount, [owner])
        .with(&Key::SourceOwner, [owner])
        .with(&Key::PrincipalServiceName, [service.principal_name()])
        .with(&Key::PrincipalServiceNamesList, [service.principal_name()])
        .with(&Key::PrincipalIsAwsService, [true])
        .with(&Key::SecureTransport, [true])
        .with(&Key::CurrentTime, [1_800_000_000])
        .with(&Key::EpochTime, [1_800_000_000]);

    let request = AccessRequest {
        caller: &Caller::Service(owner),
        action,
        resource: &resource,
        resource_owner: owner,
        condition_values: &values,
    };
    let decision = decide(&request, Policies { identity: &[], session: None, resource: Some(&policy) });
    match (decision.allowed, decision.is_explicit_deny()) {
        (true, _) => "allowed".into(),
        (false, true) => "denied".into(),
        (false, false) => "not-allowed".into(),
    }
}

fn evaluate(function: &str, input: &str) -> String {
    match function {
        "action" => policies_that_accept(input),
        "bucket resource" => Policy::for_bucket(&statement("s3:*", input), "b").is_ok().to_string(),
        "delivery" => [
            decide_delivery(input, NotifyingService::S3, MessagingService::Sqs),
            decide_delivery(input, NotifyingService::Sns, MessagingService::Sqs),
            decide_delivery(input, NotifyingService::S3, MessagingService::Sns),
        ]
        .join(" "),
        "operator" => Operator::parse(input).map_or("invalid".into(), |operator| {
            format!("{:?} {} {} {:?}", operator.test, operator.negated, operator.if_exists, operator.quantifier)
        }),
        "date" => format!("{:?}", parse_date(input)),
        "tag" => format!(
            "{:?} {}",
            restore_point_tags::original_tag_key(input),
            restore_point_tags::replaces_tag("team", input)
        ),
        "tag constants" => [
            &restore_point_tags::RESTORE_POINT_TAG_PREFIXES.join(" "),
            restore_point_tags::ABSENT_TAG_VALUE,
            restore_point_tags::UNKNOWN_TAG_VALUE,
            restore_point_tags::FORMER_ALIASES_TAG,
        ]
        .join(" "),
        other => panic!("unknown function {other}"),
    }
}

#[test]
fn results_that_the_index_depends_on_are_unchanged() {
    for line in include_str!("index_results.txt").lines() {
        let [function, input, expected] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("{line:?} does not have three fields");
        };
        assert_eq!(evaluate(function, input), expected, "{function} {input}");
    }
}
