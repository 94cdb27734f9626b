//! The `endpoint_url` setting, for cell endpoints that clients reach through a name or a load balancer.

use http::Uri;
use serde::Deserialize;
use std::{fmt::Display, sync::Arc};

/// A URL that may contain the placeholders `{account}` and `{cell}`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct EndpointUrlTemplate(Arc<str>);

impl EndpointUrlTemplate {
    pub fn expand(&self, account: impl Display, cell: impl Display) -> String {
        self.0.replace("{account}", &account.to_string()).replace("{cell}", &cell.to_string())
    }
}

impl TryFrom<String> for EndpointUrlTemplate {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let template = Self(text.trim_end_matches('/').into());
        let example = template.expand("account", "cell");
        let host = example.strip_prefix("https://").or(example.strip_prefix("http://"));
        if example.parse::<Uri>().is_ok() && host.is_some_and(|host| !host.contains(['/', '?', '#', '@', '{', '}'])) {
            return Ok(template);
        }
        Err(format!("{text:?} must be an HTTP or HTTPS URL without a path, such as https://{{cell}}.example.org:9006"))
    }
}
