//! List of the names of secrets. No page decrypts a value.

use spine_core::{
    ListSecrets,
    access::{Access, Need, Resource},
};

use super::{PageResult, parts::Search};
use crate::{
    page::{Page, cells, code, quiet, text, time},
    visit::Visit,
};

pub(super) fn list(visit: &Visit) -> PageResult {
    let mut page = Page::new("Secrets");
    // A visitor without a credential isn't told whether any secret exists.
    let may_read_all = visit.view.would_allow(&Need::all(Access::Read, Resource::Secret));
    if visit.view.context().credential.is_none() && !may_read_all {
        page.paragraph(quiet("Log in to see the names of secrets."));
        return Ok(page);
    }
    let search = Search::on(&mut page, visit, "Name");
    let answer = visit.view.ask(&ListSecrets::default())?;
    let secrets: Vec<_> = answer.value.iter().filter(|(name, _)| search.finds([&**name])).collect();
    page.paragraph([text("Values are never shown here. To read one, run"), code("spine secret get NAME")]);
    if answer.is_restricted {
        page.paragraph(quiet("Some secrets are hidden, because you may not read them."));
        if secrets.is_empty() {
            return Ok(page);
        }
    }
    let columns = ["Secret", "Version", "Written", "Versions kept"];
    page.table(visit, "secrets", columns, &secrets, |(name, secret)| {
        let newest = secret.newest();
        cells![code(name), text(newest.number), time(visit, newest.written), text(secret.versions.len())]
    });
    if answer.value.is_empty() {
        page.paragraph([
            text("This command stores the content of a file as a secret:"),
            code("spine secret put app/db < password.txt"),
        ]);
    }
    Ok(page)
}
