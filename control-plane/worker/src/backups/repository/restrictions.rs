//! Stores an account's latest restrictions (revocations of access) next to its backup chains, so that they also apply
//! when an earlier backup is restored.

use super::{BackupError, BackupRepository, cipher::RecordCipher};
use bulkhead_model::{AccountId, restrictions::Restrictions};

const RESTRICTIONS_FILE_SUFFIX: &str = ".restrictions";

impl BackupRepository {
    /// Adds a restrictions file to the chain, unless the chain's latest such file already includes `restrictions`.
    pub async fn save_restrictions(
        &self,
        account: AccountId,
        chain: &str,
        restrictions: &Restrictions,
    ) -> Result<(), BackupError> {
        if restrictions.is_empty() {
            return Ok(());
        }

        let chain_path = format!("{account}/{chain}");
        self.require_key_of(&chain_path)?;
        let last_number = self.last_restrictions_number(&chain_path).await?;
        let saved_restrictions = match last_number {
            Some(number) => self.read_restrictions(&chain_path, number).await?.unwrap_or_default(),
            None => Restrictions::default(),
        };

        let merged_restrictions = saved_restrictions.merge(restrictions);
        if merged_restrictions == saved_restrictions {
            return Ok(());
        }

        let file = file_name(&chain_path, last_number.map_or(0, |last_number| last_number.saturating_add(1)));
        let plaintext = serde_json::to_vec(&merged_restrictions).expect("plain data");
        let mut ciphertext = Vec::new();
        self.restrictions_cipher(&chain_path).encrypt_into(&self.env.rng, &file, &plaintext, &mut ciphertext);
        self.write(&file, ciphertext.into(), self.retain_until(chain)).await
    }

    /// Returns the restrictions stored in the account's newest chain that has any.
    pub async fn load_restrictions(
        &self,
        account: AccountId,
        skips_damaged_files: bool,
    ) -> Result<Restrictions, BackupError> {
        for (chain, _) in self.list_chains(account).await?.into_iter().rev() {
            let chain_path = format!("{account}/{chain}");
            let Some(number) = self.last_restrictions_number(&chain_path).await? else { continue };
            match self.read_restrictions(&chain_path, number).await? {
                Some(restrictions) => return Ok(restrictions),
                None if skips_damaged_files => {}
                None => {
                    if let Err(error) = self.require_key_of(&chain_path) {
                        return Err(BackupError::Refused(format!(
                            "{error}. With --skip-damaged, access that was revoked since the rotation could return"
                        )));
                    }
                    return Err(BackupError::Refused(format!(
                        "{} is damaged, so revoked access could return; take another backup, or use --skip-damaged",
                        file_name(&chain_path, number)
                    )));
                }
            }
        }

        Ok(Restrictions::default())
    }

    async fn last_restrictions_number(&self, chain_path: &str) -> Result<Option<u32>, BackupError> {
        let names = self.store.list(&format!("{chain_path}/")).await?;
        Ok(names.iter().filter_map(|name| name.strip_suffix(RESTRICTIONS_FILE_SUFFIX)?.parse().ok()).max())
    }

    /// Reads and decrypts a restrictions file. Returns `None` if the file is missing or damaged.
    async fn read_restrictions(&self, chain_path: &str, number: u32) -> Result<Option<Restrictions>, BackupError> {
        let file = file_name(chain_path, number);
        let ciphertext = self.store.read_range(&file, None).await?;
        let plaintext =
            ciphertext.and_then(|ciphertext| self.restrictions_cipher(chain_path).decrypt(&file, &ciphertext));
        Ok(plaintext.and_then(|plaintext| serde_json::from_slice(&plaintext).ok()))
    }

    /// Returns the cipher for restrictions files. It uses a separate key, because transfer workers have the key of the
    /// chain's other files and must not be able to remove a restriction.
    fn restrictions_cipher(&self, chain_path: &str) -> RecordCipher {
        RecordCipher::new(&self.keys.file_key(&format!("{chain_path}/restrictions")))
    }
}

fn file_name(chain_path: &str, number: u32) -> String {
    format!("{chain_path}/{number:08}{RESTRICTIONS_FILE_SUFFIX}")
}
