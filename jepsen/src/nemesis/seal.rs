//! Rotations of the sealing key between the faults, by the steps of `docs/manual-setup.md`:
//!
//! 1. Each server gets the new key beside the old one, and a restart.
//! 2. `spine seal rotate`.
//! 3. Each server loses the old key, and gets a restart.
//!
//! A server that joins without data gets the keys of the member that answers it, which may be a step behind.
//! So the next step follows from the servers' files, as it does for an operator from `spine seal status`.

use std::{
    fs::{self, File},
    io,
    path::PathBuf,
    time::Duration,
};

use spine_testbed::{process, wait};

use super::Nemesis;
use crate::{
    clock::Micros,
    db::{READY_WITHIN, production::IDENTITY},
    fault::Fault,
    governance::write_secret,
    history::{Observation, Recorder, Workload},
    net::Node,
};

/// Files with the keys of a server: the newest one, and the one before it.
const FILES: [&str; 2] = ["seal.key", "old-seal.key"];

/// Contents of [`FILES`].
type Keys = [Option<Vec<u8>>; 2];

/// Operator who begins a rotation whenever the last one has ended.
#[derive(Debug)]
pub(super) struct Rotations {
    recorder: Recorder,
    current: Option<Rotation>,
}

#[derive(Debug)]
struct Rotation {
    began: Micros,
    old: Vec<u8>,
    new: Vec<u8>,
    /// True once everything is sealed with the new key.
    is_sealed: bool,
}

impl Rotation {
    fn wanted(&self) -> Keys {
        [Some(self.new.clone()), (!self.is_sealed).then(|| self.old.clone())]
    }

    /// Returns whether a fault has damaged one of these keys.
    fn is_damaged(&self, keys: &Keys) -> bool {
        keys.iter().flatten().any(|key| *key != self.old && *key != self.new)
    }
}

impl Nemesis<'_> {
    /// Makes the nemesis replace the sealing key between its faults. The cluster must have the production
    /// shape. The history gets the end of each rotation, and the list of faults each step.
    pub fn rotate_sealing_key(&mut self, recorder: Recorder) {
        self.rotations = Some(Rotations { recorder, current: None });
    }

    /// Takes steps until a time of the run, and further ones so that a fault then comes in mid-rotation.
    pub(super) fn rotate_until(&mut self, at: Duration, record: &mut impl FnMut(&Fault)) -> io::Result<()> {
        while self.take_step(record)? && (self.now() < at || self.is_between_rotations()) {}
        Ok(())
    }

    /// Takes steps until no server has an old key.
    pub(super) fn finish_rotation(&mut self, record: &mut impl FnMut(&Fault)) -> io::Result<()> {
        while self.take_step(record)? && !self.is_between_rotations() {}
        Ok(())
    }

    fn is_between_rotations(&self) -> bool {
        self.rotations.as_ref().is_none_or(|rotations| rotations.current.is_none())
    }

    /// Takes the next step. Returns false if there are no rotations, or an incident has ended them.
    fn take_step(&mut self, record: &mut impl FnMut(&Fault)) -> io::Result<bool> {
        let Some(Rotations { recorder, current }) =
            self.rotations.take().filter(|_| self.given_up.is_empty())
        else {
            return Ok(false);
        };
        let from = self.clock.now();
        let mut rotation = match current {
            Some(rotation) => rotation,
            None => Rotation {
                began: from,
                old: fs::read(self.identity(Node(1)).join(FILES[0]))?,
                new: rand::random::<[u8; 32]>().into(),
                is_sealed: false,
            },
        };
        let mut step = |detail, nodes: Vec<String>, evidence, until| {
            let (fault, cut_off) = (Fault::ROTATION.to_owned(), nodes.clone());
            record(&Fault {
                fault,
                detail,
                from,
                until,
                nodes,
                cut_off,
                replaced: Vec::new(),
                compactions: Vec::new(),
                no_quorum: None,
                evidence,
            });
        };
        if let Some((node, keys)) = self.next_server(&rotation) {
            self.write_keys(node, &rotation.wanted())?;
            let evidence = self.restart(node, Duration::ZERO)?.evidence;
            let how = if rotation.is_sealed { "without the old key" } else { "with a new key" };
            step(format!("restart {node} {how}"), vec![node.to_string()], evidence, self.clock.now());
            if rotation.is_damaged(&keys) {
                recorder.saw(Workload::Secrets, &node.to_string(), Observation::SealKeyRestored);
            }
        } else if !rotation.is_sealed {
            let Some(evidence) = self.seal_again() else { return Ok(false) };
            step("spine seal rotate".to_owned(), Vec::new(), Some(evidence), self.clock.now());
            rotation.is_sealed = true;
        }
        let has_ended = rotation.is_sealed && self.next_server(&rotation).is_none();
        if has_ended {
            recorder.saw(Workload::Secrets, "", Observation::SealRotated { began: rotation.began });
        }
        self.rotations = Some(Rotations { recorder, current: (!has_ended).then_some(rotation) });
        Ok(true)
    }

    /// Returns a server that needs other keys, with those that it has. One with a damaged key comes first.
    fn next_server(&self, rotation: &Rotation) -> Option<(Node, Keys)> {
        let keys_of = |node| (node, FILES.map(|file| fs::read(self.identity(node).join(file)).ok()));
        let servers = self.cluster.nodes().into_iter().map(keys_of);
        let behind = servers.filter(|(_, keys)| *keys != rotation.wanted());
        behind.min_by_key(|(_, keys)| !rotation.is_damaged(keys))
    }

    fn identity(&self, node: Node) -> PathBuf {
        self.cluster.server(node).data().join(IDENTITY)
    }

    /// Replaces the key files of a server durably: the next fault may be a power cut.
    fn write_keys(&self, node: Node, keys: &Keys) -> io::Result<()> {
        let identity = self.identity(node);
        for (file, key) in FILES.map(|file| identity.join(file)).iter().zip(keys) {
            if file.exists() {
                fs::remove_file(file)?;
            }
            if let Some(key) = key {
                write_secret(file, key)?;
                File::open(file)?.sync_all()?;
            }
        }
        File::open(identity)?.sync_all()
    }

    /// Repeats `spine seal rotate`, which is refused until a server has heard that all have the new key.
    /// Returns the evidence; without it there is an incident.
    fn seal_again(&mut self) -> Option<String> {
        let mut attempts = 0;
        let rotated = wait::until_ok(READY_WITHIN, || {
            attempts += 1;
            process::run(&mut self.cluster.command(&["seal", "rotate"]))
        });
        if let Err(error) = rotated {
            self.incidents.push(format!("the sealing key can't be rotated: {error}"));
            return None;
        }
        Some(format!("succeeded at attempt {attempts}"))
    }
}
