//! Access control lists: canned ACLs, grants in headers, and XML documents.
//!
//! The bucket's owner always has full control, so only the grants to others are stored. As in S3, an ACL without such
//! grants is accepted in every bucket. [`bulkhead_cell_ops`] rejects any other ACL if the bucket has ACLs disabled.

use super::{
    object_reads::object_metadata,
    shared::{bucket_settings, change_bucket, change_object, parse_version_id, write_owner},
};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    head::RequestHead,
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{
    access::{Grant, Grantee, Grants, ObjectOwnership, Permission},
    command::{BucketChange, ObjectChange},
    restrictions,
};
use bulkhead_cell_limits::ACL_GRANTS_MAX;
use bulkhead_cell_ops::{OpError, get_acl};
use bulkhead_model::AccountId;
use bulkhead_s3::Call;
use http::StatusCode;

/// GetBucketAcl.
pub async fn get_bucket_acl(cx: &mut RequestContext) -> Result<Reply, Error> {
    let request = get_acl::Request { bucket: cx.bucket(), object: None };
    Ok(acl_reply(&get_acl::run(cx.node(), &cx.caller()?, request).await?))
}

/// PutBucketAcl.
pub async fn put_bucket_acl(cx: &mut RequestContext) -> Result<Reply, Error> {
    let settings = bucket_settings(cx, Call::PutBucketAcl).await?;
    let grants = requested_grants(cx, settings.owner)?;
    if grants.is_empty() && settings.access.acl_grants.is_empty() && !may_have_unsent_writes(cx, settings.owner)? {
        return Ok(Reply::empty(StatusCode::OK));
    }
    change_bucket(cx, Call::PutBucketAcl, BucketChange::Acl(grants)).await
}

/// GetObjectAcl.
pub async fn get_object_acl(cx: &mut RequestContext) -> Result<Reply, Error> {
    let object = Some((cx.key(), parse_version_id(cx.head.query.get("versionId"))?));
    let request = get_acl::Request { bucket: cx.bucket(), object };
    Ok(acl_reply(&get_acl::run(cx.node(), &cx.caller()?, request).await?))
}

/// PutObjectAcl.
pub async fn put_object_acl(cx: &mut RequestContext) -> Result<Reply, Error> {
    let object = object_metadata(cx).await?;
    let grants = requested_grants(cx, object.bucket.owner)?;
    if grants.is_empty()
        && object.metadata.attributes.acl.is_empty()
        && !may_have_unsent_writes(cx, object.bucket.owner)?
    {
        return Ok(Reply::empty(StatusCode::OK));
    }
    change_object(cx, Call::PutObjectAcl, ObjectChange::Acl(grants)).await
}

/// Whether the account may have unsent writes, which a cell acknowledged but had not copied to the standby before a
/// failover. If so, a private ACL (one without grants) must be recorded even if it changes nothing, because it
/// overrides the grants in those writes.
fn may_have_unsent_writes(cx: &RequestContext, owner: AccountId) -> Result<bool, OpError> {
    Ok(restrictions::may_have_unsent_writes(cx.node().index.local_view().reader(), owner)?)
}

const ALL_USERS_URI: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
const AUTHENTICATED_USERS_URI: &str = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers";

/// Each permission, with its name in XML documents and the request header that grants it.
const PERMISSIONS: [(Permission, &str, &str); 5] = [
    (Permission::Read, "READ", "x-amz-grant-read"),
    (Permission::Write, "WRITE", "x-amz-grant-write"),
    (Permission::ReadAcl, "READ_ACP", "x-amz-grant-read-acp"),
    (Permission::WriteAcl, "WRITE_ACP", "x-amz-grant-write-acp"),
    (Permission::FullControl, "FULL_CONTROL", "x-amz-grant-full-control"),
];

