//! Access control lists: canned ones, grants in headers, and documents.
//!
//! The bucket's owner always has full control, so a list is kept as the grants to others. Lists that grant nothing else are accepted in every bucket, as
//! in S3; `ops` refuses others where ACLs are switched off.

use super::{
    read::object,
    shared::{bucket_settings, change_bucket, change_object, version, write_owner},
};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    head::Head,
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_index::{
    access::{Grant, Grantee, Grants, Ownership, Permission},
    command::{BucketChange, ObjectChange},
    restrictions,
};
use bulkhead_cell_limits::ACL_GRANTS_MAX;
use bulkhead_cell_ops::{OpError, get_acl};
use bulkhead_model::AccountId;
use bulkhead_s3::Call;
use http::StatusCode;

/// GetBucketAcl.
pub async fn get_of_bucket(cx: &mut Context) -> Result<Answer, Error> {
    let asked = get_acl::Request { bucket: cx.bucket(), object: None };
    Ok(shown(&get_acl::run(cx.cell(), &cx.caller()?, asked).await?))
}

/// PutBucketAcl.
pub async fn put_of_bucket(cx: &mut Context) -> Result<Answer, Error> {
    let bucket = bucket_settings(cx, Call::PutBucketAcl).await?;
    let grants = stated(cx, bucket.owner)?;
    if grants.is_empty() && bucket.access.grants.is_empty() && !may_have_unsent(cx, bucket.owner)? {
        return Ok(Answer::empty(StatusCode::OK));
    }
    change_bucket(cx, Call::PutBucketAcl, BucketChange::Acl(grants)).await
}

/// GetObjectAcl.
pub async fn get_of_object(cx: &mut Context) -> Result<Answer, Error> {
    let object = Some((cx.key(), version(cx.head.query.get("versionId"))?));
    let asked = get_acl::Request { bucket: cx.bucket(), object };
    Ok(shown(&get_acl::run(cx.cell(), &cx.caller()?, asked).await?))
}

/// PutObjectAcl.
pub async fn put_of_object(cx: &mut Context) -> Result<Answer, Error> {
    let object = object(cx).await?;
    let grants = stated(cx, object.bucket.owner)?;
    if grants.is_empty() && object.head.marks.acl.is_empty() && !may_have_unsent(cx, object.bucket.owner)? {
        return Ok(Answer::empty(StatusCode::OK));
    }
    change_object(cx, Call::PutObjectAcl, ObjectChange::Acl(grants)).await
}

/// A private ACL must then be recorded even if it changes nothing, because it overrides the grants of unsent changes.
fn may_have_unsent(cx: &Context, owner: AccountId) -> Result<bool, OpError> {
    Ok(restrictions::may_have_unsent(cx.cell().index.local().reader(), owner)?)
}

const EVERYONE: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
const ANY_ACCOUNT: &str = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers";

/// Each permission with its name in documents and its header.
const PERMISSIONS: [(Permission, &str, &str); 5] = [
    (Permission::Read, "READ", "x-amz-grant-read"),
    (Permission::Write, "WRITE", "x-amz-grant-write"),
    (Permission::ReadAcl, "READ_ACP", "x-amz-grant-read-acp"),
    (Permission::WriteAcl, "WRITE_ACP", "x-amz-grant-write-acp"),
    (Permission::FullControl, "FULL_CONTROL", "x-amz-grant-full-control"),
];

/// The grants that the headers ask for; `None` if they have no ACL. `owner` needs none.
///
/// # Errors
/// `InvalidArgument`, `InvalidRequest`, `NotImplemented`
pub fn in_headers(head: &Head, owner: AccountId) -> Result<Option<Grants>, Error> {
    let mut grants = None;
    for (permission, _, header) in PERMISSIONS {
        let Some(text) = head.text(header)? else { continue };
        let listed: &mut Grants = grants.get_or_insert_default();
        for grantee in text.split(',') {
            listed.push(Grant { to: grantee_in_header(header, grantee)?, permission });
        }
    }
    match (head.text("x-amz-acl")?, grants) {
        (None, grants) => grants.map(|grants| to_others(grants, owner)).transpose(),
        (Some(name), None) => canned(name).map(Some),
        (Some(_), Some(_)) => {
            let message = "Specifying both Canned ACLs and Header Grants is not allowed";
            Err(Error::new(Code::InvalidRequest, message))
        }
    }
}

fn canned(name: &str) -> Result<Grants, Error> {
    let grant = |to, permission| Grant { to, permission };
    Ok(match name.to_ascii_lowercase().as_str() {
        "private" | "bucket-owner-full-control" | "bucket-owner-read" => Vec::new(),
        "public-read" => vec![grant(Grantee::Everyone, Permission::Read)],
        "public-read-write" => {
            vec![grant(Grantee::Everyone, Permission::Read), grant(Grantee::Everyone, Permission::Write)]
        }
        "authenticated-read" => vec![grant(Grantee::AnyAccount, Permission::Read)],
        "aws-exec-read" | "log-delivery-write" => {
            return Err(Error::new(Code::NotImplemented, format!("The canned ACL {name} is not implemented.")));
        }
        _ => return Err(Error::new(Code::InvalidArgument, format!("{name} is not a valid canned ACL."))),
    })
}

