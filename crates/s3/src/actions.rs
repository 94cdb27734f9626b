//! The table of IAM and STS actions: one row for each, implemented or not. Cells execute the actions, and policies
//! refer to them.

/// Passes all rows to the macro `$use_rows`. This module generates [`ACTIONS`] from them; the cell uses the last two
/// columns.
///
/// - **resource**: the kind of resource against which policies are evaluated for the action.
/// - **handler**: the cell function that handles the action, and any argument that it takes besides the request. The
///   module `managed` handles managed policies, and `providers` handles OpenID Connect providers.
///
/// The `unimplemented` section lists the actions that are not implemented, and permissions that have no corresponding
/// action, such as `iam:PassRole`.
#[macro_export]
macro_rules! actions {
    ($use_rows:ident) => { $use_rows! {
        implemented {
            // Columns: action, resource => handler
            sts GetCallerIdentity:            Caller  => roles::get_caller_identity;
            sts AssumeRole:                   RoleToAssume => roles::assume;
            sts GetSessionToken:              Caller  => roles::session;
            sts GetFederationToken:           FederatedUser => federation::get_federation_token;
            sts AssumeRoleWithWebIdentity:    RoleToAssume => federation::assume_role_with_web_identity;
            sts ListRolesForWebIdentity:      Caller  => federation::list_roles;
            sts GetSignInSession:             SignIn  => sessions::sign_in;
            sts GetShareCredentials:          SharedObject => sessions::share;
            sts RevokeSession:                Session => sessions::revoke;

            iam GetUser:                      User    => identities::get_user;
            iam CreateUser:                   User    => identities::create(User);
            iam UpdateUser:                   User    => identities::rename(User);
            iam DeleteUser:                   User    => identities::delete(User);
            iam ListUsers:                    Users   => identities::list(User);
            iam TagUser:                      User    => identities::tag(User);
            iam UntagUser:                    User    => identities::untag(User);
            iam ListUserTags:                 User    => identities::list_tags(User);
            iam ListGroupsForUser:            User    => identities::list_groups_for_user;
            iam CreateGroup:                  Group   => identities::create(Group);
            iam UpdateGroup:                  Group   => identities::rename(Group);
            iam DeleteGroup:                  Group   => identities::delete(Group);
            iam ListGroups:                   Groups  => identities::list(Group);
            iam GetGroup:                     Group   => identities::get_group;
            iam AddUserToGroup:               Group   => identities::set_member(true);
            iam RemoveUserFromGroup:          Group   => identities::set_member(false);

            iam CreateRole:                   Role    => roles::create;
            iam GetRole:                      Role    => roles::get;
            iam UpdateRole:                   Role    => roles::update;
            iam UpdateRoleDescription:        Role    => roles::update_description;
            iam UpdateAssumeRolePolicy:       Role    => roles::update_trust;
            iam DeleteRole:                   Role    => identities::delete(Role);
            iam ListRoles:                    Roles   => identities::list(Role);
            iam TagRole:                      Role    => identities::tag(Role);
            iam UntagRole:                    Role    => identities::untag(Role);
            iam ListRoleTags:                 Role    => identities::list_tags(Role);

            iam CreateAccessKey:              User    => credentials::create_key;
            iam ListAccessKeys:               User    => credentials::list_keys;
            iam UpdateAccessKey:              User    => credentials::update_key;
            iam DeleteAccessKey:              User    => credentials::delete_key;
            iam GetAccessKeyLastUsed:         Key     => credentials::last_used;
            // Bulkhead does not support these resources, so it reports that there are none. Clients query them before
            // they delete a user or a role.
            iam ListSSHPublicKeys:            User    => credentials::list_empty_for_user("SSHPublicKeys");
            iam ListMFADevices:               User    => credentials::list_empty_for_user("MFADevices");
            iam ListSigningCertificates:      User    => credentials::list_empty_for_user("Certificates");
            iam ListServiceSpecificCredentials: User  => credentials::list_empty_for_user("ServiceSpecificCredentials");
            iam ListVirtualMFADevices:        Account => credentials::list_empty_for_account("VirtualMFADevices");
            iam ListInstanceProfilesForRole:  Role    => roles::list_instance_profiles;
            iam GetLoginProfile:              User    => credentials::no_login_profile;
            iam DeleteLoginProfile:           User    => credentials::no_login_profile;

            iam PutUserPolicy:                User    => policies::put_inline(User);
            iam GetUserPolicy:                User    => policies::get_inline(User);
            iam DeleteUserPolicy:             User    => policies::delete_inline(User);
            iam ListUserPolicies:             User    => policies::list_inline(User);
            iam AttachUserPolicy:             User    => policies::attach(User);
            iam DetachUserPolicy:             User    => policies::detach(User);
            iam ListAttachedUserPolicies:     User    => policies::list_attached(User);
            iam PutGroupPolicy:               Group   => policies::put_inline(Group);
            iam GetGroupPolicy:               Group   => policies::get_inline(Group);
            iam DeleteGroupPolicy:            Group   => policies::delete_inline(Group);
            iam ListGroupPolicies:            Group   => policies::list_inline(Group);
            iam AttachGroupPolicy:            Group   => policies::attach(Group);
            iam DetachGroupPolicy:            Group   => policies::detach(Group);
            iam ListAttachedGroupPolicies:    Group   => policies::list_attached(Group);
            iam PutRolePolicy:                Role    => policies::put_inline(Role);
            iam GetRolePolicy:                Role    => policies::get_inline(Role);
            iam DeleteRolePolicy:             Role    => policies::delete_inline(Role);
            iam ListRolePolicies:             Role    => policies::list_inline(Role);
            iam AttachRolePolicy:             Role    => policies::attach(Role);
            iam DetachRolePolicy:             Role    => policies::detach(Role);
            iam ListAttachedRolePolicies:     Role    => policies::list_attached(Role);

            iam CreateOpenIDConnectProvider:  Provider => providers::create;
            iam GetOpenIDConnectProvider:     Provider => providers::get;
            iam DeleteOpenIDConnectProvider:  Provider => providers::delete;
            iam ListOpenIDConnectProviders:   Account => providers::list;
            iam AddClientIDToOpenIDConnectProvider: Provider => providers::add_client;
            iam RemoveClientIDFromOpenIDConnectProvider: Provider => providers::remove_client;
            iam UpdateOpenIDConnectProviderThumbprint: Provider => providers::update_thumbprints;
            iam TagOpenIDConnectProvider:     Provider => providers::tag;
            iam UntagOpenIDConnectProvider:   Provider => providers::untag;
            iam ListOpenIDConnectProviderTags: Provider => providers::list_tags;

            iam CreatePolicy:                 Policy  => managed::create;
            iam GetPolicy:                    Policy  => managed::get;
            iam DeletePolicy:                 Policy  => managed::delete;
            iam ListPolicies:                 Account => managed::list;
            iam TagPolicy:                    Policy  => managed::tag;
            iam UntagPolicy:                  Policy  => managed::untag;
            iam ListPolicyTags:               Policy  => managed::list_tags;
            iam ListEntitiesForPolicy:        Policy  => managed::list_holders;
            iam CreatePolicyVersion:          Policy  => managed::create_version;
            iam GetPolicyVersion:             Policy  => managed::get_version;
            iam ListPolicyVersions:           Policy  => managed::list_versions;
            iam SetDefaultPolicyVersion:      Policy  => managed::set_default_version;
            iam DeletePolicyVersion:          Policy  => managed::delete_version;
        }
        unimplemented {
            iam [
                AcceptDelegationRequest AddRoleToInstanceProfile AssociateDelegationRequest ChangePassword
                CreateAccountAlias CreateDelegationRequest CreateInstanceProfile CreateLoginProfile CreateSAMLProvider
                CreateServiceLinkedRole CreateServiceSpecificCredential CreateVirtualMFADevice DeactivateMFADevice DeleteAccountAlias
                DeleteAccountPasswordPolicy DeleteCloudFrontPublicKey DeleteInstanceProfile
                DeleteRolePermissionsBoundary DeleteSAMLProvider DeleteSSHPublicKey DeleteServerCertificate DeleteServiceLinkedRole
                DeleteServiceSpecificCredential DeleteSigningCertificate DeleteUserPermissionsBoundary DeleteVirtualMFADevice
                DisableOrganizationsRootCredentialsManagement DisableOrganizationsRootSessions DisableOutboundWebIdentityFederation
                EnableMFADevice EnableOrganizationsRootCredentialsManagement EnableOrganizationsRootSessions EnableOutboundWebIdentityFederation
                GenerateCredentialReport GenerateOrganizationsAccessReport GenerateServiceLastAccessedDetails GetAccountAuthorizationDetails
                GetAccountEmailAddress GetAccountName GetAccountPasswordPolicy GetAccountSummary GetCloudFrontPublicKey
                GetContextKeysForCustomPolicy GetContextKeysForPrincipalPolicy GetCredentialReport GetDelegationRequest GetHumanReadableSummary
                GetInstanceProfile GetMFADevice GetOrganizationsAccessReport GetOutboundWebIdentityFederationInfo
                GetSAMLProvider GetSSHPublicKey GetServerCertificate GetServiceLastAccessedDetails GetServiceLastAccessedDetailsWithEntities
                GetServiceLinkedRoleDeletionStatus ListAccountAliases ListCloudFrontPublicKeys ListDelegationRequests ListInstanceProfileTags
                ListInstanceProfiles ListMFADeviceTags ListOrganizationsFeatures
                ListPoliciesGrantingServiceAccess ListSAMLProviderTags ListSAMLProviders ListSTSRegionalEndpointsStatus ListServerCertificateTags
                ListServerCertificates PassRole PutRolePermissionsBoundary PutUserPermissionsBoundary RejectDelegationRequest
                RemoveRoleFromInstanceProfile ResetServiceSpecificCredential ResyncMFADevice
                SendDelegationToken SetSTSRegionalEndpointStatus SetSecurityTokenServicePreferences SimulateCustomPolicy SimulatePrincipalPolicy
                TagInstanceProfile TagMFADevice TagSAMLProvider TagServerCertificate UntagInstanceProfile UntagMFADevice
                UntagSAMLProvider UntagServerCertificate UpdateAccountEmailAddress UpdateAccountName
                UpdateAccountPasswordPolicy UpdateCloudFrontPublicKey UpdateDelegationRequest UpdateLoginProfile
                UpdateSAMLProvider UpdateSSHPublicKey UpdateServerCertificate
                UpdateServiceSpecificCredential UpdateSigningCertificate UploadCloudFrontPublicKey UploadSSHPublicKey UploadServerCertificate
                UploadSigningCertificate
            ]
            sts [
                AssumeRoleWithSAML AssumeRoot DecodeAuthorizationMessage GetAccessKeyInfo GetDelegatedAccessToken
                GetServiceBearerToken GetWebIdentityToken SetContext SetSourceIdentity TagGetWebIdentityToken TagSession
            ]
        }
    } };
}

