//! The table of KMS actions, implemented or not, and the format of KMS errors. Cells execute the actions, and policies
//! refer to them.

use crate::Action;

/// The service name in the signatures of KMS requests.
pub const SERVICE: &str = "kms";
/// The header that contains the name of the action, after [`TARGET_PREFIX`].
pub const TARGET_HEADER: &str = "x-amz-target";
pub const TARGET_PREFIX: &str = "TrentService.";
/// The content type of requests, responses and errors.
pub const CONTENT_TYPE: &str = "application/x-amz-json-1.1";
/// The header in which clients of KMS look for the id of a request.
pub const REQUEST_ID_HEADER: &str = "x-amzn-requestid";

/// Passes all rows to the macro `$use_rows`. This module generates [`ACTIONS`] from them; the cell uses the last two
/// columns.
///
/// - **parameters**: the parameters that the action supports. Any other is rejected.
/// - **executed by**: the cell function that handles the action.
///
/// The `unimplemented` section lists the actions that are not implemented, and permissions that have no corresponding
/// action, such as `kms:ReEncryptTo`. S3 requests that use a KMS key require the permissions `kms:GenerateDataKey` and
/// `kms:Decrypt`, although clients cannot call these actions directly.
#[macro_export]
macro_rules! kms_actions {
    ($use_rows:ident) => { $use_rows! {
        implemented {
            // action             parameters => executed by
            CreateKey:            [Description Policy BypassPolicyLockoutSafetyCheck Tags KeySpec CustomerMasterKeySpec KeyUsage Origin MultiRegion] => keys::create;
            DescribeKey:          [KeyId] => keys::describe;
            ListKeys:             [Limit Marker] => keys::list;
            UpdateKeyDescription: [KeyId Description] => keys::update_description;
            EnableKey:            [KeyId] => keys::enable;
            DisableKey:           [KeyId] => keys::disable;
            ScheduleKeyDeletion:  [KeyId PendingWindowInDays] => keys::schedule_deletion;
            CancelKeyDeletion:    [KeyId] => keys::cancel_deletion;

            EnableKeyRotation:    [KeyId RotationPeriodInDays] => settings::enable_rotation;
            DisableKeyRotation:   [KeyId] => settings::disable_rotation;
            GetKeyRotationStatus: [KeyId] => settings::rotation_status;
            RotateKeyOnDemand:    [KeyId] => settings::rotate;
            GetKeyPolicy:         [KeyId PolicyName] => settings::get_policy;
            PutKeyPolicy:         [KeyId PolicyName Policy BypassPolicyLockoutSafetyCheck] => settings::put_policy;
            ListKeyPolicies:      [KeyId Limit Marker] => settings::list_policies;
            TagResource:          [KeyId Tags] => settings::tag;
            UntagResource:        [KeyId TagKeys] => settings::untag;
            ListResourceTags:     [KeyId Limit Marker] => settings::list_tags;

            CreateAlias:          [AliasName TargetKeyId] => aliases::create;
            UpdateAlias:          [AliasName TargetKeyId] => aliases::update;
            DeleteAlias:          [AliasName] => aliases::delete;
            ListAliases:          [KeyId Limit Marker] => aliases::list;
        }
        unimplemented [
            ConnectCustomKeyStore CreateCustomKeyStore CreateGrant Decrypt DeleteCustomKeyStore DeleteImportedKeyMaterial
            DeriveSharedSecret DescribeCustomKeyStores DisconnectCustomKeyStore Encrypt GenerateDataKey GenerateDataKeyPair
            GenerateDataKeyPairWithoutPlaintext GenerateDataKeyWithoutPlaintext GenerateMac GenerateRandom GetKeyLastUsage
            GetParametersForImport GetPublicKey ImportKeyMaterial ListGrants ListKeyRotations ListRetirableGrants ReEncrypt
            ReEncryptFrom ReEncryptTo ReplicateKey RetireGrant RevokeGrant Sign SynchronizeMultiRegionKey UpdateCustomKeyStore
            UpdatePrimaryRegion Verify VerifyMac
        ]
    } };
}

macro_rules! rows {
    (implemented { $($name:ident: $parameters:tt => $file:ident::$run:ident;)+ } unimplemented [$($unimplemented:ident)+]) => {
        /// Every action.
        pub static ACTIONS: &[Action] = &[
            $(Action { permission: concat!("kms:", stringify!($name)), is_implemented: true },)+
            $(Action { permission: concat!("kms:", stringify!($unimplemented)), is_implemented: false },)+
        ];
    };
}

crate::kms_actions!(rows);

/// Returns the KMS name for an S3 or IAM error code. Clients use the name to decide whether to retry.
pub fn error_name(code: &str) -> &str {
    match code {
        "AccessDenied" => "AccessDeniedException",
        "AuthorizationHeaderMalformed" | "AuthorizationQueryParametersError" => "IncompleteSignatureException",
        "EntityAlreadyExists" => "AlreadyExistsException",
        "ExpiredToken" => "ExpiredTokenException",
        "InternalError" => "KMSInternalException",
        "InvalidAccessKeyId" | "InvalidToken" => "UnrecognizedClientException",
        "InvalidArgument" | "InvalidRequest" | "ValidationError" | "EntityTooLarge" | "MaxMessageLengthExceeded" => {
            "ValidationException"
        }
        "InvalidTag" => "TagException",
        "LimitExceeded" => "LimitExceededException",
        "MalformedPolicyDocument" => "MalformedPolicyDocumentException",
        "NotImplemented" => "UnsupportedOperationException",
        "RequestTimeTooSkewed" | "SignatureDoesNotMatch" => "InvalidSignatureException",
        "SlowDown" => "ThrottlingException",
        // S3 reports KMS errors with the prefix `KMS.`, which KMS itself does not use.
        other => other.strip_prefix("KMS.").unwrap_or(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn action_names_are_unique() {
        let names: HashSet<_> = ACTIONS.iter().map(Action::name).collect();
        assert_eq!(names.len(), ACTIONS.len());
    }
}
