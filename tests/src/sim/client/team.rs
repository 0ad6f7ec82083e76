//! Client workload: writes with a credential that is revoked while they are on their way.

use super::Client;
use crate::{history::Guard, revocation};

impl Client {
    /// Writes new keys with the credential of the present round until the simulation ends.
    pub(super) async fn write_with_team_token(mut self) -> turmoil::Result {
        loop {
            self.pause().await;
            let Some(round) = self.setting.team.get() else {
                continue;
            };
            self.secret = revocation::secret(round);
            let key = format!("{}{}-{}", revocation::prefix(round), self.number, self.rng.next_u64());
            self.put(key, Guard::Always).await;
        }
    }
}
