//! The IAM actions on OpenID Connect identity providers.

use super::{
    actions::{ActionResult, no_result, xml_result},
    form::Form,
    write,
};
use crate::xml::XmlWriter;
use bulkhead_cell_index::{
    cell_key::CellKey, date::xml_date, identity::IdentityProvider, restrictions::request_restrictions,
};
use bulkhead_cell_ops::{
    OpError,
    identities::{
        IdentityEdit, merge_tags,
        providers::{provider_arn, provider_name},
        remove_tags,
    },
};

/// The parameter that identifies a provider.
const ARN_PARAMETER: &str = "OpenIDConnectProviderArn";

/// Returns the ARNs on which a provider action is authorized: that of a new provider given by `Url`, and that of an
/// existing provider.
///
/// # Errors
/// Fails with `Invalid` if the request specifies neither.
pub fn requested_arns(form: &Form, edit: &IdentityEdit<'_>) -> Result<Vec<String>, OpError> {
    let new_arn = form.get("Url").map(|url| provider_arn(edit.account, provider_name(url)));
    let existing_arn = if new_arn.is_none() { Some(form.required(ARN_PARAMETER)?) } else { form.get(ARN_PARAMETER) };
    Ok(new_arn.into_iter().chain(existing_arn.map(str::to_owned)).collect())
}

pub fn create(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let client_ids = form.list("ClientIDList");
    let thumbprints = form.list("ThumbprintList");
    let provider = edit.create_provider(form.required("Url")?, client_ids, thumbprints, form.tags())?;
    xml_result(|xml| {
        xml.text(ARN_PARAMETER, &provider_arn(edit.account, provider_name(&provider.issuer)));
        write_tags(xml, &provider);
    })
}

pub fn get(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let provider = edit.provider(form.required(ARN_PARAMETER)?)?;
    xml_result(|xml| {
        // AWS IAM returns the URL without the `https://` prefix.
        xml.text("Url", provider_name(&provider.issuer));
        write_string_list(xml, "ClientIDList", &provider.client_ids);
        write_string_list(xml, "ThumbprintList", &provider.thumbprints);
        xml.text("CreateDate", &xml_date(provider.created_at));
        write_tags(xml, &provider);
    })
}

pub fn list(_: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let providers = edit.view.identity_providers(edit.account)?;
    xml_result(|xml| {
        write::members(xml, "OpenIDConnectProviderList", &providers, |xml, provider| {
            xml.text("Arn", &provider_arn(edit.account, provider_name(&provider.issuer)));
        });
    })
}

pub fn delete(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    edit.delete_provider(form.required(ARN_PARAMETER)?)?;
    no_result()
}

pub fn add_client(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let client_id = form.required("ClientID")?;
    edit.change_provider(form.required(ARN_PARAMETER)?, |provider| {
        if provider.client_ids.iter().all(|existing| existing != client_id) {
            provider.client_ids.push(client_id.to_owned());
        }
    })?;
    no_result()
}

pub fn remove_client(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let client_id = form.required("ClientID")?;
    edit.change_provider(form.required(ARN_PARAMETER)?, |provider| {
        provider.client_ids.retain(|existing| existing != client_id)
    })?;
    no_result()
}

pub fn update_thumbprints(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let thumbprints = form.list("ThumbprintList");
    edit.change_provider(form.required(ARN_PARAMETER)?, |provider| provider.thumbprints = thumbprints)?;
    no_result()
}

pub fn tag(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    edit.change_provider(form.required(ARN_PARAMETER)?, |provider| merge_tags(&mut provider.tags, form.tags()))?;
    edit.record_restrictions_if_needed(request_restrictions::for_tags_set(
        &resource_name_in_restrictions(form, edit)?,
        &form.tags(),
    ))?;
    no_result()
}

pub fn untag(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let keys = form.tag_keys();
    edit.change_provider(form.required(ARN_PARAMETER)?, |provider| remove_tags(&mut provider.tags, &keys))?;
    edit.record_restrictions_if_needed(request_restrictions::for_tags_removed(
        &resource_name_in_restrictions(form, edit)?,
        &keys,
    ))?;
    no_result()
}

/// Returns the name that identifies this provider in restrictions. A restriction records that access was withdrawn, so
/// that it stays withdrawn if the account is returned to an earlier state.
fn resource_name_in_restrictions(form: &Form, edit: &IdentityEdit<'_>) -> Result<String, OpError> {
    Ok(format!("provider {}", provider_name(&edit.provider(form.required(ARN_PARAMETER)?)?.issuer)))
}

pub fn list_tags(form: &Form, edit: &mut IdentityEdit<'_>, _: &CellKey) -> ActionResult {
    let provider = edit.provider(form.required(ARN_PARAMETER)?)?;
    xml_result(|xml| {
        write_tags(xml, &provider);
        write::pagination(xml, None);
    })
}

fn write_tags(xml: &mut XmlWriter, provider: &IdentityProvider) {
    write::tags(xml, &provider.tags);
}

fn write_string_list(xml: &mut XmlWriter, name: &str, items: &[String]) {
    xml.parent_element(name, |xml| items.iter().for_each(|item| xml.text("member", item)));
}
