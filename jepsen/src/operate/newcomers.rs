//! Tasks that invite and revoke hosts and operators.

use std::{collections::BTreeSet, mem};

use rand::RngExt;

use super::{
    FIRST_HOST, Failure, Manner, OPERATOR, PATIENCE, Rule, Scenario,
    site::SHARED,
    typing::{MainCommand, Repetition},
};

impl Scenario {
    /// Adds a host with the application, and returns its name.
    pub(super) fn invite_host(&mut self) -> Result<String, Failure> {
        let name = format!("web{}", self.next_number());
        self.add_host(&name)?;
        Ok(name)
    }

    pub(super) fn add_host(&mut self, name: &str) -> Result<(), Failure> {
        self.site.add(name)?;
        self.enroll_host(name)?;
        self.model.hosts.insert(name.to_owned());
        Ok(())
    }

    /// Joins a machine by a new invitation, and starts its agent.
    pub(super) fn enroll_host(&mut self, name: &str) -> Result<(), Failure> {
        let invitation = self.must(OPERATOR, &format!("spine invite host --name {name}"))?.stdout;
        let line = &format!("spine agent --join {} --setup-only", invitation.trim());
        // A tool that sets hosts up may bring a new invitation each time, so this is no error.
        if name != FIRST_HOST && self.take_wrong_machine() {
            let said = self.site.run(FIRST_HOST, line, PATIENCE)?;
            let has_told = said.is_error() || said.stderr.contains("the invitation isn't used");
            Rule::Command
                .require(has_told, || format!("it doesn't say that it has done nothing:\n{said}"))?;
        }
        self.type_main(MainCommand {
            machine: name,
            line,
            wrong_machine: FIRST_HOST,
            repetition: Repetition::Succeeds,
        })?;
        Ok(self.site.start(name, "spine agent")?)
    }

    pub(super) fn revoke_host(&mut self) -> Result<(), Failure> {
        let name = self.choose_or_invite(&self.model.hosts.clone(), Self::invite_host)?;
        self.check_application()?;
        self.type_as_operator(&format!("spine identity revoke host {name}"), Repetition::MayFail)?;
        self.model.hosts.remove(&name);
        self.await_unlisted(&name)?;
        Ok(self.site.remove(&name)?)
    }

    /// Adds an operator, and returns their name.
    pub(super) fn invite_operator(&mut self) -> Result<String, Failure> {
        let name = format!("operator{}", self.next_number());
        self.add_operator(OPERATOR, &name)?;
        Ok(name)
    }

    pub(super) fn add_operator(&mut self, inviter: &str, name: &str) -> Result<(), Failure> {
        self.site.add(name)?;
        let invitation = self.must(inviter, &format!("spine invite operator --name {name}"))?.stdout;
        self.type_main(MainCommand {
            machine: name,
            line: &format!("spine context add prod {}", invitation.trim()),
            wrong_machine: inviter,
            repetition: Repetition::Succeeds,
        })?;
        self.model.operators.insert(name.to_owned());
        Ok(())
    }

    /// Revokes an operator. Their invitation must end, and their token must end or be named.
    pub(super) fn revoke_operator(&mut self) -> Result<(), Failure> {
        let name = self.choose_or_invite(&self.model.operators.clone(), Self::invite_operator)?;
        let description = format!("token-{}", self.next_number());
        let token = format!("{SHARED}/{description}");
        self.must(
            &name,
            &format!(
                "spine token write --policy global-management --description {description} --out {token}"
            ),
        )?;
        let invitation = self.must(&name, "spine invite operator --name friend")?.stdout;
        let use_token = format!("spine kv put notes/{name} hello --token-file {token}");
        self.must(OPERATOR, &use_token)?;

        let ends_tokens: bool = self.rng.random();
        let option = if ends_tokens { " --end-management" } else { " --keep-management" };
        let said = self.type_as_operator(
            &format!("spine identity revoke operator {name}{option}"),
            Repetition::Succeeds,
        )?;
        self.model.operators.remove(&name);
        self.must_fail(Rule::Effect, &name, &format!("spine kv put notes/{name} hello"))?;
        self.must_fail(Rule::Effect, &name, &format!("spine context add again {}", invitation.trim()))?;
        if ends_tokens {
            self.must_fail(Rule::Effect, OPERATOR, &use_token)?;
        } else {
            Rule::Effect
                .require(said.contains(&description), || format!("{description} isn't named:\n{said}"))?;
            self.must(OPERATOR, &use_token)?;
        }
        Ok(self.site.remove(&name)?)
    }

    /// Chooses a host or an operator that may be revoked. Invites one if there is none.
    fn choose_or_invite(
        &mut self,
        names: &BTreeSet<String>,
        invite: fn(&mut Self) -> Result<String, Failure>,
    ) -> Result<String, Failure> {
        let names: Vec<_> =
            names.iter().filter(|name| ![FIRST_HOST, OPERATOR].contains(&name.as_str())).collect();
        if !names.is_empty() {
            return Ok(self.choose(&names).clone());
        }
        // The manner is meant for the revocation.
        let manner = mem::replace(&mut self.manner, Manner::Once);
        let name = invite(self)?;
        self.manner = manner;
        Ok(name)
    }
}