/// Returns the grants that the headers request, without those to `owner`. Returns `None` if the headers have no ACL.
///
/// # Errors
/// Fails with `InvalidArgument`, `InvalidRequest` or `NotImplemented`.
pub fn grants_from_headers(head: &RequestHead, owner: AccountId) -> Result<Option<Grants>, Error> {
    let mut grants = None;
    for (permission, _, header) in PERMISSIONS {
        let Some(text) = head.header_text(header)? else { continue };
        let header_grants: &mut Grants = grants.get_or_insert_default();
        for grantee in text.split(',') {
            header_grants.push(Grant { grantee: parse_header_grantee(header, grantee)?, permission });
        }
    }

    match (head.header_text("x-amz-acl")?, grants) {
        (None, grants) => grants.map(|grants| without_owner_grants(grants, owner)).transpose(),
        (Some(name), None) => canned_acl_grants(name).map(Some),
        (Some(_), Some(_)) => {
            let message = "Specifying both Canned ACLs and Header Grants is not allowed";
            Err(Error::new(Code::InvalidRequest, message))
        }
    }
}

fn canned_acl_grants(name: &str) -> Result<Grants, Error> {
    let grant = |grantee, permission| Grant { grantee, permission };
    Ok(match name.to_ascii_lowercase().as_str() {
        "private" | "bucket-owner-full-control" | "bucket-owner-read" => Vec::new(),
        "public-read" => vec![grant(Grantee::AllUsers, Permission::Read)],
        "public-read-write" => {
            vec![grant(Grantee::AllUsers, Permission::Read), grant(Grantee::AllUsers, Permission::Write)]
        }
        "authenticated-read" => vec![grant(Grantee::AuthenticatedUsers, Permission::Read)],
        "aws-exec-read" | "log-delivery-write" => {
            return Err(Error::new(Code::NotImplemented, format!("The canned ACL {name} is not implemented.")));
        }
        _ => return Err(Error::new(Code::InvalidArgument, format!("{name} is not a valid canned ACL."))),
    })
}

/// Parses one grantee of a grant header, in the form `id="…"` or `uri="…"`.
fn parse_header_grantee(header: &str, text: &str) -> Result<Grantee, Error> {
    let (kind, value) = text.trim().split_once('=').ok_or_else(|| crate::head::invalid_header(header))?;
    parse_grantee(kind.trim(), value.trim().trim_matches('"'))
}

