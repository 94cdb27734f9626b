//! The website configuration of a bucket.

use super::shared::{bucket_settings, change_bucket, no_content};
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    xml::{Element, Xml, malformed},
};
use bulkhead_cell_index::{
    command::BucketChange,
    website::{NewKey, Pages, Protocol, Redirect, RoutingRule, Website},
};
use bulkhead_cell_limits::ROUTING_RULES_MAX;
use bulkhead_s3::Call;
use http::HeaderValue;

/// GetBucketWebsite.
pub async fn get(cx: &mut Context) -> Result<Answer, Error> {
    let website = bucket_settings(cx, Call::GetBucketWebsite).await?.website;
    let website = website.ok_or(Code::NoSuchWebsiteConfiguration)?;
    Ok(Answer::document(write(&website)))
}

/// PutBucketWebsite: replaces the configuration.
pub async fn put(cx: &mut Context) -> Result<Answer, Error> {
    let website = read(&cx.document)?;
    change_bucket(cx, Call::PutBucketWebsite, BucketChange::Website(Some(website))).await
}

/// DeleteBucketWebsite.
pub async fn delete(cx: &mut Context) -> Result<Answer, Error> {
    no_content(change_bucket(cx, Call::DeleteBucketWebsite, BucketChange::Website(None)).await)
}

/// Reads `<WebsiteConfiguration>`.
pub fn read(document: &[u8]) -> Result<Website, Error> {
    if document.is_empty() {
        return Err(Code::MissingRequestBodyError.into());
    }
    let configuration = Element::parse(document, "WebsiteConfiguration")?;
    configuration.has_only(&["IndexDocument", "ErrorDocument", "RedirectAllRequestsTo", "RoutingRules"])?;
    if let Some(elsewhere) = one(&configuration, "RedirectAllRequestsTo")? {
        if configuration.children.len() > 1 {
            return Err(invalid("RedirectAllRequestsTo cannot be provided in conjunction with other Routing Rules."));
        }
        elsewhere.has_only(&["HostName", "Protocol"])?;
        let host = host(elsewhere)?.ok_or_else(|| malformed("RedirectAllRequestsTo needs a HostName"))?;
        return Ok(Website::Elsewhere { host, protocol: protocol(elsewhere)? });
    }
    let index = one(&configuration, "IndexDocument")?.map(|index| index.get("Suffix")).transpose()?.flatten();
    let index = index.map(str::trim).filter(|index| !index.is_empty());
    let index = index.ok_or_else(|| {
        Error::new(
            Code::InvalidArgument,
            "A value for IndexDocument Suffix must be provided if RedirectAllRequestsTo is empty",
        )
    })?;
    if index.contains('/') {
        return Err(Error::new(Code::InvalidArgument, "The IndexDocument Suffix is not well formed"));
    }
    let error = match one(&configuration, "ErrorDocument")? {
        None => None,
        Some(error) => Some(text(error, "Key")?.ok_or_else(|| malformed("ErrorDocument needs a Key"))?),
    };
    let rules = one(&configuration, "RoutingRules")?.map(rules).transpose()?.unwrap_or_default();
    Ok(Website::Pages(Pages { index: index.to_owned(), error, rules }))
}

fn rules(rules: &Element) -> Result<Vec<RoutingRule>, Error> {
    rules.has_only(&["RoutingRule"])?;
    if rules.children.len() > ROUTING_RULES_MAX {
        return Err(invalid(&format!("There can be at most {ROUTING_RULES_MAX} routing rules.")));
    }
    rules.children.iter().map(rule).collect()
}

fn rule(rule: &Element) -> Result<RoutingRule, Error> {
    rule.has_only(&["Condition", "Redirect"])?;
    let mut prefix = None;
    let mut status = None;
    if let Some(condition) = one(rule, "Condition")? {
        condition.has_only(&["KeyPrefixEquals", "HttpErrorCodeReturnedEquals"])?;
        prefix = text(condition, "KeyPrefixEquals")?;
        status = code(condition, "HttpErrorCodeReturnedEquals", 400..600)?;
        if prefix.is_none() && status.is_none() {
            return Err(invalid(
                "Condition cannot be empty. To redirect all requests without a condition, the condition element shouldn't be present.",
            ));
        }
    }
    let redirect = one(rule, "Redirect")?.ok_or_else(|| malformed("a RoutingRule needs a Redirect"))?;
    redirect.has_only(&["HostName", "HttpRedirectCode", "Protocol", "ReplaceKeyPrefixWith", "ReplaceKeyWith"])?;
    // Replacing a prefix by nothing is meant, an empty key is not.
    let key = match (text(redirect, "ReplaceKeyWith")?, redirect.get("ReplaceKeyPrefixWith")?) {
        (Some(_), Some(_)) => return Err(invalid("You can only define ReplaceKeyPrefix or ReplaceKey but not both.")),
        (Some(key), None) => Some(NewKey::Whole(key)),
        (None, prefix) => prefix.map(|prefix| NewKey::Prefix(prefix.to_owned())),
    };
    let redirect = Redirect {
        protocol: protocol(redirect)?,
        host: host(redirect)?,
        status: code(redirect, "HttpRedirectCode", 301..400)?,
        key,
    };
    if redirect == Redirect::default() {
        return Err(invalid("A Redirect needs at least one element."));
    }
    Ok(RoutingRule { prefix, status, redirect })
}

fn one<'e>(element: &'e Element, name: &str) -> Result<Option<&'e Element>, Error> {
    // Fails if there are two.
    element.get(name)?;
    Ok(element.all(name).next())
}

