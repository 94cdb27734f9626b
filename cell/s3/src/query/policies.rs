//! The policies of users, groups and roles: their own, and the managed ones that they have.

use super::{
    actions::{Outcome, document, nothing},
    form::Form,
    identities::name,
    managed, write,
};
use bulkhead_cell_index::{
    identity::IdentityKind::{self, Group, Role, User},
    restrictions::DENIALS_POLICY,
};
use bulkhead_cell_ops::{
    OpError,
    identities::{Edit, IdentityError, provided},
};
use bulkhead_policy::{Caller, Identity};

/// The denials that a recovery has added may come from any group or policy, so the permission to edit this identity
/// is not enough to remove them.
fn check_editable(form: &Form, edit: &Edit<'_>, kind: IdentityKind) -> Result<(), OpError> {
    if form.need("PolicyName")? != DENIALS_POLICY || matches!(form.caller(), Caller::Known(Identity::Root(_))) {
        return Ok(());
    }
    if edit.identity(kind, name(form, kind)?)?.policies.iter().all(|policy| policy.name != DENIALS_POLICY) {
        return Ok(());
    }

    let message =
        "The policy BulkheadRestrictions holds denials from a recovery. Use a root key to change or delete it.";
    Err(OpError::AccessDenied(Some(message.into())))
}

pub fn put_own(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    check_editable(form, edit, kind)?;
    edit.put_policy(kind, name(form, kind)?, form.need("PolicyName")?, form.need("PolicyDocument")?)?;
    nothing()
}

pub fn get_own(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    let of = edit.identity(kind, name(form, kind)?)?;
    let wanted = form.need("PolicyName")?;
    let missing = || IdentityError::NoSuchEntity(format!("policy with name {wanted}"));
    let policy = of.policies.iter().find(|policy| policy.name == wanted).ok_or_else(missing)?;
    document(|xml| {
        let element = match kind {
            User => "UserName",
            Group => "GroupName",
            Role => "RoleName",
        };
        xml.text(element, &of.name);
        xml.text("PolicyName", &policy.name);
        xml.text("PolicyDocument", &write::encoded(&policy.document));
    })
}

pub fn delete_own(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    check_editable(form, edit, kind)?;
    edit.delete_policy(kind, name(form, kind)?, form.need("PolicyName")?)?;
    nothing()
}

pub fn list_own(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    let names = edit.identity(kind, name(form, kind)?)?.policies.into_iter().map(|policy| policy.name).collect();
    let (page, next) = form.page(names, |name: &String| name)?;
    document(|xml| {
        xml.group("PolicyNames", |xml| page.iter().for_each(|name| xml.text("member", name)));
        write::page_end(xml, next.as_deref());
    })
}

pub fn attach(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    set_attached(form, edit, kind, true)
}

pub fn detach(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    set_attached(form, edit, kind, false)
}

fn set_attached(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind, is_attached: bool) -> Outcome {
    let policy = managed::policy_of(form, edit)?;
    edit.attach(kind, name(form, kind)?, &policy.name, is_attached)?;
    nothing()
}

pub fn list_attached(form: &Form, edit: &mut Edit<'_>, kind: IdentityKind) -> Outcome {
    let mut names = edit.identity(kind, name(form, kind)?)?.attached;
    names.sort_unstable();
    let (page, next) = form.page(names, |name: &String| name)?;
    let policies = page.iter().map(|name| edit.managed_policy(name)).collect::<Result<Vec<_>, _>>()?;
    document(|xml| {
        write::members(xml, "AttachedPolicies", &policies, |xml, policy| {
            xml.text("PolicyName", provided::short_name(&policy.name));
            xml.text("PolicyArn", &write::policy_arn(edit.account, policy));
        });
        write::page_end(xml, next.as_deref());
    })
}