/// Reads `id="…"` or `uri="…"`.
fn grantee_in_header(header: &str, text: &str) -> Result<Grantee, Error> {
    let (kind, value) = text.trim().split_once('=').ok_or_else(|| crate::head::invalid(header))?;
    grantee(kind.trim(), value.trim().trim_matches('"'))
}

fn grantee(kind: &str, value: &str) -> Result<Grantee, Error> {
    let is_id = value.len() == 64 && value.bytes().all(|byte| byte.is_ascii_hexdigit());
    match (kind.to_ascii_lowercase().as_str(), value) {
        ("uri", EVERYONE) => Ok(Grantee::Everyone),
        ("uri", ANY_ACCOUNT) => Ok(Grantee::AnyAccount),
        ("uri", _) => Err(Error::new(Code::InvalidArgument, format!("Invalid group uri {value}"))),
        ("id", id) if is_id => Ok(Grantee::Account(id.to_ascii_lowercase())),
        ("id", _) => Err(Error::new(Code::InvalidArgument, "Invalid id")),
        ("emailaddress", _) => Err(Error::new(
            Code::NotImplemented,
            "Grants by email address are not supported. Specify a canonical user ID or a group.",
        )),
        _ => {
            Err(Error::new(Code::InvalidArgument, format!("A grantee must be specified by id or uri, not by {kind}.")))
        }
    }
}

/// The grants that a request to set an ACL asks for, in its document or its headers.
///
/// # Errors
/// As [`in_headers`]; `MalformedXML`, and `MissingSecurityHeader` if it has no ACL.
pub fn stated(cx: &Context, owner: AccountId) -> Result<Grants, Error> {
    if !cx.document.is_empty() {
        return in_document(&cx.document, owner);
    }
    let missing = || Error::new(Code::MissingSecurityHeader, "Your request was missing a required header: x-amz-acl");
    in_headers(&cx.head, owner)?.ok_or_else(missing)
}

pub(super) fn in_document(document: &[u8], owner: AccountId) -> Result<Grants, Error> {
    let policy = Element::parse(document, "AccessControlPolicy")?;
    policy.has_only(&["Owner", "AccessControlList"])?;
    let list = policy.all("AccessControlList").next().ok_or_else(|| malformed("AccessControlList is missing"))?;
    let mut grants = Grants::new();
    for grant in list.all("Grant") {
        let to = grant.all("Grantee").next().ok_or_else(|| malformed("a Grant has no Grantee"))?;
        let named = [("id", to.get("ID")?), ("uri", to.get("URI")?), ("emailaddress", to.get("EmailAddress")?)];
        let named = named.into_iter().find_map(|(kind, value)| Some((kind, value?.trim())));
        let (kind, value) = named.ok_or_else(|| malformed("a Grantee has neither ID nor URI"))?;
        let said = grant.get("Permission")?.map(str::trim);
        let permission = PERMISSIONS.iter().find(|(_, name, _)| Some(*name) == said);
        let (permission, ..) = permission.ok_or_else(|| malformed("a Grant has a missing or invalid Permission"))?;
        grants.push(Grant { to: grantee(kind, value)?, permission: *permission });
    }
    to_others(grants, owner)
}

/// Removes the grants to the owner, who has full control anyway.
///
/// # Errors
/// `InvalidArgument` for more grants than an ACL can have.
fn to_others(mut grants: Grants, owner: AccountId) -> Result<Grants, Error> {
    if grants.len() > ACL_GRANTS_MAX {
        let message = format!("The ACL has {} grants, but the maximum is {ACL_GRANTS_MAX}.", grants.len());
        return Err(Error::new(Code::InvalidArgument, message));
    }
    let own = Grantee::Account(owner.canonical_id());
    grants.retain(|grant| grant.to != own);
    Ok(grants)
}

/// The answer of GetBucketAcl and GetObjectAcl.
pub fn shown(acl: &get_acl::Response) -> Answer {
    const TYPE: &str = " xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" xsi:type";
    let get_acl::Response { owner, grants, names } = acl;
    let own = Grantee::Account(owner.account.canonical_id());
    let of_owner = Grant { to: own.clone(), permission: Permission::FullControl };
    Answer::document(Xml::document("AccessControlPolicy", |xml| {
        write_owner(xml, "Owner", owner);
        xml.group("AccessControlList", |xml| {
            for Grant { to, permission } in [&of_owner].into_iter().chain(grants) {
                let (kind, name, value, display_name) = match to {
                    Grantee::Everyone => ("Group", "URI", EVERYONE, None),
                    Grantee::AnyAccount => ("Group", "URI", ANY_ACCOUNT, None),
                    Grantee::Account(id) if *to == own => {
                        ("CanonicalUser", "ID", id.as_str(), Some(&owner.display_name))
                    }
                    Grantee::Account(id) => ("CanonicalUser", "ID", id.as_str(), names.get(id)),
                };
                let permission = PERMISSIONS.iter().find(|(known, ..)| known == permission);
                xml.group("Grant", |xml| {
                    xml.element("Grantee", &format!("{TYPE}=\"{kind}\""), |xml| {
                        xml.text(name, value);
                        xml.maybe("DisplayName", display_name.map(String::as_str));
                    });
                    xml.maybe("Permission", permission.map(|(_, name, _)| *name));
                });
            }
        });
    }))
}

