//! Serves buckets as websites: index documents, error documents and redirects.
//!
//! Requests are never signed. They count against the bucket's owner, who configured the website, and can read only
//! objects that are public.

use super::{
    S3Api,
    calls::website_page,
    context::RequestContext,
    error::{Code, Error},
    headers::WEBSITE_REDIRECT,
    reply::{Reply, ReplyContent},
};
use bulkhead_cell_index::{
    command::Rejection,
    record::Bucket,
    view::IndexView,
    website::{KeyReplacement, Protocol, Redirect, RoutingRule, WebsiteConfig, WebsitePages},
};
use bulkhead_cell_ops::OpError;
use bulkhead_model::headers;
use bulkhead_s3::{Call, Query};
use http::{Method, StatusCode, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The characters that are percent-encoded in the path of a URL.
const PATH_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');

impl S3Api {
    /// Handles a request for a website page.
    pub(super) async fn serve_website(&self, cx: &mut RequestContext) -> Result<Reply, Error> {
        let call = match cx.head.method {
            Method::GET => Call::GetObject,
            Method::HEAD => Call::HeadObject,
            _ => return Err(Code::MethodNotAllowed.into()),
        };

        let (bucket, website) = self.load_website(cx).await?;
        let path = cx.key();
        let head = cx.head_mut()?;

        // A website ignores the parameters of the S3 API.
        head.query = Query::default();
        cx.account = Some(bucket.owner);
        cx.identified_call = Some((call, self.node.env.clock.now()));
        self.apply_limits(cx, call)?;

        let pages = match website {
            WebsiteConfig::RedirectAll { host, protocol } => {
                let redirect_all = Redirect { host: Some(host), protocol, ..Redirect::default() };
                return Ok(redirect_reply(cx, &redirect_all, None, &path));
            }
            WebsiteConfig::Pages(pages) => pages,
        };

        if let Some(rule) = first_matching_rule(&pages, &path, None) {
            return Ok(redirect_reply(cx, &rule.redirect, rule.if_key_prefix.as_deref(), &path));
        }

        self.admit(cx, call).await?;
        self.record_in_flight(cx, call)?;
        let is_directory = path.is_empty() || path.ends_with('/');
        let key = if is_directory { format!("{path}{}", pages.index_document) } else { path.clone() };
        let reply = match website_page::serve_object(cx, key, website_page::PageChosenBy::Client).await {
            Ok(reply) => reply,
            Err(error) if is_missing_or_forbidden(&error) => return missing_page_reply(cx, &pages, &path, error).await,
            Err(error) => return Err(error),
        };

        match reply.headers.get(WEBSITE_REDIRECT).cloned() {
            Some(location) => Ok(Reply::empty(StatusCode::MOVED_PERMANENTLY).with_header(header::LOCATION, location)),
            None => Ok(reply),
        }
    }

    /// Returns the request's bucket and its website configuration.
    async fn load_website(&self, cx: &RequestContext) -> Result<(Bucket, WebsiteConfig), Error> {
        // Use a linearizable read, because the local index may not yet have a configuration change that was already
        // acknowledged to the owner.
        let view = self.node.index.linearizable_view(cx.deadline).await.map_err(OpError::from)?;
        find_website(&view, &cx.bucket())
    }
}

fn find_website(view: &IndexView, name: &str) -> Result<(Bucket, WebsiteConfig), Error> {
    let bucket = view.bucket(name).map_err(OpError::from)?.ok_or(OpError::from(Rejection::NoSuchBucket))?;
    if view.account_settings(bucket.owner).map_err(OpError::from)?.is_suspended {
        return Err(Code::AccessDenied.into());
    }
    let website = view.website(bucket.id).map_err(OpError::from)?;
    Ok((bucket, website.ok_or(Code::NoSuchWebsiteConfiguration)?))
}

/// Whether the error means that a page is missing or not public. Other errors do not show whether the page exists.
fn is_missing_or_forbidden(error: &Error) -> bool {
    matches!(error.code.status(), StatusCode::NOT_FOUND | StatusCode::FORBIDDEN)
}

/// Reads an index or error document. Returns `None` if it is missing or not public.
async fn find_page(cx: &RequestContext, key: String) -> Result<Option<Reply>, Error> {
    match website_page::serve_object(cx, key, website_page::PageChosenBy::WebsiteConfig).await {
        Ok(reply) => Ok(Some(reply)),
        Err(error) if is_missing_or_forbidden(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Builds the response for a page that is missing or not public: a redirect, the error document, or a default error
/// page.
async fn missing_page_reply(
    cx: &RequestContext,
    pages: &WebsitePages,
    path: &str,
    error: Error,
) -> Result<Reply, Error> {
    let status = error.code.status();
    if let Some(rule) = first_matching_rule(pages, path, Some(status)) {
        return Ok(redirect_reply(cx, &rule.redirect, rule.if_key_prefix.as_deref(), path));
    }

    let is_directory = path.is_empty() || path.ends_with('/');
    // The client may have omitted the trailing slash of a directory.
    if !is_directory && find_page(cx, format!("{path}/{}", pages.index_document)).await?.is_some() {
        let location = format!("/{}/", utf8_percent_encode(path, PATH_ENCODE_SET));
        return Ok(Reply::empty(StatusCode::FOUND).with_header(header::LOCATION, location));
    }

    if let Some(key) = &pages.error_document
        && let Some(reply) = find_page(cx, key.clone()).await?
    {
        return Ok(Reply { status, ..reply });
    }

    let title = format!("{} {}", status.as_u16(), status.canonical_reason().unwrap_or_default());
    let code = error.code.name();
    let message = quick_xml::escape::escape(&*error.message);
    let text = format!(
        "<!DOCTYPE html>\n<html><head><title>{title}</title></head><body><h1>{title}</h1><p>{code}: \
         {message}</p></body></html>\n"
    );

    let reply = Reply { content: ReplyContent::Buffered(text.into()), ..Reply::empty(status) };
    Ok(reply.with_header(header::CONTENT_TYPE, "text/html; charset=utf-8"))
}

/// Returns the first rule that matches the key and the error status. `status` is `None` before the object has been
/// read.
fn first_matching_rule<'p>(pages: &'p WebsitePages, key: &str, status: Option<StatusCode>) -> Option<&'p RoutingRule> {
    let status = status.map(|status| status.as_u16());
    pages.routing_rules.iter().find(|rule| {
        rule.if_status == status && rule.if_key_prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix.as_str()))
    })
}

