//! Prints the steps and the time of one decision with the most expensive policies that are accepted, and fails if one
//! takes over a millisecond. The tests check the steps alone.
//!
//! For each kind of costly statement, the policies of a role, of its session and of a bucket are filled to their
//! limits. The request has the longest key, header and tags, and they almost match.

use bulkhead_model::AccountId;
use bulkhead_policy::{
    AccessRequest, Caller, ConditionValueList, ConditionValueSource, Identity, Key, Policies, Policy, TagOwner, decide,
    limits::{POLICY_STEPS_MAX, REQUEST_VALUE_BYTES_MAX},
};
use std::{
    borrow::Cow,
    cell::Cell,
    hint::black_box,
    process::ExitCode,
    time::{Duration, Instant},
};

const TIME_MAX: Duration = Duration::from_millis(1);
/// The fastest round is reported, because it was not interrupted.
const ROUNDS: usize = 100;

/// A user and each of its ten groups can have inline policies and ten managed policies.
const IDENTITY_POLICIES_MAX: usize = 121;
const IDENTITY_POLICY_BYTES_MAX: usize = 10 << 10;
const SESSION_POLICY_BYTES_MAX: usize = 4 << 10;
const BUCKET_POLICY_BYTES_MAX: usize = 20 << 10;

/// A name, the end of a statement with `LIST` in the place of a list, and an element of that list.
type Case = (&'static str, String, String);

fn cases() -> Vec<Case> {
    let resources = |name, key: &str| (name, r#""Resource":[LIST]"#.to_owned(), format!("arn:aws:s3:::b/{key}"));
    let condition = |name, operator: &str, key: &str, value: &str| {
        let end = format!(r#""Resource":"arn:aws:s3:::b/*","Condition":{{"{operator}":{{"{key}":[LIST]}}}}"#);
        (name, end, value.to_owned())
    };
    let run = "a".repeat(400);

    vec![
        resources("key prefixes", "aab*"),
        resources("long search in the key", &format!("*{run}?b*")),
        resources("short searches in the key", "*ab*"),
        resources("many * in the key", &format!("{}*b*", "*a".repeat(100))),
        resources("many ? in the key", &format!("*{}b*", "?".repeat(200))),
        resources("tag searched in the key", "*${aws:PrincipalTag/team}b*"),
        resources("many variables", &"${aws:userid}".repeat(10)),
        condition("short searches in a header", "StringLike", "aws:Referer", "*aaab*"),
        condition("long search in a header", "StringLike", "aws:Referer", &format!("*{run}b*")),
        condition("? in a header", "StringLike", "aws:Referer", "*a?a?b*"),
        condition("header without case", "StringEqualsIgnoreCase", "aws:Referer", "b"),
        condition("header in itself", "StringEquals", "aws:Referer", "${aws:Referer}b"),
        condition("searches in tags", "StringLike", "aws:ResourceTag/project", "*ab*"),
        condition("tags without case", "StringEqualsIgnoreCase", "aws:ResourceTag/project", "b"),
        condition("addresses", "IpAddress", "aws:SourceIp", "10.0.0.0/8"),
        condition("dates", "DateLessThan", "aws:CurrentTime", "1"),
    ]
}

/// Returns the policy with the longest list that fits both limits.
fn largest_policy((_, end, element): &Case, bucket: Option<&str>, bytes_max: usize, steps_max: u64) -> Option<Policy> {
    let build = |count: usize| {
        let principal = bucket.map_or("", |_| r#""Principal":"*","#);
        let end = end.replace("LIST", &vec![format!("{element:?}"); count].join(","));
        let statement = format!(r#"{{"Effect":"Deny","Action":"s3:GetObject",{principal}{end}}}"#);
        let text = format!(r#"{{"Version":"2012-10-17","Statement":{statement}}}"#);
        let policy = bucket.map_or_else(|| Policy::for_identity(&text), |bucket| Policy::for_bucket(&text, bucket));
        Some(policy.expect("valid")).filter(|policy| text.len() <= bytes_max && policy.steps_max() <= steps_max)
    };

    let counts: Vec<_> = (1..bytes_max / element.len()).collect();
    counts[..counts.partition_point(|count| build(*count).is_some())].last().and_then(|count| build(*count))
}

struct Request {
    caller: Caller,
    resource: String,
    values: ConditionValueList,
    steps: Cell<u64>,
}

impl ConditionValueSource for Request {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        self.values.get(key)
    }

    fn record_steps(&self, steps: u64) {
        self.steps.set(steps);
    }
}

impl Request {
    fn new(key: &str) -> Self {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let long_value = "a".repeat(1_024);
        let values = ConditionValueList::default()
            .with(&Key::Referer, ["a".repeat(REQUEST_VALUE_BYTES_MAX)])
            .with(&Key::UserId, ["a".repeat(120)])
            .with(&Key::SourceIp, ["192.0.2.1"])
            .with(&Key::CurrentTime, ["2026-01-31T00:00:00Z"])
            .with_tags(TagOwner::Principal, &[("team".into(), "a".repeat(512))])
            .with_tags(TagOwner::Bucket, &vec![("project".to_owned(), long_value); 50]);

        let identity = Identity::Federated { account, name: "bob".into() };
        let resource = format!("arn:aws:s3:::b/{key}");
        Self { caller: Caller::Authenticated(identity), resource, values, steps: Cell::new(0) }
    }

    /// Returns the steps of the decision.
    fn decide(&self, policies: Policies<'_>) -> u64 {
        let request = AccessRequest {
            caller: &self.caller,
            action: "s3:GetObject",
            resource: &self.resource,
            resource_owner: self.caller.account().expect("authenticated"),
            condition_values: self,
        };
        black_box(decide(&request, policies));
        self.steps.get()
    }

    #[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
    fn time(&self, policies: Policies<'_>) -> Duration {
        let measure = |_| {
            let started_at = Instant::now();
            self.decide(policies);
            started_at.elapsed()
        };
        (0..ROUNDS).map(measure).min().unwrap_or_default()
    }
}

fn with_largest_policies<T>(case: &Case, measure: impl FnOnce(&Request, Policies<'_>) -> T) -> T {
    let largest = largest_policy(case, None, IDENTITY_POLICY_BYTES_MAX, POLICY_STEPS_MAX).expect("one element fits");
    let count = usize::try_from(POLICY_STEPS_MAX / largest.steps_max()).expect("small").min(IDENTITY_POLICIES_MAX);
    let rest =
        largest_policy(case, None, IDENTITY_POLICY_BYTES_MAX, POLICY_STEPS_MAX - count as u64 * largest.steps_max());

    let identity_policies: Vec<_> = vec![largest; count].into_iter().chain(rest).collect();
    let identity: Vec<_> = identity_policies.iter().collect();
    let session = largest_policy(case, None, SESSION_POLICY_BYTES_MAX, POLICY_STEPS_MAX);
    let bucket = largest_policy(case, Some("b"), BUCKET_POLICY_BYTES_MAX, POLICY_STEPS_MAX);
    let policies = Policies { identity: &identity, session: session.as_ref(), resource: bucket.as_ref() };
    measure(&Request::new(&"a".repeat(1_024)), policies)
}

fn ordinary_policy() -> Policy {
    let text = r#"{"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::b"},
        {"Effect": "Allow", "Action": ["s3:Get*", "s3:Put*"], "Resource": ["arn:aws:s3:::c/*", "arn:aws:s3:::b/*"]},
        {"Effect": "Deny", "Action": "s3:*", "Resource": "*",
         "Condition": {"NotIpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}]}"#;
    Policy::for_identity(text).expect("valid")
}

/// Prints the table, and returns the longest time.
fn report() -> Duration {
    let print_row = |name: &str, request: &Request, policies: Policies<'_>| {
        let time = request.time(policies);
        println!("{name:28} {:>8} {:>8.1}", request.decide(policies), time.as_secs_f64() * 1e6);
        time
    };

    println!("{:28} {:>8} {:>8}", "POLICIES", "STEPS", "µs");
    let ordinary = Policies { identity: &[&ordinary_policy()], session: None, resource: None };
    print_row("ordinary", &Request::new("photos/2026/01/31/cat.jpg"), ordinary);

    let print_case =
        |case: &Case| with_largest_policies(case, |request, policies| print_row(case.0, request, policies));
    cases().iter().map(print_case).max().unwrap_or_default()
}

fn main() -> ExitCode {
    if report() <= TIME_MAX {
        return ExitCode::SUCCESS;
    }
    eprintln!("A decision took more than {TIME_MAX:?}.");
    ExitCode::FAILURE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costliest_accepted_policies_take_a_bounded_number_of_steps() {
        for case in cases() {
            let steps = with_largest_policies(&case, Request::decide);
            assert!((POLICY_STEPS_MAX / 4..=650_000).contains(&steps), "{}: {steps}", case.0);
        }
    }

    #[test]
    fn ordinary_policy_takes_few_steps() {
        let policies = Policies { identity: &[&ordinary_policy()], session: None, resource: None };
        assert!(Request::new("photos/cat.jpg").decide(policies) < 500);
    }

    #[test]
    fn costly_policy_is_refused_only_if_it_is_new() {
        let case = ("", r#""Resource":[LIST]"#.to_owned(), format!("arn:aws:s3:::b/*{}?b*", "a".repeat(400)));
        let stored = largest_policy(&case, Some("b"), BUCKET_POLICY_BYTES_MAX, u64::MAX).expect("it can be parsed");
        assert!(stored.check_rules_for_new_policy().is_err());

        let policies = Policies { identity: &[], session: None, resource: Some(&stored) };
        assert!(Request::new(&"a".repeat(1_024)).decide(policies) <= stored.steps_max() + 4_000);
    }
}
