//! The table of the actions of IAM and STS: one row for each, implemented or not. Cells execute them, and policies name them.

/// Passes all rows to the macro `$use_rows`. This module generates [`ACTIONS`] from them; the cell uses the last two columns.
///
/// - **on**: the resource that policies allow the action on.
/// - **executed by**: a function of the cell, and what it gets besides the request.
///
/// The second part lists the actions that are not implemented, and permissions that belong to no action of their own, such as `iam:PassRole`.
#[macro_export]
macro_rules! actions {
    ($use_rows:ident) => { $use_rows! {
        built {
            // action                         on         executed by
            sts GetCallerIdentity:            Caller  => roles::who;
            sts AssumeRole:                   Trust   => roles::assume;
            sts GetSessionToken:              Caller  => roles::session;
            sts GetFederationToken:           FederatedUser => federation::token;
            sts AssumeRoleWithWebIdentity:    Trust   => federation::assume;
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
            // Nobody has any of these. Clients ask for them before they delete a user or a role.
            iam ListSSHPublicKeys:            User    => credentials::list_none("SSHPublicKeys");
            iam ListMFADevices:               User    => credentials::list_none("MFADevices");
            iam ListSigningCertificates:      User    => credentials::list_none("Certificates");
            iam ListServiceSpecificCredentials: User  => credentials::list_none("ServiceSpecificCredentials");
            iam ListVirtualMFADevices:        Account => credentials::list_none_of_account("VirtualMFADevices");
            iam ListInstanceProfilesForRole:  Role    => roles::list_instance_profiles;
            iam GetLoginProfile:              User    => credentials::no_login_profile;
            iam DeleteLoginProfile:           User    => credentials::no_login_profile;

            iam PutUserPolicy:                User    => policies::put_own(User);
            iam GetUserPolicy:                User    => policies::get_own(User);
            iam DeleteUserPolicy:             User    => policies::delete_own(User);
            iam ListUserPolicies:             User    => policies::list_own(User);
            iam AttachUserPolicy:             User    => policies::attach(User);
            iam DetachUserPolicy:             User    => policies::detach(User);
            iam ListAttachedUserPolicies:     User    => policies::list_attached(User);
            iam PutGroupPolicy:               Group   => policies::put_own(Group);
            iam GetGroupPolicy:               Group   => policies::get_own(Group);
            iam DeleteGroupPolicy:            Group   => policies::delete_own(Group);
            iam ListGroupPolicies:            Group   => policies::list_own(Group);
            iam AttachGroupPolicy:            Group   => policies::attach(Group);
            iam DetachGroupPolicy:            Group   => policies::detach(Group);
            iam ListAttachedGroupPolicies:    Group   => policies::list_attached(Group);
            iam PutRolePolicy:                Role    => policies::put_own(Role);
            iam GetRolePolicy:                Role    => policies::get_own(Role);
            iam DeleteRolePolicy:             Role    => policies::delete_own(Role);
            iam ListRolePolicies:             Role    => policies::list_own(Role);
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
        unbuilt {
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

/// An action of IAM, STS or KMS, or a permission for what is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Action {
    /// Its name in policies, such as `iam:CreateUser`.
    pub permission: &'static str,
    pub is_built: bool,
}

macro_rules! rows {
    (
        built { $($service:ident $name:ident: $on:ident => $file:ident::$run:ident $(($with:tt))?;)+ }
        unbuilt { $($of:ident [$($unbuilt:ident)+])+ }
    ) => {
        /// Every action.
        pub static ACTIONS: &[Action] = &[
            $(Action { permission: concat!(stringify!($service), ":", stringify!($name)), is_built: true },)+
            $($(Action { permission: concat!(stringify!($of), ":", stringify!($unbuilt)), is_built: false },)+)+
        ];
    };
}

crate::actions!(rows);

/// The actions of STS whose requests have a token in place of a signature.
const WITHOUT_SIGNATURE: [&str; 3] =
    ["sts:AssumeRoleWithSAML", "sts:AssumeRoleWithWebIdentity", "sts:ListRolesForWebIdentity"];

/// The STS actions that AWS does not have.
pub const STS_EXTENSIONS: [&str; 3] =
    ["sts:GetShareCredentials", "sts:GetSignInSession", "sts:ListRolesForWebIdentity"];

impl Action {
    /// The action of IAM or STS that has this name.
    pub fn find(name: &str) -> Option<&'static Self> {
        ACTIONS.iter().find(|action| action.name() == name)
    }

    /// Its name in requests, such as `CreateUser`.
    pub fn name(&self) -> &'static str {
        self.permission.split_once(':').map_or(self.permission, |(_, name)| name)
    }

    /// The account ID in an unsigned request. The router and the cell must read it from the same parameter.
    pub fn account_in<'r>(&self, parameter: impl Fn(&str) -> Option<&'r str>) -> Option<&'r str> {
        match self.name() {
            "ListRolesForWebIdentity" => parameter("AccountId"),
            // arn:aws:iam::ACCOUNT:role/NAME
            _ => parameter("RoleArn")?.split(':').nth(4),
        }
    }

    /// Whether its requests are signed.
    pub fn needs_signature(&self) -> bool {
        !WITHOUT_SIGNATURE.contains(&self.permission)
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
        assert!(WITHOUT_SIGNATURE.iter().all(|known| ACTIONS.iter().any(|action| action.permission == *known)));
    }
}
