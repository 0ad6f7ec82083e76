//! Task that takes a service from its callers. No view may be green meanwhile, and none red afterwards.

use super::{Failure, OPERATOR, Rule, Scenario};

/// Service of this task. The application doesn't need it.
const SERVICE: &str = "reports";

/// Commands after which callers reach no instance, each with the command that mends that.
const CAUSES: [[&str; 2]; 2] = [
    ["service heartbeat reports --status critical", "service heartbeat reports"],
    ["maint write reports", "maint delete reports"],
];

impl Scenario {
    pub(super) fn break_service(&mut self) -> Result<(), Failure> {
        self.must(OPERATOR, &format!("spine service register {SERVICE} --port 80 --ttl 1h"))?;
        self.must(OPERATOR, &format!("spine service heartbeat {SERVICE}"))?;
        for [cause, remedy] in CAUSES {
            self.must(OPERATOR, &format!("spine {cause}"))?;
            self.eventually(Rule::Doctor, |it| it.views_say(true))?;
            self.must(OPERATOR, &format!("spine {remedy}"))?;
            self.eventually(Rule::Doctor, |it| it.views_say(false))?;
        }
        self.must(OPERATOR, &format!("spine service deregister {SERVICE}")).map(drop)
    }

    /// Checks that each view calls the service down, or that none does.
    fn views_say(&self, is_down: bool) -> Result<(), String> {
        let doctor = self.site.ask(OPERATOR, "spine doctor -o json").map_err(|error| error.to_string())?;
        let overview = self.ask_json(OPERATOR, "spine overview")?;
        let mut failures = overview["failures"].as_array().into_iter().flatten();
        let mut views = vec![
            ("doctor", doctor.stdout.contains(&format!("{SERVICE} is down"))),
            ("overview", failures.any(|it| it["service"] == SERVICE && it["state"] == "down")),
        ];
        // In the mode `all` these two would need a login.
        if self.model.mode != "all" {
            let page = |path| {
                Ok::<_, String>(self.send(&self.servers[0], None, "GET", path, b"")?.text().to_string())
            };
            views.push(("UI", page("/ui/")?.contains("verdict critical")));
            views.push(("metric", page("/metrics")?.contains("spine_findings{subject=\"services\"} 2")));
        }
        let is_agreed = views.iter().all(|(_, says)| *says == is_down);
        is_agreed.then_some(()).ok_or_else(|| format!("down is {is_down}, and the views say {views:?}"))
    }
}
