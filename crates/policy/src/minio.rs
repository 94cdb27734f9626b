//! Translates MinIO's policies, which look like those of AWS but are evaluated differently:
//!
//! - Some actions decide about others. For example, `s3:GetObject` also applies to old versions.
//! - The resource `BUCKET/*` also matches the bucket itself.
//! - Users and policies are managed with `admin:` actions, which ignore the statement's resources.
//!
//! Where the same effect cannot be expressed, the translation allows less. Translating it again changes nothing.

use crate::{ActionTarget, Policy, action_names, find_action, matching_actions};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;

/// The size of a policy, as in MinIO. It applies both before and after the policy is translated.
pub const TRANSLATED_POLICY_BYTES_MAX: usize = 20 << 10;

/// The inline policy of a disabled user. It stops all of the user's keys without changing their own status, so enabling
/// the user does not enable a service account that was disabled separately.
pub const DISABLED_POLICY_NAME: &str = "MinioUserDisabled";
pub const DISABLED_POLICY: &str =
    r#"{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":"*","Resource":"*"}]}"#;

const VERSION: &str = "2012-10-17";
const S3_ARN_PREFIX: &str = "arn:aws:s3:::";

/// The server whose rules a policy was written for. They differ only in what an Allow grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    Minio,
    /// A fork of MinIO. Deleting a version needs `s3:DeleteObjectVersion`, `BUCKET/*` does not allow changes to the
    /// bucket, and the `admin:` actions for quotas respect the statement's resources.
    Silo,
    /// One of the two. The translation allows only what both allow.
    Unknown,
}

/// Actions of Bulkhead, and the actions that MinIO checks instead for the same request. Any one of them is enough.
const DECIDING_ACTIONS: [(&str, &[&str]); 12] = [
    ("s3:GetObjectVersion", &["s3:GetObject"]),
    ("s3:DeleteObjectVersion", &["s3:DeleteObject"]),
    ("s3:GetObjectVersionTagging", &["s3:GetObjectTagging"]),
    ("s3:PutObjectVersionTagging", &["s3:PutObjectTagging"]),
    ("s3:DeleteObjectVersionTagging", &["s3:DeleteObjectTagging"]),
    ("s3:ListBucketVersions", &["s3:ListBucketVersions", "s3:ListBucket"]),
    ("s3:GetBucketAcl", &["s3:GetBucketPolicy"]),
    ("s3:GetObjectAcl", &["s3:GetBucketPolicy"]),
    ("s3:GetObjectVersionAcl", &["s3:GetBucketPolicy"]),
    ("s3:PutBucketAcl", &["s3:PutBucketPolicy"]),
    ("s3:PutObjectAcl", &["s3:PutBucketPolicy"]),
    ("s3:PutObjectVersionAcl", &["s3:PutBucketPolicy"]),
];

/// Actions of Bulkhead, and a further action of MinIO that can deny them but not allow them.
const DENYING_ACTIONS: [(&str, &str); 7] = [
    ("s3:DeleteObjectVersion", "s3:DeleteObjectVersion"),
    ("s3:PutBucketCORS", "s3:DeleteBucketCors"),
    ("s3:ListenBucketNotification", "s3:ListenNotification"),
    ("s3:ListTagsForResource", "s3:GetBucketTagging"),
    ("s3:TagResource", "s3:PutBucketTagging"),
    ("s3:UntagResource", "s3:PutBucketTagging"),
    // Otherwise the user could enable ACLs, and share objects with them.
    ("s3:PutBucketOwnershipControls", "s3:PutBucketPolicy"),
];

