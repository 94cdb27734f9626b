//! [`Call`]: finds the S3 call of a request, and its row in the table.

use crate::{Address, Query, messaging::Service};
use http::Method;

/// What a call acts on, from its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum On {
    Account,
    Bucket,
    Object,
}

impl On {
    pub fn of(address: &Address) -> Self {
        match address {
            Address { bucket: None, .. } => Self::Account,
            Address { key: None, .. } => Self::Bucket,
            Address { .. } => Self::Object,
        }
    }
}

/// The class of a call, for limits, fair queueing and metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Class {
    Read,
    Write,
    List,
    Delete,
}

impl Class {
    /// Every class, in the order of [`Class::index`].
    pub const ALL: [Self; 4] = [Self::Read, Self::Write, Self::List, Self::Delete];

    /// The name in metrics and messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::List => "list",
            Self::Delete => "delete",
        }
    }

    /// Its place in [`Class::ALL`].
    pub fn index(self) -> usize {
        self as usize
    }

    /// Whether such a call changes anything.
    pub fn writes(self) -> bool {
        matches!(self, Self::Write | Self::Delete)
    }
}

/// The work of a call for the cell, besides the bytes of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// One record is looked up.
    Look,
    /// A page is listed. This parameter gives its length.
    Page(&'static str),
    /// The index is changed once.
    Commit,
    /// The body is stored, and then committed to the index.
    Store,
    /// An object is assembled from the parts that the document lists.
    Assemble,
    /// Each object that the document lists is deleted.
    DeleteEach,
}

/// The body of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Body {
    Nothing,
    /// An XML document, read whole before the call begins.
    Document,
    /// An object's bytes.
    Bytes,
}

/// A row of the table.
struct Row {
    name: &'static str,
    method: Method,
    on: On,
    class: Class,
    work: Work,
    body: Body,
    selectors: &'static [&'static str],
    permission: &'static str,
    is_built: bool,
}

macro_rules! rows {
    ($($name:ident: $method:ident $on:ident, $class:ident, $work:expr, $body:ident, [$($selector:literal),*], $permission:literal => $file:ident::$answer:ident;)+) => {
        /// A call of S3, by its name in S3's documentation.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Call { $($name),+ }

        impl Call {
            pub const ALL: &[Self] = &[$(Self::$name),+];
        }

        static ROWS: [Row; Call::ALL.len()] = {
            use Work::{Assemble, Commit, DeleteEach, Look, Page, Store};
            [$(Row {
                name: stringify!($name),
                method: Method::$method,
                on: On::$on,
                class: Class::$class,
                work: $work,
                body: Body::$body,
                selectors: &[$($selector),*],
                permission: $permission,
                // Compared as bytes, which a `static` allows.
                is_built: !matches!(stringify!($file).as_bytes(), b"unbuilt"),
            }),+]
        };
    };
}

crate::calls!(rows);

/// Parameters that select calls missing from the table, of other services or newer versions of S3. Ignoring them would execute the wrong call.
const FOREIGN: &[&str] = &["append"];

/// Why a request is not a call of S3.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnknownCall {
    /// No call has this method on this path.
    Method,
    /// These parameters select different calls.
    Conflict(Vec<String>),
    /// The call does not support this parameter, which selects a part or version in other calls.
    Misplaced(Call, String),
    /// The parameter selects a call that S3 does not have on this path.
    Unknown(String),
}

impl Call {
    /// Finds the call that a request makes.
    ///
    /// # Errors
    /// [`UnknownCall`], also when the query has parameters that select another call than the best match.
    pub fn find(
        method: &Method,
        on: On,
        query: &Query,
        has_header: impl Fn(&str) -> bool,
    ) -> Result<Self, UnknownCall> {
        let here = || Self::ALL.iter().copied().filter(|call| call.row().on == on && call.messaging().is_none());
        let fits = |call: &Self| call.is_selected(query, &has_header);
        let best =
            here().filter(|call| call.row().method == *method && fits(call)).max_by_key(|call| call.needed().count());
        let knows = |call: Self, name: &str| call.row().selectors.iter().any(|selector| is_named(selector, name));
        let is_other = |name: &str| selects(name) && !best.is_some_and(|call| knows(call, name));
        let others = query.iter().map(|(name, _)| name).filter(|name| is_other(name));
        let mut others: Vec<String> = others.map(str::to_owned).collect();
        let Some(first) = others.first().cloned() else { return best.ok_or(UnknownCall::Method) };
        match best {
            Some(call) if ["partNumber", "versionId"].contains(&first.as_str()) => {
                return Err(UnknownCall::Misplaced(call, first));
            }
            Some(call) if others.len() + call.needed().count() > 1 => {
                others.extend(call.needed().filter(|name| !name.starts_with("x-amz-")).map(str::to_owned));
                others.sort_unstable();
                others.dedup();
                return Err(UnknownCall::Conflict(others));
            }
            Some(_) | None => {}
        }
        let has_other_method = here().any(|call| call.needed().next().is_some() && fits(&call));
        Err(if has_other_method { UnknownCall::Method } else { UnknownCall::Unknown(first) })
    }

