//! Certificate authority of the mesh. Every server that has the sealing key signs from its own state, also
//! without a quorum, but then only for a short time.
//!
//! `certificate` makes certificates, and `leaves` says when a service gets a new one. A root's private key is
//! opened for one signature. The private key of a leaf is only in memory.

mod certificate;
mod leaves;

use std::sync::Arc;

use spine_core::{
    Command, Index, MeshCa, Outcome, Rejection, StoredDone, WallTime,
    access::{Access, Need, Resource},
    mesh::{CaUpdate, CaView},
};

use self::certificate::Signer;
pub use self::{
    certificate::first_root,
    leaves::{Leaf, LeafTerm, Leaves},
};
use crate::{
    read::Read,
    registry::{Context, Error, Registry},
    seal::{SealKeys, Sealed, key_in_use},
    view::View,
};

const NO_ROOT: &str = "the cluster hasn't made the root of its CA yet: try again";
const NO_KEY: &str = "the CA can't sign without a sealing key: make one with `head -c 32 /dev/urandom > seal.key; chmod 600 \
                      seal.key`, and start every server with --seal-key and this file";

/// Time by which certificates are dated and renewed. Proxies check them by their own clocks, so a wrong clock
/// on this server must not date them.
pub fn now(registry: &dyn Registry, view: &View) -> WallTime {
    registry.agreed_wall(view.wall())
}

/// Replaces the active root. Returns the index of the change and the id of the new root.
///
/// # Errors
/// [`Error::NoSealKey`] if this server can't sign.
pub async fn rotate(registry: &dyn Registry, cx: &Context) -> Result<(Index, Arc<str>), Error> {
    let view = registry.consistent_view(cx).await?;
    view.require(Need::unnamed(Access::Write, Resource::Operator))?;
    let keys = registry.seal_keys();
    let signer = signer(&view.ask(&MeshCa)?.value, keys)?;
    let by = key_in_use(registry)?;
    let seal = |id: &str, plain: &[u8]| Some(keys.seal(by, Sealed::CaKey(id), plain));
    let rotation = signer.successor(now(registry, &view), seal).map_err(|error| unsigned(&error))?;
    let id = rotation.root.id.clone();
    Ok((update(registry, cx, CaUpdate::Rotate(rotation.into())).await?, id))
}

/// Changes the CA, and returns the index of the change.
pub async fn update(registry: &dyn Registry, cx: &Context, update: CaUpdate) -> Result<Index, Error> {
    let applied = registry.propose(cx, Command::Ca(update)).await?;
    let problem = match applied.result {
        Ok(Outcome::Stored(StoredDone::Missing)) => NO_ROOT,
        Ok(Outcome::Stored(StoredDone::GuardFailed)) => {
            "the root was rotated by somebody else at the same time"
        }
        Err(Rejection::TooMany { .. }) => {
            "the CA has too many roots: wait until the old ones are retired, or run `spine ca retire`"
        }
        other => return Ok(other.map(|_| applied.index)?),
    };
    Err(Error::Unsafe(problem.into()))
}

/// Checks that a server with these keys can sign.
///
/// # Errors
/// The reason why it can't, with a remedy.
pub fn check_signing(ca: &CaView, keys: &SealKeys) -> Result<(), Error> {
    signer(ca, keys).map(drop)
}

/// Opens the private key of the active root.
fn signer(ca: &CaView, keys: &SealKeys) -> Result<Signer, Error> {
    let root = &ca.active().ok_or_else(|| Error::Unsafe(NO_ROOT.into()))?.root;
    let sealed = root.sealed_key.as_ref().filter(|_| keys.newest().is_ok());
    let sealed = sealed.ok_or_else(|| Error::NoSealKey(NO_KEY.into()))?;
    let key = keys.open(Sealed::CaKey(&root.id), sealed)?;
    Signer::new(root.clone(), ca.rotated.get(&root.id), &key).map_err(|error| unsigned(&error))
}

fn unsigned(error: &rcgen::Error) -> Error {
    Rejection::Invalid(format!("the certificate can't be made: {error}").into()).into()
}
