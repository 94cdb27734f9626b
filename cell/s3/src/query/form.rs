//! The form-encoded parameters of an IAM or STS request, including its action and pagination.

use crate::{
    error::{Code, Error},
    xml,
};
use bulkhead_cell_index::version::Tags;
use bulkhead_cell_ops::{
    OpError,
    identities::{
        IdentityError,
        attributes::SessionAttributes,
        aws_managed::is_aws_managed,
        sessions::{Session, SessionHolder},
        special_sessions::{SessionPurpose, SharedObject},
    },
};
use bulkhead_model::AccessKeyId;
use bulkhead_policy::{Caller, Identity};
use bulkhead_s3::{Query, query};
use http::Uri;
use std::{collections::HashSet, sync::Arc};

/// The parameters that at least one action uses. Any other parameter is rejected, because ignoring it could change the
/// meaning of the request.
const KNOWN_PARAMETERS: [&str; 36] = [
    "AccessKeyId",
    "Action",
    "AllUsers",
    "AssignmentStatus",
    "AssumeRolePolicyDocument",
    "ClientID",
    "Description",
    "DurationSeconds",
    "GroupName",
    "Marker",
    "MaxItems",
    "MaxSessionDuration",
    "Name",
    "NewGroupName",
    "NewPath",
    "NewUserName",
    "OnlyAttached",
    "OpenIDConnectProviderArn",
    "Path",
    "PathPrefix",
    "Policy",
    "PolicyArn",
    "PolicyDocument",
    "PolicyName",
    "RoleArn",
    "RoleName",
    "RoleSessionName",
    "Scope",
    "ServiceName",
    "SetAsDefault",
    "Status",
    "Url",
    "UserName",
    "Version",
    "VersionId",
    "WebIdentityToken",
];

/// The number of entries per page, unless the client requests fewer.
const PAGE_ENTRIES_MAX: usize = 1_000;

pub struct Form {
    fields: Query,
    caller: Caller,
    /// The stored id of the access key that signed the request; `None` for temporary credentials.
    access_key: Option<AccessKeyId>,
    /// The tags of the session that the request creates, including inherited ones. Set by [`super::handle`].
    pub new_session_tags: SessionAttributes,
    /// The session whose credentials signed the request. Set by [`super::handle`].
    pub signing_session: Option<Arc<Session>>,
    /// The caller with the request's condition values, for actions that evaluate policies. Set by [`super::handle`].
    pub caller_with_conditions: Option<bulkhead_cell_ops::Caller>,
}

impl Form {
    /// Parses the parameters in a request's URL and body.
    ///
    /// # Errors
    /// Fails with `InvalidRequest` if a parameter is not UTF-8. Replacing characters would change what a policy allows.
    pub fn parse(uri: &Uri, body: &[u8], caller: Caller, access_key: Option<AccessKeyId>) -> Result<Self, Error> {
        let url_query = uri.query().unwrap_or_default();
        if !query::is_utf8(url_query, body) {
            let message = "A parameter is not UTF-8. Convert the policy or other text to UTF-8, and send it again.";
            return Err(Error::new(Code::InvalidRequest, message));
        }

        let fields = Query::with_form(url_query, body);
        Ok(Self {
            fields,
            caller,
            access_key,
            new_session_tags: SessionAttributes::default(),
            signing_session: None,
            caller_with_conditions: None,
        })
    }

    /// The permanent access key that signed the request, or with which the request's temporary credentials were
    /// obtained. `None` for a role session.
    pub fn originating_access_key(&self) -> Option<&AccessKeyId> {
        match self.signing_session.as_ref().map(|session| &session.holder) {
            Some(SessionHolder::Key(key) | SessionHolder::Federated { key, .. }) => Some(key),
            Some(SessionHolder::Role { .. }) | None => self.access_key.as_ref(),
        }
    }

    /// Rejects parameters that an action of `service` would ignore, and characters that an XML response cannot contain.
    /// A parameter without a value, such as an empty list, has no effect and is accepted.
    ///
    /// # Errors
    /// Fails with `ValidationError`, reporting the first invalid parameter.
    pub fn check_parameters(&self, service: &str) -> Result<(), Error> {
        // `X-Amz-` is allowed because presigned URLs carry their signature in such parameters.
        const KNOWN_PREFIXES: [&str; 5] =
            ["Tags.member.", "TagKeys.member.", "X-Amz-", "ClientIDList.member.", "ThumbprintList.member."];

        let invalid_error = |message: String| Err(Error::new(Code::ValidationError, message));
        let action_specific_parameters = self.action_specific_parameters();
        for (name, value) in self.fields.iter().filter(|(_, value)| !value.is_empty()) {
            let is_known =
                KNOWN_PARAMETERS.contains(&name) || KNOWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
            let is_session_tag = service == "sts" && name.starts_with("Tags.member.");
            if (is_session_tag || !is_known) && !action_specific_parameters.contains(name) {
                return invalid_error(format!("The parameter {name} is not implemented."));
            }

            // `Key` is exempt: an object key may contain any character, and it is never written to the XML response.
            if let Some(character) = value.chars().find(|c| name != "Key" && !xml::is_xml_char(*c)) {
                let code_point = u32::from(character);
                return invalid_error(format!(
                    "The value of {name} has the character U+{code_point:04X}, which XML does not allow."
                ));
            }
        }

        Ok(())
    }

