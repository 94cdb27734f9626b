//! The actions on the inline policies and attached managed policies of users, groups and roles.

use super::{
    actions::{ActionResult, no_result, xml_result},
    form::Form,
    identities::identity_name,
    managed, write,
};
use bulkhead_cell_index::{
    identity::IdentityKind::{self, Group, Role, User},
    restrictions::RESTRICTIONS_POLICY_NAME,
};
use bulkhead_cell_ops::{
    OpError,
    identities::{IdentityEdit, IdentityError, aws_managed},
};
use bulkhead_policy::{Caller, Identity};

/// Allows only the root user to change the inline policy in which Bulkhead reapplies `Deny` statements after the
/// account has been returned to an earlier state. These statements may come from any group or policy, so the permission
/// to edit this identity is not enough to remove them.
fn check_may_edit_restrictions_policy(form: &Form, edit: &IdentityEdit<'_>, kind: IdentityKind) -> Result<(), OpError> {
    if form.required("PolicyName")? != RESTRICTIONS_POLICY_NAME
        || (matches!(form.caller(), Caller::Authenticated(Identity::Root(_))) && !edit.has_key_policy)
    {
        return Ok(());
    }
    if edit
        .identity(kind, identity_name(form, kind)?)?
        .inline_policies
        .iter()
        .all(|policy| policy.name != RESTRICTIONS_POLICY_NAME)
    {
        return Ok(());
    }

    let message =
        "The policy BulkheadRestrictions holds denials from a recovery. Use a root key to change or delete it.";
    Err(OpError::AccessDenied(Some(message.into())))
}

pub fn put_inline(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    check_may_edit_restrictions_policy(form, edit, kind)?;
    edit.put_inline_policy(
        kind,
        identity_name(form, kind)?,
        form.required("PolicyName")?,
        form.required("PolicyDocument")?,
    )?;
    no_result()
}

pub fn get_inline(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    let identity = edit.identity(kind, identity_name(form, kind)?)?;
    let policy_name = form.required("PolicyName")?;
    let missing_error = || IdentityError::NoSuchEntity(format!("policy with name {policy_name}"));
    let policy = identity.inline_policies.iter().find(|policy| policy.name == policy_name).ok_or_else(missing_error)?;
    xml_result(|xml| {
        let element = match kind {
            User => "UserName",
            Group => "GroupName",
            Role => "RoleName",
        };
        xml.text(element, &identity.name);
        xml.text("PolicyName", &policy.name);
        xml.text("PolicyDocument", &write::url_encode(&policy.document));
    })
}

pub fn delete_inline(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    check_may_edit_restrictions_policy(form, edit, kind)?;
    edit.delete_inline_policy(kind, identity_name(form, kind)?, form.required("PolicyName")?)?;
    no_result()
}

pub fn list_inline(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    let names = edit
        .identity(kind, identity_name(form, kind)?)?
        .inline_policies
        .into_iter()
        .map(|policy| policy.name)
        .collect();
    let (page, next_marker) = form.paginate(names, |name: &String| name)?;
    xml_result(|xml| {
        xml.parent_element("PolicyNames", |xml| page.iter().for_each(|name| xml.text("member", name)));
        write::pagination(xml, next_marker.as_deref());
    })
}

pub fn attach(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    set_attached(form, edit, kind, true)
}

pub fn detach(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    set_attached(form, edit, kind, false)
}

fn set_attached(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind, is_attached: bool) -> ActionResult {
    let policy = managed::requested_policy(form, edit)?;
    edit.set_policy_attached(kind, identity_name(form, kind)?, &policy.name, is_attached)?;
    no_result()
}

pub fn list_attached(form: &Form, edit: &mut IdentityEdit<'_>, kind: IdentityKind) -> ActionResult {
    let mut names = edit.identity(kind, identity_name(form, kind)?)?.attached_policies;
    names.sort_unstable();
    let (page, next_marker) = form.paginate(names, |name: &String| name)?;
    let policies = page.iter().map(|name| edit.managed_policy(name)).collect::<Result<Vec<_>, _>>()?;
    xml_result(|xml| {
        write::members(xml, "AttachedPolicies", &policies, |xml, policy| {
            xml.text("PolicyName", aws_managed::short_name(&policy.name));
            xml.text("PolicyArn", &write::policy_arn(edit.account, policy));
        });
        write::pagination(xml, next_marker.as_deref());
    })
}
