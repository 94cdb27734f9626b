//! The actions on access keys, and on credentials that nobody has here.

use super::{
    actions::{Outcome, document, nothing},
    form::Form,
    write,
};
use bulkhead_cell_index::{date::document_date, identity::IdentityKind::User, seal::CellKey};
use bulkhead_cell_ops::identities::{Edit, IdentityError};

pub fn create_key(form: &Form, edit: &mut Edit<'_>, cell_key: &CellKey) -> Outcome {
    let made = edit.create_key(form.user()?, None, cell_key)?;
    document(|xml| {
        xml.group("AccessKey", |xml| {
            write::key(xml, &made.id, &made.key);
            xml.text("SecretAccessKey", &made.secret);
        });
    })
}

pub fn list_keys(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let user = edit.identity(User, form.user()?)?;
    let (page, next) = form.page(edit.keys_of(&user.name)?, |(id, _)| id.as_str())?;
    document(|xml| {
        write::members(xml, "AccessKeyMetadata", &page, |xml, (id, key)| write::key(xml, id, key));
        write::page_end(xml, next.as_deref());
    })
}

pub fn update_key(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let is_active = match form.need("Status")? {
        "Active" => true,
        "Inactive" => false,
        other => {
            return Err(IdentityError::Invalid(format!("Status is {other} and must be Active or Inactive.")).into());
        }
    };
    edit.change_key(form.user()?, form.need("AccessKeyId")?, Some(is_active))?;
    nothing()
}

pub fn delete_key(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    edit.change_key(form.user()?, form.need("AccessKeyId")?, None)?;
    nothing()
}

pub fn last_used(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let (user, last) = edit.last_used(form.need("AccessKeyId")?)?;
    document(|xml| {
        xml.maybe("UserName", user.as_deref());
        xml.group("AccessKeyLastUsed", |xml| {
            // IAM has no date for a key that was never used.
            xml.maybe("LastUsedDate", last.as_ref().map(|last| document_date(last.time)).as_deref());
            xml.text("ServiceName", last.as_ref().map_or("N/A", |last| &last.service));
            xml.text("Region", last.as_ref().map_or("N/A", |last| &last.region));
        });
    })
}

/// A list of something that neither users nor the root user have. Clients ask for it before they delete a user.
pub fn list_none(form: &Form, edit: &mut Edit<'_>, element: &str) -> Outcome {
    if let Ok(user) = form.user() {
        edit.identity(User, user)?;
    }
    list_none_of_account(form, edit, element)
}

/// A list of something that nobody in the account has.
pub fn list_none_of_account(_: &Form, _: &mut Edit<'_>, element: &str) -> Outcome {
    document(|xml| {
        xml.group(element, |_| {});
        write::page_end(xml, None);
    })
}

/// Users have no passwords.
pub fn no_login_profile(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let user = edit.identity(User, form.user()?)?.name;
    Err(IdentityError::NoSuchEntity(format!("Login Profile for User {user}")).into())
}
