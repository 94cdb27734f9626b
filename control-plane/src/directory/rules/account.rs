//! The ids, email addresses and lifecycle of accounts.

use bulkhead_model::{AccountId, api::control_plane::AccountState};
use bulkhead_service::env::Rng;

pub use bulkhead_api::{InvalidAccount, check_email, check_name};

/// Returns whether the account is in the routing table. A suspended or deleted account stays in the table, so that its
/// cell can reject the requests and give the reason.
pub fn is_routed(state: AccountState) -> bool {
    match state {
        AccountState::Active | AccountState::Suspended | AccountState::Purging | AccountState::Deleted => true,
        AccountState::Creating | AccountState::Deleting => false,
    }
}

/// Returns whether the account is not being created, purged or removed. Those transitional states finish without an
/// operator.
pub fn is_in_stable_state(state: AccountState) -> bool {
    match state {
        AccountState::Active | AccountState::Suspended | AccountState::Deleted => true,
        AccountState::Creating | AccountState::Deleting | AccountState::Purging => false,
    }
}

/// The normalised form under which an email address is unique.
pub fn normalize_email(email: &str) -> String {
    email.to_lowercase()
}

/// A random account id. The caller must check that it is free.
pub fn random_id(rng: &Rng) -> AccountId {
    let value = AccountId::FIRST + rng.below(AccountId::FIRST_RESERVED_FOR_TESTING - AccountId::FIRST);
    AccountId::new(value).expect("a value between FIRST and FIRST_RESERVED has twelve digits")
}

/// Returns whether an account may go from one state to another. See [`AccountState`] for the diagram. Undeleting is not
/// covered here: it is the only way to return a deleted account to its previous state.
pub fn is_valid_transition(from: AccountState, to: AccountState) -> bool {
    use AccountState::{Active, Creating, Deleted, Deleting, Purging, Suspended};
    match (from, to) {
        (Creating, Active | Deleting) => true,
        (Active, Suspended | Deleted | Purging | Deleting) => true,
        (Suspended, Active | Deleted | Purging | Deleting) => true,
        (Deleted, Purging | Deleting) => true,
        (Purging, Deleting) => true,
        (Creating | Active | Suspended | Deleted | Purging | Deleting, _) => false,
    }
}

/// Why the email address of an account in this state cannot be reused now, and what to do instead.
pub fn email_in_use_advice(state: AccountState) -> &'static str {
    match state {
        AccountState::Active | AccountState::Suspended => "use that account or another address",
        AccountState::Creating => {
            "that account is still being created. If its creation failed, it will be removed after two minutes, \
             provided that its cell is reachable. Use another address, or try again later"
        }
        AccountState::Purging | AccountState::Deleting => {
            "that account is being deleted, which requires its cell to be reachable. Use another address, or try again \
             later"
        }
        AccountState::Deleted => {
            "that account is deleted, but `bulkhead account undelete` can still bring it back. Use another address, or \
             purge the account with `bulkhead account delete --purge --now`"
        }
    }
}

/// Returns the suffix for a rejection message that explains how to bring back an account in this state.
pub fn undelete_hint(state: AccountState) -> &'static str {
    match state {
        AccountState::Deleted => "; run `bulkhead account undelete` first",
        AccountState::Creating
        | AccountState::Active
        | AccountState::Suspended
        | AccountState::Purging
        | AccountState::Deleting => "",
    }
}

/// The states from which an account can become `to`, for error messages.
pub fn valid_source_states(to: AccountState) -> String {
    use AccountState::{Active, Creating, Deleted, Deleting, Purging, Suspended};
    let states = [Creating, Active, Suspended, Deleted, Purging, Deleting].into_iter();
    states
        .filter(|from| is_valid_transition(*from, to))
        .map(|from| format!("{from:?}"))
        .collect::<Vec<_>>()
        .join(" or ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{ACCOUNT_NAME_CHARS_MAX, EMAIL_BYTES_MAX};

    #[test]
    fn names_and_emails_are_checked() {
        let longest = "é".repeat(ACCOUNT_NAME_CHARS_MAX);
        for name in ["a", "Ada Lovelace", longest.as_str()] {
            assert_eq!(check_name(name), Ok(()), "{name:?}");
        }

        let too_long = "a".repeat(ACCOUNT_NAME_CHARS_MAX + 1);
        for name in ["", " ", " a", "a\n", "a\u{0}b", too_long.as_str()] {
            assert_eq!(check_name(name), Err(InvalidAccount::Name), "{name:?}");
        }
        for email in ["a@b", "ada+s3@example.com"] {
            assert_eq!(check_email(email), Ok(()), "{email:?}");
        }

        let too_long = format!("{}@example.com", "a".repeat(EMAIL_BYTES_MAX));
        for email in ["", "@", "a@", "@b", "a@b@c", "a b@c", "a@b\n", "ada", too_long.as_str()] {
            assert_eq!(check_email(email), Err(InvalidAccount::Email), "{email:?}");
        }
    }

    #[test]
    fn only_documented_account_transitions_are_valid() {
        use AccountState::{Active, Creating, Deleted, Deleting, Purging, Suspended};
        let valid_transitions = [
            (Creating, Active),
            (Creating, Deleting),
            (Active, Suspended),
            (Active, Deleted),
            (Active, Purging),
            (Active, Deleting),
            (Suspended, Active),
            (Suspended, Deleted),
            (Suspended, Purging),
            (Suspended, Deleting),
            (Deleted, Purging),
            (Deleted, Deleting),
            (Purging, Deleting),
        ];

        let states = [Creating, Active, Suspended, Deleted, Purging, Deleting];
        for from in states {
            for to in states {
                assert_eq!(
                    is_valid_transition(from, to),
                    valid_transitions.contains(&(from, to)),
                    "{from:?} to {to:?}"
                );
            }
        }

        assert_eq!(
            (valid_source_states(Suspended).as_str(), valid_source_states(Purging).as_str()),
            ("Active", "Active or Suspended or Deleted")
        );
    }
}
