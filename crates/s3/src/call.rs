//! Determines which S3 API operation ([`Call`]) a request makes, and looks up its properties in the table of calls.
//!
//! Calls with the same method and path are distinguished by a subresource (a query parameter such as `acl`) or by a
//! header. The table calls both *selectors*. A selector that ends with `?` is optional. One that starts with `&` is a
//! required query parameter that is not a subresource.

use crate::{BucketAndKey, Query, messaging::MessagingService};
use http::Method;

/// The kind of resource that a call acts on, as determined by its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceKind {
    Account,
    Bucket,
    Object,
}

impl ResourceKind {
    pub fn from_bucket_and_key(address: &BucketAndKey) -> Self {
        match address {
            BucketAndKey { bucket: None, .. } => Self::Account,
            BucketAndKey { key: None, .. } => Self::Bucket,
            BucketAndKey { .. } => Self::Object,
        }
    }
}

/// The class of a call, for limits, fair queueing and metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CallClass {
    Read,
    Write,
    List,
    Delete,
}

impl CallClass {
    /// Every class, in the order of [`CallClass::index`].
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

    /// Returns the position of the class in [`CallClass::ALL`].
    pub fn index(self) -> usize {
        self as usize
    }

    /// Whether such a call changes anything.
    pub fn is_mutation(self) -> bool {
        matches!(self, Self::Write | Self::Delete)
    }
}

/// The work that a call causes in the cell, apart from transferring the bytes of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkKind {
    /// One record is looked up.
    Lookup,
    /// One page of a listing is read. The value is the name of the query parameter that sets the page size.
    ListPage(&'static str),
    /// The index is changed once.
    Commit,
    /// The body is stored, and then committed to the index.
    StoreBody,
    /// An object is assembled from the parts that the request body lists.
    AssembleParts,
    /// Each object that the request body lists is deleted.
    DeleteListedObjects,
}

/// What the body of a request contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyKind {
    Nothing,
    /// An XML document, which is read completely before the call starts.
    Document,
    /// An object's bytes.
    Bytes,
}

/// A row of the table of calls, which is defined in `table.rs`.
struct Row {
    name: &'static str,
    method: Method,
    resource_kind: ResourceKind,
    class: CallClass,
    work: WorkKind,
    body: BodyKind,
    selectors: &'static [&'static str],
    permission: &'static str,
    is_implemented: bool,
}

macro_rules! rows {
    ($($name:ident: $method:ident $resource_kind:ident, $class:ident, $work:expr, $body:ident, [$($selector:literal),*], $permission:literal => $file:ident::$handler:ident;)+) => {
        /// A call of S3, by its name in S3's documentation.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Call { $($name),+ }

        impl Call {
            pub const ALL: &[Self] = &[$(Self::$name),+];
        }

        static ROWS: [Row; Call::ALL.len()] = {
            use WorkKind::{AssembleParts, Commit, DeleteListedObjects, Lookup, ListPage, StoreBody};
            [$(Row {
                name: stringify!($name),
                method: Method::$method,
                resource_kind: ResourceKind::$resource_kind,
                class: CallClass::$class,
                work: $work,
                body: BodyKind::$body,
                selectors: &[$($selector),*],
                permission: $permission,
                // The names are compared as bytes, because strings cannot be compared in a `static` initializer.
                is_implemented: !matches!(stringify!($file).as_bytes(), b"not_implemented"),
            }),+]
        };
    };
}

crate::calls!(rows);

/// Subresources of calls that are not in the table, because those calls belong to other services or newer versions of
/// S3. A request with such a parameter must be rejected, because ignoring the parameter would execute a different call.
const UNSUPPORTED_SUBRESOURCES: &[&str] = &["append"];

/// The reason why a request matches no S3 call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnknownCall {
    /// No call has this method on this path.
    UnsupportedMethod,
    /// These parameters select different calls.
    ConflictingSubresources(Vec<String>),
    /// The call does not support this parameter (`partNumber` or `versionId`), although other calls do.
    InapplicableParameter(Call, String),
    /// No S3 call has this subresource on this path.
    UnknownSubresource(String),
}