    /// The name in S3's documentation.
    pub fn name(self) -> &'static str {
        self.row().name
    }

    /// The kind of resource in the call's path, such as a bucket or an object.
    pub fn on(self) -> On {
        self.row().on
    }

    /// The parameters and headers that tell it from other calls with the same method and address.
    pub fn selectors(self) -> &'static [&'static str] {
        self.row().selectors
    }

    pub fn class(self) -> Class {
        self.row().class
    }

    pub fn work(self) -> Work {
        self.row().work
    }

    pub fn body(self) -> Body {
        self.row().body
    }

    /// The IAM action that allows it, such as `s3:GetObject`.
    pub fn permission(self) -> &'static str {
        self.row().permission
    }

    /// The IAM action that allows it on a version which the request names.
    pub fn permission_for_version(self) -> &'static str {
        match self.permission() {
            "s3:GetObject" => "s3:GetObjectVersion",
            "s3:GetObjectAcl" => "s3:GetObjectVersionAcl",
            "s3:GetObjectAttributes" => "s3:GetObjectVersionAttributes",
            "s3:GetObjectTagging" => "s3:GetObjectVersionTagging",
            "s3:PutObjectAcl" => "s3:PutObjectVersionAcl",
            "s3:PutObjectTagging" => "s3:PutObjectVersionTagging",
            "s3:DeleteObject" => "s3:DeleteObjectVersion",
            "s3:DeleteObjectTagging" => "s3:DeleteObjectVersionTagging",
            other => other,
        }
    }

    pub fn is_built(self) -> bool {
        self.row().is_built
    }

    /// Whether it is an action of IAM or STS. They have answers and errors of their own form.
    pub fn is_identity_query(self) -> bool {
        matches!(self, Self::IdentityQuery | Self::IdentityQueryInUrl)
    }

    /// The service, for the calls of SQS and SNS. [`crate::messaging::find`] selects those.
    pub fn messaging(self) -> Option<Service> {
        match self {
            Self::Sqs | Self::SqsReceive => Some(Service::Sqs),
            Self::Sns => Some(Service::Sns),
            _ => None,
        }
    }

    /// Whether the call waits for messages, so that its duration says nothing about the node.
    pub fn waits(self) -> bool {
        matches!(self, Self::SqsReceive | Self::ListenBucketNotification)
    }

    /// Whether the request is part of the archive protocol, in which a short body can stand for much work.
    pub fn is_of_archives(self, query: &Query) -> bool {
        self.selectors().iter().any(|name| name.starts_with("bulkhead-") && query.has(name.trim_end_matches('?')))
    }

    /// Whether requests that are signed for `service` can make it.
    pub fn is_of_service(self, service: &str) -> bool {
        match service {
            "iam" | "sts" => self.is_identity_query(),
            crate::kms::SERVICE => self == Self::KeyManagement,
            "s3" => !self.is_identity_query() && self != Self::KeyManagement && self.messaging().is_none(),
            _ => self.messaging().is_some_and(|own| own.name() == service),
        }
    }

    fn row(self) -> &'static Row {
        &ROWS[self as usize]
    }

    /// The selectors that a request must have to be this call.
    fn needed(self) -> impl Iterator<Item = &'static str> {
        self.row().selectors.iter().copied().filter(|selector| !selector.ends_with('?'))
    }

    fn is_selected(self, query: &Query, has_header: impl Fn(&str) -> bool) -> bool {
        self.needed().all(|selector| {
            let selector = selector.strip_prefix('&').unwrap_or(selector);
            match selector.split_once('=') {
                Some((name, value)) => query.get(name) == Some(value),
                None => query.has(selector) || (selector.starts_with("x-amz-") && has_header(selector)),
            }
        })
    }
}

/// Whether a selector of the table is this parameter.
fn is_named(selector: &str, parameter: &str) -> bool {
    let selector = selector.strip_prefix('&').or(selector.strip_suffix('?')).unwrap_or(selector);
    selector.split_once('=').map_or(selector, |(name, _)| name) == parameter
}

