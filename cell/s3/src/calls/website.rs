//! The website configuration of a bucket.

use super::shared::{bucket_settings, change_bucket, with_no_content_status};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{
    command::BucketChange,
    website::{KeyReplacement, Protocol, Redirect, RoutingRule, WebsiteConfig, WebsitePages},
};
use bulkhead_cell_limits::ROUTING_RULES_MAX;
use bulkhead_s3::Call;
use http::HeaderValue;

/// GetBucketWebsite.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    let website = bucket_settings(cx, Call::GetBucketWebsite).await?.website;
    let website = website.ok_or(Code::NoSuchWebsiteConfiguration)?;
    Ok(Reply::xml(write_configuration(&website)))
}

/// PutBucketWebsite: replaces the configuration.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let website = parse_configuration(&cx.buffered_body)?;
    change_bucket(cx, Call::PutBucketWebsite, BucketChange::Website(Some(website))).await
}

/// DeleteBucketWebsite.
pub async fn delete(cx: &mut RequestContext) -> Result<Reply, Error> {
    with_no_content_status(change_bucket(cx, Call::DeleteBucketWebsite, BucketChange::Website(None)).await)
}

/// Reads `<WebsiteConfiguration>`.
pub fn parse_configuration(document: &[u8]) -> Result<WebsiteConfig, Error> {
    if document.is_empty() {
        return Err(Code::MissingRequestBodyError.into());
    }

    let configuration = Element::parse(document, "WebsiteConfiguration")?;
    configuration.reject_unknown_children(&[
        "IndexDocument",
        "ErrorDocument",
        "RedirectAllRequestsTo",
        "RoutingRules",
    ])?;
    if let Some(redirect_all) = single_child(&configuration, "RedirectAllRequestsTo")? {
        if configuration.children.len() > 1 {
            return Err(invalid_request(
                "RedirectAllRequestsTo cannot be provided in conjunction with other Routing Rules.",
            ));
        }
        redirect_all.reject_unknown_children(&["HostName", "Protocol"])?;
        let host = parse_host(redirect_all)?.ok_or_else(|| malformed_xml("RedirectAllRequestsTo needs a HostName"))?;
        return Ok(WebsiteConfig::RedirectAll { host, protocol: parse_protocol(redirect_all)? });
    }

    let index_suffix = single_child(&configuration, "IndexDocument")?
        .map(|index_element| index_element.child_text("Suffix"))
        .transpose()?
        .flatten();

    let index_suffix = index_suffix.map(str::trim).filter(|index_suffix| !index_suffix.is_empty());
    let index_suffix = index_suffix.ok_or_else(|| {
        Error::new(
            Code::InvalidArgument,
            "A value for IndexDocument Suffix must be provided if RedirectAllRequestsTo is empty",
        )
    })?;

    if index_suffix.contains('/') {
        return Err(Error::new(Code::InvalidArgument, "The IndexDocument Suffix is not well formed"));
    }

    let error_document_key = match single_child(&configuration, "ErrorDocument")? {
        None => None,
        Some(error_document) => Some(
            non_empty_child_text(error_document, "Key")?.ok_or_else(|| malformed_xml("ErrorDocument needs a Key"))?,
        ),
    };

    let rules = single_child(&configuration, "RoutingRules")?.map(parse_rules).transpose()?.unwrap_or_default();
    Ok(WebsiteConfig::Pages(WebsitePages {
        index_document: index_suffix.to_owned(),
        error_document: error_document_key,
        routing_rules: rules,
    }))
}

fn parse_rules(rules: &Element) -> Result<Vec<RoutingRule>, Error> {
    rules.reject_unknown_children(&["RoutingRule"])?;
    if rules.children.len() > ROUTING_RULES_MAX {
        return Err(invalid_request(&format!("There can be at most {ROUTING_RULES_MAX} routing rules.")));
    }
    rules.children.iter().map(parse_rule).collect()
}

