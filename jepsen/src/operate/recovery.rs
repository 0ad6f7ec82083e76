//! Tasks with the recovery file: rotate the keys, back up, and restore.

use std::{fs, io, mem};

use rand::RngExt;

use super::{
    FIRST_HOST, Failure, Model, OPERATOR, PATIENCE, Rule, Scenario,
    site::{SCHEDULED_BACKUPS, SERVER_DATA, SHARED, home},
    typing::{MainCommand, Repetition},
};

/// Files of a server's identity that a rotation replaces.
const KEY_FILES: [&str; 2] = ["seal.key", "authority.json"];

/// Backup, with the state that a restore must bring back.
#[derive(Clone)]
pub(super) struct Backup {
    file: String,
    model: Model,
    /// Number of servers that were lost before it.
    lost_servers: usize,
}

impl Scenario {
    /// File of the newest backup.
    pub(super) fn last_backup_file(&self) -> String {
        self.backups.last().expect("the setup has made one").file.clone()
    }

    pub(super) fn back_up(&mut self) -> Result<(), Failure> {
        let file = self.next_backup_file();
        self.type_as_operator(&format!("spine snapshot save {file}"), Repetition::MayFail)?;
        self.keep_backup(file);
        Ok(())
    }

    pub(super) fn rotate(&mut self) -> Result<(), Failure> {
        self.rotate_by("spine rotate")
    }

    pub(super) fn replace_recovery_file(&mut self) -> Result<(), Failure> {
        let new = format!("{SHARED}/recovery-{}.txt", self.next_number());
        let old = mem::replace(&mut self.recovery_file, new.clone());
        self.rotate_by(&format!("spine rotate --new-recovery-file {new} --recovery-file {old}"))?;
        let last = &self.backups.last().expect("a rotation ends with one").file;
        self.must_fail(
            Rule::Effect,
            OPERATOR,
            &format!("spine restore {last} --recovery-file {old} --check"),
        )?;
        self.require_signing(&old, false)?;
        self.require_signing(&new, true)?;
        self.backups.iter().try_for_each(|backup| self.check_backup(backup))
    }

    /// Types a command that rotates, and keeps the backup with which it ends.
    pub(super) fn rotate_by(&mut self, line: &str) -> Result<(), Failure> {
        let before = self.key_files()?;
        let said = self.type_as_operator(line, Repetition::Succeeds)?;
        for ((file, old), (_, new)) in before.into_iter().zip(self.key_files()?) {
            Rule::Effect.require(old != new, || format!("{file} is the same after the rotation"))?;
        }
        self.model.has_former_servers = false;
        Rule::Effect.require(said.contains("a backup with the new keys is written"), || {
            format!("the rotation has ended without a backup:\n{said}")
        })?;
        let scheduled = fs::read_dir(SCHEDULED_BACKUPS)?.collect::<io::Result<Vec<_>>>()?.into_iter();
        let newest = scheduled
            .filter(|file| file.path().extension().is_some_and(|it| it == "snapshot"))
            .max_by_key(|file| file.metadata().and_then(|it| it.modified()).ok());
        let file = self.next_backup_file();
        fs::hard_link(
            newest.ok_or_else(|| Rule::Effect.broken("there is no scheduled backup"))?.path(),
            &file,
        )?;
        self.keep_backup(file);
        Ok(())
    }

