//! Users, groups, roles, policies and keys as XML.

use crate::xml::Xml;
use bulkhead_cell_index::{
    date::document_date,
    identity::{Identity, IdentityKind, ManagedPolicy, PolicyVersion, UserKey},
    version::Tags,
};
use bulkhead_cell_ops::identities::provided;
use bulkhead_model::{AccessKeyId, AccountId};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

pub fn arn(account: AccountId, kind: &str, path: &str, name: &str) -> String {
    format!("arn:aws:iam::{account}:{kind}{path}{name}")
}

pub fn policy_arn(account: AccountId, of: &ManagedPolicy) -> String {
    if provided::is_provided(&of.name) { of.name.clone() } else { arn(account, "policy", &of.path, &of.name) }
}

/// The part of an identity's ARN that says what it is.
pub fn kind_name(kind: IdentityKind) -> &'static str {
    match kind {
        IdentityKind::User => "user",
        IdentityKind::Group => "group",
        IdentityKind::Role => "role",
    }
}

/// The fields of a user, a group or a role.
pub fn identity(xml: &mut Xml, account: AccountId, kind: IdentityKind, of: &Identity) {
    let (name, id) = match kind {
        IdentityKind::User => ("UserName", "UserId"),
        IdentityKind::Group => ("GroupName", "GroupId"),
        IdentityKind::Role => ("RoleName", "RoleId"),
    };
    xml.text("Path", &of.path);
    xml.text(name, &of.name);
    xml.text(id, &of.id);
    xml.text("Arn", &arn(account, kind_name(kind), &of.path, &of.name));
    xml.text("CreateDate", &document_date(of.created));
    if let Some(role) = &of.role {
        xml.text("AssumeRolePolicyDocument", &encoded(&role.trust));
        xml.maybe("Description", role.description.as_deref());
        xml.value("MaxSessionDuration", role.session_seconds_max);
    }
    if !of.tags.is_empty() {
        tags(xml, &of.tags);
    }
}

pub fn tags(xml: &mut Xml, tags: &Tags) {
    members(xml, "Tags", tags, |xml, (key, value)| {
        xml.text("Key", key);
        xml.text("Value", value);
    });
}

/// The fields of a managed policy. `holders` is the number of users, groups and roles that have it.
pub fn policy(xml: &mut Xml, account: AccountId, of: &ManagedPolicy, holders: usize) {
    xml.text("PolicyName", provided::short_name(&of.name));
    xml.text("PolicyId", &of.id);
    xml.text("Arn", &policy_arn(account, of));
    xml.text("Path", &of.path);
    xml.value("DefaultVersionId", format_args!("v{}", of.default));
    xml.value("AttachmentCount", holders);
    xml.value("PermissionsBoundaryUsageCount", 0);
    xml.value("IsAttachable", true);
    xml.maybe("Description", of.description.as_deref());
    xml.text("CreateDate", &document_date(of.created));
    xml.text("UpdateDate", &document_date(of.updated));
    if !of.tags.is_empty() {
        tags(xml, &of.tags);
    }
}

pub fn version(xml: &mut Xml, of: &PolicyVersion, default: u32, with_document: bool) {
    if with_document {
        xml.text("Document", &encoded(&of.document));
    }
    xml.value("VersionId", format_args!("v{}", of.number));
    xml.value("IsDefaultVersion", of.number == default);
    xml.text("CreateDate", &document_date(of.created));
}

/// Clients decode policy documents like text of a URL.
pub fn encoded(document: &str) -> String {
    utf8_percent_encode(document, NON_ALPHANUMERIC).to_string()
}

/// The fields of an access key without its secret.
pub fn key(xml: &mut Xml, id: &AccessKeyId, of: &UserKey) {
    xml.text("UserName", &of.user);
    xml.text("AccessKeyId", id.as_str());
    xml.text("Status", if of.is_active { "Active" } else { "Inactive" });
    xml.text("CreateDate", &document_date(of.created));
}

/// A list: each entry is a `<member>`.
pub fn members<T>(xml: &mut Xml, name: &str, all: &[T], write: impl Fn(&mut Xml, &T)) {
    xml.group(name, |xml| all.iter().for_each(|one| xml.group("member", |xml| write(xml, one))));
}

/// The end of a page.
pub fn page_end(xml: &mut Xml, next: Option<&str>) {
    xml.value("IsTruncated", next.is_some());
    xml.maybe("Marker", next);
}
