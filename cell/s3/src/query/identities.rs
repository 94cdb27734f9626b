//! The actions on users and groups, and those that roles have too.

use super::{
    actions::{Outcome, document, nothing},
    form::Form,
    write,
};
use crate::xml::Xml;
use bulkhead_cell_index::{
    date::document_date,
    identity::{
        Identity,
        IdentityKind::{self, Group, Role, User},
    },
    restrictions::requests,
    seal::CellKey,
};
use bulkhead_cell_ops::{
    OpError,
    identities::{Edit, attributes::is_same_key},
};
use bulkhead_policy::Identity as Signer;

/// The name of the user, group or role in question.
///
/// # Errors
/// `Invalid` when the parameter is missing.
pub fn name(form: &Form, kind: IdentityKind) -> Result<&str, OpError> {
    match kind {
        User => form.user(),
        Group => form.need("GroupName"),
        Role => form.need("RoleName"),
    }
}

pub fn get_user(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let account = edit.account;
    if form.get("UserName").is_none()
        && let bulkhead_policy::Caller::Known(root @ Signer::Root(_)) = form.caller()
    {
        let created = edit.view.account(account)?.map(|_| edit.time).unwrap_or_default();
        return document(|xml| {
            xml.group("User", |xml| {
                xml.text("Path", "/");
                xml.value("UserId", account);
                xml.text("Arn", &root.arn());
                xml.text("CreateDate", &document_date(created));
            });
        });
    }
    let user = edit.identity(User, form.user()?)?;
    document(|xml| xml.group("User", |xml| write::identity(xml, account, User, &user)))
}

pub fn create(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    let (name, element) =
        if kind == User { (form.need("UserName")?, "User") } else { (form.need("GroupName")?, "Group") };
    let made = edit.create(kind, name, form.get("Path").unwrap_or("/"), form.tags())?;
    document(|xml| xml.group(element, |xml| write::identity(xml, edit.account, kind, &made)))
}

pub fn rename(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    let new = if kind == User { "NewUserName" } else { "NewGroupName" };
    edit.rename(kind, name(form, kind)?, form.get(new), form.get("NewPath"))?;
    nothing()
}

pub fn delete(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    edit.delete(kind, name(form, kind)?)?;
    nothing()
}

pub fn list(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    let prefix = form.get("PathPrefix").unwrap_or("/");
    let mut all = edit.view.identities(edit.account, kind)?;
    all.retain(|one| one.path.starts_with(prefix));
    edit.show_trust(&mut all)?;
    let element = match kind {
        User => "Users",
        Group => "Groups",
        Role => "Roles",
    };
    Ok(Some(listed(form, edit, element, kind, all)?))
}

/// A page of identities.
fn listed(
    form: &Form,
    edit: &Edit<'_>,
    element: &str,
    kind: IdentityKind,
    mut all: Vec<Identity>,
) -> Result<String, OpError> {
    all.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let (page, next) = form.page(all, |one| &one.name)?;
    Ok(Xml::fragment(|xml| {
        write::members(xml, element, &page, |xml, one| write::identity(xml, edit.account, kind, one));
        write::page_end(xml, next.as_deref());
    }))
}

pub fn tag(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    let tags = form.tags();
    let identity = edit.change(kind, name(form, kind)?, |identity| {
        identity.tags.retain(|(key, _)| !tags.iter().any(|(other, _)| replaces(other, key)));
        identity.tags.extend(tags.clone());
        Ok(())
    })?;
    edit.override_unsent(requests::tags_set(&identity.id, &tags))?;
    nothing()
}

pub fn untag(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    let keys = form.tag_keys();
    let identity = edit.change(kind, name(form, kind)?, |identity| {
        identity.tags.retain(|(key, _)| !keys.iter().any(|other| replaces(other, key)));
        Ok(())
    })?;
    edit.override_unsent(requests::tags_removed(&identity.id, &keys))?;
    nothing()
}

/// Whether setting or removing the tag `key` replaces the `stored` one.
fn replaces(key: &str, stored: &str) -> bool {
    is_same_key(key, stored) || bulkhead_policy::earlier::original(stored).is_some_and(|other| is_same_key(key, other))
}

pub fn list_tags(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    let identity = edit.identity(kind, name(form, kind)?)?;
    document(|xml| {
        write::tags(xml, &identity.tags);
        write::page_end(xml, None);
    })
}

pub fn list_groups_for_user(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let user = edit.identity(User, form.user()?)?;
    let groups = user.groups.iter().map(|name| edit.identity(Group, name)).collect::<Result<_, _>>()?;
    Ok(Some(listed(form, edit, "Groups", Group, groups)?))
}

pub fn get_group(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let group = edit.identity(Group, form.need("GroupName")?)?;
    let members = listed(form, edit, "Users", User, edit.members(&group.name)?)?;
    document(|xml| {
        xml.group("Group", |xml| write::identity(xml, edit.account, Group, &group));
        xml.raw(&members);
    })
}

pub fn set_member(form: &Form, edit: &mut Edit<'_>, is_member: bool) -> Outcome {
    edit.set_member(form.need("GroupName")?, form.need("UserName")?, is_member)?;
    nothing()
}
