//! Re-encrypts the secrets in a page (a batch of an account's index rows), first for transit and then for the importing
//! cell. The secrets are the secret access keys, the account key, and the account secret, from which sessions and
//! upload ids are derived.
//!
//! A cell's own keys never leave the cell. Objects need no re-encryption, because their keys derive from the account
//! key, which stays the same.

use super::{TransferService, error::TransferError, export::TransferPage};
use bulkhead_cell_index::{
    cell_key::CellKey,
    encryption::AccountKey,
    feed::RowChange,
    format::{self, Record},
    keys::{self, accounts, credentials, row_types::CredentialRowType},
    move_state::{AccountSecret, ImportPage},
    record::Credential,
    view::IndexView,
};
use bulkhead_cell_ops::encryption::Secret;
use bulkhead_model::AccountId;
use bulkhead_service::{auth::Token, env::Rng};
use bulkhead_transfer::ticket::TicketError;
use bytes::Bytes;

const OBJECT_ASSOCIATED_DATA: &[u8] = b"object";

/// The keys that protect secrets and messages in transit to another cell or a backup.
#[derive(Clone)]
pub struct TransferKey {
    wrapping_key: Secret,
    pub(super) encryption_key: CellKey,
    /// The key for message authentication codes (MACs). `None` for backups, and for calls that specify no peer cell.
    signing_key: Option<[u8; 32]>,
}

/// The kinds of messages between cells. A MAC covers the kind, so these numbers must not change.
#[derive(Clone, Copy)]
pub enum MessageKind {
    Page = 1,
    UndoPage = 2,
    Replica = 3,
    UnsentWrite = 4,
    PageWithPosition = 5,
}

impl TransferKey {
    pub fn new(machine_token: &Token) -> Self {
        Self::from_bytes(blake3::derive_key("Bulkhead: secrets of accounts that move", &machine_token.current_value()))
    }

    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        let wrapping_key = Secret::new(bytes);
        Self {
            encryption_key: CellKey::new(wrapping_key.derive_bytes("seals secrets", &[])),
            wrapping_key,
            signing_key: None,
        }
    }

    /// Derives the transfer key from the secret that two cells share. The key is specific to `account`, which is `None`
    /// for bucket replication because its source and destination can be in different accounts.
    pub fn for_cell_pair(shared_secret: &[u8; 32], account: Option<AccountId>) -> Self {
        let key_material: Vec<u8> =
            shared_secret.iter().copied().chain(account.into_iter().flat_map(associated_data)).collect();
        let signing_key = Some(blake3::derive_key("Bulkhead: messages between two cells", &key_material));
        Self {
            signing_key,
            ..Self::from_bytes(blake3::derive_key("Bulkhead: secrets between two cells", &key_material))
        }
    }

    /// Appends a MAC, so that the transfer worker that carries the message cannot alter it.
    pub fn sign(&self, kind: MessageKind, message: impl Into<Bytes>) -> Bytes {
        let message: Bytes = message.into();
        let Some(key) = &self.signing_key else { return message };
        [&message[..], mac(key, kind, &message).as_bytes()].concat().into()
    }

    /// Checks the MAC of a message, and returns the message without it.
    pub fn verify<'m>(&self, kind: MessageKind, signed: &'m [u8]) -> Result<&'m [u8], TicketError> {
        let Some(key) = &self.signing_key else { return Ok(signed) };
        let (message, received_mac) = signed.split_last_chunk::<32>().ok_or(TicketError::NotAuthentic)?;
        // `blake3::Hash` compares in constant time.
        if mac(key, kind, message) == *received_mac { Ok(message) } else { Err(TicketError::NotAuthentic) }
    }

    /// Encrypts the secret that decrypts an object's data. The result is stored in backups, so its format must not
    /// change.
    pub fn wrap_secret(&self, rng: &Rng, secret: &Secret) -> Vec<u8> {
        self.wrapping_key.wrap_key(rng, secret, OBJECT_ASSOCIATED_DATA)
    }

    pub fn unwrap_secret(&self, wrapped: &[u8]) -> Result<Secret, TransferError> {
        self.wrapping_key.unwrap_key(wrapped, OBJECT_ASSOCIATED_DATA).map_err(|_| TransferError::UndecryptableSecrets)
    }
}

impl TransferService {
    /// Re-encrypts the secrets of an exported page so that the importing cell can read them.
    pub(super) async fn encrypt_for_transit(
        &self,
        view: &IndexView,
        account: AccountId,
        page: &mut ImportPage,
    ) -> Result<(), TransferError> {
        let cell_key = &self.node.cell_key;
        let rng = &self.node.env.rng;
        // An account that has never moved has no row for its account secret. Add that row to any page that contains the
        // account's record.
        let secret_row = accounts::secret(account);

        if has_account_row(page, &accounts::record(account).key) && !has_account_row(page, &secret_row.key) {
            let value = format::encode(&cell_key.encrypt_account_secret(
                rng,
                account,
                &cell_key.account_secret(view.reader(), account)?,
            ));

            page.rows.push(RowChange {
                family_index: secret_row.family.index,
                key: secret_row.key.into(),
                value: Some(value.into()),
            });
        }

        self.reencrypt_secrets(account, page, cell_key, &self.transfer_key.encryption_key)?;
        if let Some((encoded_key, wrapped_key)) = find_account_key(page, account)? {
            let unwrapped_key = self.node.keyring.unwrap_account_key(account, &wrapped_key).await?;
            let wrapped =
                self.transfer_key.wrapping_key.wrap_key(rng, &unwrapped_key.secret, &associated_data(account)).into();
            *encoded_key = encode_record(&AccountKey { wrapped_key: wrapped, ..wrapped_key });
        }

        Ok(())
    }

