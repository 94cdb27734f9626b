//! The IAM actions on users and groups, some of which also apply to roles.

use super::{
    actions::{ActionResult, no_result, xml_result},
    form::Form,
    write,
};
use crate::xml::XmlWriter;
use bulkhead_cell_index::{
    cell_key::CellKey,
    date::xml_date,
    identity::{
        Identity,
        IdentityKind::{self, Group, Role, User},
    },
    restrictions::request_restrictions,
};
use bulkhead_cell_ops::{
    OpError,
    identities::{IdentityEdit, attributes::is_same_tag_key},
};
use bulkhead_policy::Identity as CallerIdentity;

/// Returns the name of the user, group or role in the request.
///
/// # Errors
/// Fails with `Invalid` if the parameter is missing.
pub fn identity_name(form: &Form, kind: IdentityKind) -> Result<&str, OpError> {
    match kind {
        User => form.user_name(),
        Group => form.required("GroupName"),
        Role => form.required("RoleName"),
    }
}

pub fn get_user(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let account = edit.account;
    if form.get("UserName").is_none()
        && let bulkhead_policy::Caller::Authenticated(root @ CallerIdentity::Root(_)) = form.caller()
    {
        let created_at = edit.view.account(account)?.map(|_| edit.now).unwrap_or_default();
        return xml_result(|xml| {
            xml.parent_element("User", |xml| {
                xml.text("Path", "/");
                xml.value("UserId", account);
                xml.text("Arn", &root.arn());
                xml.text("CreateDate", &xml_date(created_at));
            });
        });
    }

    let user = edit.identity(User, form.user_name()?)?;
    xml_result(|xml| xml.parent_element("User", |xml| write::identity(xml, account, User, &user)))
}

pub fn create(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    let (name, element) =
        if kind == User { (form.required("UserName")?, "User") } else { (form.required("GroupName")?, "Group") };
    let identity = edit.create_identity(kind, name, form.get("Path").unwrap_or("/"), form.tags())?;
    xml_result(|xml| xml.parent_element(element, |xml| write::identity(xml, edit.account, kind, &identity)))
}

pub fn rename(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    let new_name_parameter = if kind == User { "NewUserName" } else { "NewGroupName" };
    edit.rename(kind, identity_name(form, kind)?, form.get(new_name_parameter), form.get("NewPath"))?;
    no_result()
}

pub fn delete(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    edit.delete_identity(kind, identity_name(form, kind)?)?;
    no_result()
}

pub fn list(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    let prefix = form.get("PathPrefix").unwrap_or("/");
    let mut identities = edit.view.identities(edit.account, kind)?;
    identities.retain(|identity| identity.path.starts_with(prefix));
    edit.render_trust_policies(&mut identities)?;

    let element = match kind {
        User => "Users",
        Group => "Groups",
        Role => "Roles",
    };

    Ok(Some(page_xml(form, edit, element, kind, identities)?))
}

/// Returns the XML for the requested page of `identities`.
fn page_xml(
    form: &Form,
    edit: &IdentityEdit<'_>,
    element: &str,
    kind: IdentityKind,
    mut identities: Vec<Identity>,
) -> Result<String, OpError> {
    identities.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let (page, next_marker) = form.paginate(identities, |identity| &identity.name)?;
    Ok(XmlWriter::fragment(|xml| {
        write::members(xml, element, &page, |xml, identity| write::identity(xml, edit.account, kind, identity));
        write::pagination(xml, next_marker.as_deref());
    }))
}

pub fn tag(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    let tags = form.tags();
    let identity = edit.update_identity(kind, identity_name(form, kind)?, |identity| {
        identity.tags.retain(|(key, _)| !tags.iter().any(|(other, _)| replaces_tag(other, key)));
        identity.tags.extend(tags.clone());
        Ok(())
    })?;
    edit.record_restrictions_if_needed(request_restrictions::for_tags_set(&identity.id, &tags))?;
    no_result()
}

pub fn untag(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    let keys = form.tag_keys();
    let identity = edit.update_identity(kind, identity_name(form, kind)?, |identity| {
        identity.tags.retain(|(key, _)| !keys.iter().any(|other| replaces_tag(other, key)));
        Ok(())
    })?;
    edit.record_restrictions_if_needed(request_restrictions::for_tags_removed(&identity.id, &keys))?;
    no_result()
}

/// Whether setting or removing the tag `key` also removes the stored tag `stored_key`. That is the case if the keys are
/// the same, or if `stored_key` belongs to an extra tag that was added, when the account was returned to an earlier
/// state, to preserve an earlier value of `key`.
fn replaces_tag(key: &str, stored_key: &str) -> bool {
    is_same_tag_key(key, stored_key)
        || bulkhead_policy::restore_point_tags::original_tag_key(stored_key)
            .is_some_and(|original_key| is_same_tag_key(key, original_key))
}

pub fn list_tags(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    let identity = edit.identity(kind, identity_name(form, kind)?)?;
    xml_result(|xml| {
        write::tags(xml, &identity.tags);
        write::pagination(xml, None);
    })
}

pub fn list_groups_for_user(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let user = edit.identity(User, form.user_name()?)?;
    let groups = user.groups.iter().map(|name| edit.identity(Group, name)).collect::<Result<_, _>>()?;
    Ok(Some(page_xml(form, edit, "Groups", Group, groups)?))
}

pub fn get_group(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let group = edit.identity(Group, form.required("GroupName")?)?;
    let members_xml = page_xml(form, edit, "Users", User, edit.group_members(&group.name)?)?;
    xml_result(|xml| {
        xml.parent_element("Group", |xml| write::identity(xml, edit.account, Group, &group));
        xml.raw(&members_xml);
    })
}

pub fn set_member(form: &Form, edit: &mut IdentityEdit<'_>, is_member: bool) -> ActionResult {
    edit.set_group_membership(form.required("GroupName")?, form.required("UserName")?, is_member)?;
    no_result()
}