fn parse_grantee(kind: &str, value: &str) -> Result<Grantee, Error> {
    let is_canonical_id = value.len() == 64 && value.bytes().all(|byte| byte.is_ascii_hexdigit());
    match (kind.to_ascii_lowercase().as_str(), value) {
        ("uri", ALL_USERS_URI) => Ok(Grantee::AllUsers),
        ("uri", AUTHENTICATED_USERS_URI) => Ok(Grantee::AuthenticatedUsers),
        ("uri", _) => Err(Error::new(Code::InvalidArgument, format!("Invalid group uri {value}"))),
        ("id", id) if is_canonical_id => Ok(Grantee::Account(id.to_ascii_lowercase())),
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

/// Returns the grants in the document or the headers of a request that sets an ACL.
///
/// # Errors
/// Fails like [`grants_from_headers`], with `MalformedXML`, or with `MissingSecurityHeader` if the request has no ACL.
pub fn requested_grants(cx: &RequestContext, owner: AccountId) -> Result<Grants, Error> {
    if !cx.buffered_body.is_empty() {
        return grants_from_document(&cx.buffered_body, owner);
    }
    let missing_acl_error =
        || Error::new(Code::MissingSecurityHeader, "Your request was missing a required header: x-amz-acl");
    grants_from_headers(&cx.head, owner)?.ok_or_else(missing_acl_error)
}

pub(super) fn grants_from_document(document: &[u8], owner: AccountId) -> Result<Grants, Error> {
    let policy = Element::parse(document, "AccessControlPolicy")?;
    policy.reject_unknown_children(&["Owner", "AccessControlList"])?;
    let list = policy
        .children_named("AccessControlList")
        .next()
        .ok_or_else(|| malformed_xml("AccessControlList is missing"))?;
    let mut grants = Grants::new();

    for grant in list.children_named("Grant") {
        let grantee_element =
            grant.children_named("Grantee").next().ok_or_else(|| malformed_xml("a Grant has no Grantee"))?;
        let identifier = [
            ("id", grantee_element.child_text("ID")?),
            ("uri", grantee_element.child_text("URI")?),
            ("emailaddress", grantee_element.child_text("EmailAddress")?),
        ];

        let identifier = identifier.into_iter().find_map(|(kind, value)| Some((kind, value?.trim())));
        let (kind, value) = identifier.ok_or_else(|| malformed_xml("a Grantee has neither ID nor URI"))?;
        let permission_name = grant.child_text("Permission")?.map(str::trim);
        let permission = PERMISSIONS.iter().find(|(_, name, _)| Some(*name) == permission_name);
        let (permission, ..) =
            permission.ok_or_else(|| malformed_xml("a Grant has a missing or invalid Permission"))?;
        grants.push(Grant { grantee: parse_grantee(kind, value)?, permission: *permission });
    }

    without_owner_grants(grants, owner)
}

/// Removes the grants to the owner, who has full control anyway.
///
/// # Errors
/// Fails with `InvalidArgument` if there are more grants than an ACL can have.
fn without_owner_grants(mut grants: Grants, owner: AccountId) -> Result<Grants, Error> {
    if grants.len() > ACL_GRANTS_MAX {
        let message = format!("The ACL has {} grants, but the maximum is {ACL_GRANTS_MAX}.", grants.len());
        return Err(Error::new(Code::InvalidArgument, message));
    }
    let owner_grantee = Grantee::Account(owner.canonical_id());
    grants.retain(|grant| grant.grantee != owner_grantee);
    Ok(grants)
}

/// Builds the response to GetBucketAcl and GetObjectAcl.
pub fn acl_reply(acl: &get_acl::Response) -> Reply {
    const XSI_TYPE_ATTRIBUTE: &str = " xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" xsi:type";
    let get_acl::Response { owner, grants, display_names } = acl;
    let owner_grantee = Grantee::Account(owner.account.canonical_id());
    let owner_grant = Grant { grantee: owner_grantee.clone(), permission: Permission::FullControl };
    Reply::xml(XmlWriter::document("AccessControlPolicy", |xml| {
        write_owner(xml, "Owner", owner);
        xml.parent_element("AccessControlList", |xml| {
            for Grant { grantee, permission } in [&owner_grant].into_iter().chain(grants) {
                let (kind, element_name, value, display_name) = match grantee {
                    Grantee::AllUsers => ("Group", "URI", ALL_USERS_URI, None),
                    Grantee::AuthenticatedUsers => ("Group", "URI", AUTHENTICATED_USERS_URI, None),
                    Grantee::Account(id) if *grantee == owner_grantee => {
                        ("CanonicalUser", "ID", id.as_str(), Some(&owner.display_name))
                    }
                    Grantee::Account(id) => ("CanonicalUser", "ID", id.as_str(), display_names.get(id)),
                };

                let permission = PERMISSIONS.iter().find(|(candidate, ..)| candidate == permission);
                xml.parent_element("Grant", |xml| {
                    xml.element("Grantee", &format!("{XSI_TYPE_ATTRIBUTE}=\"{kind}\""), |xml| {
                        xml.text(element_name, value);
                        xml.optional_text("DisplayName", display_name.map(String::as_str));
                    });
                    xml.optional_text("Permission", permission.map(|(_, name, _)| *name));
                });
            }
        });
    }))
}

/// Returns the S3 name of an object ownership setting.
pub fn ownership_name(ownership: ObjectOwnership) -> &'static str {
    match ownership {
        ObjectOwnership::BucketOwnerEnforced => "BucketOwnerEnforced",
        ObjectOwnership::BucketOwnerPreferred => "BucketOwnerPreferred",
    }
}

/// # Errors
/// Fails with `NotImplemented` for `ObjectWriter`, and with `InvalidArgument` for a value that S3 does not define.
pub fn parse_ownership(name: &str) -> Result<ObjectOwnership, Error> {
    match name.trim() {
        "BucketOwnerEnforced" => Ok(ObjectOwnership::BucketOwnerEnforced),
        "BucketOwnerPreferred" => Ok(ObjectOwnership::BucketOwnerPreferred),
        "ObjectWriter" => {
            let message = "The object ownership ObjectWriter is not implemented: the bucket owner always owns all \
                objects. To enable ACLs, use BucketOwnerPreferred.";
            Err(Error::new(Code::NotImplemented, message))
        }
        other => Err(Error::new(Code::InvalidArgument, format!("{other} is not a valid ObjectOwnership value."))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::tests::test_head;
    use bulkhead_cell_ops::Owner;

    fn owner() -> AccountId {
        AccountId::new(AccountId::FIRST).expect("in range")
    }

    fn account_grantee(id: &str) -> Grantee {
        Grantee::Account(id.to_owned())
    }

    #[test]
    fn headers_parse_as_canned_acl_or_grants() {
        let other_id = "ab".repeat(32);
        let owner_id = owner().canonical_id();
        let grant_header = format!("id=\"{other_id}\", uri=\"{ALL_USERS_URI}\"");
        let grant = |grantee, permission| Grant { grantee, permission };
        for (headers, expected) in [
            (&[][..], Ok(None)),
            (&[("x-amz-acl", "Private")], Ok(Some(vec![]))),
            (&[("x-amz-acl", "public-read")], Ok(Some(vec![grant(Grantee::AllUsers, Permission::Read)]))),
            (
                &[("x-amz-grant-read", grant_header.as_str())],
                Ok(Some(vec![
                    grant(account_grantee(&other_id), Permission::Read),
                    grant(Grantee::AllUsers, Permission::Read),
                ])),
            ),
            (&[("x-amz-grant-full-control", format!("id={owner_id}").as_str())], Ok(Some(vec![]))),
            (&[("x-amz-acl", "public")], Err(Code::InvalidArgument)),
            (&[("x-amz-acl", "aws-exec-read")], Err(Code::NotImplemented)),
            (&[("x-amz-acl", "private"), ("x-amz-grant-read", "id=1")], Err(Code::InvalidArgument)),
            (&[("x-amz-grant-write", "emailAddress=\"a@example.com\"")], Err(Code::NotImplemented)),
        ] {
            let result = grants_from_headers(&test_head("PUT", "/b/k", headers), owner()).map_err(|error| error.code);
            assert_eq!(result, expected, "{headers:?}");
        }
    }

    #[test]
    fn acl_has_at_most_100_grants() {
        let grants = |count| vec![Grant { grantee: Grantee::AllUsers, permission: Permission::Read }; count];
        let result =
            |count| without_owner_grants(grants(count), owner()).map(|grants| grants.len()).map_err(|error| error.code);
        assert_eq!((result(ACL_GRANTS_MAX), result(ACL_GRANTS_MAX + 1)), (Ok(100), Err(Code::InvalidArgument)));
    }

    #[test]
    fn acl_document_round_trips() {
        let grants = vec![
            Grant { grantee: Grantee::AuthenticatedUsers, permission: Permission::ReadAcl },
            Grant { grantee: account_grantee(&"ab".repeat(32)), permission: Permission::FullControl },
        ];

        let acl_reply = acl_reply(&get_acl::Response {
            owner: Owner { account: owner(), display_name: "me".into() },
            grants: grants.clone(),
            display_names: [("ab".repeat(32), "other".to_owned())].into(),
        });

        let crate::reply::ReplyContent::Buffered(document) = acl_reply.content else {
            panic!("the reply must be buffered")
        };
        assert_eq!(grants_from_document(&document, owner()).map_err(|error| error.code), Ok(grants));
        for (name, count) in [("me", 2), ("other", 1)] {
            let expected_xml = format!("</ID><DisplayName>{name}</DisplayName>");
            assert_eq!(String::from_utf8_lossy(&document).matches(&expected_xml).count(), count, "{name}");
        }

        let invalid_document =
            "<AccessControlPolicy><AccessControlList><Grant/></AccessControlList></AccessControlPolicy>";
        assert_eq!(
            grants_from_document(invalid_document.as_bytes(), owner()).map_err(|error| error.code),
            Err(Code::MalformedXML)
        );
    }
}