/// Admin actions of MinIO, and the IAM actions that do the same. Allowing the IAM actions takes all admin actions of
/// the row, and denying them takes one.
const IAM_ACTIONS: [(&str, &str); 20] = [
    ("admin:CreateUser", "iam:CreateUser iam:CreateAccessKey iam:UpdateAccessKey iam:DeleteAccessKey"),
    ("admin:DeleteUser", "iam:DeleteUser"),
    (
        "admin:ListUsers",
        "iam:ListUsers iam:GetUser iam:ListAttachedUserPolicies iam:ListGroupsForUser iam:ListAccessKeys",
    ),
    ("admin:GetUser", "iam:GetUser iam:ListAttachedUserPolicies iam:ListGroupsForUser iam:ListAccessKeys"),
    ("admin:EnableUser admin:DisableUser", "iam:UpdateAccessKey"),
    (
        "admin:EnableUser admin:DisableUser admin:CreatePolicy admin:AttachUserOrGroupPolicy",
        "iam:PutUserPolicy iam:DeleteUserPolicy",
    ),
    ("admin:CreateServiceAccount", "iam:CreateAccessKey"),
    ("admin:UpdateServiceAccount", "iam:UpdateAccessKey"),
    ("admin:RemoveServiceAccount", "iam:DeleteAccessKey"),
    ("admin:ListServiceAccounts", "iam:ListAccessKeys iam:GetAccessKeyLastUsed"),
    ("admin:AddUserToGroup", "iam:CreateGroup iam:AddUserToGroup"),
    ("admin:RemoveUserFromGroup", "iam:DeleteGroup iam:RemoveUserFromGroup"),
    ("admin:GetGroup", "iam:GetGroup iam:ListAttachedGroupPolicies"),
    ("admin:ListGroups", "iam:ListGroups"),
    ("admin:CreatePolicy", "iam:CreatePolicy iam:CreatePolicyVersion iam:DeletePolicyVersion"),
    ("admin:DeletePolicy", "iam:DeletePolicy"),
    ("admin:GetPolicy", "iam:GetPolicy iam:GetPolicyVersion"),
    ("admin:ListUserPolicies", "iam:ListPolicies iam:GetPolicy iam:GetPolicyVersion iam:ListEntitiesForPolicy"),
    ("admin:AttachUserOrGroupPolicy", ATTACH_ACTIONS),
    ("admin:UpdatePolicyAssociation", ATTACH_ACTIONS),
];
const ATTACH_ACTIONS: &str = "iam:AttachUserPolicy iam:DetachUserPolicy iam:AttachGroupPolicy iam:DetachGroupPolicy";

/// Admin actions whose calls need IAM actions that give more access, and the admin actions that give that access.
const PREREQUISITES: [(&str, &str); 5] = [
    ("admin:CreateUser", "admin:CreateServiceAccount admin:UpdateServiceAccount admin:RemoveServiceAccount"),
    ("admin:EnableUser", "admin:DisableUser admin:CreatePolicy admin:AttachUserOrGroupPolicy"),
    ("admin:DisableUser", "admin:EnableUser admin:CreatePolicy admin:AttachUserOrGroupPolicy"),
    ("admin:DeleteUser", "admin:RemoveServiceAccount admin:AttachUserOrGroupPolicy"),
    ("admin:UpdateServiceAccount", "admin:CreateServiceAccount admin:RemoveServiceAccount"),
];

/// Actions of MinIO for calls that Bulkhead does not have. They are accepted, so that existing policies can be used.
const OTHER_MINIO_ACTIONS: &str = "s3:DeleteBucketCors s3:ForceDeleteBucket s3:HeadBucket s3:ListenNotification \
    s3:PutObjectFanOut s3:ResetBucketReplicationState s3:RestoreObject admin:BandwidthMonitor admin:CancelBatchJob \
    admin:ConfigUpdate admin:ConsoleLog admin:DataUsageInfo admin:Decommission admin:DescribeBatchJob \
    admin:DisableGroup admin:EnableGroup admin:ExportBucketMetadata admin:ExportIAM admin:ForceUnlock \
    admin:GetBucketTarget admin:Heal admin:ImportBucketMetadata admin:ImportIAM admin:InspectData admin:KMSCreateKey \
    admin:KMSKeyStatus admin:ListBatchJobs admin:ListTemporaryAccounts admin:ListTier admin:OBDInfo admin:Profiling \
    admin:Prometheus admin:Rebalance admin:ReplicationDiff admin:ServerTrace admin:ServerUpdate admin:ServiceFreeze \
    admin:ServiceRestart admin:ServiceStop admin:SetBucketTarget admin:SetTier admin:SiteReplicationAdd \
    admin:SiteReplicationDisable admin:SiteReplicationInfo admin:SiteReplicationOperation admin:SiteReplicationRemove \
    admin:SiteReplicationResync admin:StartBatchJob admin:StorageInfo admin:TopLocksInfo";

