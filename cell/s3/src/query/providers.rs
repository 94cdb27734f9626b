//! The actions on identity providers.

use super::{
    actions::{Outcome, document, nothing},
    form::Form,
    write,
};
use crate::xml::Xml;
use bulkhead_cell_index::{date::document_date, identity::IdentityProvider, restrictions::requests, seal::CellKey};
use bulkhead_cell_ops::{
    OpError,
    identities::{
        Edit, merge_tags,
        providers::{provider_arn, provider_name},
        remove_tags,
    },
};

/// The parameter that names a provider.
const ARN: &str = "OpenIDConnectProviderArn";

/// The ARNs of the providers in question, for policies: that of a new one, and one that the request names.
///
/// # Errors
/// `Invalid` when the request names none.
pub fn arns_of(form: &Form, edit: &Edit<'_>) -> Result<Vec<String>, OpError> {
    let new = form.get("Url").map(|url| provider_arn(edit.account, provider_name(url)));
    let known = if new.is_none() { Some(form.need(ARN)?) } else { form.get(ARN) };
    Ok(new.into_iter().chain(known.map(str::to_owned)).collect())
}

pub fn create(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let clients = form.list("ClientIDList");
    let thumbprints = form.list("ThumbprintList");
    let made = edit.create_provider(form.need("Url")?, clients, thumbprints, form.tags())?;
    document(|xml| {
        xml.text(ARN, &provider_arn(edit.account, provider_name(&made.issuer)));
        tags(xml, &made);
    })
}

pub fn get(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let provider = edit.provider(form.need(ARN)?)?;
    document(|xml| {
        // IAM leaves out https://.
        xml.text("Url", provider_name(&provider.issuer));
        texts(xml, "ClientIDList", &provider.clients);
        texts(xml, "ThumbprintList", &provider.thumbprints);
        xml.text("CreateDate", &document_date(provider.created));
        tags(xml, &provider);
    })
}

pub fn list(_: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let all = edit.view.identity_providers(edit.account)?;
    document(|xml| {
        write::members(xml, "OpenIDConnectProviderList", &all, |xml, one| {
            xml.text("Arn", &provider_arn(edit.account, provider_name(&one.issuer)));
        });
    })
}

pub fn delete(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    edit.delete_provider(form.need(ARN)?)?;
    nothing()
}

pub fn add_client(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let client = form.need("ClientID")?;
    edit.change_provider(form.need(ARN)?, |provider| {
        if provider.clients.iter().all(|known| known != client) {
            provider.clients.push(client.to_owned());
        }
    })?;
    nothing()
}

pub fn remove_client(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let client = form.need("ClientID")?;
    edit.change_provider(form.need(ARN)?, |provider| provider.clients.retain(|known| known != client))?;
    nothing()
}

pub fn update_thumbprints(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let thumbprints = form.list("ThumbprintList");
    edit.change_provider(form.need(ARN)?, |provider| provider.thumbprints = thumbprints)?;
    nothing()
}

pub fn tag(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    edit.change_provider(form.need(ARN)?, |provider| merge_tags(&mut provider.tags, form.tags()))?;
    edit.override_unsent(requests::tags_set(&scope(form, edit)?, &form.tags()))?;
    nothing()
}

pub fn untag(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let keys = form.tag_keys();
    edit.change_provider(form.need(ARN)?, |provider| remove_tags(&mut provider.tags, &keys))?;
    edit.override_unsent(requests::tags_removed(&scope(form, edit)?, &keys))?;
    nothing()
}

/// The scope of the provider's restrictions.
fn scope(form: &Form, edit: &Edit<'_>) -> Result<String, OpError> {
    Ok(format!("provider {}", provider_name(&edit.provider(form.need(ARN)?)?.issuer)))
}

pub fn list_tags(form: &Form, edit: &mut Edit<'_>, _: &CellKey) -> Outcome {
    let provider = edit.provider(form.need(ARN)?)?;
    document(|xml| {
        tags(xml, &provider);
        write::page_end(xml, None);
    })
}

fn tags(xml: &mut Xml, of: &IdentityProvider) {
    write::tags(xml, &of.tags);
}

fn texts(xml: &mut Xml, name: &str, all: &[String]) {
    xml.group(name, |xml| all.iter().for_each(|one| xml.text("member", one)));
}
