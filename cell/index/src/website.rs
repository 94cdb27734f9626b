//! The website configuration of a bucket. It needs format 5.

use serde::{Deserialize, Serialize};

/// How requests to the bucket's website are answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Website {
    Pages(Pages),
    /// Every request is redirected to another host.
    Elsewhere {
        host: String,
        protocol: Option<Protocol>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pages {
    /// The name of the object that answers for a directory, such as `index.html`.
    pub index: String,
    /// The key of the page for errors.
    pub error: Option<String>,
    /// The first rule that matches a request redirects it.
    pub rules: Vec<RoutingRule>,
}

/// Redirects requests that meet all its conditions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutingRule {
    /// The beginning of the key.
    pub prefix: Option<String>,
    /// The status that the request would get otherwise.
    pub status: Option<u16>,
    pub redirect: Redirect,
}

/// Where a rule redirects to. What is not set stays as in the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redirect {
    pub protocol: Option<Protocol>,
    pub host: Option<String>,
    /// The status of the answer; 301 if not set.
    pub status: Option<u16>,
    pub key: Option<NewKey>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewKey {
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
