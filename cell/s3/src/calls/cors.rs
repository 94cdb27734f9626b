//! Reads, sets and deletes the CORS rules of a bucket.

use super::shared::{bucket_settings, change_bucket, with_no_content_status};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::{
    access::{CorsRule, CorsRules},
    command::BucketChange,
};
use bulkhead_cell_limits::{CORS_BYTES_MAX, CORS_RULES_MAX, RULE_ID_CHARACTERS_MAX};
use bulkhead_s3::Call;

/// GetBucketCors.
pub async fn get(cx: &mut RequestContext) -> Result<Reply, Error> {
    let rules = bucket_settings(cx, Call::GetBucketCors).await?.cors;
    if rules.is_empty() { Err(Code::NoSuchCORSConfiguration.into()) } else { Ok(Reply::xml(write(&rules))) }
}

/// PutBucketCors: replaces all rules.
pub async fn put(cx: &mut RequestContext) -> Result<Reply, Error> {
    let rules = read(&cx.buffered_body)?;
    change_bucket(cx, Call::PutBucketCors, BucketChange::Cors(rules)).await
}

/// DeleteBucketCors.
pub async fn delete(cx: &mut RequestContext) -> Result<Reply, Error> {
    with_no_content_status(change_bucket(cx, Call::DeleteBucketCors, BucketChange::Cors(CorsRules::new())).await)
}

const SUPPORTED_METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "HEAD"];

/// Reads `<CORSConfiguration>`.
pub fn read(document: &[u8]) -> Result<CorsRules, Error> {
    if document.is_empty() {
        return Err(Code::MissingRequestBodyError.into());
    }
    if document.len() > CORS_BYTES_MAX {
        return Err(Code::MaxMessageLengthExceeded.into());
    }

    let configuration = Element::parse(document, "CORSConfiguration")?;
    configuration.reject_unknown_children(&["CORSRule"])?;
    let rules = configuration.children_named("CORSRule").map(parse_rule).collect::<Result<CorsRules, _>>()?;
    if !(1..=CORS_RULES_MAX).contains(&rules.len()) {
        return Err(malformed_xml(&format!("there must be 1 to {CORS_RULES_MAX} rules")));
    }
    Ok(rules)
}

fn parse_rule(rule: &Element) -> Result<CorsRule, Error> {
    rule.reject_unknown_children(&[
        "ID",
        "AllowedOrigin",
        "AllowedMethod",
        "AllowedHeader",
        "ExposeHeader",
        "MaxAgeSeconds",
    ])?;
    let invalid = |message: String| Err(Error::new(Code::InvalidRequest, message));
    let child_texts =
        |name| rule.children_named(name).map(|element| element.text.trim().to_owned()).collect::<Vec<_>>();
    let parsed_rule = CorsRule {
        id: rule.child_text("ID")?.map(str::to_owned),
        allowed_origins: child_texts("AllowedOrigin"),
        allowed_methods: child_texts("AllowedMethod"),
        allowed_headers: child_texts("AllowedHeader"),
        exposed_headers: child_texts("ExposeHeader"),
        max_age_seconds: match rule.child_text("MaxAgeSeconds")? {
            None => None,
            Some(text) => Some(text.trim().parse().map_err(|_| malformed_xml("MaxAgeSeconds must be a number"))?),
        },
    };

    if parsed_rule.id.as_ref().is_some_and(|id| id.chars().count() > RULE_ID_CHARACTERS_MAX) {
        return invalid(format!("The ID of a CORS rule cannot be longer than {RULE_ID_CHARACTERS_MAX} characters."));
    }
    if parsed_rule.allowed_origins.is_empty() || parsed_rule.allowed_methods.is_empty() {
        return Err(malformed_xml("a CORSRule needs an AllowedOrigin and an AllowedMethod"));
    }
    if let Some(method) =
        parsed_rule.allowed_methods.iter().find(|method| !SUPPORTED_METHODS.contains(&method.as_str()))
    {
        return invalid(format!("Found unsupported HTTP method in CORS config. Unsupported method is {method}"));
    }

    for (name, texts) in
        [("AllowedOrigin", &parsed_rule.allowed_origins), ("AllowedHeader", &parsed_rule.allowed_headers)]
    {
        if let Some(text) = texts.iter().find(|text| text.matches('*').count() > 1) {
            return invalid(format!("{name} \"{text}\" can not have more than one wildcard."));
        }
    }

    if let Some(text) = parsed_rule.exposed_headers.iter().find(|text| text.contains('*')) {
        return invalid(format!(
            "ExposeHeader \"{text}\" contains wildcard. We currently do not support wildcard for ExposeHeader."
        ));
    }

    Ok(parsed_rule)
}

/// Formats the rules as XML, in the form in which the client sent them.
pub fn write(rules: &[CorsRule]) -> String {
    XmlWriter::document("CORSConfiguration", |xml| {
        for rule in rules {
            xml.parent_element("CORSRule", |xml| {
                xml.optional_text("ID", rule.id.as_deref());
                for (name, texts) in [
                    ("AllowedMethod", &rule.allowed_methods),
                    ("AllowedOrigin", &rule.allowed_origins),
                    ("AllowedHeader", &rule.allowed_headers),
                    ("ExposeHeader", &rule.exposed_headers),
                ] {
                    texts.iter().for_each(|text| xml.text(name, text));
                }

                if let Some(seconds) = rule.max_age_seconds {
                    xml.value("MaxAgeSeconds", seconds);
                }
            });
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_round_trip_and_invalid_rules_are_rejected() {
        let document = |rule: &str| format!("<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>");
        let full_rule = "<ID>a</ID><AllowedMethod>GET</AllowedMethod><AllowedMethod>PUT</AllowedMethod><AllowedOrigin>https://*.example</AllowedOrigin>\
                     <AllowedHeader>*</AllowedHeader><ExposeHeader>ETag</ExposeHeader><MaxAgeSeconds>60</MaxAgeSeconds>";
        let xml = write(&read(document(full_rule).as_bytes()).expect("valid"));
        assert!(xml.contains(full_rule), "{xml}");

        let origin = "<AllowedOrigin>*</AllowedOrigin>";
        for (rule, code) in [
            (origin.to_owned(), Code::MalformedXML),
            (format!("{origin}<AllowedMethod>PATCH</AllowedMethod>"), Code::InvalidRequest),
            (
                format!("{origin}<AllowedMethod>GET</AllowedMethod><AllowedHeader>*a*</AllowedHeader>"),
                Code::InvalidRequest,
            ),
            (format!("{origin}<AllowedMethod>GET</AllowedMethod><ExposeHeader>*</ExposeHeader>"), Code::InvalidRequest),
            (format!("{origin}<AllowedMethod>GET</AllowedMethod><Other/>"), Code::MalformedXML),
        ] {
            assert_eq!(read(document(&rule).as_bytes()).expect_err("refused").code, code, "{rule}");
        }

        assert_eq!(read(b"<CORSConfiguration/>").expect_err("empty").code, Code::MalformedXML);
    }
}
