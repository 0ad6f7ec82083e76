//! Roots and settings of the mesh's certificate authority.

use std::{cmp::Reverse, sync::Arc};

use super::{State, StoredRoot};
use crate::{
    command::CaRoot,
    deadline::DeadlineKey,
    event::Change,
    limits,
    mesh::{CaUpdate, CaView, RootRotation},
    outcome::{Outcome, Rejection},
    query::CaRootView,
    stored::StoredDone,
    time::Ttl,
    writer::Writer,
};

impl State {
    /// CA roots. The one stored last is the active one.
    pub fn ca_roots(&self) -> Vec<CaRootView> {
        let newest = self.ca_roots.newest(..);
        let view = |stored: &Arc<StoredRoot>| CaRootView {
            root: stored.root.clone(),
            active: Some(stored.index) == newest,
            index: stored.index,
        };
        self.ca_roots.iter().map(|(_, stored)| view(stored)).collect()
    }

    /// Roots and settings of the CA.
    pub(crate) fn ca(&self) -> CaView {
        let mut roots = self.ca_roots();
        roots.sort_by_key(|root| Reverse(root.index));
        let trusted_for = roots.iter().filter_map(|view| {
            let until = self.deadlines.get(&DeadlineKey::CaRoot(view.root.id.clone()))?;
            Some((view.root.id.clone(), until.since(self.time)))
        });
        CaView {
            trusted_for: trusted_for.collect(),
            roots,
            leaf_ttl: self.settings.ca.leaf_ttl(),
            rotated: self.settings.ca.rotated.clone(),
        }
    }

    pub(super) fn set_ca_root(&mut self, w: &mut Writer, root: &CaRoot) -> Result<Outcome, Rejection> {
        if !self.ca_roots.contains(&root.id) && self.ca_roots.len() >= limits::CA_ROOTS_MAX {
            return Err(Rejection::too_many("CA roots", limits::CA_ROOTS_MAX));
        }
        let root = Arc::new(root.clone());
        self.ca_roots.put(root.id.clone(), Arc::new(StoredRoot { root: root.clone(), index: w.index }));
        w.emit(Change::CaRoots(root));
        Ok(Outcome::CaRootSet)
    }

    pub(super) fn update_ca(&mut self, w: &mut Writer, update: &CaUpdate) -> Result<Outcome, Rejection> {
        let Some(active) = self.active_ca_root() else {
            return Ok(Outcome::Stored(StoredDone::Missing));
        };
        match update {
            CaUpdate::SetLeafTtl(ttl) if *ttl == self.settings.ca.leaf_ttl() => {}
            CaUpdate::SetLeafTtl(ttl) => {
                self.settings.ca.earlier_leaf_ttl = self.settings.ca.longest_leaf_ttl();
                self.settings.ca.leaf_ttl = Some(*ttl);
                w.emit(Change::CaRoots(active));
            }
            CaUpdate::Rotate(rotation) => {
                if rotation.link.replaced != active.id || self.ca_roots.contains(&rotation.root.id) {
                    return Ok(Outcome::Stored(StoredDone::GuardFailed));
                }
                self.rotate_ca_root(w, rotation)?;
            }
            CaUpdate::RetireOldRoots => {
                for view in self.ca_roots() {
                    self.retire_ca_root(w, &view.root.id);
                }
            }
        }
        Ok(Outcome::Stored(StoredDone::Stored))
    }

    fn rotate_ca_root(
        &mut self,
        w: &mut Writer,
        RootRotation { root, link }: &RootRotation,
    ) -> Result<(), Rejection> {
        self.set_ca_root(w, root)?;
        // The second lifetime is for a server that is cut off, and goes on signing with the old root.
        let overlap = Ttl(2 * self.settings.ca.longest_leaf_ttl().0);
        self.deadlines.set(DeadlineKey::CaRoot(link.replaced.clone()), w.time.after(overlap));
        self.settings.ca.earlier_leaf_ttl = Ttl(0);
        Arc::make_mut(&mut self.settings.ca.rotated).insert(root.id.clone(), link.clone());
        Ok(())
    }

    /// Stops trusting a root, unless it is the active one.
    pub(super) fn retire_ca_root(&mut self, w: &mut Writer, id: &Arc<str>) {
        let Some(active) = self.active_ca_root().filter(|active| active.id != *id) else {
            return;
        };
        self.ca_roots.remove(id);
        self.deadlines.clear(&DeadlineKey::CaRoot(id.clone()));
        Arc::make_mut(&mut self.settings.ca.rotated).remove(id);
        w.emit(Change::CaRoots(active));
    }

    fn active_ca_root(&self) -> Option<Arc<CaRoot>> {
        let mut roots = self.ca_roots().into_iter();
        roots.find(|view| view.active).map(|view| view.root)
    }
}
