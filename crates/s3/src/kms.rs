//! The table of the actions of KMS, implemented or not, and the form of its errors. Cells execute the actions, and policies name them.

use crate::Action;

/// The service that requests are signed for.
pub const SERVICE: &str = "kms";
/// The header that names the action, behind [`TARGET_PREFIX`].
pub const TARGET: &str = "x-amz-target";
pub const TARGET_PREFIX: &str = "TrentService.";
/// The type of requests, answers and errors.
pub const CONTENT_TYPE: &str = "application/x-amz-json-1.1";
/// The header in which clients of KMS look for the id of a request.
pub const REQUEST_ID: &str = "x-amzn-requestid";

/// Passes all rows to the macro `$use_rows`. This module generates [`ACTIONS`] from them; the cell uses the last two columns.
///
/// - **parameters**: those that the action implements. Any other is refused.
/// - **executed by**: a function of the cell.
///
/// The second part lists the actions that are not implemented, and permissions that belong to no action of their own, such as `kms:ReEncryptTo`. S3 asks
/// for `kms:GenerateDataKey` and `kms:Decrypt`, though nobody can call them.
#[macro_export]
macro_rules! kms_actions {
    ($use_rows:ident) => { $use_rows! {
        built {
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
        unbuilt [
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
    (built { $($name:ident: $parameters:tt => $file:ident::$run:ident;)+ } unbuilt [$($unbuilt:ident)+]) => {
        /// Every action.
        pub static ACTIONS: &[Action] = &[
            $(Action { permission: concat!("kms:", stringify!($name)), is_built: true },)+
            $(Action { permission: concat!("kms:", stringify!($unbuilt)), is_built: false },)+
        ];
    };
}

crate::kms_actions!(rows);

/// The name that KMS has for an error of S3 or IAM. Clients decide by it whether to retry.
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
        // S3 puts this in front of the errors of KMS that it passes on.
        other => other.strip_prefix("KMS.").unwrap_or(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn each_action_is_there_once() {
        let names: HashSet<_> = ACTIONS.iter().map(Action::name).collect();
        assert_eq!(names.len(), ACTIONS.len());
    }
}
