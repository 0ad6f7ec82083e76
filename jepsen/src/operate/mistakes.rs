//! Task that types dry runs, and commands that must be refused. None of them may change the cluster or a file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    path::Path,
};

use super::{
    FIRST_HOST, Failure, OPERATOR, PATIENCE, Rule, Scenario,
    site::{SHARED, home},
};

/// Commands that show what an operator can change in the cluster. Their JSON has no ages.
const LISTS: [&str; 10] = [
    "authority list",
    "config list",
    "governance",
    "identity list",
    "invite list",
    "kv list shop/config/",
    "maint list",
    "policy list",
    "secret list",
    "token list",
];

/// Hashes of files by their paths, and of lists by their commands.
type Fingerprint = BTreeMap<String, u64>;

impl Scenario {
    pub(super) fn make_mistakes(&mut self) -> Result<(), Failure> {
        let stranger = format!("stranger{}", self.next_number());
        self.site.add(&stranger)?;
        let server = self.choose(&self.servers.clone());
        let dry_runs = self.dry_runs()?.into_iter().map(|line| (OPERATOR, line, false));
        let refused = self.refused_commands(&stranger, &server)?;
        let refused = refused.into_iter().map(|(machine, line)| (machine, line, true));
        for (machine, line, is_refused) in dry_runs.chain(refused) {
            let before = self.fingerprint(machine)?;
            let output = self.site.run(machine, &line, PATIENCE)?;
            // `--diff` has the exit code 8 if something would change.
            let is_expected = matches!(output.code, Some(0 | 8)) != is_refused && output.code.is_some();
            Rule::Command
                .require(is_expected, || format!("this command has the wrong exit code:\n{output}"))?;
            let after = self.fingerprint(machine)?;
            let changed: BTreeSet<_> =
                before.keys().chain(after.keys()).filter(|it| before.get(*it) != after.get(*it)).collect();
            Rule::NoChange
                .require(changed.is_empty(), || format!("{changed:?} were changed by:\n{output}"))?;
        }
        Ok(self.site.remove(&stranger)?)
    }

    fn dry_runs(&mut self) -> Result<Vec<String>, Failure> {
        let file = self.write_file("key \"shop/config/never\" { value = \"1\" }\n")?;
        Ok(vec![
            format!("spine apply -f {file} --set shop --prune --diff"),
            format!("spine identity revoke operator {OPERATOR} --end-tokens --end-authorities --dry-run"),
            format!(
                "spine restore {} --recovery-file {} --check",
                self.last_backup_file(),
                self.recovery_file
            ),
        ])
    }

    /// Commands with wrong, used or expired arguments, each with its machine.
    fn refused_commands<'a>(
        &mut self,
        stranger: &'a str,
        server: &'a str,
    ) -> Result<Vec<(&'a str, String)>, Failure> {
        let mut refused = Vec::new();
        for (role, command) in [
            ("server", "join {} --setup-only"),
            ("host", "agent --join {} --setup-only"),
            ("operator", "context add x {}"),
        ] {
            for invitation in self.bad_invitations(role)? {
                refused.push((stranger, format!("spine {}", command.replace("{}", &invitation))));
                if role == "server" {
                    refused.push((server, format!("spine join {invitation} --replace-data --setup-only")));
                }
            }
        }
        let (backup, recovery_file) = (self.last_backup_file(), self.recovery_file.clone());
        let junk = self.write_file("nothing that Spine reads\n")?;
        refused.extend([
            (stranger, "spine serve".to_owned()),
            (stranger, "spine move".to_owned()),
            (stranger, format!("spine restore {backup} --recovery-file {junk} --setup-only")),
            (stranger, format!("spine restore {junk} --recovery-file {recovery_file} --setup-only")),
            (server, format!("spine restore {backup} --recovery-file {recovery_file} --setup-only")),
            (FIRST_HOST, "spine app intruder --out intruder.token".to_owned()),
            (FIRST_HOST, "spine rotate".to_owned()),
            (OPERATOR, format!("spine rotate --new-recovery-file {SHARED}/never --recovery-file {junk}")),
            (OPERATOR, format!("spine apply -f {junk}")),
            (OPERATOR, format!("spine snapshot save {backup}")),
            (OPERATOR, format!("spine token write --policy global-management --out {SHARED}/none/token")),
            (OPERATOR, "spine token write --policy none --out never.token".to_owned()),
            (OPERATOR, "spine identity revoke operator nobody --end-tokens".to_owned()),
            (OPERATOR, "spine members remove nobody".to_owned()),
            (OPERATOR, "spine maint write nothing".to_owned()),
        ]);
        Ok(refused)
    }

    /// Invitations for a role: one that is revoked, one that has expired, and one that was copied in part.
    fn bad_invitations(&mut self, role: &str) -> Result<[String; 3], Failure> {
        let known = self.open_invitations().map_err(|error| Rule::Effect.broken(error))?;
        let mut invite = |options: &str| -> Result<_, Failure> {
            Ok(self.must(OPERATOR, &format!("spine invite {role} {options}"))?.stdout.trim().to_owned())
        };
        let revoked = invite("")?;
        let made = self.open_invitations().map_err(|error| Rule::Effect.broken(error))?;
        for id in made.iter().filter(|id| !known.contains(id)) {
            self.must(OPERATOR, &format!("spine invite revoke {id}"))?;
        }
        let expired = self.must(OPERATOR, &format!("spine invite {role} --ttl 1s"))?.stdout.trim().to_owned();
        self.eventually(Rule::Effect, |it| {
            let is_over = it.open_invitations()?.iter().all(|id| known.contains(id));
            is_over.then_some(()).ok_or_else(|| "an invitation stays open".to_owned())
        })?;
        let cut = revoked[..revoked.len() / 2].to_owned();
        Ok([revoked, expired, cut])
    }

    fn open_invitations(&self) -> Result<Vec<String>, String> {
        let all = self.ask_json(OPERATOR, "spine invite list")?;
        let open = all.as_array().into_iter().flatten().filter(|row| row["state"] == "open");
        Ok(open.filter_map(|row| Some(row["id"].as_str()?.to_owned())).collect())
    }

    fn fingerprint(&self, machine: &str) -> Result<Fingerprint, Failure> {
        let mut all = Fingerprint::new();
        for list in LISTS {
            let text = self.ask_text(OPERATOR, &format!("spine {list} -o json"));
            all.insert(list.to_owned(), hash(&text.map_err(|error| Rule::Command.broken(error))?));
        }
        add_files(&home(machine), &mut all)?;
        add_files(SHARED.as_ref(), &mut all)?;
        Ok(all)
    }
}

/// Adds the files below a directory. Of the data of a running server or agent only the identity stands still.
fn add_files(directory: &Path, all: &mut Fingerprint) -> io::Result<()> {
    let is_running = directory.join("identity/ca.pem").exists();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.ends_with(".cache") || (is_running && !path.ends_with("identity")) {
            continue;
        }
        if path.is_dir() {
            add_files(&path, all)?;
        } else {
            all.insert(path.display().to_string(), hash(&fs::read(&path)?));
        }
    }
    Ok(())
}

fn hash(content: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    content.hash(&mut hasher);
    hasher.finish()
}
