//! The bound on the work that policies cause, and the weights with which that work is counted.
//!
//! A step is up to about 1.5 ns of CPU time. `make policy-cost` prints both for the most expensive policies.

/// The steps that a new policy may need for one decision, and also all policies of a user or a role together. A
/// decision involves the policies of an identity, of a session and of a resource.
pub const POLICY_STEPS_MAX: u64 = 150_000;
/// The steps of a policy that only locks out its holder, or revokes the holder's sessions.
pub(crate) const LOCKOUT_STEPS_MAX: u64 = 256;

/// The size of the ARN of an object with the longest key.
pub const RESOURCE_BYTES_MAX: usize = 1_101;
/// The size of a value from a header or the query, which is that of a request's whole head.
pub const REQUEST_VALUE_BYTES_MAX: usize = 32 << 10;
/// The size of a name, an id or an ARN that the server supplies.
pub(crate) const SERVER_VALUE_BYTES_MAX: usize = 640;
pub(crate) const USER_NAME_BYTES_MAX: usize = 64;
pub(crate) const TAG_VALUE_BYTES_MAX: usize = 1_024;
/// The values of one key, such as the keys of all tags, or the values of tags whose keys differ only in case.
pub(crate) const VALUES_PER_KEY_MAX: u64 = 50;

pub(crate) const STEPS_PER_POLICY: u64 = 30;
pub(crate) const STEPS_PER_STATEMENT: u64 = 10;
pub(crate) const STEPS_PER_PRINCIPAL: u64 = 20;
/// Each use of a condition key, in a condition or a variable.
pub(crate) const STEPS_PER_KEY: u64 = 100;
/// The first use of a tag in a decision, which compares its name with those of all tags.
pub(crate) const STEPS_PER_TAG: u64 = 1_500;
pub(crate) const STEPS_PER_TAG_NAME_BYTE: u64 = 100;
/// Comparing one value of the request with one value of a condition.
pub(crate) const STEPS_PER_OPERAND: u64 = 10;
pub(crate) const STEPS_PER_PATTERN: u64 = 12;
pub(crate) const STEPS_PER_TOKEN: u64 = 6;
pub(crate) const COMPARED_BYTES_PER_STEP: usize = 16;
/// Starting the search for the text between two `*`.
pub(crate) const STEPS_PER_SEARCH: u64 = 60;
/// Each byte of a text that is scanned, indexed or converted.
pub(crate) const STEPS_PER_SCANNED_BYTE: u64 = 3;
/// One pass over a set of positions in a text, in addition to a step for every [`POSITIONS_PER_STEP`].
pub(crate) const STEPS_PER_PASS: u64 = 4;
pub(crate) const POSITIONS_PER_STEP: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Policy;

    fn document(statement: &str, element: &str, count: usize) -> String {
        let list = Vec::from_iter((0..count).map(|number| format!("{:?}", element.replace('#', &number.to_string()))));
        let statement = statement.replace("LIST", &list.join(","));
        format!(r#"{{"Version":"2012-10-17","Statement":{{"Effect":"Allow",{statement}}}}}"#)
    }

    fn condition(start: &str, operator: &str, key: &str) -> String {
        format!(r#"{start},"Condition":{{"{operator}":{{"{key}":[LIST]}}}}"#)
    }

    #[test]
    fn common_bucket_policies_are_accepted_with_long_lists() {
        let start = r#""Principal":"*","Action":"s3:*","Resource":["arn:aws:s3:::b","arn:aws:s3:::b/*"]"#;
        let resources = r#""Principal":"*","Action":"s3:GetObject","Resource":[LIST]"#.to_owned();
        for (statement, element, count) in [
            (resources.clone(), "arn:aws:s3:::b/team-#/${aws:username}/*", 400),
            (resources, "arn:aws:s3:::b/*/project-#/*", 400),
            (condition(start, "IpAddress", "aws:SourceIp"), "2001:db8:#::/48", 1_000),
            (condition(start, "StringLike", "s3:prefix"), "home/team-#/${aws:username}/*", 400),
            (condition(start, "StringLike", "aws:Referer"), "https://www.example-#.com/*", 500),
            (condition(start, "StringLike", "aws:Referer"), "https://*.example-#.com/*", 30),
            (condition(start, "ArnLike", "aws:PrincipalArn"), "arn:aws:iam::*:role/team-#-*", 400),
            (condition(start, "StringEquals", "aws:PrincipalTag/team"), "team-#", 1_000),
            (condition(start, "ForAllValues:StringEquals", "s3:RequestObjectTagKeys"), "key-#", 50),
        ] {
            let policy = Policy::for_bucket(&document(&statement, element, count), "b").expect(element);
            assert!(policy.steps_max() <= POLICY_STEPS_MAX, "{element}: {}", policy.steps_max());
        }
    }

    #[test]
    fn trust_policy_can_list_many_repositories() {
        let start = r#""Action":"sts:AssumeRoleWithWebIdentity",
            "Principal":{"Federated":"arn:aws:iam::100000000000:oidc-provider/ci.example"}"#;
        let text = document(&condition(start, "StringLike", "ci.example:sub"), "repo:org-#/*:ref:refs/tags/*", 50);
        assert_eq!(Policy::for_role_trust(&text).expect("valid").check_rules_for_new_policy(), Ok(()));
    }
}
