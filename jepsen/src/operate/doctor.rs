//! Checks of `spine doctor`: it complains while something is broken, and its advice heals.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::{Failure, OPERATOR, PATIENCE, Rule, Scenario, typing::printed};

/// Checks whose warnings are about the real machine, which all servers of a run share.
const OF_MACHINE: [&str; 7] =
    ["clocks", "disk space", "file system", "log", "memory", "open files", "overload"];

/// Event that the operator knows of. A remedy names several causes, and this chooses among them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Mishap {
    Lost(String),
    Moved(String),
}

/// Finding of `spine doctor` that isn't `ok`.
#[derive(Clone, Debug, Default, Deserialize)]
struct Finding {
    check: String,
    server: String,
    result: String,
    measured: String,
    remedy: String,
}

/// Command that a remedy asks for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Advice {
    Move { server: String, line: String },
    Rotate(String),
    CloseMode(String),
    Other(String),
}

impl Scenario {
    pub(super) fn is_doctor_content(&self) -> Result<bool, Failure> {
        Ok(self.findings().map_err(|error| Rule::Doctor.broken(error))?.is_empty())
    }

    /// Requires that the doctor fails, at a time when the application can't work.
    pub(super) fn require_complaint(&self, outage: &str) -> Result<(), Failure> {
        let output = self.site.ask(OPERATOR, "spine doctor")?;
        Rule::Doctor.require(output.is_error(), || format!("{outage}, and the doctor is content:\n{output}"))
    }

    /// Waits until the doctor reports that one server is missing from a cluster which has a quorum.
    pub(super) fn await_complaint(&mut self) -> Result<(), Failure> {
        self.eventually(Rule::Doctor, |it| {
            let findings = it.findings()?;
            let has = |check: &str, result: &str| {
                findings.iter().any(|it| it.check == check && it.result == result)
            };
            let is_reported = has("quorum", "warn") && (has("members", "fail") || has("address", "fail"));
            is_reported
                .then_some(())
                .ok_or_else(|| format!("a server is missing, and the doctor finds {findings:#?}"))
        })
    }

    /// Follows the doctor's advice on one server.
    pub(super) fn mend(&mut self, mishap: &Mishap) -> Result<(), Failure> {
        let advice = self.eventually(Rule::Advice, |it| {
            let findings = it.findings()?;
            let advice = findings.iter().find_map(|finding| mishap.advice(finding));
            advice.ok_or_else(|| format!("no remedy fits {mishap:?}: {findings:#?}"))
        })?;
        self.follow(&advice)?;
        let (Mishap::Lost(server) | Mishap::Moved(server)) = mishap;
        self.eventually(Rule::Advice, |it| {
            let findings = it.findings()?;
            let remains = findings.iter().any(|it| it.result == "fail" || it.server == *server);
            if remains { Err(format!("{advice:?} hasn't healed {findings:#?}")) } else { Ok(()) }
        })
    }

    /// Follows the doctor's advice until it is content. Returns true if there was any.
    pub(super) fn follow_doctor(&mut self, heeds_warnings: bool) -> Result<bool, Failure> {
        let mut followed = BTreeSet::new();
        loop {
            let advice = self.eventually(Rule::Advice, |it| {
                let mut findings = it.findings()?;
                findings.retain(|finding| {
                    heeds_warnings || !matches!(it.advice(finding), Some(Advice::Rotate(_)))
                });
                let mut advice = findings.iter().filter_map(|finding| it.advice(finding));
                match advice.find(|advice| !followed.contains(advice)) {
                    None if !findings.is_empty() => {
                        Err(format!("after {followed:?}, the doctor finds {findings:#?}"))
                    }
                    advice => Ok(advice),
                }
            })?;
            let Some(advice) = advice else { break };
            self.follow(&advice)?;
            followed.insert(advice);
        }
        let is_unwarned = self.model.mode == "open" || (heeds_warnings && self.model.has_former_servers);
        Rule::Doctor.require(!is_unwarned, || {
            "the doctor is content, although the mode is open or a former server knows the keys".to_owned()
        })?;
        Ok(!followed.is_empty())
    }

    /// Command that a finding asks for while all servers run.
    fn advice(&self, finding: &Finding) -> Option<Advice> {
        let line = |beginning| printed(&finding.remedy, beginning).map(str::to_owned);
        match finding.check.as_str() {
            "cluster CA" => line("spine rotate").map(Advice::Rotate),
            "mode" => line("spine governance mode all").map(Advice::CloseMode),
            "mass failure" => line("spine health release").map(Advice::Other),
            "hosts" => {
                let mut silent = finding.measured.rsplit(": ").next()?.split(", ");
                let gone = silent.find(|host| !self.model.hosts.contains(*host))?;
                line("spine nodes remove").map(|line| Advice::Other(line.replace("NAME", gone)))
            }
            _ => None,
        }
    }

    fn follow(&mut self, advice: &Advice) -> Result<(), Failure> {
        self.site.run(OPERATOR, "spine doctor", PATIENCE)?;
        match advice {
            Advice::Move { server, line } => self.type_move(server, line).map(drop),
            Advice::Rotate(line) => self.rotate_by(line),
            Advice::CloseMode(line) => {
                self.model.mode = super::settings::PUBLIC_DISCOVERY;
                self.must(OPERATOR, line).map(drop)
            }
            Advice::Other(line) => self.must(OPERATOR, line).map(drop),
        }
    }

    fn findings(&self) -> Result<Vec<Finding>, String> {
        let output = self.site.ask(OPERATOR, "spine doctor -o json").map_err(|error| error.to_string())?;
        let mut findings: Vec<Finding> = match serde_json::from_str(&output.stdout) {
            Err(error) if output.is_success() => return Err(format!("{error}:\n{output}")),
            findings => findings.unwrap_or_default(),
        };
        findings.retain(|it| {
            it.result != "ok" && !(it.result != "fail" && OF_MACHINE.contains(&it.check.as_str()))
        });
        if findings.is_empty() && !output.is_success() {
            findings.push(Finding {
                result: "fail".to_owned(),
                measured: output.text(),
                ..Finding::default()
            });
        }
        Ok(findings)
    }
}

impl Mishap {
    fn advice(&self, finding: &Finding) -> Option<Advice> {
        let line = |beginning| printed(&finding.remedy, beginning);
        match self {
            Self::Lost(server) if *server == finding.server => {
                line("spine members remove").map(|_| Advice::Other(format!("spine members remove {server}")))
            }
            Self::Moved(server) if *server == finding.server => {
                line("spine move").map(|line| Advice::Move { server: server.clone(), line: line.to_owned() })
            }
            Self::Lost(_) | Self::Moved(_) => None,
        }
    }
}
