//! Writes IAM users, groups, roles, policies and access keys as XML.

use crate::xml::XmlWriter;
use bulkhead_cell_index::{
    date::xml_date,
    identity::{Identity, IdentityKind, ManagedPolicy, PolicyVersion, UserAccessKey},
    version::Tags,
};
use bulkhead_cell_ops::identities::aws_managed;
use bulkhead_model::{AccessKeyId, AccountId};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

pub fn arn(account: AccountId, resource_type: &str, path: &str, name: &str) -> String {
    format!("arn:aws:iam::{account}:{resource_type}{path}{name}")
}

pub fn policy_arn(account: AccountId, managed_policy: &ManagedPolicy) -> String {
    if aws_managed::is_aws_managed(&managed_policy.name) {
        managed_policy.name.clone()
    } else {
        arn(account, "policy", &managed_policy.path, &managed_policy.name)
    }
}

/// Returns the resource type in an identity's ARN.
pub fn arn_resource_type(kind: IdentityKind) -> &'static str {
    match kind {
        IdentityKind::User => "user",
        IdentityKind::Group => "group",
        IdentityKind::Role => "role",
    }
}

/// Writes the fields of a user, a group or a role.
pub fn identity(xml: &mut XmlWriter, account: AccountId, kind: IdentityKind, entity: &Identity) {
    let (name_element, id_element) = match kind {
        IdentityKind::User => ("UserName", "UserId"),
        IdentityKind::Group => ("GroupName", "GroupId"),
        IdentityKind::Role => ("RoleName", "RoleId"),
    };

    xml.text("Path", &entity.path);
    xml.text(name_element, &entity.name);
    xml.text(id_element, &entity.id);
    xml.text("Arn", &arn(account, arn_resource_type(kind), &entity.path, &entity.name));
    xml.text("CreateDate", &xml_date(entity.created_at));

    if let Some(role) = &entity.role {
        xml.text("AssumeRolePolicyDocument", &url_encode(&role.trust_policy));
        xml.optional_text("Description", role.description.as_deref());
        xml.value("MaxSessionDuration", role.session_seconds_max);
    }

    if !entity.tags.is_empty() {
        tags(xml, &entity.tags);
    }
}

pub fn tags(xml: &mut XmlWriter, tags: &Tags) {
    members(xml, "Tags", tags, |xml, (key, value)| {
        xml.text("Key", key);
        xml.text("Value", value);
    });
}

/// Writes the fields of a managed policy. `attachment_count` is the number of users, groups and roles to which it is
/// attached.
pub fn policy(xml: &mut XmlWriter, account: AccountId, managed_policy: &ManagedPolicy, attachment_count: usize) {
    xml.text("PolicyName", aws_managed::short_name(&managed_policy.name));
    xml.text("PolicyId", &managed_policy.id);
    xml.text("Arn", &policy_arn(account, managed_policy));
    xml.text("Path", &managed_policy.path);
    xml.value("DefaultVersionId", format_args!("v{}", managed_policy.default_version));
    xml.value("AttachmentCount", attachment_count);
    xml.value("PermissionsBoundaryUsageCount", 0);
    xml.value("IsAttachable", true);
    xml.optional_text("Description", managed_policy.description.as_deref());
    xml.text("CreateDate", &xml_date(managed_policy.created_at));
    xml.text("UpdateDate", &xml_date(managed_policy.updated_at));
    if !managed_policy.tags.is_empty() {
        tags(xml, &managed_policy.tags);
    }
}

pub fn version(xml: &mut XmlWriter, policy_version: &PolicyVersion, default_version: u32, with_document: bool) {
    if with_document {
        xml.text("Document", &url_encode(&policy_version.document));
    }
    xml.value("VersionId", format_args!("v{}", policy_version.number));
    xml.value("IsDefaultVersion", policy_version.number == default_version);
    xml.text("CreateDate", &xml_date(policy_version.created_at));
}

/// URL-encodes a policy document, as clients expect.
pub fn url_encode(document: &str) -> String {
    utf8_percent_encode(document, NON_ALPHANUMERIC).to_string()
}

/// Writes the fields of an access key, without its secret.
pub fn key(xml: &mut XmlWriter, id: &AccessKeyId, user_key: &UserAccessKey) {
    xml.text("UserName", &user_key.user);
    xml.sanitized_text("AccessKeyId", user_key.public_id(id).as_str());
    xml.text("Status", if user_key.is_active { "Active" } else { "Inactive" });
    xml.text("CreateDate", &xml_date(user_key.created_at));
}

/// Writes a list in which each entry is a `<member>`.
pub fn members<T>(xml: &mut XmlWriter, name: &str, items: &[T], write: impl Fn(&mut XmlWriter, &T)) {
    xml.parent_element(name, |xml| items.iter().for_each(|item| xml.parent_element("member", |xml| write(xml, item))));
}

/// Writes the pagination elements at the end of a page.
pub fn pagination(xml: &mut XmlWriter, next_marker: Option<&str>) {
    xml.value("IsTruncated", next_marker.is_some());
    xml.optional_text("Marker", next_marker);
}
