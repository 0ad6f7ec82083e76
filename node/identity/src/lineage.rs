//! Knowledge by which a host or an operator recognizes its cluster after a restore.

use serde::{Deserialize, Serialize};
use spine_core::WallTime;
use spine_proto::v1;

use crate::{Error, Fingerprint, IdentityDirectory, recovery::RecoveryKey, update_private};

/// Time by which a voucher may lie in the future, in milliseconds. A later one would keep out the next restore.
const AHEAD_MAX: u64 = 24 * 60 * 60 * 1_000;

/// Content of `recovery.json`, as the cluster has told it at the last renewal.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// Public recovery key in hexadecimal. Empty if the cluster has none.
    recovery_key: String,
    /// Time of the restore that has made the cluster. 0 if none has.
    restored_ms: u64,
    /// Time up to which restores are refused.
    vouchers_after_ms: u64,
}

impl Lineage {
    pub(crate) fn read(directory: &IdentityDirectory) -> Result<Self, Error> {
        // A damaged file costs only the way back after a restore, and the next renewal replaces it.
        let parse = |text: &str| Some(serde_json::from_str(text).unwrap_or_default());
        Ok(directory.read(&directory.lineage_file(), parse)?.unwrap_or_default())
    }

    pub(crate) fn of(response: &v1::EnrollResponse) -> Self {
        Self {
            recovery_key: hex::encode(&response.recovery_key),
            restored_ms: response.restored_ms,
            vouchers_after_ms: response.vouchers_after_ms,
        }
    }

    /// True if they differ at most in the time up to which restores are refused, which moves with each renewal.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.recovery_key == other.recovery_key && self.restored_ms == other.restored_ms
    }

    pub(crate) fn store(directory: &IdentityDirectory, response: &v1::EnrollResponse) -> Result<(), Error> {
        let text =
            serde_json::to_string_pretty(&Self::of(response)).expect("numbers and texts have a JSON form");
        update_private(&directory.lineage_file(), &text).map(drop)
    }

    /// True if the response comes from a cluster that was restored since the last renewal.
    pub(crate) fn is_newly_restored(&self, response: &v1::EnrollResponse) -> bool {
        response.restored_ms > self.restored_ms
    }

    /// CA of a later restore, if the recovery key has signed one of the vouchers.
    pub(crate) fn vouched_ca(&self, vouchers: &[impl AsRef<[u8]>], now: WallTime) -> Option<Fingerprint> {
        let key = RecoveryKey::from_bytes(&hex::decode(&self.recovery_key).ok()?)?;
        let (ca, WallTime(time)) = vouchers.iter().find_map(|voucher| key.verify(voucher.as_ref()))?;
        (self.vouchers_after_ms < time && time <= now.0.saturating_add(AHEAD_MAX)).then_some(ca)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recovery::RecoveryFile;

    #[test]
    fn only_a_later_restore_by_the_known_key_is_followed() {
        let [file, other] = [(); 2].map(|()| RecoveryFile::create(None, None));
        let recovery_key = hex::encode(file.key().expect("it has one").as_bytes());
        let lineage = Lineage { recovery_key, restored_ms: 100, vouchers_after_ms: 100 };
        let ca = Fingerprint([1; 32]);
        let follows =
            |file: &RecoveryFile, time| lineage.vouched_ca(&file.vouchers(ca, WallTime(time)), WallTime(200));
        assert_eq!(follows(&file, 101), Some(ca));
        assert_eq!(follows(&file, 100), None, "a server that was removed since shows the voucher again");
        assert_eq!(follows(&file, 201 + AHEAD_MAX), None);
        assert_eq!(follows(&other, 101), None);
    }
}