/// Whether a parameter selects a call, a part or a version. `x-id` only repeats the call's name, and `&id` selects nothing by itself.
pub fn selects(parameter: &str) -> bool {
    let in_table = || {
        let mut selectors = ROWS.iter().flat_map(|row| row.selectors);
        selectors.any(|selector| !selector.starts_with('&') && is_named(selector, parameter))
    };
    let is_header = parameter.get(..6).is_some_and(|front| front.eq_ignore_ascii_case("x-amz-"));
    parameter != "x-id" && !is_header && (FOREIGN.contains(&parameter) || in_table())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(method: &str, on: On, query: &str) -> Result<&'static str, UnknownCall> {
        let method = Method::from_bytes(method.as_bytes()).expect("a method");
        Call::find(&method, on, &Query::parse(query), |name| query.contains(&format!("{name}:"))).map(Call::name)
    }

    #[test]
    fn method_path_and_query_select_a_call() {
        for (method, on, query, call) in [
            ("GET", On::Account, "", "ListBuckets"),
            ("GET", On::Account, "x-id=ListBuckets", "ListBuckets"),
            ("GET", On::Account, "Action=GetCallerIdentity", "IdentityQueryInUrl"),
            ("POST", On::Account, "", "IdentityQuery"),
            ("POST", On::Account, "x-amz-target:", "KeyManagement"),
            ("GET", On::Bucket, "Action=GetCallerIdentity", "ListObjects"),
            ("PUT", On::Bucket, "X-Amz-Signature=1", "CreateBucket"),
            ("GET", On::Bucket, "prefix=a&foo&x-id=ListObjects", "ListObjects"),
            ("GET", On::Bucket, "list-type=2&start-after=b", "ListObjectsV2"),
            ("GET", On::Bucket, "inventory", "ListBucketInventoryConfigurations"),
            ("GET", On::Bucket, "inventory&id=1", "GetBucketInventoryConfiguration"),
            ("POST", On::Bucket, "delete", "DeleteObjects"),
            ("GET", On::Object, "versionId=null&partNumber=3", "GetObject"),
            ("GET", On::Object, "id=5&response-expires=0", "GetObject"),
            ("PUT", On::Object, "x-id=PutObject", "PutObject"),
            ("PUT", On::Object, "partNumber=1&uploadId=x", "UploadPart"),
            ("PUT", On::Object, "partNumber=1&uploadId=x&x-amz-copy-source:", "UploadPartCopy"),
            ("PUT", On::Object, "x-amz-copy-source:", "CopyObject"),
            ("PUT", On::Object, "renameObject", "RenameObject"),
            ("POST", On::Object, "select&select-type=2", "SelectObjectContent"),
            ("GET", On::Object, "annotation&annotation-prefix=a", "ListObjectAnnotations"),
            ("GET", On::Object, "annotation&annotationName=a&versionId=null", "GetObjectAnnotation"),
            ("PUT", On::Object, "annotation&annotationName=a", "PutObjectAnnotation"),
            ("DELETE", On::Object, "annotation&annotationName=a", "DeleteObjectAnnotation"),
            ("GET", On::Object, "part&partNumber=1&uploadId=x", "GetPart"),
            ("GET", On::Object, "uploadId=x", "ListParts"),
            ("GET", On::Bucket, "default-storage-class", "GetBucketDefaultStorageClass"),
        ] {
            assert_eq!(found(method, on, query), Ok(call), "{method} {on:?} {query}");
        }
    }

    #[test]
    fn a_query_that_means_another_call_is_refused() {
        for (method, on, query, expected) in [
            ("PATCH", On::Bucket, "", UnknownCall::Method),
            ("POST", On::Object, "", UnknownCall::Method),
            ("HEAD", On::Bucket, "policy", UnknownCall::Method),
            ("GET", On::Bucket, "delete", UnknownCall::Method),
            ("PUT", On::Object, "uploadId=x", UnknownCall::Method),
            ("GET", On::Bucket, "versioning&acl", UnknownCall::Conflict(vec!["acl".into(), "versioning".into()])),
            ("PUT", On::Object, "partNumber=1", UnknownCall::Misplaced(Call::PutObject, "partNumber".into())),
            ("PUT", On::Object, "versionId=null", UnknownCall::Misplaced(Call::PutObject, "versionId".into())),
            ("GET", On::Bucket, "versionId=null", UnknownCall::Misplaced(Call::ListObjects, "versionId".into())),
            ("GET", On::Bucket, "list-type=3", UnknownCall::Unknown("list-type".into())),
            ("PUT", On::Object, "append", UnknownCall::Unknown("append".into())),
            ("PUT", On::Bucket, "annotation", UnknownCall::Unknown("annotation".into())),
            ("GET", On::Bucket, "torrent", UnknownCall::Unknown("torrent".into())),
        ] {
            assert_eq!(found(method, on, query), Err(expected), "{method} {on:?} {query}");
        }
    }

    #[test]
    fn the_columns_of_a_row_fit_together() {
        for call in Call::ALL {
            let class = call.class();
            let name = call.name();
            let changes = matches!(call.work(), Work::Commit | Work::Store | Work::Assemble | Work::DeleteEach);
            assert_eq!(class.writes(), changes, "{name}");
            assert_eq!(class == Class::List, matches!(call.work(), Work::Page(_)), "{name}");
            assert_eq!(call.work() == Work::Store, call.body() == Body::Bytes, "{name}");
            assert!(call.permission().contains(':'), "{name}");
        }
        assert!(Class::ALL.iter().enumerate().all(|(at, class)| class.index() == at));
    }
}
