//! Fuzz targets: uploads by form, and the policies of forms.

use super::{Form, header_of, parts};
use crate::signature::RequestSignature;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bulkhead_model::Timestamp;
use bytes::Bytes;
use futures::executor::block_on;
use http_body_util::{BodyExt as _, Full};

const NOW: Timestamp = Timestamp(1_750_000_000_000);

/// Takes the body of a form whose parts are separated by `--b`.
pub fn forms(input: &[u8]) {
    let body = Full::new(Bytes::copy_from_slice(input)).map_err(|never| match never {}).boxed();
    let Ok(parts) = block_on(parts::read(body, "b".into())) else { return };
    if let Ok(file) = block_on(parts.file.collect()) {
        assert!(file.to_bytes().len() < input.len());
    }
    parts.fields.iter().for_each(|(name, value)| drop(header_of(name, value)));
    let form = Form { fields: parts.fields };
    let _ = (form.check("photos", NOW), form.get("policy").map(|policy| RequestSignature::of_form(&form, policy)));
}

/// Takes a line for each field, an empty one, and the policy before its encoding. Whatever the policy allows, it must have named.
pub fn form_policies(input: &[u8]) {
    let Some((fields, policy)) = std::str::from_utf8(input).ok().and_then(|text| text.split_once("\n\n")) else {
        return;
    };
    let fields = fields.lines().filter_map(|line| line.split_once('='));
    let fields = fields.map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()));
    let mut form = Form { fields: fields.chain([("policy".to_owned(), BASE64.encode(policy))]).collect() };
    if form.get("policy") != Some(&BASE64.encode(policy)) || form.check("photos", NOW).is_err() {
        return;
    }
    let unnamed = "a field that no policy names, since nobody would think of it";
    form.fields.push((unnamed.to_owned(), String::new()));
    assert!(
        policy.contains(unnamed) || form.check("photos", NOW).is_err(),
        "a field is free that the policy does not name"
    );
}