fn parse_rule(rule: &Element) -> Result<RoutingRule, Error> {
    rule.reject_unknown_children(&["Condition", "Redirect"])?;
    let mut prefix = None;
    let mut status = None;
    if let Some(condition) = single_child(rule, "Condition")? {
        condition.reject_unknown_children(&["KeyPrefixEquals", "HttpErrorCodeReturnedEquals"])?;
        prefix = non_empty_child_text(condition, "KeyPrefixEquals")?;
        status = parse_status_code(condition, "HttpErrorCodeReturnedEquals", 400..600)?;
        if prefix.is_none() && status.is_none() {
            return Err(invalid_request(
                "Condition cannot be empty. To redirect all requests without a condition, the condition element \
                 shouldn't be present.",
            ));
        }
    }

    let redirect = single_child(rule, "Redirect")?.ok_or_else(|| malformed_xml("a RoutingRule needs a Redirect"))?;
    redirect.reject_unknown_children(&[
        "HostName",
        "HttpRedirectCode",
        "Protocol",
        "ReplaceKeyPrefixWith",
        "ReplaceKeyWith",
    ])?;
    // An empty `ReplaceKeyPrefixWith` removes the matched prefix, so it is kept. An empty `ReplaceKeyWith` is treated
    // as absent.
    let key_replacement =
        match (non_empty_child_text(redirect, "ReplaceKeyWith")?, redirect.child_text("ReplaceKeyPrefixWith")?) {
            (Some(_), Some(_)) => {
                return Err(invalid_request("You can only define ReplaceKeyPrefix or ReplaceKey but not both."));
            }
            (Some(key), None) => Some(KeyReplacement::Whole(key)),
            (None, prefix) => prefix.map(|prefix| KeyReplacement::Prefix(prefix.to_owned())),
        };

    let redirect = Redirect {
        protocol: parse_protocol(redirect)?,
        host: parse_host(redirect)?,
        status: parse_status_code(redirect, "HttpRedirectCode", 301..400)?,
        key_replacement,
    };

    if redirect == Redirect::default() {
        return Err(invalid_request("A Redirect needs at least one element."));
    }
    Ok(RoutingRule { if_key_prefix: prefix, if_status: status, redirect })
}

fn single_child<'e>(element: &'e Element, name: &str) -> Result<Option<&'e Element>, Error> {
    // Fails if the child occurs more than once.
    element.child_text(name)?;
    Ok(element.children_named(name).next())
}

/// Returns the text of a child element, or `None` if the child is absent or empty.
fn non_empty_child_text(element: &Element, name: &str) -> Result<Option<String>, Error> {
    Ok(element.child_text(name)?.filter(|text| !text.is_empty()).map(str::to_owned))
}

/// Parses `HostName`: a host with an optional port, for use in the `Location` header.
fn parse_host(element: &Element) -> Result<Option<String>, Error> {
    let host = non_empty_child_text(element, "HostName")?;
    let is_host =
        |host: &String| HeaderValue::from_bytes(host.as_bytes()).is_ok() && !host.contains(['/', '?', '#', '@', ' ']);
    match host.as_ref().filter(|host| !is_host(host)) {
        Some(host) => Err(invalid_request(&format!("HostName {host:?} is not a host name."))),
        None => Ok(host),
    }
}

fn parse_protocol(element: &Element) -> Result<Option<Protocol>, Error> {
    match element.child_text("Protocol")?.map(str::trim) {
        None | Some("") => Ok(None),
        Some("http") => Ok(Some(Protocol::Http)),
        Some("https") => Ok(Some(Protocol::Https)),
        Some(_) => Err(invalid_request(
            "Invalid protocol, protocol can be http or https. If not defined the protocol will be selected \
             automatically.",
        )),
    }
}

fn parse_status_code(element: &Element, name: &str, allowed: std::ops::Range<u16>) -> Result<Option<u16>, Error> {
    let Some(text) = element.child_text(name)? else { return Ok(None) };
    let code = text.trim().parse().ok().filter(|code| allowed.contains(code));
    let invalid_status =
        || invalid_request(&format!("{name} {text:?} must be a status from {} to {}.", allowed.start, allowed.end - 1));
    code.map(Some).ok_or_else(invalid_status)
}

fn invalid_request(message: &str) -> Error {
    Error::new(Code::InvalidRequest, message.to_owned())
}

/// Writes the configuration in the form in which the client sent it.
pub fn write_configuration(website: &WebsiteConfig) -> String {
    XmlWriter::document("WebsiteConfiguration", |xml| match website {
        WebsiteConfig::RedirectAll { host, protocol } => xml.parent_element("RedirectAllRequestsTo", |xml| {
            xml.text("HostName", host);
            xml.optional_text("Protocol", protocol.map(Protocol::name));
        }),
        WebsiteConfig::Pages(WebsitePages { index_document, error_document, routing_rules: rules }) => {
            xml.parent_element("IndexDocument", |xml| xml.text("Suffix", index_document));
            if let Some(error_document_key) = error_document {
                xml.parent_element("ErrorDocument", |xml| xml.text("Key", error_document_key));
            }
            if !rules.is_empty() {
                xml.parent_element("RoutingRules", |xml| rules.iter().for_each(|rule| write_rule(xml, rule)));
            }
        }
    })
}

