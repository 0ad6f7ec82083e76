//! Tasks that change the mode, and apply files.

use std::{fmt::Write as _, fs};

use rand::RngExt;

use super::{FIRST_HOST, Failure, OPERATOR, Rule, Scenario, site::SHARED, typing::Repetition};

/// Prefix of the keys that files define. The application's own keys are beside it, and must survive pruning.
const APPLIED: &str = "shop/config/";
/// Mode of a new cluster.
pub(super) const PUBLIC_DISCOVERY: &str = "all --keep-discovery";

impl Scenario {
    pub(super) fn change_mode(&mut self) -> Result<(), Failure> {
        let modes = ["open", "writes", PUBLIC_DISCOVERY, "all"];
        let others: Vec<_> = modes.into_iter().filter(|it| *it != self.model.mode).collect();
        let mode = self.choose(&others);
        let line = format!("spine governance mode {mode}");
        if self.take_wrong_machine() {
            self.must_fail(Rule::Command, FIRST_HOST, &line)?;
        }
        let said = self.type_as_operator(&line, Repetition::Succeeds)?;
        self.model.mode = mode;
        self.model.is_dns_off = mode == "all" && said.contains("DNS");
        Ok(())
    }

    /// Applies a file with some of four keys.
    pub(super) fn apply(&mut self) -> Result<(), Failure> {
        let value = self.next_number().to_string();
        let always = self.choose(&["a", "b", "c", "d"]);
        let names = ["a", "b", "c", "d"].into_iter().filter(|name| self.rng.random() || *name == always);
        let keys: Vec<_> = names.map(|name| format!("{APPLIED}{name}")).collect();
        let file = self.write_file(&keys.iter().fold(String::new(), |mut text, key| {
            let _ = writeln!(text, "key {key:?} {{ value = {value:?} }}");
            text
        }))?;
        let prunes = self.rng.random_ratio(2, 3);
        let line = format!("spine apply -f {file} --set shop{}", if prunes { " --prune" } else { "" });
        self.type_as_operator(&line, Repetition::Succeeds)?;
        self.model.keys.retain(|key, _| !(prunes && key.starts_with(APPLIED)));
        self.model.keys.extend(keys.into_iter().map(|key| (key, value.clone())));
        self.must(OPERATOR, &format!("{line} --diff")).map(drop)
    }

    /// Drops a policy from the files while a token has it. The token must keep its rights.
    pub(super) fn prune_policy_in_use(&mut self) -> Result<(), Failure> {
        let name = format!("reports-{}", self.next_number());
        let rules = r#"key_prefix "reports/" { policy = "write" }"#;
        let file = self.write_file(&format!("policy {name:?} {{ rules = {rules:?} }}\n"))?;
        self.must(OPERATOR, &format!("spine apply -f {file} --set {name} --prune"))?;
        self.must(OPERATOR, &format!("spine token write --policy {name} --out {name}.token"))?;
        let file = self.write_file("key \"reports/owner\" { value = \"ada\" }\n")?;
        self.must_fail(Rule::Command, OPERATOR, &format!("spine apply -f {file} --set {name} --prune"))?;
        self.must(OPERATOR, &format!("spine kv put reports/last today --token-file {name}.token")).map(drop)
    }

    pub(super) fn write_file(&mut self, text: &str) -> Result<String, Failure> {
        let file = format!("{SHARED}/{}.hcl", self.next_number());
        fs::write(&file, text)?;
        self.site.note(&format!("# {file}: {}", text.trim().replace('\n', "; ")))?;
        Ok(file)
    }
}
