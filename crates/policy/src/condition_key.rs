//! Condition keys: the properties of a request that conditions and policy variables can refer to.

use crate::{
    condition::parse_date,
    limits::{
        REQUEST_VALUE_BYTES_MAX, SERVER_VALUE_BYTES_MAX, STEPS_PER_TAG, STEPS_PER_TAG_NAME_BYTE, TAG_VALUE_BYTES_MAX,
        USER_NAME_BYTES_MAX, VALUES_PER_KEY_MAX,
    },
};
use std::{borrow::Cow, net::IpAddr};

/// The type of a key's values, which determines the operators that can be applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    Text,
    /// Several strings. Only operators with `ForAllValues:` or `ForAnyValue:` apply.
    TextList,
    Number,
    Date,
    Bool,
    IpAddress,
    Arn,
}

/// The entity whose tag a condition key refers to. The keys of these tags are case-insensitive, unlike those of object
/// tags.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TagOwner {
    Principal,
    Request,
    /// Any resource.
    Resource,
    /// A user or a role as the resource.
    UserOrRole,
    Bucket,
}

impl TagOwner {
    const ALL: [Self; 5] = [Self::Principal, Self::Request, Self::Resource, Self::UserOrRole, Self::Bucket];

    fn prefix(self) -> &'static str {
        match self {
            Self::Principal => "aws:PrincipalTag/",
            Self::Request => "aws:RequestTag/",
            Self::Resource => "aws:ResourceTag/",
            Self::UserOrRole => "iam:ResourceTag/",
            Self::Bucket => "s3:BucketTag/",
        }
    }
}