/// The ownership controls by name.
pub fn ownership_name(ownership: Ownership) -> &'static str {
    match ownership {
        Ownership::Enforced => "BucketOwnerEnforced",
        Ownership::Preferred => "BucketOwnerPreferred",
    }
}

/// # Errors
/// `NotImplemented` for `ObjectWriter`, and `InvalidArgument` for what S3 does not know.
pub fn ownership(name: &str) -> Result<Ownership, Error> {
    match name.trim() {
        "BucketOwnerEnforced" => Ok(Ownership::Enforced),
        "BucketOwnerPreferred" => Ok(Ownership::Preferred),
        "ObjectWriter" => {
            let message = "The object ownership ObjectWriter is not implemented: the bucket owner always owns all objects. \
             To enable ACLs, use BucketOwnerPreferred.";
            Err(Error::new(Code::NotImplemented, message))
        }
        other => Err(Error::new(Code::InvalidArgument, format!("{other} is not a valid ObjectOwnership value."))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::head;
    use bulkhead_cell_ops::Owner;

    fn owner() -> AccountId {
        AccountId::new(AccountId::FIRST).expect("in range")
    }

    fn account(id: &str) -> Grantee {
        Grantee::Account(id.to_owned())
    }

    #[test]
    fn headers_name_a_canned_acl_or_its_grants() {
        let other = "ab".repeat(32);
        let own = owner().canonical_id();
        let listed = format!("id=\"{other}\", uri=\"{EVERYONE}\"");
        let grant = |to, permission| Grant { to, permission };
        for (headers, expected) in [
            (&[][..], Ok(None)),
            (&[("x-amz-acl", "Private")], Ok(Some(vec![]))),
            (&[("x-amz-acl", "public-read")], Ok(Some(vec![grant(Grantee::Everyone, Permission::Read)]))),
            (
                &[("x-amz-grant-read", listed.as_str())],
                Ok(Some(vec![grant(account(&other), Permission::Read), grant(Grantee::Everyone, Permission::Read)])),
            ),
            (&[("x-amz-grant-full-control", format!("id={own}").as_str())], Ok(Some(vec![]))),
            (&[("x-amz-acl", "public")], Err(Code::InvalidArgument)),
            (&[("x-amz-acl", "aws-exec-read")], Err(Code::NotImplemented)),
            (&[("x-amz-acl", "private"), ("x-amz-grant-read", "id=1")], Err(Code::InvalidArgument)),
            (&[("x-amz-grant-write", "emailAddress=\"a@example.com\"")], Err(Code::NotImplemented)),
        ] {
            let found = in_headers(&head("PUT", "/b/k", headers), owner()).map_err(|error| error.code);
            assert_eq!(found, expected, "{headers:?}");
        }
    }

    #[test]
    fn an_acl_has_at_most_a_hundred_grants() {
        let grants = |count| vec![Grant { to: Grantee::Everyone, permission: Permission::Read }; count];
        let found = |count| to_others(grants(count), owner()).map(|grants| grants.len()).map_err(|error| error.code);
        assert_eq!((found(ACL_GRANTS_MAX), found(ACL_GRANTS_MAX + 1)), (Ok(100), Err(Code::InvalidArgument)));
    }

    #[test]
    fn a_document_comes_back_as_it_was_stated() {
        let grants = vec![
            Grant { to: Grantee::AnyAccount, permission: Permission::ReadAcl },
            Grant { to: account(&"ab".repeat(32)), permission: Permission::FullControl },
        ];
        let shown = shown(&get_acl::Response {
            owner: Owner { account: owner(), display_name: "me".into() },
            grants: grants.clone(),
            names: [("ab".repeat(32), "other".to_owned())].into(),
        });
        let crate::answer::Content::Whole(document) = shown.content else { panic!("a stream") };
        assert_eq!(in_document(&document, owner()).map_err(|error| error.code), Ok(grants));
        for (name, count) in [("me", 2), ("other", 1)] {
            let named = format!("</ID><DisplayName>{name}</DisplayName>");
            assert_eq!(String::from_utf8_lossy(&document).matches(&named).count(), count, "{name}");
        }
        let wrong = "<AccessControlPolicy><AccessControlList><Grant/></AccessControlList></AccessControlPolicy>";
        assert_eq!(in_document(wrong.as_bytes(), owner()).map_err(|error| error.code), Err(Code::MalformedXML));
    }
}