/// An action of IAM, STS or KMS, or a permission that has no corresponding action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Action {
    /// The action's name in policies, such as `iam:CreateUser`.
    pub permission: &'static str,
    pub is_implemented: bool,
}

macro_rules! rows {
    (
        implemented { $($service:ident $name:ident: $resource_kind:ident => $file:ident::$run:ident $(($with:tt))?;)+ }
        unimplemented { $($other_service:ident [$($unimplemented:ident)+])+ }
    ) => {
        /// Every action.
        pub static ACTIONS: &[Action] = &[
            $(Action { permission: concat!(stringify!($service), ":", stringify!($name)), is_implemented: true },)+
            $($(Action { permission: concat!(stringify!($other_service), ":", stringify!($unimplemented)), is_implemented: false },)+)+
        ];
    };
}

crate::actions!(rows);

/// The STS actions whose requests are not signed. They carry a token from an identity provider instead.
const UNSIGNED_ACTIONS: [&str; 3] =
    ["sts:AssumeRoleWithSAML", "sts:AssumeRoleWithWebIdentity", "sts:ListRolesForWebIdentity"];

impl Action {
    /// The action of IAM or STS that has this name.
    pub fn find(name: &str) -> Option<&'static Self> {
        ACTIONS.iter().find(|action| action.name() == name)
    }

    /// Returns the action's name in requests, such as `CreateUser`.
    pub fn name(&self) -> &'static str {
        self.permission.split_once(':').map_or(self.permission, |(_, name)| name)
    }

    /// Returns the account ID from the parameters of an unsigned request. The router and the cell both call this
    /// function, because they must read the ID from the same parameter.
    pub fn account_id_from_parameters<'r>(&self, get_parameter: impl Fn(&str) -> Option<&'r str>) -> Option<&'r str> {
        match self.name() {
            "ListRolesForWebIdentity" => get_parameter("AccountId"),
            // arn:aws:iam::ACCOUNT:role/NAME
            _ => get_parameter("RoleArn")?.split(':').nth(4),
        }
    }

    /// Returns whether requests for this action must be signed.
    pub fn needs_signature(&self) -> bool {
        !UNSIGNED_ACTIONS.contains(&self.permission)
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
        assert!(
            UNSIGNED_ACTIONS.iter().all(|permission| ACTIONS.iter().any(|action| action.permission == *permission))
        );
    }
}
