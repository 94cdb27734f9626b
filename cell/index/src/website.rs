//! The website configuration of a bucket. Storing it requires data format 5.

use serde::{Deserialize, Serialize};

/// How the bucket's website responds to requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebsiteConfig {
    Pages(WebsitePages),
    /// Every request is redirected to another host.
    RedirectAll {
        host: String,
        protocol: Option<Protocol>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebsitePages {
    /// The name of the object that is served for a directory, such as `index.html`.
    pub index_document: String,
    /// The key of the page for errors.
    pub error_document: Option<String>,
    /// The first rule that matches a request redirects it.
    pub routing_rules: Vec<RoutingRule>,
}

/// Redirects requests that meet all its conditions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutingRule {
    /// Matches requests whose object key starts with this prefix.
    pub if_key_prefix: Option<String>,
    /// Matches requests that would get this HTTP status without the redirect.
    pub if_status: Option<u16>,
    pub redirect: Redirect,
}

/// The target of a rule's redirect. Fields that are not set are taken from the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    pub protocol: Option<Protocol>,
    pub host: Option<String>,
    /// The status of the response; 301 if not set.
    pub status: Option<u16>,
    pub key_replacement: Option<KeyReplacement>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyReplacement {
    /// Replaces the whole key.
    Whole(String),
    /// Replaces the prefix in the rule's condition.
    Prefix(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    Http,
    Https,
}

impl Protocol {
    pub fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }
}