    /// Re-encrypts the secrets of a page from another cell with this cell's keys.
    pub(super) async fn reencrypt_for_cell(
        &self,
        view: &IndexView,
        account: AccountId,
        page: &mut ImportPage,
    ) -> Result<(), TransferError> {
        self.reencrypt_secrets(account, page, &self.transfer_key.encryption_key, &self.node.cell_key)?;
        if let Some((encoded_key, transit_key)) = find_account_key(page, account)? {
            let secret = self
                .transfer_key
                .wrapping_key
                .unwrap_key(&transit_key.wrapped_key, &associated_data(account))
                .map_err(|_| TransferError::UndecryptableSecrets)?;
            let root_key = self.node.keyring.root_key_for_new_account_key(view.root_keys()?);
            *encoded_key = encode_record(
                &self.node.keyring.wrap_account_key(&self.node.env.rng, &root_key, account, &secret).await?,
            );
        }

        Ok(())
    }

    fn reencrypt_secrets(
        &self,
        account: AccountId,
        page: &mut ImportPage,
        from_key: &CellKey,
        to_key: &CellKey,
    ) -> Result<(), TransferError> {
        let rng = &self.node.env.rng;
        let secret_row = accounts::secret(account);
        for RowChange { family_index: family, key, value } in &mut page.rows {
            let Some(value) = value else { continue };
            if *family == credentials::FAMILY.index && CredentialRowType::of(key) == Some(CredentialRowType::Credential)
            {
                let id = credentials::parse_access_key(&key[1..])?;
                let credential: Credential = format::decode(value)?;
                let secret =
                    from_key.decrypt_secret(&id, &credential).map_err(|_| TransferError::UndecryptableSecrets)?;
                *value = encode_record(&to_key.encrypt_secret(rng, credential.account, &id, &secret));
            } else if *family == secret_row.family.index && *key == secret_row.key {
                let secret = from_key
                    .decrypt_account_secret(account, &format::decode(value)?)
                    .map_err(|_| TransferError::UndecryptableSecrets)?;
                *value = encode_record(&to_key.encrypt_account_secret(rng, account, &secret));
            }
        }

        Ok(())
    }

    /// Returns a sample page with only the account's record and keys. Another cell test-imports it to check that the
    /// account could be moved there.
    pub(super) async fn export_sample_page(&self, account: AccountId) -> Result<Bytes, TransferError> {
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        let mut transfer_page = TransferPage::default();
        for key in [accounts::record(account).key, keys::encryption::account_key(account).key] {
            let value = bulkhead_raft_store::StateReader::get(view.reader(), accounts::FAMILY, &key)?;
            transfer_page.page.rows.push(RowChange { family_index: accounts::FAMILY.index, key: key.into(), value });
        }
        self.encrypt_for_transit(&view, account, &mut transfer_page.page).await?;
        Ok(transfer_page.encode())
    }

    /// Performs a dry-run import of a sample page, and checks that its account secret matches the local one.
    pub(super) async fn verify_sample_page(&self, account: AccountId, page: &[u8]) -> Result<(), TransferError> {
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        let mut transfer_page: TransferPage = format::decode(page)?;
        self.reencrypt_for_cell(&view, account, &mut transfer_page.page).await?;

        let cell_key = &self.node.cell_key;
        let key = accounts::secret(account).key;
        let encrypted_secret =
            transfer_page.page.rows.iter().find(|row| row.key == key).and_then(|row| row.value.as_ref());
        let encrypted_secret: AccountSecret =
            format::decode(encrypted_secret.ok_or(TransferError::UndecryptableSecrets)?)?;
        let secrets_match = cell_key.decrypt_account_secret(account, &encrypted_secret)
            == Ok(cell_key.account_secret(view.reader(), account)?);
        if secrets_match { Ok(()) } else { Err(TransferError::UndecryptableSecrets) }
    }
}

fn mac(key: &[u8; 32], kind: MessageKind, message: &[u8]) -> blake3::Hash {
    blake3::Hasher::new_keyed(key).update(message).update(&[kind as u8]).finalize()
}

fn has_account_row(page: &ImportPage, key: &[u8]) -> bool {
    page.rows.iter().any(|row| row.family_index == accounts::FAMILY.index && row.key == key)
}

/// Returns the account's key, if the page has it, and a mutable reference to its encoded value.
fn find_account_key(
    page: &mut ImportPage,
    account: AccountId,
) -> Result<Option<(&mut Bytes, AccountKey)>, TransferError> {
    let key_row = keys::encryption::account_key(account);
    let row = page.rows.iter_mut().find(|row| row.family_index == key_row.family.index && row.key == key_row.key);
    let Some(value) = row.and_then(|row| row.value.as_mut()) else { return Ok(None) };
    let key = format::decode(value)?;
    Ok(Some((value, key)))
}

fn associated_data(account: AccountId) -> [u8; 8] {
    account.value().to_be_bytes()
}

fn encode_record(record: &impl Record) -> Bytes {
    format::encode(record).into()
}