impl Call {
    /// Finds the call that a request makes.
    ///
    /// # Errors
    /// Returns [`UnknownCall`] if no call matches, or if the query has parameters that select a call other than the
    /// best match.
    pub fn find(
        method: &Method,
        resource_kind: ResourceKind,
        query: &Query,
        has_header: impl Fn(&str) -> bool,
    ) -> Result<Self, UnknownCall> {
        let candidates = || {
            Self::ALL
                .iter()
                .copied()
                .filter(|call| call.row().resource_kind == resource_kind && call.messaging_service().is_none())
                .filter(|call| *call != Self::MinioAdmin)
        };

        let is_match = |call: &Self| call.has_required_selectors(query, &has_header);
        let best_match = candidates()
            .filter(|call| call.row().method == *method && is_match(call))
            .max_by_key(|call| call.required_selectors().count());
        let has_selector =
            |call: Self, name: &str| call.row().selectors.iter().any(|selector| selector_matches(selector, name));
        let is_unexpected =
            |name: &str| is_subresource(name) && !best_match.is_some_and(|call| has_selector(call, name));
        let unexpected = query.iter().map(|(name, _)| name).filter(|name| is_unexpected(name));
        let mut unexpected: Vec<String> = unexpected.map(str::to_owned).collect();
        let Some(first_unexpected) = unexpected.first().cloned() else {
            return best_match.ok_or(UnknownCall::UnsupportedMethod);
        };

        match best_match {
            Some(call) if ["partNumber", "versionId"].contains(&first_unexpected.as_str()) => {
                return Err(UnknownCall::InapplicableParameter(call, first_unexpected));
            }
            Some(call) if unexpected.len() + call.required_selectors().count() > 1 => {
                unexpected
                    .extend(call.required_selectors().filter(|name| !name.starts_with("x-amz-")).map(str::to_owned));
                unexpected.sort_unstable();
                unexpected.dedup();
                return Err(UnknownCall::ConflictingSubresources(unexpected));
            }
            Some(_) | None => {}
        }

        let matches_with_other_method =
            candidates().any(|call| call.required_selectors().next().is_some() && is_match(&call));
        Err(if matches_with_other_method {
            UnknownCall::UnsupportedMethod
        } else {
            UnknownCall::UnknownSubresource(first_unexpected)
        })
    }

    /// The name in S3's documentation.
    pub fn name(self) -> &'static str {
        self.row().name
    }

    /// The kind of resource in the call's path, such as a bucket or an object.
    pub fn resource_kind(self) -> ResourceKind {
        self.row().resource_kind
    }

    /// Returns the call's selectors: the parameters and headers that distinguish it from other calls with the same
    /// method and path.
    pub fn distinguishing_parameters(self) -> &'static [&'static str] {
        self.row().selectors
    }

    pub fn class(self) -> CallClass {
        self.row().class
    }

    pub fn work_kind(self) -> WorkKind {
        self.row().work
    }

    pub fn body_kind(self) -> BodyKind {
        self.row().body
    }

    /// Returns the IAM action that allows the call, such as `s3:GetObject`.
    pub fn permission(self) -> &'static str {
        self.row().permission
    }

    /// Returns the IAM action that allows the call if the request specifies a version.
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

    pub fn is_implemented(self) -> bool {
        self.row().is_implemented
    }

    /// Returns whether the call is an IAM or STS action. These have their own format of responses and errors.
    pub fn is_iam_or_sts(self) -> bool {
        matches!(self, Self::IdentityQuery | Self::IdentityQueryInUrl)
    }

    /// Returns the service of an SQS or SNS call. Such calls are recognised by [`crate::messaging::find_call`], not by
    /// [`Call::find`].
    pub fn messaging_service(self) -> Option<MessagingService> {
        match self {
            Self::Sqs | Self::SqsReceive => Some(MessagingService::Sqs),
            Self::Sns => Some(MessagingService::Sns),
            _ => None,
        }
    }

    /// Returns whether the call waits for queue messages or bucket notifications, in which case its duration does not
    /// indicate the node's performance.
    pub fn is_long_poll(self) -> bool {
        self == Self::SqsReceive || self.is_event_stream()
    }

    /// Returns whether the response is an endless stream of the events of a bucket or an account.
    pub fn is_event_stream(self) -> bool {
        matches!(self, Self::ListenBucketNotification | Self::ListenNotification)
    }

    /// Returns whether the request uses one of Bulkhead's extensions for the `bulkhead archive` command. In such a
    /// request, a short body can cause a lot of work.
    pub fn is_archive_request(self, query: &Query) -> bool {
        self.distinguishing_parameters()
            .iter()
            .any(|name| name.starts_with("bulkhead-") && query.has(name.trim_end_matches('?')))
    }

    /// Returns whether requests that are signed for `service` can make this call.
    pub fn belongs_to_service(self, service: &str) -> bool {
        match service {
            "iam" | "sts" => self.is_iam_or_sts(),
            crate::kms::SERVICE => self == Self::KeyManagement,
            "s3" => !self.is_iam_or_sts() && self != Self::KeyManagement && self.messaging_service().is_none(),
            _ => self.messaging_service().is_some_and(|call_service| call_service.name() == service),
        }
    }

    fn row(self) -> &'static Row {
        &ROWS[self as usize]
    }

    /// The selectors that a request must have to be this call.
    fn required_selectors(self) -> impl Iterator<Item = &'static str> {
        self.row().selectors.iter().copied().filter(|selector| !selector.ends_with('?'))
    }

    fn has_required_selectors(self, query: &Query, has_header: impl Fn(&str) -> bool) -> bool {
        self.required_selectors().all(|selector| {
            let selector = selector.strip_prefix('&').unwrap_or(selector);
            match selector.split_once('=') {
                Some((name, value)) => query.get(name) == Some(value),
                None => query.has(selector) || (selector.starts_with("x-amz-") && has_header(selector)),
            }
        })
    }
}