/// A text that is not empty.
fn text(element: &Element, name: &str) -> Result<Option<String>, Error> {
    Ok(element.get(name)?.filter(|text| !text.is_empty()).map(str::to_owned))
}

/// A host with or without port, for the `Location` header.
fn host(element: &Element) -> Result<Option<String>, Error> {
    let host = text(element, "HostName")?;
    let is_host = |host: &String| HeaderValue::try_from(host).is_ok() && !host.contains(['/', '?', '#', '@', ' ']);
    match host.as_ref().filter(|host| !is_host(host)) {
        Some(host) => Err(invalid(&format!("HostName {host:?} is not a host name."))),
        None => Ok(host),
    }
}

fn protocol(element: &Element) -> Result<Option<Protocol>, Error> {
    match element.get("Protocol")?.map(str::trim) {
        None | Some("") => Ok(None),
        Some("http") => Ok(Some(Protocol::Http)),
        Some("https") => Ok(Some(Protocol::Https)),
        Some(_) => Err(invalid(
            "Invalid protocol, protocol can be http or https. If not defined the protocol will be selected automatically.",
        )),
    }
}

fn code(element: &Element, name: &str, allowed: std::ops::Range<u16>) -> Result<Option<u16>, Error> {
    let Some(text) = element.get(name)? else { return Ok(None) };
    let code = text.trim().parse().ok().filter(|code| allowed.contains(code));
    let wrong = || invalid(&format!("{name} {text:?} must be a status from {} to {}.", allowed.start, allowed.end - 1));
    code.map(Some).ok_or_else(wrong)
}

fn invalid(message: &str) -> Error {
    Error::new(Code::InvalidRequest, message.to_owned())
}

/// Writes the document as the client stated it.
pub fn write(website: &Website) -> String {
    Xml::document("WebsiteConfiguration", |xml| match website {
        Website::Elsewhere { host, protocol } => xml.group("RedirectAllRequestsTo", |xml| {
            xml.text("HostName", host);
            xml.maybe("Protocol", protocol.map(Protocol::name));
        }),
        Website::Pages(Pages { index, error, rules }) => {
            xml.group("IndexDocument", |xml| xml.text("Suffix", index));
            if let Some(error) = error {
                xml.group("ErrorDocument", |xml| xml.text("Key", error));
            }
            if !rules.is_empty() {
                xml.group("RoutingRules", |xml| rules.iter().for_each(|rule| write_rule(xml, rule)));
            }
        }
    })
}

fn write_rule(xml: &mut Xml, RoutingRule { prefix, status, redirect }: &RoutingRule) {
    let number = |status: &Option<u16>| status.map(|status| status.to_string());
    xml.group("RoutingRule", |xml| {
        if prefix.is_some() || status.is_some() {
            xml.group("Condition", |xml| {
                xml.maybe("KeyPrefixEquals", prefix.as_deref());
                xml.maybe("HttpErrorCodeReturnedEquals", number(status).as_deref());
            });
        }
        xml.group("Redirect", |xml| {
            xml.maybe("Protocol", redirect.protocol.map(Protocol::name));
            xml.maybe("HostName", redirect.host.as_deref());
            match &redirect.key {
                None => {}
                Some(NewKey::Whole(key)) => xml.text("ReplaceKeyWith", key),
                Some(NewKey::Prefix(prefix)) => xml.text("ReplaceKeyPrefixWith", prefix),
            }
            xml.maybe("HttpRedirectCode", number(&redirect.status).as_deref());
        });
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(content: &str) -> String {
        format!("<WebsiteConfiguration>{content}</WebsiteConfiguration>")
    }

    const INDEX: &str = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>";

    #[test]
    fn a_configuration_comes_back_as_it_was_stated() {
        let rule = |condition: &str, redirect: &str| {
            format!(
                "<RoutingRules><RoutingRule>{condition}<Redirect>{redirect}</Redirect></RoutingRule></RoutingRules>"
            )
        };
        let condition = "<Condition><KeyPrefixEquals>a/</KeyPrefixEquals>\
                         <HttpErrorCodeReturnedEquals>404</HttpErrorCodeReturnedEquals></Condition>";
        for whole in [
            INDEX.to_owned(),
            format!("{INDEX}<ErrorDocument><Key>e/404.html</Key></ErrorDocument>"),
            format!(
                "{INDEX}{}",
                rule(
                    condition,
                    "<Protocol>https</Protocol><HostName>a.example</HostName><HttpRedirectCode>302</HttpRedirectCode>"
                )
            ),
            format!("{INDEX}{}", rule("", "<ReplaceKeyPrefixWith></ReplaceKeyPrefixWith>")),
            "<RedirectAllRequestsTo><HostName>a.example:8080</HostName></RedirectAllRequestsTo>".to_owned(),
        ] {
            let written = write(&read(document(&whole).as_bytes()).expect("valid"));
            assert!(written.contains(&whole), "{whole}\n{written}");
        }
    }

    #[test]
    fn what_cannot_be_served_is_refused() {
        let rule = |rule: &str| format!("{INDEX}<RoutingRules><RoutingRule>{rule}</RoutingRule></RoutingRules>");
        for (content, code) in [
            (String::new(), Code::InvalidArgument),
            ("<IndexDocument><Suffix>a/b</Suffix></IndexDocument>".into(), Code::InvalidArgument),
            (format!("{INDEX}<Other/>"), Code::MalformedXML),
            (
                format!("{INDEX}<RedirectAllRequestsTo><HostName>a</HostName></RedirectAllRequestsTo>"),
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
            assert_eq!(read(document(&content).as_bytes()).expect_err(&content).code, code, "{content}");
        }
    }
}