    /// Returns the names of the parameters that only certain STS actions accept, and that this action reads. List
    /// members after a gap in the numbering are not read, so they are not included.
    fn action_specific_parameters(&self) -> HashSet<String> {
        let SessionAttributes { tags, transitive_keys, .. } = self.session_tags();
        let tags =
            (1..=tags.len()).flat_map(|index| ["Key", "Value"].map(|field| format!("Tags.member.{index}.{field}")));
        let transitive_keys = (1..=transitive_keys.len()).map(|index| format!("TransitiveTagKeys.member.{index}"));
        let action_parameters: &[&str] = match self.action() {
            "AssumeRole" => &["ExternalId", "SourceIdentity"],
            "GetShareCredentials" => &["Bucket", "Key"],
            "ListRolesForWebIdentity" => &["AccountId"],
            _ => &[],
        };

        tags.chain(transitive_keys).chain(action_parameters.iter().copied().map(str::to_owned)).collect()
    }

    /// The session tags in the parameters, not validated yet.
    pub fn session_tags(&self) -> SessionAttributes {
        match self.action() {
            "AssumeRole" => SessionAttributes {
                tags: self.tags(),
                transitive_keys: self.list("TransitiveTagKeys"),
                source_identity: self.get("SourceIdentity").map(str::to_owned),
            },
            "GetFederationToken" => SessionAttributes { tags: self.tags(), ..SessionAttributes::default() },
            _ => SessionAttributes::default(),
        }
    }

    pub fn action(&self) -> &str {
        self.get("Action").unwrap_or_default()
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.get_allowing_empty(name).filter(|text| !text.is_empty())
    }

    /// Returns a parameter's value even if it is empty.
    pub fn get_allowing_empty(&self, name: &str) -> Option<&str> {
        self.fields.get(name)
    }

    /// # Errors
    /// Fails with `Invalid` if the parameter is missing.
    pub fn required(&self, name: &str) -> Result<&str, OpError> {
        let missing_error = || IdentityError::Invalid(format!("The parameter {name} is missing."));
        Ok(self.get(name).ok_or_else(missing_error)?)
    }

