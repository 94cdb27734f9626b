//! Cross-origin requests (CORS). Responds to preflight requests according to the bucket's rules, and adds the headers
//! that let a browser expose a response to the requesting page. Error responses get these headers too, so that the page
//! can read why its request was rejected.

use super::{
    S3Api,
    context::RequestContext,
    error::{Code, Error},
    head::RequestHead,
    reply::Reply,
};
use bulkhead_cell_index::{
    access::{CorsRule, CorsRules},
    view::IndexView,
};
use bulkhead_cell_limits::{
    CORS_REQUESTED_HEADERS_MAX, STEPS_PER_CORS_COMPARISON, STEPS_PER_RULE_ITEM, STEPS_PER_UNIT,
};
use bulkhead_cell_ops::OpError;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};

const REQUESTED_METHOD: &str = "access-control-request-method";
const REQUESTED_HEADERS: &str = "access-control-request-headers";

impl S3Api {
    /// Responds to a preflight request. Such requests are never signed.
    ///
    /// # Errors
    /// Fails with `AccessForbidden` if no rule allows the request.
    pub(super) async fn preflight(&self, cx: &RequestContext) -> Result<Reply, Error> {
        let head = &cx.head;
        if head.address.bucket.is_none() {
            return preflight_reply(head, &[]);
        }
        // Use a linearizable read, because the local index may not yet have a rule change that has already been
        // acknowledged to the bucket's owner.
        let view = self.node.index.linearizable_view(cx.deadline).await.map_err(OpError::from)?;
        preflight_reply(head, &self.bucket_rules(&view, head)?)
    }

    /// Returns the CORS headers for the response to a cross-origin request. The result is empty if no rule matches.
    pub(super) fn cors_headers(&self, head: &RequestHead) -> HeaderMap {
        let Some(origin) = header_text(head, header::ORIGIN.as_str()) else { return HeaderMap::new() };
        let rules = self.bucket_rules(&self.node.index.local_view(), head).unwrap_or_else(|error| {
            tracing::warn!(%error, "CORS rules cannot be read");
            CorsRules::new()
        });
        let rule = rules.iter().find(|rule| rule_matches(rule, origin, head.method.as_str()));
        rule.map(|rule| response_headers(rule, origin)).unwrap_or_default()
    }

    /// Reads the rules of the request's bucket. Their owner is charged for them, because the request may be unsigned.
    fn bucket_rules(&self, view: &IndexView, head: &RequestHead) -> Result<CorsRules, OpError> {
        let bucket = head.address.bucket.as_deref().map(|name| view.bucket(name)).transpose()?.flatten();
        let Some(bucket) = bucket else { return Ok(CorsRules::new()) };
        let rules = view.cors(bucket.id)?;

        let steps_per_header = STEPS_PER_RULE_ITEM + requested_headers(head).count() as u64 * STEPS_PER_CORS_COMPARISON;
        let steps_of_rule = |rule: &CorsRule| {
            let item_count = rule.allowed_origins.len() + rule.allowed_methods.len() + rule.exposed_headers.len();
            item_count as u64 * STEPS_PER_RULE_ITEM + rule.allowed_headers.len() as u64 * steps_per_header
        };
        self.node.admission.charge(bucket.owner, rules.iter().map(steps_of_rule).sum::<u64>() / STEPS_PER_UNIT);
        Ok(rules)
    }
}

/// The headers that a preflight request asks for, up to one more than are allowed.
fn requested_headers(head: &RequestHead) -> impl Iterator<Item = &str> {
    let names = header_text(head, REQUESTED_HEADERS).unwrap_or_default().split(',').map(str::trim);
    names.filter(|name| !name.is_empty()).take(CORS_REQUESTED_HEADERS_MAX + 1)
}

fn preflight_reply(head: &RequestHead, rules: &[CorsRule]) -> Result<Reply, Error> {
    let Some(origin) = header_text(head, header::ORIGIN.as_str()) else { return Err(Code::BadRequest.into()) };
    if rules.is_empty() {
        return Err(Code::AccessForbidden.into());
    }

    let Some(method) = header_text(head, REQUESTED_METHOD) else {
        return Err(Error::new(Code::BadRequest, "Invalid Access-Control-Request-Method: null"));
    };
    let requested_headers: Vec<_> = requested_headers(head).map(str::to_ascii_lowercase).collect();
    if requested_headers.len() > CORS_REQUESTED_HEADERS_MAX {
        let message = format!("Access-Control-Request-Headers may list at most {CORS_REQUESTED_HEADERS_MAX} headers.");
        return Err(Error::new(Code::BadRequest, message));
    }

    let rule = rules.iter().filter(|rule| rule_matches(rule, origin, method)).find(|rule| {
        let patterns: Vec<_> = rule.allowed_headers.iter().map(|allowed| allowed.to_ascii_lowercase()).collect();
        let patterns: Vec<_> = patterns.iter().map(|pattern| pattern_matcher(pattern)).collect();
        requested_headers.iter().all(|name| patterns.iter().any(|matches| matches(name)))
    });

    let rule = rule.ok_or_else(|| {
        let message = "CORSResponse: This CORS request is not allowed. This is usually because the evaluation of \
            Origin, request method / Access-Control-Request-Method or Access-Control-Request-Headers are not \
            whitelisted by the resource's CORS spec.";
        Error::new(Code::AccessForbidden, message)
    })?;

    let mut reply = Reply::empty(StatusCode::OK);
    reply.headers = response_headers(rule, origin);
    Ok(if requested_headers.is_empty() {
        reply
    } else {
        reply.with_header(header::ACCESS_CONTROL_ALLOW_HEADERS, requested_headers.join(", "))
    })
}