pub const BUILT_IN_NAMES: [&str; 5] = ["consoleAdmin", "diagnostics", "readonly", "readwrite", "writeonly"];

/// Returns a policy that every MinIO server has, before translation.
pub fn built_in(name: &str) -> Option<&'static str> {
    macro_rules! policy {
        ($($statements:literal),+) => {
            Some(concat!(r#"{"Version":"2012-10-17","Statement":["#, $($statements,)+ "]}"))
        };
    }

    match name {
        "consoleAdmin" => policy!(
            r#"{"Effect":"Allow","Action":["admin:*"]},{"Effect":"Allow","Action":["kms:*"]},"#,
            r#"{"Effect":"Allow","Action":["s3:*"],"Resource":["arn:aws:s3:::*"]}"#
        ),
        "diagnostics" => policy!(
            r#"{"Effect":"Allow","Action":["admin:BandwidthMonitor","admin:ConsoleLog","admin:OBDInfo","#,
            r#""admin:Profiling","admin:Prometheus","admin:ServerInfo","admin:ServerTrace","admin:TopLocksInfo"],"#,
            r#""Resource":["arn:aws:s3:::*"]}"#
        ),
        "readonly" => policy!(
            r#"{"Effect":"Allow","Action":["s3:GetBucketLocation","s3:GetObject"],"Resource":["arn:aws:s3:::*"]}"#
        ),
        "readwrite" => policy!(r#"{"Effect":"Allow","Action":["s3:*"],"Resource":["arn:aws:s3:::*"]}"#),
        "writeonly" => policy!(r#"{"Effect":"Allow","Action":["s3:PutObject"],"Resource":["arn:aws:s3:::*"]}"#),
        _ => None,
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct Document {
    #[serde(default)]
    version: String,
    #[serde(rename = "Id", alias = "ID")]
    _id: Option<String>,
    statement: Vec<Statement>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "PascalCase")]
struct Statement {
    #[serde(skip_serializing_if = "String::is_empty")]
    sid: String,
    effect: String,
    #[serde(deserialize_with = "one_or_many")]
    action: BTreeSet<String>,
    #[serde(deserialize_with = "one_or_many", skip_serializing_if = "BTreeSet::is_empty")]
    not_action: BTreeSet<String>,
    #[serde(deserialize_with = "one_or_many", skip_serializing_if = "BTreeSet::is_empty")]
    resource: BTreeSet<String>,
    #[serde(deserialize_with = "one_or_many", skip_serializing_if = "BTreeSet::is_empty")]
    not_resource: BTreeSet<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    condition: Option<Value>,
}

fn one_or_many<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<BTreeSet<String>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(name) => Ok(BTreeSet::from([name])),
        names => serde_json::from_value(names).map_err(serde::de::Error::custom),
    }
}

/// Returns a valid identity policy that has the effect that `text` has in MinIO.
///
/// # Errors
/// The reason why the policy cannot be expressed.
pub fn translate(text: &str) -> Result<String, String> {
    translate_from(text, Dialect::Minio)
}

/// Like [`translate`], for a policy of MinIO or of a fork.
///
/// # Errors
/// The reason why the policy cannot be expressed.
pub fn translate_from(text: &str, dialect: Dialect) -> Result<String, String> {
    let too_large = || format!("it or its translation has more than {TRANSLATED_POLICY_BYTES_MAX} bytes; split it");
    if text.len() > TRANSLATED_POLICY_BYTES_MAX {
        return Err(too_large());
    }

    let document: Document = serde_json::from_str(text).map_err(|error| error.to_string())?;
    if !matches!(document.version.as_str(), "" | VERSION) || document.statement.is_empty() {
        return Err(format!("it must have the Version {VERSION} and at least one statement"));
    }

    let mut statements = Vec::new();
    for (index, statement) in document.statement.iter().enumerate() {
        for part in statement.translate(dialect).map_err(|reason| format!("statement {}: {reason}", index + 1))? {
            statements.push(serde_json::to_string(&part).map_err(|error| error.to_string())?);
        }
    }
    if statements.is_empty() {
        // A policy needs a statement. This one grants nothing, because everyone may make that call.
        statements.push(r#"{"Effect":"Allow","Action":["sts:GetCallerIdentity"],"Resource":["*"]}"#.to_owned());
    }

    let translated = format!(r#"{{"Version":"{VERSION}","Statement":[{}]}}"#, statements.join(","));
    if translated.len() > TRANSLATED_POLICY_BYTES_MAX {
        return Err(too_large());
    }
    if translated.to_ascii_lowercase().contains("aws:userid") {
        return Err("aws:userid is the user's name in MinIO, but an id in Bulkhead; use aws:username".into());
    }

    Policy::for_identity(&translated).map_err(|error| error.0)?;
    Ok(translated)
}

impl Statement {
    /// Returns the statements for the actions on this statement's resources, for IAM, and for `admin:` actions.
    fn translate(&self, dialect: Dialect) -> Result<Vec<Self>, String> {
        let actions = StatementActions::parse(self, dialect)?;
        let mut statements = Vec::new();

        let on_resources: BTreeSet<_> = action_names().filter(|action| actions.applies_on_resources(action)).collect();
        if !on_resources.is_empty() {
            let mut statement = self.with_actions(&on_resources);
            statement.resource = with_buckets(&self.resource, actions.is_deny);
            statement.not_resource = with_buckets(&self.not_resource, !actions.is_deny);
            if !self.has_resources() && on_resources.iter().all(|action| service(action) == "kms") {
                statement.resource.insert("*".to_owned());
            }
            let on_buckets =
                if actions.may_be_silo_grant() { self.split_off_buckets(&mut statement, &on_resources) } else { None };
            statements.push(statement);
            statements.extend(on_buckets);
        }

        let has_quota_action = actions.matches("admin:GetBucketQuota") || actions.matches("admin:SetBucketQuota");
        if actions.may_be_silo_grant() && has_quota_action && self.has_resources() && !self.covers_server() {
            return Ok(statements);
        }

        if self.action.iter().any(|name| service(name).eq_ignore_ascii_case("admin")) || self.covers_server() {
            let admin_actions: BTreeSet<_> =
                action_names().filter(|action| service(action) == "admin" && actions.matches(action)).collect();
            for part in [actions.account_actions()?, admin_actions].iter().filter(|part| !part.is_empty()) {
                statements.push(Self { resource: BTreeSet::from(["*".to_owned()]), ..self.with_actions(part) });
            }
        }
        Ok(statements)
    }

    /// If the buckets that `translated` has gained could be changed with these actions, removes them. Returns the
    /// statement that still allows reading and creating them.
    fn split_off_buckets(&self, translated: &mut Self, actions: &BTreeSet<&'static str>) -> Option<Self> {
        let buckets: BTreeSet<_> = translated.resource.difference(&self.resource).cloned().collect();
        let is_on_bucket = |action: &&str| find_action(action).is_some_and(|found| found.1 == ActionTarget::Bucket);
        let (kept, changing): (BTreeSet<_>, BTreeSet<_>) =
            actions.iter().copied().filter(is_on_bucket).partition(|action| {
                ["s3:Get", "s3:List", "s3:CreateBucket"].iter().any(|start| action.starts_with(start))
            });
        if buckets.is_empty() || changing.is_empty() {
            return None;
        }

        translated.resource.clone_from(&self.resource);
        let not_resource = translated.not_resource.clone();
        (!kept.is_empty()).then(|| Self { resource: buckets, not_resource, ..self.with_actions(&kept) })
    }

    fn has_resources(&self) -> bool {
        !self.resource.is_empty() || !self.not_resource.is_empty()
    }

    /// Whether the resources match an admin request, which has neither a bucket nor a key.
    fn covers_server(&self) -> bool {
        let has_everything = |resources: &BTreeSet<String>| {
            let mut paths = resources.iter().map(|resource| resource.strip_prefix(S3_ARN_PREFIX).unwrap_or(resource));
            paths.any(|path| matches!(path.trim_matches('*'), "" | "/"))
        };

        if self.resource.is_empty() { !has_everything(&self.not_resource) } else { has_everything(&self.resource) }
    }

    /// Returns a copy that has these actions and no resources. It uses wildcards where possible, to stay short.
    fn with_actions(&self, actions: &BTreeSet<&'static str>) -> Self {
        // `admin:*` would mean more if the result were translated again.
        let services = actions.iter().map(|action| service(action)).filter(|prefix| *prefix != "admin");
        let whole_services: BTreeSet<_> = services.map(|prefix| format!("{prefix}:*")).collect();
        let own_names = self.action.iter().filter(|name| service(name) == "s3");

        let mut names = BTreeSet::new();
        let mut remaining = actions.clone();
        for name in whole_services.iter().chain(own_names) {
            let matched: BTreeSet<_> = matching_actions(name, action_names()).into_iter().collect();
            if !matched.is_empty() && matched.is_subset(actions) && !names.contains("s3:*") {
                remaining.retain(|action| !matched.contains(action));
                names.insert(name.clone());
            }
        }
        names.extend(remaining.into_iter().map(str::to_owned));

        Self {
            sid: self.sid.clone(),
            effect: self.effect.clone(),
            action: names,
            condition: self.condition.clone(),
            ..Self::default()
        }
    }
}

/// The actions of one statement, as MinIO interprets them.
struct StatementActions<'a> {
    names: &'a BTreeSet<String>,
    /// The actions of both systems that `names` match.
    listed: BTreeSet<&'static str>,
    is_negated: bool,
    is_deny: bool,
    dialect: Dialect,
}

impl<'a> StatementActions<'a> {
    fn parse(statement: &'a Statement, dialect: Dialect) -> Result<Self, String> {
        if !matches!(statement.effect.as_str(), "Allow" | "Deny") {
            return Err(format!("the Effect must be Allow or Deny, not {:?}", statement.effect));
        }
        if statement.action.is_empty() == statement.not_action.is_empty() {
            return Err("it must have either Action or NotAction".into());
        }

        let is_negated = statement.action.is_empty();
        let names = if is_negated { &statement.not_action } else { &statement.action };
        let mut listed = BTreeSet::new();
        for name in names {
            let minio_names = IAM_ACTIONS.iter().map(|row| row.0).chain([OTHER_MINIO_ACTIONS]);
            let matched = matching_actions(name, action_names().chain(minio_names.flat_map(str::split_whitespace)));
            if matched.is_empty() {
                return Err(format!("Bulkhead does not know the action {name}; correct or remove it"));
            }
            if is_negated && name.to_ascii_lowercase().ends_with("acl") {
                return Err(format!("MinIO has no action {name}; use a Deny statement instead of NotAction"));
            }
            listed.extend(matched);
        }

        let mut actions = Self { names, listed, is_negated, is_deny: statement.effect == "Deny", dialect };
        if actions.has_name("s3:GetObjectVersion") {
            actions.listed.insert("s3:GetObject");
        }
        Ok(actions)
    }

    /// A Deny is always translated as in MinIO, where it covers the most.
    fn may_be_silo_grant(&self) -> bool {
        !self.is_deny && self.dialect != Dialect::Minio
    }

    /// Whether the action is listed without a wildcard.
    fn has_name(&self, action: &str) -> bool {
        self.names.iter().any(|name| name.eq_ignore_ascii_case(action))
    }

    fn matches(&self, action: &str) -> bool {
        self.listed.contains(action) != self.is_negated
    }

    /// Whether the statement applies to an action of Bulkhead on the statement's own resources.
    fn applies_on_resources(&self, action: &str) -> bool {
        match service(action) {
            "admin" => false,
            // MinIO has no actions for ACLs, so a policy that lists one was written for AWS or Bulkhead.
            "s3" if action.ends_with("Acl") && self.has_name(action) => true,
            "s3" if action == "s3:DeleteObjectVersion" && self.may_be_silo_grant() => {
                self.matches(action) && (self.dialect == Dialect::Silo || self.matches("s3:DeleteObject"))
            }
            "s3" => {
                let is_decided = match DECIDING_ACTIONS.iter().find(|row| row.0 == action) {
                    Some((_, deciding)) => deciding.iter().any(|name| self.matches(name)),
                    None => self.matches(action),
                };
                is_decided || (self.is_deny && DENYING_ACTIONS.iter().any(|row| row.0 == action && self.matches(row.1)))
            }
            // `*` and `NotAction` do not grant services that MinIO lacks.
            other => {
                let is_named = !self.is_negated && self.names.iter().any(|name| service(name) == other);
                is_named && self.matches(action)
            }
        }
    }

    /// The IAM actions to which the statement applies. A Deny of everything also covers the other services.
    fn account_actions(&self) -> Result<BTreeSet<&'static str>, String> {
        let matches_all = |names: &str| names.split_whitespace().all(|name| self.matches(name));
        let matches_any = |names: &str| names.split_whitespace().any(|name| self.matches(name));
        for (action, required) in PREREQUISITES {
            if !self.is_deny && self.matches(action) && !matches_all(required) {
                return Err(format!(
                    "Bulkhead can allow {action} only together with {required}; add them or remove it"
                ));
            }
        }

        let rows = IAM_ACTIONS.iter().filter(|row| matches_all(row.0) || (self.is_deny && matches_any(row.0)));
        let mut actions: BTreeSet<&'static str> = rows.flat_map(|row| row.1.split_whitespace()).collect();
        if self.is_deny && IAM_ACTIONS.iter().all(|row| matches_all(row.0)) {
            actions.extend(action_names().filter(|action| service(action) == "iam"));
        }
        if self.is_deny && (self.is_negated || self.has_name("*")) {
            let is_other_service = |action: &str| !matches!(service(action), "s3" | "iam" | "admin");
            actions.extend(action_names().filter(|action| is_other_service(action) && self.matches(action)));
        }
        Ok(actions)
    }
}

fn service(action: &str) -> &str {
    action.split_once(':').map_or("", |(prefix, _)| prefix)
}

/// Adds `BUCKET` for each `BUCKET/*` or `BUCKET/`. A pattern such as `*-logs` would also match keys in other buckets,
/// so it is added only if `may_match_more`.
fn with_buckets(resources: &BTreeSet<String>, may_match_more: bool) -> BTreeSet<String> {
    let bucket_of = |resource: &String| {
        let (bucket, key) = resource.strip_prefix(S3_ARN_PREFIX)?.split_once('/')?;
        let fixed_part = if key.is_empty() { bucket } else { bucket.trim_end_matches('*') };
        let matches_bucket = !bucket.is_empty() && key.trim_matches('*').is_empty();
        let is_exact = !fixed_part.contains(['*', '?']);
        (matches_bucket && (is_exact || may_match_more)).then(|| format!("{S3_ARN_PREFIX}{bucket}"))
    };

    resources.iter().cloned().chain(resources.iter().filter_map(bucket_of)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(statement: &str) -> String {
        format!(r#"{{"Statement":[{statement}]}}"#)
    }

    /// Translates a policy, and checks that a second translation changes nothing.
    fn translated_statements(policy: &str) -> Vec<Statement> {
        let translated = translate(policy).expect(policy);
        assert_eq!(translate(&translated).as_ref(), Ok(&translated));
        serde_json::from_str::<Document>(&translated).expect("JSON").statement
    }

    fn joined(names: &BTreeSet<String>) -> String {
        Vec::from_iter(names.iter().map(String::as_str)).join(" ")
    }

    #[test]
    fn built_in_policies_are_accepted() {
        for name in BUILT_IN_NAMES {
            translated_statements(built_in(name).expect(name));
        }
    }

    #[test]
    fn actions_cover_what_they_cover_in_minio() {
        for (effect, action, expected) in [
            ("Allow", "s3:GetObject", "s3:GetObject s3:GetObjectVersion"),
            ("Deny", "s3:GetObjectVersion", "s3:GetObject s3:GetObjectVersion"),
            ("Deny", "s3:DeleteObject", "s3:DeleteObject s3:DeleteObjectVersion"),
            ("Deny", "s3:DeleteObjectVersion", "s3:DeleteObjectVersion"),
            ("Allow", "s3:DeleteObjectVersion", "sts:GetCallerIdentity"),
            ("Allow", "s3:ListBucket", "s3:ListBucket s3:ListBucketVersions"),
            ("Allow", "admin:DeletePolicy", "iam:DeletePolicy"),
            ("Allow", "admin:SetBucketQuota", "admin:SetBucketQuota"),
            ("Deny", "admin:DisableUser", "iam:DeleteUserPolicy iam:PutUserPolicy iam:UpdateAccessKey"),
            ("Deny", "admin:*", "iam:*, admin:GetBucketQuota admin:ServerInfo admin:SetBucketQuota"),
            ("Allow", "*", "s3:*"),
        ] {
            let statement = format!(r#"{{"Effect":"{effect}","Action":"{action}","Resource":"arn:aws:s3:::b/k"}}"#);
            let parts: Vec<_> =
                translated_statements(&document(&statement)).iter().map(|part| joined(&part.action)).collect();
            assert_eq!(parts.join(", "), expected, "{statement}");
        }
    }

    #[test]
    fn not_action_excludes_versions_too() {
        let statement = r#"{"Effect":"Allow","NotAction":"s3:DeleteObject","Resource":"arn:aws:s3:::b/*"}"#;
        let statements = translated_statements(&document(statement));

        assert_eq!(statements.len(), 1);
        assert!(statements[0].action.contains("s3:GetObjectVersion"));
        assert!(!statements[0].action.contains("s3:DeleteObjectVersion"));
    }

    #[test]
    fn all_keys_of_a_bucket_include_the_bucket() {
        for (effect, path, expected) in [
            ("Allow", "b/*", "b b/*"),
            ("Allow", "b*/*", "b* b*/*"),
            ("Allow", "b/k/*", "b/k/*"),
            ("Allow", "*b/*", "*b/*"),
            ("Deny", "*b/*", "*b *b/*"),
        ] {
            let statement = format!(r#"{{"Effect":"{effect}","Action":"s3:*","Resource":"{S3_ARN_PREFIX}{path}"}}"#);
            let statements = translated_statements(&document(&statement));
            assert_eq!(joined(&statements[0].resource).replace(S3_ARN_PREFIX, ""), expected, "{statement}");
        }
    }

    #[test]
    fn silo_grants_less_and_an_unknown_server_only_what_both_grant() {
        for (actions, action, path, expected) in [
            (r#""Action":"s3:DeleteObject""#, "s3:DeleteObjectVersion", "b/*", [true, false, false]),
            (r#""Action":"s3:DeleteObjectVersion""#, "s3:DeleteObjectVersion", "b/*", [false, true, false]),
            (r#""NotAction":"s3:DeleteObjectVersion""#, "s3:DeleteObjectVersion", "b/*", [true, false, false]),
            (r#""Action":"s3:*""#, "s3:DeleteObjectVersion", "b/*", [true, true, true]),
            (r#""Action":"s3:*""#, "s3:PutBucketPolicy", "b", [true, false, false]),
            (r#""Action":"s3:*""#, "s3:ListBucket", "b", [true, true, true]),
            (r#""Action":"admin:SetBucketQuota""#, "admin:SetBucketQuota", "*", [true, false, false]),
        ] {
            let policy = document(&format!(r#"{{"Effect":"Allow",{actions},"Resource":"arn:aws:s3:::b/*"}}"#));
            let grants = |statement: &Statement| {
                statement.resource.iter().any(|resource| resource.trim_start_matches(S3_ARN_PREFIX) == path)
                    && statement.action.iter().any(|name| !matching_actions(name, [action].into_iter()).is_empty())
            };
            let granted = [Dialect::Minio, Dialect::Silo, Dialect::Unknown].map(|dialect| {
                let translated = translate_from(&policy, dialect).expect(&policy);
                serde_json::from_str::<Document>(&translated).expect("JSON").statement.iter().any(grants)
            });
            assert_eq!(granted, expected, "{actions}: {action}");
        }
    }

    #[test]
    fn policy_that_cannot_be_expressed_is_refused() {
        for statement in [
            "",
            r#"{"Effect":"Deny","Action":"admin:CreateUsers"}"#,
            r#"{"Effect":"Allow","Action":"admin:CreateUser"}"#,
            r#"{"Effect":"Allow","Action":"admin:EnableUser"}"#,
            r#"{"Effect":"Allow","Action":"s3:GetObject"}"#,
            r#"{"Effect":"Allow","Action":"s3:*","Resource":"arn:aws:s3:::${jwt:sub}"}"#,
            r#"{"Effect":"Deny","Action":"s3:*","Resource":"arn:aws:s3:::${aws:userid}"}"#,
            r#"{"Effect":"Allow","Action":"s3:*","Resource":"*","Conditions":{}}"#,
        ] {
            assert!(translate(&document(statement)).is_err(), "{statement}");
        }
    }
}