    /// Loses all servers, with or without their disks, and restores a backup at the same addresses.
    pub(super) fn restore(&mut self) -> Result<(), Failure> {
        let backup = self.choose(&self.backups.clone());
        let first = self.choose(&self.servers.clone());
        let keeps_disks: bool = self.rng.random();
        let replace = if keeps_disks { " --replace-data" } else { "" };
        let may_admit = backup.lost_servers == self.lost_servers && !backup.model.has_former_servers;
        let admit = if self.rng.random() && may_admit { " --admit-later-hosts" } else { "" };
        let line = format!("spine restore {} --recovery-file {}", backup.file, self.recovery_file);
        let line = format!("{line} --name {first} --setup-only{replace}{admit}");
        if self.take_wrong_machine() {
            self.site.note(&format!("# {first} still serves"))?;
            self.must_fail(Rule::Command, &first, &line)?;
            self.check_application()?;
        }

        let servers = mem::take(&mut self.servers);
        for name in &servers {
            self.site.kill(name)?;
            if !keeps_disks {
                self.site.wipe(name)?;
            }
        }
        self.lost_servers += servers.len();
        self.require_complaint("all servers are lost")?;
        let (wrong_machine, repetition) = (&first, Repetition::MayFail);
        let said = self.type_main(MainCommand { machine: &first, line: &line, wrong_machine, repetition })?;
        self.serve(&first)?;
        for name in servers.iter().filter(|name| **name != first) {
            self.join(&first, name, "", replace)?;
        }
        let before = mem::replace(&mut self.model, Model { has_former_servers: false, ..backup.model });
        let hosts_return = !admit.is_empty() && !said.contains("Hosts and operators that have joined since");
        self.catch_up(&before, hosts_return)?;
        if self.model.link != before.link {
            self.link_again(OPERATOR)?;
        }
        self.require_signing(&self.recovery_file.clone(), true)
    }

    /// Repeats what was revoked and invited between the backup and the loss, as the restore has said.
    fn catch_up(&mut self, before: &Model, hosts_return: bool) -> Result<(), Failure> {
        self.await_members(OPERATOR)?;
        for host in &self.model.hosts - &before.hosts {
            self.must(OPERATOR, &format!("spine identity revoke host {host}"))?;
            self.model.hosts.remove(&host);
        }
        for operator in &self.model.operators - &before.operators {
            self.must(OPERATOR, &format!("spine identity revoke operator {operator} --keep-management"))?;
            self.model.operators.remove(&operator);
        }
        for host in &before.hosts - &self.model.hosts {
            if !hosts_return {
                self.site.stop(&host)?;
                self.enroll_host(&host)?;
            }
            self.model.hosts.insert(host);
        }
        for operator in &before.operators - &self.model.operators {
            self.site.remove(&operator)?;
            self.invite_operator()?;
        }
        Ok(())
    }

    /// Proves that the recovery file restores the last backup.
    pub(super) fn check_recovery(&self) -> Result<(), Failure> {
        self.check_backup(self.backups.last().expect("the setup has saved one"))
    }

    fn check_backup(&self, backup: &Backup) -> Result<(), Failure> {
        let line = format!("spine restore {} --recovery-file {} --check", backup.file, self.recovery_file);
        let output = self.site.ask(FIRST_HOST, &line)?;
        Rule::Recovery.require(output.is_success(), || output.to_string())?;
        let has_data = home(FIRST_HOST).join(SERVER_DATA).exists();
        Rule::Effect.require(!has_data, || format!("this has made a data directory:\n{output}"))
    }

    /// Checks whether the cluster accepts a grant that a recovery file has signed.
    fn require_signing(&mut self, file: &str, is_expected: bool) -> Result<(), Failure> {
        let grant = format!("{}.grant", self.next_number());
        let terms = "--subject repair --write key:notes/ --ttl 1h";
        let issue = format!("spine grant issue --authority {file} {terms} --out {grant}");
        let mut output = self.site.run(OPERATOR, &issue, PATIENCE)?;
        if output.is_success() {
            output = self.site.run(
                OPERATOR,
                &format!("spine kv put notes/repair done --token-file {grant}"),
                PATIENCE,
            )?;
        }
        let verb = if is_expected { "must" } else { "must not" };
        Rule::Recovery
            .require(output.is_success() == is_expected, || format!("{file} {verb} sign grants:\n{output}"))
    }

    fn next_backup_file(&mut self) -> String {
        format!("{SHARED}/{}.snapshot", self.next_number())
    }

    fn keep_backup(&mut self, file: String) {
        self.backups.push(Backup { file, model: self.model.clone(), lost_servers: self.lost_servers });
    }

    /// Paths and contents of the keys on all servers.
    fn key_files(&self) -> io::Result<Vec<(String, Vec<u8>)>> {
        let identities = self.servers.iter().map(|name| home(name).join(SERVER_DATA).join("identity"));
        let files = identities.flat_map(|identity| KEY_FILES.map(|file| identity.join(file)));
        files.map(|file| Ok((file.display().to_string(), fs::read(file)?))).collect()
    }
}