/// Returns whether a selector of the table refers to this parameter.
fn selector_matches(selector: &str, parameter: &str) -> bool {
    let selector = selector.strip_prefix('&').or(selector.strip_suffix('?')).unwrap_or(selector);
    selector.split_once('=').map_or(selector, |(name, _)| name) == parameter
}

/// Returns whether a query parameter is a subresource, which selects a call, a part or a version. That excludes `x-id`,
/// which only repeats the call's name, and parameters that the table marks with `&`, such as `id`, which matter only
/// together with a subresource.
pub fn is_subresource(parameter: &str) -> bool {
    let is_in_table = || {
        let mut selectors = ROWS.iter().flat_map(|row| row.selectors);
        selectors.any(|selector| !selector.starts_with('&') && selector_matches(selector, parameter))
    };
    let is_header = parameter.get(..6).is_some_and(|prefix| prefix.eq_ignore_ascii_case("x-amz-"));
    parameter != "x-id" && !is_header && (UNSUPPORTED_SUBRESOURCES.contains(&parameter) || is_in_table())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find_call(method: &str, resource_kind: ResourceKind, query: &str) -> Result<&'static str, UnknownCall> {
        let method = Method::from_bytes(method.as_bytes()).expect("a method");
        Call::find(&method, resource_kind, &Query::parse(query), |name| query.contains(&format!("{name}:")))
            .map(Call::name)
    }

    #[test]
    fn method_path_and_query_select_a_call() {
        for (method, resource_kind, query, call) in [
            ("GET", ResourceKind::Account, "", "ListBuckets"),
            ("GET", ResourceKind::Account, "x-id=ListBuckets", "ListBuckets"),
            ("GET", ResourceKind::Account, "Action=GetCallerIdentity", "IdentityQueryInUrl"),
            ("GET", ResourceKind::Account, "events=a&events=b&prefix=", "ListenNotification"),
            ("POST", ResourceKind::Account, "", "IdentityQuery"),
            ("POST", ResourceKind::Account, "x-amz-target:", "KeyManagement"),
            ("GET", ResourceKind::Bucket, "Action=GetCallerIdentity", "ListObjects"),
            ("PUT", ResourceKind::Bucket, "X-Amz-Signature=1", "CreateBucket"),
            ("GET", ResourceKind::Bucket, "prefix=a&foo&x-id=ListObjects", "ListObjects"),
            ("GET", ResourceKind::Bucket, "list-type=2&start-after=b", "ListObjectsV2"),
            ("GET", ResourceKind::Bucket, "inventory", "ListBucketInventoryConfigurations"),
            ("GET", ResourceKind::Bucket, "inventory&id=1", "GetBucketInventoryConfiguration"),
            ("POST", ResourceKind::Bucket, "delete", "DeleteObjects"),
            ("GET", ResourceKind::Object, "versionId=null&partNumber=3", "GetObject"),
            ("GET", ResourceKind::Object, "id=5&response-expires=0", "GetObject"),
            ("PUT", ResourceKind::Object, "x-id=PutObject", "PutObject"),
            ("PUT", ResourceKind::Object, "partNumber=1&uploadId=x", "UploadPart"),
            ("PUT", ResourceKind::Object, "partNumber=1&uploadId=x&x-amz-copy-source:", "UploadPartCopy"),
            ("PUT", ResourceKind::Object, "x-amz-copy-source:", "CopyObject"),
            ("PUT", ResourceKind::Object, "renameObject", "RenameObject"),
            ("POST", ResourceKind::Object, "select&select-type=2", "SelectObjectContent"),
            ("GET", ResourceKind::Object, "annotation&annotation-prefix=a", "ListObjectAnnotations"),
            ("GET", ResourceKind::Object, "annotation&annotationName=a&versionId=null", "GetObjectAnnotation"),
            ("PUT", ResourceKind::Object, "annotation&annotationName=a", "PutObjectAnnotation"),
            ("DELETE", ResourceKind::Object, "annotation&annotationName=a", "DeleteObjectAnnotation"),
            ("GET", ResourceKind::Object, "part&partNumber=1&uploadId=x", "GetPart"),
            ("GET", ResourceKind::Object, "uploadId=x", "ListParts"),
            ("GET", ResourceKind::Bucket, "default-storage-class", "GetBucketDefaultStorageClass"),
        ] {
            assert_eq!(find_call(method, resource_kind, query), Ok(call), "{method} {resource_kind:?} {query}");
        }
    }

    #[test]
    fn unsupported_method_or_subresource_is_rejected() {
        for (method, resource_kind, query, expected) in [
            ("PATCH", ResourceKind::Bucket, "", UnknownCall::UnsupportedMethod),
            ("POST", ResourceKind::Object, "", UnknownCall::UnsupportedMethod),
            ("HEAD", ResourceKind::Bucket, "policy", UnknownCall::UnsupportedMethod),
            ("GET", ResourceKind::Bucket, "delete", UnknownCall::UnsupportedMethod),
            ("PUT", ResourceKind::Object, "uploadId=x", UnknownCall::UnsupportedMethod),
            (
                "GET",
                ResourceKind::Bucket,
                "versioning&acl",
                UnknownCall::ConflictingSubresources(vec!["acl".into(), "versioning".into()]),
            ),
            (
                "PUT",
                ResourceKind::Object,
                "partNumber=1",
                UnknownCall::InapplicableParameter(Call::PutObject, "partNumber".into()),
            ),
            (
                "PUT",
                ResourceKind::Object,
                "versionId=null",
                UnknownCall::InapplicableParameter(Call::PutObject, "versionId".into()),
            ),
            (
                "GET",
                ResourceKind::Bucket,
                "versionId=null",
                UnknownCall::InapplicableParameter(Call::ListObjects, "versionId".into()),
            ),
            ("GET", ResourceKind::Bucket, "list-type=3", UnknownCall::UnknownSubresource("list-type".into())),
            ("PUT", ResourceKind::Object, "append", UnknownCall::UnknownSubresource("append".into())),
            ("PUT", ResourceKind::Bucket, "annotation", UnknownCall::UnknownSubresource("annotation".into())),
            ("GET", ResourceKind::Bucket, "torrent", UnknownCall::UnknownSubresource("torrent".into())),
        ] {
            assert_eq!(find_call(method, resource_kind, query), Err(expected), "{method} {resource_kind:?} {query}");
        }
    }

    #[test]
    fn columns_of_each_row_are_consistent() {
        for call in Call::ALL {
            let class = call.class();
            let name = call.name();
            let is_mutating_work = matches!(
                call.work_kind(),
                WorkKind::Commit | WorkKind::StoreBody | WorkKind::AssembleParts | WorkKind::DeleteListedObjects
            );
            assert_eq!(class.is_mutation(), is_mutating_work, "{name}");
            assert_eq!(class == CallClass::List, matches!(call.work_kind(), WorkKind::ListPage(_)), "{name}");
            assert_eq!(call.work_kind() == WorkKind::StoreBody, call.body_kind() == BodyKind::Bytes, "{name}");
            assert!(call.permission().contains(':'), "{name}");
        }

        assert!(CallClass::ALL.iter().enumerate().all(|(index, class)| class.index() == index));
    }
}
