//! Links in both directions with a second cluster, which no task touches. They must outlast every task.

use super::{Failure, OPERATOR, Rule, Scenario};

/// The other cluster, and its only server.
const FAR: &str = "far";

impl Scenario {
    pub(super) fn link_both_ways(&mut self) -> Result<(), Failure> {
        self.site.add(FAR)?;
        self.must(FAR, "spine init --name far --setup-only")?;
        self.site.start(FAR, "spine serve --backup-to backups")?;
        self.eventually(Rule::Effect, |it| it.ask_text(FAR, "spine kv put ready yes"))?;
        let invitation = self.must(FAR, "spine invite cluster --name near --services probe")?.stdout;
        self.must(OPERATOR, &format!("spine link add far {}", invitation.trim()))?;
        self.link_again(OPERATOR)
    }

    /// Gives the other cluster a new identity. It needs one if it knows no server's address any more, or if a restore has
    /// lost its present one.
    pub(super) fn link_again(&mut self, inviter: &str) -> Result<(), Failure> {
        let invitation =
            self.must(inviter, "spine invite cluster --name far --services shop --replace")?.stdout;
        self.must(FAR, &format!("spine link add near {} --replace --public", invitation.trim()))?;
        self.model.link = self.next_number();
        Ok(())
    }

    /// Each cluster must get the other one's last registration.
    pub(super) fn check_links(&mut self) -> Result<(), Failure> {
        let tag = format!("v{}", self.next_number());
        self.eventually(Rule::Effect, |it| {
            it.ask_text(FAR, &format!("spine service register probe --tag {tag}"))
        })?;
        let version = format!("v{}", self.versions[super::FIRST_HOST]);
        for (machine, link, tag) in [(OPERATOR, FAR, tag), (FAR, "near", version)] {
            self.eventually(Rule::Effect, |it| {
                let listed =
                    it.ask_text(machine, &format!("spine service list --datacenter {link} -o json"))?;
                if listed.contains(&format!("{tag:?}")) {
                    return Ok(());
                }
                Err(format!(
                    "the copy of {link} lacks {tag}: {listed}{}",
                    it.ask_text(machine, "spine link list")?
                ))
            })?;
        }
        Ok(())
    }
}