/// Builds the redirect for `key`. `prefix` is the rule's key prefix, which the redirect may replace.
fn redirect_reply(cx: &RequestContext, redirect: &Redirect, prefix: Option<&str>, key: &str) -> Reply {
    let request_host = cx.head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let is_tls = cx.head.headers.contains_key(headers::TLS_VERSION);
    let protocol = redirect.protocol.unwrap_or(if is_tls { Protocol::Https } else { Protocol::Http });
    let location =
        location(protocol, redirect.host.as_deref().unwrap_or(request_host), &redirected_key(redirect, prefix, key));
    let status = redirect.status.and_then(|status| StatusCode::from_u16(status).ok());
    Reply::empty(status.unwrap_or(StatusCode::MOVED_PERMANENTLY)).with_header(header::LOCATION, location)
}

fn redirected_key(redirect: &Redirect, prefix: Option<&str>, key: &str) -> String {
    match &redirect.key_replacement {
        None => key.to_owned(),
        Some(KeyReplacement::Whole(key)) => key.clone(),
        Some(KeyReplacement::Prefix(new_prefix)) => {
            let rest = prefix.and_then(|prefix| key.strip_prefix(prefix)).unwrap_or(key);
            format!("{new_prefix}{rest}")
        }
    }
}

fn location(protocol: Protocol, host: &str, key: &str) -> String {
    format!("{}://{host}/{}", protocol.name(), utf8_percent_encode(key, PATH_ENCODE_SET))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(prefix: Option<&str>, status: Option<u16>, key_replacement: Option<KeyReplacement>) -> RoutingRule {
        RoutingRule {
            if_key_prefix: prefix.map(str::to_owned),
            if_status: status,
            redirect: Redirect { key_replacement, ..Redirect::default() },
        }
    }

    #[test]
    fn rule_redirects_only_if_all_conditions_match() {
        let replace_prefix = |text: &str| Some(KeyReplacement::Prefix(text.into()));
        let rules = vec![
            rule(Some("docs/"), None, replace_prefix("documents/")),
            rule(Some("old/"), Some(404), Some(KeyReplacement::Whole("gone.html".into()))),
            rule(None, Some(403), replace_prefix("login/")),
        ];

        let pages = WebsitePages { index_document: "index.html".into(), error_document: None, routing_rules: rules };
        for (key, status, expected) in [
            ("docs/a b", None, Some("documents/a b")),
            ("doc", None, None),
            ("old/a", None, None),
            ("old/a", Some(StatusCode::NOT_FOUND), Some("gone.html")),
            ("new/a", Some(StatusCode::NOT_FOUND), None),
            ("new/a", Some(StatusCode::FORBIDDEN), Some("login/new/a")),
        ] {
            let result = first_matching_rule(&pages, key, status)
                .map(|rule| redirected_key(&rule.redirect, rule.if_key_prefix.as_deref(), key));
            assert_eq!(result.as_deref(), expected, "{key} {status:?}");
        }

        assert_eq!(location(Protocol::Https, "a.example", "ä b/c"), "https://a.example/%C3%A4%20b/c");
    }

    #[test]
    fn only_404_and_403_count_as_missing_page() {
        for (code, expected) in [
            (Code::NoSuchKey, true),
            (Code::AccessDenied, true),
            (Code::ServiceUnavailable, false),
            (Code::SlowDown, false),
        ] {
            assert_eq!(is_missing_or_forbidden(&code.into()), expected, "{code:?}");
        }
    }
}