    /// Returns the user that the request applies to, which defaults to the caller.
    ///
    /// # Errors
    /// Fails with `Invalid` if `UserName` is missing and the caller is not an IAM user.
    pub fn user_name(&self) -> Result<&str, OpError> {
        match (self.get("UserName"), &self.caller) {
            (Some(name), _) => Ok(name),
            (None, Caller::Authenticated(Identity::User { name, .. })) => Ok(name),
            (None, _) => {
                let message = "UserName is missing. The keys of the root user are managed with `bulkhead key`.";
                Err(IdentityError::Invalid(message.into()).into())
            }
        }
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the access key that signed the request.
    ///
    /// # Errors
    /// Fails with `AccessDenied` for temporary credentials.
    pub fn require_permanent_key(&self) -> Result<&AccessKeyId, OpError> {
        let message = || format!("{} cannot be called with temporary credentials.", self.action());
        self.access_key.as_ref().ok_or_else(|| OpError::AccessDenied(Some(message().into())))
    }

    /// Whether the request is signed with a permanent access key, or with the credentials of a console sign-in session,
    /// which have the same permissions as the key that signed in.
    pub fn has_access_key_permissions(&self) -> bool {
        self.access_key.is_some()
            || self.signing_session.as_ref().is_some_and(|session| session.purpose == SessionPurpose::ConsoleSignIn)
    }

    /// # Errors
    /// Fails with `Invalid` if the request has this parameter.
    pub fn reject_parameter(&self, name: &str) -> Result<(), OpError> {
        let error = || IdentityError::Invalid(format!("{} does not accept the {name} parameter.", self.action()));
        self.get(name).map_or(Ok(()), |_| Err(error().into()))
    }

    /// Returns the object in a GetShareCredentials request.
    ///
    /// # Errors
    /// Fails with `Invalid` if a parameter is missing or malformed.
    pub fn shared_object(&self) -> Result<SharedObject, OpError> {
        SharedObject::new(self.required("Bucket")?, self.required("Key")?, self.get("VersionId"))
    }

    /// Parses a duration in seconds.
    ///
    /// # Errors
    /// Fails with `Invalid` if the value is not a number.
    pub fn parse_seconds(&self, name: &str, default: u32) -> Result<u32, OpError> {
        let Some(text) = self.get(name) else { return Ok(default) };
        let invalid_error = || IdentityError::Invalid(format!("{name} is {text} and must be a number of seconds."));
        Ok(text.parse().map_err(|_| invalid_error())?)
    }

    /// Returns the role name in `RoleArn`. Does not check that the role exists.
    ///
    /// # Errors
    /// Fails with `Invalid` if the value is not the ARN of a role.
    pub fn role_name_from_arn(&self) -> Result<&str, OpError> {
        let arn = self.required("RoleArn")?;
        let invalid_error = || IdentityError::Invalid(format!("{arn} is not the ARN of a role."));
        Ok(name_in_arn(arn, ":role/").ok_or_else(invalid_error)?)
    }

    pub fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|text| text.eq_ignore_ascii_case("true"))
    }

    /// Returns the policy name in `PolicyArn`, or the whole ARN for an AWS managed policy. Does not check that the
    /// policy exists.
    ///
    /// # Errors
    /// Fails with `Invalid` if the value is not the ARN of a policy.
    pub fn policy_name(&self) -> Result<&str, OpError> {
        let arn = self.required("PolicyArn")?;
        if is_aws_managed(arn) {
            return Ok(arn);
        }
        let invalid_error = || IdentityError::Invalid(format!("{arn} is not the ARN of a policy."));
        Ok(name_in_arn(arn, ":policy/").ok_or_else(invalid_error)?)
    }

    /// Returns the number in a version id such as `v3`.
    ///
    /// # Errors
    /// Fails with `Invalid` if the id is missing or malformed.
    pub fn policy_version(&self) -> Result<u32, OpError> {
        let text = self.required("VersionId")?;
        let invalid_error = || IdentityError::Invalid(format!("{text} is not a valid policy version ID, such as v1."));
        Ok(text.strip_prefix('v').and_then(|number| number.parse().ok()).ok_or_else(invalid_error)?)
    }

    /// Returns the tags in `Tags.member.1.Key`, `Tags.member.1.Value` and so on.
    pub fn tags(&self) -> Tags {
        let tag_at = |index: usize| {
            let field = |name| self.fields.get(&format!("Tags.member.{index}.{name}"));
            Some((field("Key")?.to_owned(), field("Value").unwrap_or_default().to_owned()))
        };
        (1..).map_while(tag_at).collect()
    }

    /// Returns the tag keys in `TagKeys.member.1` and so on.
    pub fn tag_keys(&self) -> Vec<String> {
        self.list("TagKeys")
    }

    /// Returns a list of strings, as in `ClientIDList.member.1`.
    pub fn list(&self, name: &str) -> Vec<String> {
        (1..).map_while(|index| self.fields.get(&format!("{name}.member.{index}")).map(str::to_owned)).collect()
    }

    /// Returns the entries of the requested page and the marker of the next page. `sort_key` returns an entry's sort
    /// key, which is also used as the marker.
    ///
    /// # Errors
    /// Fails with `Invalid` if `MaxItems` is out of range.
    pub fn paginate<T>(
        &self,
        entries: Vec<T>,
        sort_key: impl Fn(&T) -> &str,
    ) -> Result<(Vec<T>, Option<String>), OpError> {
        let max = match self.get("MaxItems") {
            None => PAGE_ENTRIES_MAX,
            Some(text) => text.parse().ok().filter(|max| (1..=PAGE_ENTRIES_MAX).contains(max)).ok_or_else(|| {
                IdentityError::Invalid(format!("MaxItems is {text} and must be from 1 to {PAGE_ENTRIES_MAX}."))
            })?,
        };

        let marker = self.get("Marker");
        let mut page: Vec<T> =
            entries.into_iter().filter(|entry| marker.is_none_or(|marker| sort_key(entry) > marker)).collect();
        let has_more = page.len() > max;
        page.truncate(max);

        let next_marker = page.last().filter(|_| has_more).map(|entry| sort_key(entry).to_owned());
        Ok((page, next_marker))
    }
}

fn name_in_arn<'a>(arn: &'a str, resource_type: &str) -> Option<&'a str> {
    let (_, path) = arn.strip_prefix("arn:aws:iam::")?.split_once(resource_type)?;
    path.rsplit('/').next().filter(|name| !name.is_empty())
}
