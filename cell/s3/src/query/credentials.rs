//! The IAM actions on access keys, and on kinds of credentials that Bulkhead does not support.

use super::{
    actions::{ActionResult, no_result, xml_result},
    form::Form,
    write,
};
use bulkhead_cell_index::{cell_key::CellKey, date::xml_date, identity::IdentityKind::User};
use bulkhead_cell_ops::identities::{IdentityEdit, IdentityError};

pub fn create_key(form: &Form, edit: &mut IdentityEdit<'_>, cell_key: &CellKey) -> ActionResult {
    let new_key = edit.create_key(form.user_name()?, None, cell_key)?;
    xml_result(|xml| {
        xml.parent_element("AccessKey", |xml| {
            write::key(xml, &new_key.access_key_id, &new_key.record);
            xml.text("SecretAccessKey", &new_key.secret);
        });
    })
}

pub fn list_keys(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let user = edit.identity(User, form.user_name()?)?;
    let (page, next_marker) = form.paginate(edit.user_keys(&user.name)?, |(id, _)| id.as_str())?;
    xml_result(|xml| {
        write::members(xml, "AccessKeyMetadata", &page, |xml, (id, key)| write::key(xml, id, key));
        write::pagination(xml, next_marker.as_deref());
    })
}

pub fn update_key(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let is_active = match form.required("Status")? {
        "Active" => true,
        "Inactive" => false,
        other => {
            return Err(IdentityError::Invalid(format!("Status is {other} and must be Active or Inactive.")).into());
        }
    };

    edit.set_active_or_delete_key(form.user_name()?, form.required("AccessKeyId")?, Some(is_active))?;
    no_result()
}

pub fn delete_key(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    edit.set_active_or_delete_key(form.user_name()?, form.required("AccessKeyId")?, None)?;
    no_result()
}

pub fn last_used(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let (user, last_use) = edit.key_owner_and_last_use(form.required("AccessKeyId")?)?;
    xml_result(|xml| {
        xml.optional_text("UserName", user.as_deref());
        xml.parent_element("AccessKeyLastUsed", |xml| {
            // Like AWS IAM, omit the date if the key was never used.
            xml.optional_text("LastUsedDate", last_use.as_ref().map(|last_use| xml_date(last_use.used_at)).as_deref());
            xml.text("ServiceName", last_use.as_ref().map_or("N/A", |last_use| &last_use.service));
            xml.text("Region", last_use.as_ref().map_or("N/A", |last_use| &last_use.region));
        });
    })
}

/// Returns an empty list for a kind of credential that neither users nor the root user can have. Clients request these
/// lists before they delete a user.
pub fn list_empty_for_user(form: &Form, edit: &mut IdentityEdit<'_>, element: &str) -> ActionResult {
    if let Ok(user) = form.user_name() {
        edit.identity(User, user)?;
    }
    list_empty_for_account(form, edit, element)
}

/// Returns an empty list for a kind of resource that an account cannot have.
pub fn list_empty_for_account(_: &Form, _: &mut IdentityEdit<'_>, element: &str) -> ActionResult {
    xml_result(|xml| {
        xml.parent_element(element, |_| {});
        write::pagination(xml, None);
    })
}

/// Always reports that the login profile does not exist, because users have no passwords.
pub fn no_login_profile(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let user = edit.identity(User, form.user_name()?)?.name;
    Err(IdentityError::NoSuchEntity(format!("Login Profile for User {user}")).into())
}
