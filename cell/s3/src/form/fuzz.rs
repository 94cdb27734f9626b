//! Fuzz targets for HTML form uploads (PostObject) and their POST policies.

use super::{PostForm, field_to_header, parts};
use crate::signature::RequestSignature;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_model::Timestamp;
use bytes::Bytes;
use futures::executor::block_on;
use http_body_util::{BodyExt as _, Full};

const NOW: Timestamp = Timestamp(1_750_000_000_000);

/// Parses the input as the body of a multipart form with the boundary `b`.
pub fn forms(input: &[u8]) {
    let body = Full::new(Bytes::copy_from_slice(input)).map_err(|never| match never {}).boxed();
    let Ok(parts) = block_on(parts::read(body, "b".into())) else { return };
    if let Ok(file) = block_on(parts.file.collect()) {
        assert!(file.to_bytes().len() < input.len());
    }
    parts.fields.iter().for_each(|(name, value)| drop(field_to_header(name, value)));
    let form = PostForm { fields: parts.fields };
    let _ =
        (form.check_policy("photos", NOW), form.get("policy").map(|policy| RequestSignature::from_form(&form, policy)));
}

/// Checks that a policy allows only the fields that it lists. The input consists of one `name=value` line per field, an
/// empty line, and the policy before base64 encoding.
pub fn form_policies(input: &[u8]) {
    let Some((fields, policy)) = std::str::from_utf8(input).ok().and_then(|text| text.split_once("\n\n")) else {
        return;
    };
    let fields = fields.lines().filter_map(|line| line.split_once('='));
    let fields = fields.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()));
    let mut form = PostForm { fields: fields.chain([("policy".to_owned(), BASE64.encode(policy))]).collect() };
    if form.get("policy") != Some(&BASE64.encode(policy)) || form.check_policy("photos", NOW).is_err() {
        return;
    }

    let unlisted_field = "a field that no policy names, since nobody would think of it";
    form.fields.push((unlisted_field.to_owned(), String::new()));
    assert!(
        policy.contains(unlisted_field) || form.check_policy("photos", NOW).is_err(),
        "a field that the policy does not list was accepted"
    );
}