fn write_rule(xml: &mut XmlWriter, RoutingRule { if_key_prefix: prefix, if_status: status, redirect }: &RoutingRule) {
    let status_text = |status: &Option<u16>| status.map(|status| status.to_string());
    xml.parent_element("RoutingRule", |xml| {
        if prefix.is_some() || status.is_some() {
            xml.parent_element("Condition", |xml| {
                xml.optional_text("KeyPrefixEquals", prefix.as_deref());
                xml.optional_text("HttpErrorCodeReturnedEquals", status_text(status).as_deref());
            });
        }

        xml.parent_element("Redirect", |xml| {
            xml.optional_text("Protocol", redirect.protocol.map(Protocol::name));
            xml.optional_text("HostName", redirect.host.as_deref());
            match &redirect.key_replacement {
                None => {}
                Some(KeyReplacement::Whole(key)) => xml.text("ReplaceKeyWith", key),
                Some(KeyReplacement::Prefix(prefix)) => xml.text("ReplaceKeyPrefixWith", prefix),
            }
            xml.optional_text("HttpRedirectCode", status_text(&redirect.status).as_deref());
        });
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(content: &str) -> String {
        format!("<WebsiteConfiguration>{content}</WebsiteConfiguration>")
    }

    const INDEX_DOCUMENT_XML: &str = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>";

    #[test]
    fn configuration_round_trips() {
        let rule = |condition: &str, redirect: &str| {
            format!(
                "<RoutingRules><RoutingRule>{condition}<Redirect>{redirect}</Redirect></RoutingRule></RoutingRules>"
            )
        };

        let condition = "<Condition><KeyPrefixEquals>a/</KeyPrefixEquals>\
                         <HttpErrorCodeReturnedEquals>404</HttpErrorCodeReturnedEquals></Condition>";
        for content in [
            INDEX_DOCUMENT_XML.to_owned(),
            format!("{INDEX_DOCUMENT_XML}<ErrorDocument><Key>e/404.html</Key></ErrorDocument>"),
            format!(
                "{INDEX_DOCUMENT_XML}{}",
                rule(
                    condition,
                    "<Protocol>https</Protocol><HostName>a.example</HostName><HttpRedirectCode>302</HttpRedirectCode>"
                )
            ),
            format!("{INDEX_DOCUMENT_XML}{}", rule("", "<ReplaceKeyPrefixWith></ReplaceKeyPrefixWith>")),
            "<RedirectAllRequestsTo><HostName>a.example:8080</HostName></RedirectAllRequestsTo>".to_owned(),
        ] {
            let xml = write_configuration(&parse_configuration(document(&content).as_bytes()).expect("valid"));
            assert!(xml.contains(&content), "{content}\n{xml}");
        }
    }

    #[test]
    fn invalid_configuration_is_rejected() {
        let rule =
            |rule: &str| format!("{INDEX_DOCUMENT_XML}<RoutingRules><RoutingRule>{rule}</RoutingRule></RoutingRules>");
        for (content, code) in [
            (String::new(), Code::InvalidArgument),
            ("<IndexDocument><Suffix>a/b</Suffix></IndexDocument>".into(), Code::InvalidArgument),
            (format!("{INDEX_DOCUMENT_XML}<Other/>"), Code::MalformedXML),
            (
                format!("{INDEX_DOCUMENT_XML}<RedirectAllRequestsTo><HostName>a</HostName></RedirectAllRequestsTo>"),
                Code::InvalidRequest,
            ),
            ("<RedirectAllRequestsTo><HostName>a/b</HostName></RedirectAllRequestsTo>".into(), Code::InvalidRequest),
            (rule("<Redirect/>"), Code::InvalidRequest),
            (rule("<Condition/><Redirect><HostName>a</HostName></Redirect>"), Code::InvalidRequest),
            (rule("<Redirect><HttpRedirectCode>200</HttpRedirectCode></Redirect>"), Code::InvalidRequest),
            (rule("<Redirect><Protocol>ftp</Protocol></Redirect>"), Code::InvalidRequest),
            (
                rule(
                    "<Redirect><ReplaceKeyWith>a</ReplaceKeyWith><ReplaceKeyPrefixWith>b</ReplaceKeyPrefixWith></Redirect>",
                ),
                Code::InvalidRequest,
            ),
        ] {
            assert_eq!(parse_configuration(document(&content).as_bytes()).expect_err(&content).code, code, "{content}");
        }
    }
}
