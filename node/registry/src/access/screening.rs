//! Screening of credentials on the server that receives a write.

use spine_core::{
    Rejection, State,
    access::{Mode, Reason, Refusal},
};

use super::{AccessControl, Sender, Write};

impl AccessControl {
    /// Checks the signatures of a grant before the write goes to the leader. The leader has one task for all
    /// writes, and anybody can send forged grants, each of which costs a check. Everything else is left to
    /// the leader, because this server may not know the newest rows.
    ///
    /// Returns false if the credential is forged, but the write needs none: then it must be left out.
    ///
    /// # Errors
    /// [`Rejection::Forbidden`] if the credential is forged.
    pub fn screen(&self, state: &State, sender: Sender<'_>, write: Write<'_>) -> Result<bool, Rejection> {
        if sender.credential.is_none() || sender.dialect.is_cluster() {
            return Ok(true);
        }
        let Err(reason @ (Reason::Malformed | Reason::BadSignature | Reason::TooManyRules)) =
            self.holders.find(state, sender)
        else {
            return Ok(true);
        };
        let settings = self.settings(state);
        if settings.mode == Mode::Open || !write.needs_credential() {
            return Ok(false);
        }
        if settings.dry_run {
            // The leader counts the refusal.
            return Ok(true);
        }
        let refusal = Refusal { reason, principal: "".into(), need: None };
        self.refuse(refusal, sender.dialect, false).map(|()| false)
    }
}