fn header_text<'h>(head: &'h RequestHead, name: &str) -> Option<&'h str> {
    head.headers.get(name).and_then(|value| value.to_str().ok())
}

/// Returns a test of whether a text matches `pattern`, in which a single `*` matches any text.
fn pattern_matcher(pattern: &str) -> impl Fn(&str) -> bool {
    let parts = pattern.split_once('*');
    move |text| match parts {
        None => pattern == text,
        Some((prefix, suffix)) => {
            text.len() >= prefix.len() + suffix.len() && text.starts_with(prefix) && text.ends_with(suffix)
        }
    }
}

fn rule_matches(rule: &CorsRule, origin: &str, method: &str) -> bool {
    rule.allowed_origins.iter().any(|allowed| pattern_matcher(allowed)(origin))
        && rule.allowed_methods.iter().any(|allowed| allowed == method)
}

/// Returns the response headers for a matching rule. A rule that allows any origin returns `*` and does not allow
/// credentials.
fn response_headers(rule: &CorsRule, origin: &str) -> HeaderMap {
    let allows_any_origin = rule.allowed_origins.iter().any(|allowed| allowed == "*");
    let mut headers = HeaderMap::new();
    let mut insert_header = |name: HeaderName, value: String| {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            headers.insert(name, value);
        }
    };

    insert_header(header::ACCESS_CONTROL_ALLOW_ORIGIN, if allows_any_origin { "*" } else { origin }.to_owned());
    insert_header(header::ACCESS_CONTROL_ALLOW_METHODS, rule.allowed_methods.join(", "));
    if !allows_any_origin {
        insert_header(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, "true".to_owned());
    }
    if !rule.exposed_headers.is_empty() {
        insert_header(header::ACCESS_CONTROL_EXPOSE_HEADERS, rule.exposed_headers.join(", "));
    }
    if let Some(seconds) = rule.max_age_seconds {
        insert_header(header::ACCESS_CONTROL_MAX_AGE, seconds.to_string());
    }

    insert_header(header::VARY, format!("Origin, {REQUESTED_HEADERS}, {REQUESTED_METHOD}"));
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(origin: &str) -> CorsRule {
        CorsRule { allowed_origins: vec![origin.into()], allowed_methods: vec!["GET".into()], ..CorsRule::default() }
    }

    #[test]
    fn origin_pattern_supports_one_wildcard() {
        for (allowed, origin, expected) in [
            ("https://a.example", "https://a.example", true),
            ("https://a.example", "https://a.example.org", false),
            ("https://*.example", "https://a.example", true),
            ("https://*.example", "https://.example", true),
            ("https://*.example", "http://a.example", false),
            ("*", "null", true),
            ("ab*ba", "aba", false),
        ] {
            assert_eq!(rule_matches(&rule(allowed), origin, "GET"), expected, "{allowed} {origin}");
            assert!(!rule_matches(&rule(allowed), origin, "PUT"));
        }
    }

    #[test]
    fn preflight_may_ask_for_a_limited_number_of_headers() {
        let rules = [CorsRule { allowed_headers: vec!["X-*".into()], ..rule("*") }];
        let outcome = |names: &str| {
            let headers = [("origin", "o"), (REQUESTED_METHOD, "GET"), (REQUESTED_HEADERS, names)];
            preflight_reply(&crate::head::tests::test_head("OPTIONS", "/b", &headers), &rules)
                .err()
                .map(|error| error.code)
        };

        assert_eq!(outcome(&"x-A, ".repeat(CORS_REQUESTED_HEADERS_MAX)), None);
        assert_eq!(outcome(&"x-A, ".repeat(CORS_REQUESTED_HEADERS_MAX + 1)), Some(Code::BadRequest));
        assert_eq!(outcome("x-a, y"), Some(Code::AccessForbidden));
    }

    #[test]
    fn wildcard_only_origin_does_not_allow_credentials() {
        let specific_origin_headers = response_headers(&rule("https://*.example"), "https://a.example");
        let any_origin_headers = response_headers(&rule("*"), "x");
        assert_eq!(specific_origin_headers[header::ACCESS_CONTROL_ALLOW_ORIGIN], "https://a.example");
        assert_eq!(specific_origin_headers[header::ACCESS_CONTROL_ALLOW_CREDENTIALS], "true");
        assert_eq!(any_origin_headers[header::ACCESS_CONTROL_ALLOW_ORIGIN], "*");
        assert!(!any_origin_headers.contains_key(header::ACCESS_CONTROL_ALLOW_CREDENTIALS));
    }
}
