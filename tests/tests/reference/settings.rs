//! Page of the settings of servers and agents.

use crate::{
    definition::{Argument, Command},
    markdown::Page,
};

/// Commands whose options are on this page, each with the anchor of its section.
pub(crate) const COMMANDS: [(&str, &str); 6] = [
    ("spine dev", "development-server"),
    ("spine serve", "server"),
    ("spine init", "first-server"),
    ("spine join", "joining-server"),
    ("spine restore", "restored-server"),
    ("spine agent", "host-agent"),
];

pub(crate) fn page(program: &Command) -> Page {
    let mut page = Page::new("Configuration reference");
    page.paragraph(
        "All settings of a [server](#server), of the commands that start one, and of a
        [host agent](#host-agent). The environment variable of a setting stands below its flag. An empty
        variable counts as not set.",
    );

    let server = &program.get("serve").arguments;
    page.heading(2, "Server");
    page.paragraph(
        "Settings of `spine serve` and `spine dev`. Each is also a key of the TOML file that `--config` names:
        `--data-dir` is `data-dir` there. A flag takes precedence over the variable, and the variable over the
        file. [deploy/spine.toml](../../deploy/spine.toml) is a file to start from. A server that `spine init`
        or `spine join` has set up takes its addresses, TLS and access control from its
        [identity](../cluster.md#identities) instead of these defaults.",
    );
    tables(&mut page, &server.iter().collect::<Vec<_>>());

    let mut earlier: Vec<&Argument> = Vec::new();
    for (word, title) in [
        ("dev", "Development server"),
        ("init", "First server"),
        ("join", "Joining server"),
        ("restore", "Restored server"),
    ] {
        page.heading(2, title);
        page.paragraph(&format!(
            "`spine {word}` takes these options, and the settings of a [server](#server)."
        ));
        let own = program
            .get(word)
            .arguments
            .iter()
            .filter(|argument| server.iter().all(|known| known.syntax != argument.syntax));
        let (repeated, new): (Vec<&Argument>, Vec<&Argument>) =
            own.partition(|argument| earlier.contains(argument));
        table(&mut page, new.iter().copied());
        if !repeated.is_empty() {
            let flags: Vec<_> = repeated.into_iter().map(Argument::flag).collect();
            page.paragraph(&format!("It also takes `{}`, which are explained above.", flags.join("`, `")));
        }
        earlier.extend(new);
    }

    page.heading(2, "Host agent");
    page.paragraph("Settings of [`spine agent`](../services.md#host-agent).");
    tables(&mut page, &program.get("agent").arguments.iter().collect::<Vec<_>>());
    page
}

/// Adds a table for each heading of the help. Options without a heading come first.
fn tables(page: &mut Page, arguments: &[&Argument]) {
    let mut headings = vec![None];
    for heading in arguments.iter().map(|argument| argument.heading.as_deref()) {
        if !headings.contains(&heading) {
            headings.push(heading);
        }
    }
    for heading in headings {
        if let Some(heading) = heading {
            page.heading(3, heading);
        }
        table(page, arguments.iter().copied().filter(|argument| argument.heading.as_deref() == heading));
    }
}

fn table<'a>(page: &mut Page, arguments: impl Iterator<Item = &'a Argument>) {
    let row = |argument: &Argument| [argument.names("<br>"), argument.default_value(), argument.meaning()];
    page.table(["setting", "default", "meaning"], arguments.map(row));
}