macro_rules! keys {
    ($($(#[$doc:meta])* $key:ident: $name:literal, $kind:ident;)+) => {
        /// A condition key.
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Key {
            $($(#[$doc])* $key,)+
            /// The tag with this key, which is in lower case.
            Tag(TagOwner, String),
            /// The object's existing tag with this key.
            ExistingObjectTag(String),
            /// The tag with this key that the request sets on the object.
            RequestObjectTag(String),
            /// The value of this key in the encryption context.
            EncryptionContext(String),
            /// A claim of an identity provider's token.
            Claim { issuer: String, claim: String },
            /// Has a value if `aws:SourceIp` is only the word of a node in another cell. No policy can name this key.
            IsSourceIpUnverified,
        }

        /// The condition keys that have fixed names, with their names and value types.
        static KEYS: &[(&str, Key, ValueType)] = &[$(($name, Key::$key, ValueType::$kind),)+];
    };
}

keys! {
    SourceIp: "aws:SourceIp", IpAddress;
    /// The ARN of the bucket or topic for which a service acts. `SourceAccount` is the account that owns it.
    SourceArn: "aws:SourceArn", Arn;
    SourceAccount: "aws:SourceAccount", Text;
    SecureTransport: "aws:SecureTransport", Bool;
    TlsVersion: "s3:TlsVersion", Number;
    Encryption: "s3:x-amz-server-side-encryption", Text;
    KmsKeyId: "s3:x-amz-server-side-encryption-aws-kms-key-id", Arn;
    CustomerAlgorithm: "s3:x-amz-server-side-encryption-customer-algorithm", Text;
    Acl: "s3:x-amz-acl", Text;
    GrantRead: "s3:x-amz-grant-read", Text;
    GrantWrite: "s3:x-amz-grant-write", Text;
    GrantReadAcp: "s3:x-amz-grant-read-acp", Text;
    GrantWriteAcp: "s3:x-amz-grant-write-acp", Text;
    GrantFullControl: "s3:x-amz-grant-full-control", Text;
    CopySource: "s3:x-amz-copy-source", Text;
    MetadataDirective: "s3:x-amz-metadata-directive", Text;
    StorageClass: "s3:x-amz-storage-class", Text;
    ContentSha256: "s3:x-amz-content-sha256", Text;
    Prefix: "s3:prefix", Text;
    Delimiter: "s3:delimiter", Text;
    MaxKeys: "s3:max-keys", Number;
    VersionId: "s3:VersionId", Text;
    LocationConstraint: "s3:LocationConstraint", Text;
    ObjectOwnership: "s3:x-amz-object-ownership", Text;
    LockMode: "s3:object-lock-mode", Text;
    LockUntil: "s3:object-lock-retain-until-date", Date;
    LockDays: "s3:object-lock-remaining-retention-days", Number;
    LegalHold: "s3:object-lock-legal-hold", Text;
    IfMatch: "s3:if-match", Text;
    IfNoneMatch: "s3:if-none-match", Text;
    RequestObjectTagKeys: "s3:RequestObjectTagKeys", TextList;
    /// `REST-HEADER`, `REST-QUERY-STRING` or `POST`.
    AuthType: "s3:authType", Text;
    SignatureVersion: "s3:signatureversion", Text;
    /// The age of a signature in milliseconds.
    SignatureAge: "s3:signatureAge", Number;
    ResourceAccount: "s3:ResourceAccount", Text;
    Username: "aws:username", Text;
    UserId: "aws:userid", Text;
    PrincipalArn: "aws:PrincipalArn", Arn;
    PrincipalAccount: "aws:PrincipalAccount", Text;
    PrincipalType: "aws:PrincipalType", Text;
    CurrentTime: "aws:CurrentTime", Date;
    EpochTime: "aws:EpochTime", Date;
    UserAgent: "aws:UserAgent", Text;
    Referer: "aws:Referer", Text;
    /// `s3.REGION.amazonaws.com` when S3 uses a key for the caller.
    ViaService: "kms:ViaService", Text;
    CallerAccount: "kms:CallerAccount", Text;
    EncryptionContextKeys: "kms:EncryptionContextKeys", TextList;
    /// Never present in a request, because KMS grants are not supported. It is accepted because key policies generated
    /// by the AWS console use it.
    GrantIsForAwsResource: "kms:GrantIsForAWSResource", Bool;
    PrincipalIsAwsService: "aws:PrincipalIsAWSService", Bool;
    PrincipalServiceName: "aws:PrincipalServiceName", Text;
    PrincipalServiceNamesList: "aws:PrincipalServiceNamesList", TextList;
    FederatedProvider: "aws:FederatedProvider", Arn;
    TokenIssueTime: "aws:TokenIssueTime", Date;
    SourceIdentity: "aws:SourceIdentity", Text;
    MultiFactorAuthPresent: "aws:MultiFactorAuthPresent", Bool;
    MultiFactorAuthAge: "aws:MultiFactorAuthAge", Number;
    GlobalResourceAccount: "aws:ResourceAccount", Text;
    RequestedRegion: "aws:RequestedRegion", Text;
    TagKeys: "aws:TagKeys", TextList;
    ViaAwsService: "aws:ViaAWSService", Bool;
    CalledVia: "aws:CalledVia", TextList;
    CalledViaFirst: "aws:CalledViaFirst", Text;
    CalledViaLast: "aws:CalledViaLast", Text;
    ObjectCreationOperation: "s3:ObjectCreationOperation", Bool;
    WebsiteRedirect: "s3:x-amz-website-redirect-location", Text;
    BucketNamespace: "s3:x-amz-bucket-namespace", Text;
    SourceOwner: "aws:SourceOwner", Text;
    SnsProtocol: "sns:Protocol", Text;
    SnsEndpoint: "sns:Endpoint", Text;
    PassedToService: "iam:PassedToService", Text;
    AssociatedResourceArn: "iam:AssociatedResourceArn", Arn;
    PolicyArn: "iam:PolicyARN", Arn;
    ExternalId: "sts:ExternalId", Text;
    RoleSessionName: "sts:RoleSessionName", Text;
    RequestedSourceIdentity: "sts:SourceIdentity", Text;
    TransitiveTagKeys: "sts:TransitiveTagKeys", TextList;
    RequestAlias: "kms:RequestAlias", Text;
    ResourceAliases: "kms:ResourceAliases", TextList;
    Spec: "kms:KeySpec", Text;
    CustomerMasterKeySpec: "kms:CustomerMasterKeySpec", Text;
    Usage: "kms:KeyUsage", Text;
    CustomerMasterKeyUsage: "kms:CustomerMasterKeyUsage", Text;
    Origin: "kms:KeyOrigin", Text;
    MultiRegion: "kms:MultiRegion", Bool;
    EncryptionAlgorithm: "kms:EncryptionAlgorithm", Text;
    BypassPolicyLockoutSafetyCheck: "kms:BypassPolicyLockoutSafetyCheck", Bool;
    RotationPeriodInDays: "kms:RotationPeriodInDays", Number;
    PendingWindowInDays: "kms:ScheduleKeyDeletionPendingWindowInDays", Number;
}

const EXISTING_OBJECT_TAG_PREFIX: &str = "s3:ExistingObjectTag/";
const REQUEST_OBJECT_TAG_PREFIX: &str = "s3:RequestObjectTag/";
const ENCRYPTION_CONTEXT_PREFIX: &str = "kms:EncryptionContext:";
/// The form of a claim's condition key, as shown in messages.
const CLAIM_KEY_TEMPLATE: &str = "PROVIDER.EXAMPLE:CLAIM";

impl Key {
    /// Parses a condition key. Names are case-insensitive, except for the keys of object tags and encryption contexts.
    pub fn parse(name: &str) -> Option<Self> {
        let suffix_after = |prefix: &str| {
            let (start, suffix) = name.split_at_checked(prefix.len())?;
            (start.eq_ignore_ascii_case(prefix) && !suffix.is_empty()).then(|| suffix.to_owned())
        };

        if let Some(tag) = suffix_after(EXISTING_OBJECT_TAG_PREFIX) {
            return Some(Self::ExistingObjectTag(tag));
        }
        if let Some(tag) = suffix_after(REQUEST_OBJECT_TAG_PREFIX) {
            return Some(Self::RequestObjectTag(tag));
        }
        if let Some(key) = suffix_after(ENCRYPTION_CONTEXT_PREFIX) {
            return Some(Self::EncryptionContext(key));
        }

        if let Some(key) = TagOwner::ALL
            .into_iter()
            .find_map(|owner| Some(Self::Tag(owner, suffix_after(owner.prefix())?.to_lowercase())))
        {
            return Some(key);
        }

        let fixed_key =
            KEYS.iter().find(|(key_name, ..)| key_name.eq_ignore_ascii_case(name)).map(|(_, key, _)| key.clone());
        fixed_key.or_else(|| Self::parse_claim(name))
    }

    /// Parses `ISSUER:CLAIM`, where the issuer is a URL without `https://`. Such a key begins with a host name, so it
    /// cannot be confused with a service prefix, which never contains a dot.
    fn parse_claim(name: &str) -> Option<Self> {
        let (issuer, claim) = name.rsplit_once(':').filter(|(_, claim)| !claim.is_empty())?;
        let host = issuer.split('/').next()?;
        let is_host = host.contains('.') || host.starts_with("localhost");
        is_host.then(|| Self::Claim { issuer: issuer.to_owned(), claim: claim.to_owned() })
    }

    pub fn value_type(&self) -> ValueType {
        let entry = KEYS.iter().find(|(_, key, _)| key == self);
        entry.map_or(ValueType::Text, |(_, _, value_type)| *value_type)
    }

    /// The size of the longest value that a request can have for this key.
    pub(crate) fn value_bytes_max(&self) -> usize {
        if self.tag_name().is_some() || matches!(self, Self::Claim { .. }) || self.value_count_max() > 1 {
            TAG_VALUE_BYTES_MAX
        } else if matches!(self, Self::Username | Self::RoleSessionName | Self::SourceIdentity) {
            USER_NAME_BYTES_MAX
        } else if matches!(self, Self::UserId | Self::PrincipalArn | Self::PrincipalAccount | Self::SourceArn) {
            SERVER_VALUE_BYTES_MAX
        } else {
            REQUEST_VALUE_BYTES_MAX
        }
    }

    /// The most values that a request can have for this key.
    pub(crate) fn value_count_max(&self) -> u64 {
        let is_list = match self {
            // A principal cannot have tags whose keys differ only in case.
            Self::Tag(owner, _) => *owner != TagOwner::Principal,
            Self::Claim { claim, .. } => claim != "sub",
            other => other.value_type() == ValueType::TextList,
        };
        if is_list { VALUES_PER_KEY_MAX } else { 1 }
    }

    /// The steps of finding the key's values, if that needs a search.
    pub(crate) fn first_use_steps(&self) -> u64 {
        self.tag_name().map_or(0, |name| STEPS_PER_TAG + name.len() as u64 * STEPS_PER_TAG_NAME_BYTE)
    }

    fn tag_name(&self) -> Option<&str> {
        match self {
            Self::Tag(_, name) | Self::ExistingObjectTag(name) | Self::RequestObjectTag(name) => Some(name),
            _ => None,
        }
    }

    /// Checks that the value is valid for this key.
    ///
    /// # Errors
    /// A message that describes the allowed values.
    pub fn validate_value(&self, value: &str) -> Result<(), String> {
        let (is_valid, allowed) = match self.value_type() {
            ValueType::Text | ValueType::TextList => (true, "any text"),
            ValueType::Number => (value.parse::<f64>().is_ok(), "a number"),
            ValueType::Date => (parse_date(value).is_some(), "a date such as 2026-01-31T00:00:00Z"),
            ValueType::Bool => (matches!(value, "true" | "false"), "true or false"),
            ValueType::IpAddress => (value.parse::<IpAddr>().is_ok(), "an IP address"),
            ValueType::Arn => (value.starts_with("arn:") && value.splitn(6, ':').count() == 6, "an ARN"),
        };

        if is_valid { Ok(()) } else { Err(format!("{} is {value:?} and must be {allowed}", self.name())) }
    }

    /// The key's name, such as `aws:SourceIp`. For a tag, only the prefix is returned.
    pub fn name(&self) -> &'static str {
        match self {
            Self::ExistingObjectTag(_) => EXISTING_OBJECT_TAG_PREFIX,
            Self::RequestObjectTag(_) => REQUEST_OBJECT_TAG_PREFIX,
            Self::EncryptionContext(_) => ENCRYPTION_CONTEXT_PREFIX,
            Self::Tag(owner, _) => owner.prefix(),
            Self::Claim { .. } => CLAIM_KEY_TEMPLATE,
            fixed_key => KEYS.iter().find(|(_, key, _)| key == fixed_key).map_or("", |(name, ..)| name),
        }
    }

    /// The names of all keys, for messages.
    pub fn names() -> impl Iterator<Item = String> {
        let prefixes = [EXISTING_OBJECT_TAG_PREFIX, REQUEST_OBJECT_TAG_PREFIX, ENCRYPTION_CONTEXT_PREFIX];
        let tags = prefixes.into_iter().chain(TagOwner::ALL.map(TagOwner::prefix)).map(|prefix| format!("{prefix}KEY"));
        KEYS.iter().map(|(name, ..)| (*name).to_owned()).chain(tags).chain([CLAIM_KEY_TEMPLATE.to_owned()])
    }
}

/// Supplies a request's values for condition keys.
pub trait ConditionValueSource {
    /// The values of this key: none if the request does not have it, and several for a key of [`ValueType::TextList`]
    /// or tags whose keys differ only in case.
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>>;

    /// Whether the key may have a value that cannot be determined. A condition on such a key holds in a Deny and fails
    /// in an Allow.
    fn is_unknown(&self, _: &Key) -> bool {
        false
    }

    /// Receives the [steps](crate::limits) that evaluating policies for this request has taken.
    fn record_steps(&self, _: u64) {}
}

/// A list of condition key values that is collected before policies are evaluated.
#[derive(Debug, Clone, Default)]
pub struct ConditionValueList(Vec<(Key, String)>);

impl ConditionValueList {
    #[must_use]
    pub fn with(mut self, key: &Key, values: impl IntoIterator<Item = impl ToString>) -> Self {
        self.0.extend(values.into_iter().map(|value| (key.clone(), value.to_string())));
        self
    }

    /// Adds tags under every condition key that refers to them.
    #[must_use]
    pub fn with_tags(mut self, owner: TagOwner, tags: &[(String, String)]) -> Self {
        self.0.extend(tags.iter().map(|(key, value)| (Key::Tag(owner, key.to_lowercase()), value.clone())));
        match owner {
            TagOwner::Request => self.with(&Key::TagKeys, tags.iter().map(|(key, _)| key)),
            TagOwner::UserOrRole | TagOwner::Bucket => self.with_tags(TagOwner::Resource, tags),
            TagOwner::Principal | TagOwner::Resource => self,
        }
    }
}

impl ConditionValueSource for ConditionValueList {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        self.0.iter().filter(|(candidate, _)| candidate == key).map(|(_, value)| value.into()).collect()
    }
}

/// A request without any values.
#[derive(Debug, Clone, Copy)]
pub struct NoConditionValues;

impl ConditionValueSource for NoConditionValues {
    fn get(&self, _: &Key) -> Vec<Cow<'_, str>> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_names_ignore_case_but_tag_keys_preserve_it() {
        assert_eq!(Key::parse("AWS:sourceip"), Some(Key::SourceIp));
        assert_eq!(Key::parse("s3:existingobjecttag/Team"), Some(Key::ExistingObjectTag("Team".into())));
        assert_eq!(Key::parse("s3:ExistingObjectTag/"), None);
        assert_eq!(Key::parse("aws:SourceVpc"), None);

        let claim = |issuer: &str| Some(Key::Claim { issuer: issuer.into(), claim: "sub".into() });
        assert_eq!(Key::parse("token.example.org/a/b:sub"), claim("token.example.org/a/b"));
        assert_eq!(Key::parse("127.0.0.1:8080:sub"), claim("127.0.0.1:8080"));
        assert_eq!((Key::parse("ec2:ResourceTag/a.b:c"), Key::parse("ec2:SourceInstanceARN")), (None, None));
        assert_eq!(
            (Key::MaxKeys.value_type(), Key::RequestObjectTag("a".into()).value_type()),
            (ValueType::Number, ValueType::Text)
        );
    }

    #[test]
    fn invalid_value_error_describes_allowed_values() {
        for (key, valid, invalid, allowed) in [
            (Key::SourceIp, "2001:db8::1", "192.0.2.0/24", "an IP address"),
            (Key::SecureTransport, "true", "yes", "true or false"),
            (Key::MaxKeys, "10", "ten", "a number"),
            (Key::CurrentTime, "2026-01-31", "soon", "a date"),
            (Key::KmsKeyId, "arn:aws:kms:us-east-1:100000000000:key/a", "key/a", "an ARN"),
        ] {
            assert_eq!(key.validate_value(valid), Ok(()));
            let reason = key.validate_value(invalid).expect_err(invalid);
            assert!(reason.contains(key.name()) && reason.contains(invalid) && reason.contains(allowed), "{reason}");
        }
    }
}
