//! Keeps an account's latest restrictions beside its chains, so that they also apply to an earlier backup.

use super::{Archive, BackupError, cipher::Cipher};
use bulkhead_model::{AccountId, restrictions::Restrictions};

const SUFFIX: &str = ".restrictions";

impl Archive {
    /// Adds a file to the chain, unless its last one is up to date.
    pub async fn save_restrictions(
        &self,
        account: AccountId,
        chain: &str,
        restrictions: &Restrictions,
    ) -> Result<(), BackupError> {
        if restrictions.is_empty() {
            return Ok(());
        }
        let path = format!("{account}/{chain}");
        let last = self.last_restrictions(&path).await?;
        let saved = match last {
            Some(number) => self.read_restrictions(&path, number).await?.unwrap_or_default(),
            None => Restrictions::default(),
        };
        let merged = saved.merge(restrictions);
        if merged == saved {
            return Ok(());
        }

        let file = file_name(&path, last.map_or(0, |last| last.saturating_add(1)));
        let plain = serde_json::to_vec(&merged).expect("plain data");
        let mut sealed = Vec::new();
        self.restrictions_cipher(&path).seal(&self.env.rng, &file, &plain, &mut sealed);
        self.write(&file, sealed.into(), self.locked_until(chain)).await
    }

    /// The restrictions in the newest chain that has any.
    pub async fn restrictions(&self, account: AccountId, skips_damage: bool) -> Result<Restrictions, BackupError> {
        for (chain, _) in self.chains(account).await?.into_iter().rev() {
            let path = format!("{account}/{chain}");
            let Some(number) = self.last_restrictions(&path).await? else { continue };
            match self.read_restrictions(&path, number).await? {
                Some(restrictions) => return Ok(restrictions),
                None if skips_damage => {}
                None => {
                    return Err(BackupError::Refused(format!(
                        "{} is damaged, so revoked access could return; take another backup, or use --skip-damaged",
                        file_name(&path, number)
                    )));
                }
            }
        }
        Ok(Restrictions::default())
    }

    async fn last_restrictions(&self, path: &str) -> Result<Option<u32>, BackupError> {
        let names = self.store.list(&format!("{path}/")).await?;
        Ok(names.iter().filter_map(|name| name.strip_suffix(SUFFIX)?.parse().ok()).max())
    }

    /// `None` if the file is damaged.
    async fn read_restrictions(&self, path: &str, number: u32) -> Result<Option<Restrictions>, BackupError> {
        let file = file_name(path, number);
        let sealed = self.store.read(&file, None).await?;
        let plain = sealed.and_then(|sealed| self.restrictions_cipher(path).open(&file, &sealed));
        Ok(plain.and_then(|plain| serde_json::from_slice(&plain).ok()))
    }

    /// Workers have the key of the chain, and must not be able to lift a restriction.
    fn restrictions_cipher(&self, path: &str) -> Cipher {
        Cipher::new(&self.key.files(&format!("{path}/restrictions")))
    }
}

fn file_name(path: &str, number: u32) -> String {
    format!("{path}/{number:08}{SUFFIX}")
}
