//! The key pairs with which the control plane signs delegations, and with which cells sign vouchers.
//!
//! The key pairs are derived from tokens, so they need no storage and change when those tokens do. The derivations and
//! the signed messages must be the same in all builds.

use crate::auth::Token;
use bulkhead_model::{AccountId, Timestamp, api::delegations::Delegation, routing::AccountRoute};
use ring::{
    hmac,
    signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey},
};
use std::sync::Arc;

const CELL_PURPOSE: &str = "bulkhead voucher signature v1";
const CONTROL_PLANE_PURPOSE: &str = "bulkhead delegation signature v1";

/// The kind of a signed statement. A signature is valid only for its own kind.
#[derive(Debug, Clone, Copy)]
pub enum StatementKind {
    Delegation = 1,
    Voucher = 2,
    BodyProof = 3,
}

/// An Ed25519 key pair. Cheap to clone.
#[derive(Clone)]
pub struct KeyPair(Arc<Ed25519KeyPair>);

impl KeyPair {
    /// Derives the key pair of a cell from its admin token, which only the cell and the control plane have.
    pub fn for_cell(admin_token: &Token) -> Self {
        Self::derive(&admin_token.current_value(), CELL_PURPOSE)
    }

    /// Derives a key pair from each value of a cell's admin token, starting with the current one.
    pub fn all_for_cell(admin_token: &Token) -> impl Iterator<Item = Self> + use<> {
        admin_token.values().into_iter().map(|value| Self::derive(&value, CELL_PURPOSE))
    }

    /// Derives the key pair of the control plane from a token that only its nodes have.
    pub fn for_control_plane(token: &Token) -> Self {
        Self::derive(&token.current_value(), CONTROL_PLANE_PURPOSE)
    }

    /// Like [`KeyPair::all_for_cell`], for the control plane.
    pub fn all_for_control_plane(token: &Token) -> impl Iterator<Item = Self> + use<> {
        token.values().into_iter().map(|value| Self::derive(&value, CONTROL_PLANE_PURPOSE))
    }

    fn derive(token: &[u8], purpose: &str) -> Self {
        let seed = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, token), purpose.as_bytes());
        Self(Arc::new(Ed25519KeyPair::from_seed_unchecked(seed.as_ref()).expect("the seed has 32 bytes")))
    }

    /// Returns the public key in hex.
    pub fn public_key(&self) -> String {
        hex::encode(self.0.public_key())
    }

    pub fn sign(&self, kind: StatementKind, statement: &[u8]) -> Vec<u8> {
        self.0.sign(&message(kind, statement)).as_ref().to_vec()
    }

    /// Allows the holder of `cell_key` to vouch for `account`.
    pub fn delegate(
        &self,
        account: AccountId,
        route: AccountRoute,
        cell_key: &str,
        expires_at: Timestamp,
    ) -> Delegation {
        let signature =
            self.sign(StatementKind::Delegation, &delegation_statement(account, &route, cell_key, expires_at));
        Delegation {
            account,
            route,
            cell_key: cell_key.to_owned(),
            expires_at,
            issuer_key: self.public_key(),
            signature: hex::encode(signature),
        }
    }
}

/// Whether the holder of `public_key`, which is in hex, has signed the statement.
pub fn is_signed_by(public_key: &str, kind: StatementKind, statement: &[u8], signature: &[u8]) -> bool {
    hex::decode(public_key)
        .is_ok_and(|key| UnparsedPublicKey::new(&ED25519, key).verify(&message(kind, statement), signature).is_ok())
}

/// Whether the delegation was signed by its issuer. The caller decides whether to trust that issuer.
pub fn is_authentic(delegation: &Delegation) -> bool {
    let Delegation { account, route, cell_key, expires_at, issuer_key, signature } = delegation;
    let statement = delegation_statement(*account, route, cell_key, *expires_at);
    hex::decode(signature)
        .is_ok_and(|signature| is_signed_by(issuer_key, StatementKind::Delegation, &statement, &signature))
}

fn delegation_statement(account: AccountId, route: &AccountRoute, cell_key: &str, expires_at: Timestamp) -> Vec<u8> {
    format!("{account} {} {} {} {cell_key}", route.cell, route.epoch.0, expires_at.0).into_bytes()
}

fn message(kind: StatementKind, statement: &[u8]) -> Vec<u8> {
    [&[kind as u8], statement].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::Epoch;

    fn token(letter: &str) -> Token {
        Token::new(&letter.repeat(32)).expect("long enough")
    }

    #[test]
    fn signature_covers_every_field_of_a_delegation() {
        let account = |number| AccountId::new(AccountId::FIRST + number).expect("in range");
        let route = |cell: &str, epoch| AccountRoute { cell: cell.parse().expect("a valid name"), epoch: Epoch(epoch) };
        let other_key = KeyPair::for_cell(&token("c")).public_key();
        let cell_key = KeyPair::for_cell(&token("b")).public_key();
        let delegation =
            KeyPair::for_control_plane(&token("a")).delegate(account(1), route("c1", 1), &cell_key, Timestamp(9));
        assert!(is_authentic(&delegation));

        for changed in [
            Delegation { account: account(2), ..delegation.clone() },
            Delegation { route: route("c2", 1), ..delegation.clone() },
            Delegation { route: route("c1", 2), ..delegation.clone() },
            Delegation { cell_key: other_key.clone(), ..delegation.clone() },
            Delegation { expires_at: Timestamp(10), ..delegation.clone() },
            Delegation { issuer_key: other_key, ..delegation.clone() },
        ] {
            assert!(!is_authentic(&changed), "{changed:?}");
        }
    }

    #[test]
    fn signature_is_valid_only_for_its_kind_of_statement() {
        let key_pair = KeyPair::for_cell(&token("a"));
        let signature = key_pair.sign(StatementKind::Voucher, b"text");
        assert!(is_signed_by(&key_pair.public_key(), StatementKind::Voucher, b"text", &signature));
        assert!(!is_signed_by(&key_pair.public_key(), StatementKind::BodyProof, b"text", &signature));
    }
}
