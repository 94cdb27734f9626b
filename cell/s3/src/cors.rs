//! Cross-origin requests (CORS): answers preflight requests by the bucket's rules, and adds the headers by which a browser shows an answer to the
//! page that asked for it. Errors have them too, or the page could not read why it was refused.

use super::{
    S3Api,
    answer::Answer,
    context::Context,
    error::{Code, Error},
    head::Head,
};
use bulkhead_cell_index::{
    access::{CorsRule, CorsRules},
    view::IndexView,
};
use bulkhead_cell_ops::OpError;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

const REQUESTED_METHOD: &str = "access-control-request-method";
const REQUESTED_HEADERS: &str = "access-control-request-headers";

impl S3Api {
    /// Answers a preflight request. It is never signed.
    ///
    /// # Errors
    /// `AccessForbidden` when no rule allows the request.
    pub(super) async fn preflight(&self, cx: &Context) -> Result<Answer, Error> {
        let head = &cx.head;
        if head.address.bucket.is_none() {
            return preflight(head, &[]);
        }
        // The local index may not yet have a change that the bucket's owner has seen acknowledged.
        let view = self.cell.index.read(cx.deadline).await.map_err(OpError::from)?;
        preflight(head, &rules(&view, head)?)
    }

    /// The headers for the answer to a page of another origin; none if no rule matches.
    pub(super) fn cors_headers(&self, head: &Head) -> HeaderMap {
        let Some(origin) = text(head, header::ORIGIN.as_str()) else { return HeaderMap::new() };
        let rules = rules(&self.cell.index.local(), head).unwrap_or_else(|error| {
            tracing::warn!(%error, "CORS rules cannot be read");
            CorsRules::new()
        });
        let rule = rules.iter().find(|rule| matches(rule, origin, head.method.as_str()));
        rule.map(|rule| answer_headers(rule, origin)).unwrap_or_default()
    }
}

/// The rules of the request's bucket.
fn rules(view: &IndexView, head: &Head) -> Result<CorsRules, OpError> {
    let bucket = head.address.bucket.as_deref().map(|name| view.bucket(name)).transpose()?.flatten();
    Ok(bucket.map(|bucket| view.cors(bucket.id)).transpose()?.unwrap_or_default())
}

fn preflight(head: &Head, rules: &[CorsRule]) -> Result<Answer, Error> {
    let Some(origin) = text(head, header::ORIGIN.as_str()) else { return Err(Code::BadRequest.into()) };
    if rules.is_empty() {
        return Err(Code::AccessForbidden.into());
    }
    let Some(method) = text(head, REQUESTED_METHOD) else {
        return Err(Error::new(Code::BadRequest, "Invalid Access-Control-Request-Method: null"));
    };
    let names = text(head, REQUESTED_HEADERS).unwrap_or_default().split(',');
    let names = names.map(|name| name.trim().to_ascii_lowercase()).filter(|name| !name.is_empty());
    let wanted: Vec<String> = names.collect();
    let rule = rules.iter().find(|rule| {
        let allows = |name: &String| rule.headers.iter().any(|allowed| fits(&allowed.to_ascii_lowercase(), name));
        matches(rule, origin, method) && wanted.iter().all(allows)
    });
    let rule = rule.ok_or_else(|| {
        let message = "CORSResponse: This CORS request is not allowed. This is usually because the evaluation of Origin, request method / \
                       Access-Control-Request-Method or Access-Control-Request-Headers are not whitelisted by the resource's CORS spec.";
        Error::new(Code::AccessForbidden, message)
    })?;
    let mut answer = Answer::empty(StatusCode::OK);
    answer.headers = answer_headers(rule, origin);
    Ok(if wanted.is_empty() { answer } else { answer.with(header::ACCESS_CONTROL_ALLOW_HEADERS, wanted.join(", ")) })
}

fn text<'h>(head: &'h Head, name: &str) -> Option<&'h str> {
    head.headers.get(name).and_then(|value| value.to_str().ok())
}

/// Whether `text` is what `pattern` allows, in which one `*` stands for any text.
fn fits(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((front, back)) => {
            text.len() >= front.len() + back.len() && text.starts_with(front) && text.ends_with(back)
        }
    }
}

fn matches(rule: &CorsRule, origin: &str, method: &str) -> bool {
    rule.origins.iter().any(|allowed| fits(allowed, origin)) && rule.methods.iter().any(|allowed| allowed == method)
}

/// A rule for any origin says so and allows no credentials.
fn answer_headers(rule: &CorsRule, origin: &str) -> HeaderMap {
    let is_open = rule.origins.iter().any(|allowed| allowed == "*");
    let mut headers = HeaderMap::new();
    let mut put = |name: HeaderName, value: String| {
        if let Ok(value) = HeaderValue::try_from(value) {
            headers.insert(name, value);
        }
    };
    put(header::ACCESS_CONTROL_ALLOW_ORIGIN, if is_open { "*" } else { origin }.to_owned());
    put(header::ACCESS_CONTROL_ALLOW_METHODS, rule.methods.join(", "));
    if !is_open {
        put(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true".to_owned());
    }
    if !rule.exposed.is_empty() {
        put(header::ACCESS_CONTROL_EXPOSE_HEADERS, rule.exposed.join(", "));
    }
    if let Some(seconds) = rule.max_age {
        put(header::ACCESS_CONTROL_MAX_AGE, seconds.to_string());
    }
    put(header::VARY, format!("Origin, {REQUESTED_HEADERS}, {REQUESTED_METHOD}"));
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(origin: &str) -> CorsRule {
        CorsRule { origins: vec![origin.into()], methods: vec!["GET".into()], ..CorsRule::default() }
    }

    #[test]
    fn an_origin_matches_with_one_wildcard() {
        for (allowed, origin, expected) in [
            ("https://a.example", "https://a.example", true),
            ("https://a.example", "https://a.example.org", false),
            ("https://*.example", "https://a.example", true),
            ("https://*.example", "https://.example", true),
            ("https://*.example", "http://a.example", false),
            ("*", "null", true),
            ("ab*ba", "aba", false),
        ] {
            assert_eq!(matches(&rule(allowed), origin, "GET"), expected, "{allowed} {origin}");
            assert!(!matches(&rule(allowed), origin, "PUT"));
        }
    }

    #[test]
    fn only_a_named_origin_gets_credentials() {
        let named = answer_headers(&rule("https://*.example"), "https://a.example");
        let open = answer_headers(&rule("*"), "x");
        assert_eq!(named[header::ACCESS_CONTROL_ALLOW_ORIGIN], "https://a.example");
        assert_eq!(named[header::ACCESS_CONTROL_ALLOW_CREDENTIALS], "true");
        assert_eq!(open[header::ACCESS_CONTROL_ALLOW_ORIGIN], "*");
        assert!(!open.contains_key(header::ACCESS_CONTROL_ALLOW_CREDENTIALS));
    }
}
