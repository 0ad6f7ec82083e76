//! Comparison of the cluster with the model, after each step.

use std::{collections::BTreeSet, fmt::Debug};

use serde_json::Value;
use spine_testbed::wait;

use super::{FIRST_HOST, Failure, OPERATOR, PATIENCE, Rule, Scenario};

/// Value of a secret, which must outlast all rotations and restores.
pub(super) const SECRET: &str = "hunter2";

impl Scenario {
    pub(super) fn check(&mut self, heeds_warnings: bool) -> Result<(), Failure> {
        self.check_state()?;
        // Following advice is a change like any other.
        while self.follow_doctor(heeds_warnings)? {
            self.check_state()?;
        }
        self.check_recovery()?;
        self.check_processes()
    }

    /// Repeats an attempt until it succeeds. If it doesn't in time, its last error is a violation of `rule`.
    pub(super) fn eventually<T>(
        &mut self,
        rule: Rule,
        attempt: impl Fn(&Self) -> Result<T, String>,
    ) -> Result<T, Failure> {
        // A process that has ended is the better evidence, and waiting for it is useless.
        let outcome = wait::until_ok(PATIENCE, || match attempt(self) {
            Ok(value) => Ok(Ok(value)),
            Err(error) => self.check_processes().map_or_else(|ended| Ok(Err(ended)), |()| Err(error)),
        });
        outcome.unwrap_or_else(|error| Err(rule.broken(format!("after {PATIENCE:?}: {error}"))))
    }

    /// Waits until a machine sees exactly the servers of the model, as living voters at their addresses.
    pub(super) fn await_members(&mut self, machine: &str) -> Result<(), Failure> {
        let expected = |name: &String| format!("{name} {}:8502 alive votes", self.site.address(name));
        let expected: BTreeSet<_> = self.servers.iter().map(expected).collect();
        let member = |row: &Value| {
            let vote = if row["votes"] == true { "votes" } else { "learns" };
            format!("{} {} {} {vote}", word(&row["name"]), word(&row["grpc_address"]), word(&row["status"]))
        };
        self.eventually(Rule::Effect, |it| {
            let members = it.ask_json(machine, "spine members")?;
            same("the members", &list(&members).map(member).collect(), &expected)
        })
    }

    fn check_state(&mut self) -> Result<(), Failure> {
        match self.check_application() {
            Err(Failure::Violation(Rule::Application, evidence)) => {
                let doctor = self.site.run(OPERATOR, "spine doctor", PATIENCE)?;
                let verdict = if self.is_doctor_content()? { "and the doctor is content" } else { "says" };
                return Err(Rule::Application.broken(format!("{evidence}\n{verdict}:\n{doctor}")));
            }
            outcome => outcome?,
        }
        self.await_members(OPERATOR)?;
        self.eventually(Rule::Effect, |it| same("the keys", &it.keys()?, &it.model.keys))?;
        self.eventually(Rule::Effect, Self::compare_identities)?;
        self.eventually(Rule::Effect, Self::compare_mode)?;
        self.check_links()?;
        for operator in self.model.operators.clone() {
            self.eventually(Rule::Effect, |it| {
                same("the secret", &it.ask_text(&operator, "spine secret get shop/database")?.trim(), &SECRET)
            })?;
        }
        Ok(())
    }

    fn compare_identities(&self) -> Result<(), String> {
        let identities = self.ask_json(OPERATOR, "spine identity list")?;
        let valid = |role: &str| -> BTreeSet<_> {
            let rows = list(&identities).filter(|row| row["role"] == role && row["revoked"] == false);
            rows.map(|row| word(&row["name"]).to_owned()).collect()
        };
        same("the valid servers", &valid("server"), &self.servers.iter().cloned().collect())?;
        same("the valid hosts", &valid("host"), &self.model.hosts)?;
        same("the valid operators", &valid("operator"), &self.model.operators)
    }

    /// Finds the mode by what a client without a credential may do.
    fn compare_mode(&self) -> Result<(), String> {
        let write = self.send(FIRST_HOST, None, "PUT", "/v1/kv/notes/anonymous", b"hello")?.status;
        let read = |folder| {
            let path = format!("/v1/kv/{folder}/missing?consistent");
            self.send(FIRST_HOST, None, "GET", &path, b"").map(|response| response.status)
        };
        let mode = match (write, read("notes")?, read("services")?) {
            (200, 404, 404) => "open",
            (403, 404, 404) => "writes",
            (403, 403, 404) => super::settings::PUBLIC_DISCOVERY,
            (403, 403, 403) => "all",
            statuses => return Err(format!("without a credential, a write and two reads get {statuses:?}")),
        };
        same("the mode", &mode, &self.model.mode)
    }

    fn check_processes(&mut self) -> Result<(), Failure> {
        let failures = self.site.unexpected_failures()?;
        Rule::Process.require(failures.is_empty(), || failures.join("\n"))
    }

    pub(super) fn ask_text(&self, machine: &str, line: &str) -> Result<String, String> {
        let output = self.site.ask(machine, line).map_err(|error| error.to_string())?;
        if output.is_success() { Ok(output.stdout) } else { Err(output.to_string()) }
    }

    pub(super) fn ask_json(&self, machine: &str, line: &str) -> Result<Value, String> {
        let text = self.ask_text(machine, &format!("{line} -o json"))?;
        serde_json::from_str(&text).map_err(|error| format!("{line}: {error}: {text}"))
    }
}

fn same<T: Debug + PartialEq>(subject: &str, found: &T, expected: &T) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("{subject}: found {found:?}, expected {expected:?}")) }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn word(value: &Value) -> &str {
    value.as_str().unwrap_or("-")
}
