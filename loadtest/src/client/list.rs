//! Sends ListObjectsV2 requests and parses their responses.

use super::{
    outcome::{Outcome, ResponseError, try_outcome},
    raw::RawRequest,
    session::Session,
};
use crate::limits::RESPONSE_BYTES_MAX;
use anyhow::Context;
use http::Method;
use percent_encoding::percent_decode_str;
use quick_xml::{Reader, escape::resolve_predefined_entity, events::Event};
use std::mem;

/// The parameters of a listing.
#[derive(Debug, Clone, Default)]
pub struct ListQuery<'a> {
    pub bucket: &'a str,
    pub prefix: &'a str,
    pub delimiter: Option<&'a str>,
    /// Keys per page, at most 1,000; the server's default when `None`.
    pub max_keys: Option<u32>,
}

/// One object of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedObject {
    pub key: String,
    pub size: u64,
    pub etag: String,
}

/// One page of a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListPage {
    pub objects: Vec<ListedObject>,
    pub prefixes: Vec<String>,
    /// Token of the next page; `None` on the last one.
    pub next_continuation_token: Option<String>,
}

/// All pages of a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FullListing {
    pub objects: Vec<ListedObject>,
    pub prefixes: Vec<String>,
    pub pages: u64,
}

impl Session {
    /// Fetches one page: the first, or the one after the page that returned `continuation_token`.
    pub async fn list_page(&mut self, query: &ListQuery<'_>, continuation_token: Option<&str>) -> Outcome<ListPage> {
        let mut request = RawRequest::new(Method::GET, query.bucket, "");
        if let Some(continuation_token) = continuation_token {
            request = request.with_query("continuation-token", continuation_token);
        }
        if let Some(delimiter) = query.delimiter {
            request = request.with_query("delimiter", delimiter);
        }

        request = request.with_query("encoding-type", "url").with_query("list-type", "2");
        if let Some(max_keys) = query.max_keys {
            request = request.with_query("max-keys", max_keys.to_string());
        }

        request = request.with_query("prefix", query.prefix);
        let body = try_outcome!(self.send_and_read_body(request, RESPONSE_BYTES_MAX).await);
        parse_list_response(&body)
    }

    /// Fetches all pages.
    pub async fn list_all(&mut self, query: &ListQuery<'_>) -> Outcome<FullListing> {
        let mut listing = FullListing::default();
        let mut continuation_token = None;
        loop {
            let page = try_outcome!(self.list_page(query, continuation_token.as_deref()).await);
            listing.objects.extend(page.objects);
            listing.prefixes.extend(page.prefixes);
            listing.pages += 1;
            continuation_token = page.next_continuation_token;

            if continuation_token.is_none() {
                return Outcome::Ok(listing);
            }
        }
    }
}

fn parse_list_response(body: &[u8]) -> Outcome<ListPage> {
    match parse_page(body) {
        Ok(page) => Outcome::Ok(page),
        Err(error) => Outcome::Unknown(ResponseError::Malformed(format!("a listing that cannot be read: {error}"))),
    }
}

/// Parses the XML with a streaming reader, for speed. A page has up to a thousand objects, and the time spent parsing
/// it counts as latency of the service.
fn parse_page(body: &[u8]) -> anyhow::Result<ListPage> {
    let mut reader = Reader::from_str(std::str::from_utf8(body)?);
    let mut page = ListPage::default();
    let mut is_truncated = None;
    let mut text = String::new();
    let mut key = None;
    let mut size = None;
    let mut etag = None;
    let mut prefix = None;

    loop {
        match reader.read_event()? {
            Event::Start(_) => text.clear(),
            Event::Text(part) => text.push_str(&part),
            Event::GeneralRef(entity) => match entity.resolve_char_ref()? {
                Some(character) => text.push(character),
                None => text.push_str(resolve_predefined_entity(&entity).context("an unknown entity")?),
            },
            Event::End(element) => match element.name().as_ref() {
                "Key" => key = Some(url_decode(&text)),
                "Size" => size = Some(text.parse()?),
                "ETag" => etag = Some(mem::take(&mut text)),
                "Contents" => {
                    let (Some(key), Some(size), Some(etag)) = (key.take(), size.take(), etag.take()) else {
                        anyhow::bail!("an object without key, size or ETag");
                    };
                    page.objects.push(ListedObject { key, size, etag });
                }
                "Prefix" => prefix = Some(url_decode(&text)),
                "CommonPrefixes" => page.prefixes.push(prefix.take().context("a common prefix without a prefix")?),
                "IsTruncated" => is_truncated = Some(text == "true"),
                "NextContinuationToken" => page.next_continuation_token = Some(mem::take(&mut text)),
                "ListBucketResult" => break,
                _ => {}
            },
            Event::Eof => anyhow::bail!("it ends too early"),
            _ => {}
        }
    }

    if is_truncated.context("it does not say whether it is truncated")? {
        anyhow::ensure!(page.next_continuation_token.is_some(), "it is truncated and has no continuation token");
    } else {
        page.next_continuation_token = None;
    }

    Ok(page)
}

/// Undoes `encoding-type=url`, which also writes a space as `+`.
fn url_decode(text: &str) -> String {
    if !text.contains(['%', '+']) {
        return text.to_owned();
    }
    percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_with_objects_and_prefixes_is_parsed() {
        let body =
            br#"<?xml version="1.0"?><ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Name>b</Name>
            <IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>
            <Contents><Key>a%2Fb+c</Key><Size>3</Size><ETag>&quot;e&quot;</ETag></Contents>
            <CommonPrefixes><Prefix>p%2F</Prefix></CommonPrefixes></ListBucketResult>"#;
        let page = parse_list_response(body).require_ok("parse").expect("well formed");
        assert_eq!(page.objects, [ListedObject { key: "a/b c".into(), size: 3, etag: "\"e\"".into() }]);
        assert_eq!((page.prefixes, page.next_continuation_token), (vec!["p/".to_owned()], Some("t".to_owned())));
    }

    #[test]
    fn truncated_page_without_token_is_malformed() {
        let body = b"<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>";
        assert!(matches!(parse_list_response(body), Outcome::Unknown(ResponseError::Malformed(_))));
    }

    #[test]
    fn page_cut_off_at_any_offset_is_malformed() {
        let body = "<ListBucketResult><IsTruncated>false</IsTruncated><Contents><Key>a</Key><Size>3</Size><ETag>e</ETag></Contents></ListBucketResult>";
        assert!(matches!(parse_list_response(body.as_bytes()), Outcome::Ok(page) if page.objects.len() == 1));
        for end in 0..body.len() {
            assert!(
                matches!(parse_list_response(&body.as_bytes()[..end]), Outcome::Unknown(ResponseError::Malformed(_))),
                "cut at {end}"
            );
        }
    }
}
