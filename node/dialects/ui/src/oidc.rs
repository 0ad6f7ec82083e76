//! Login with the account of an OIDC provider: the way there, and the way back.

use axum::{
    extract::{Request, State},
    response::{AppendHeaders, IntoResponse, Redirect, Response},
};
use http::{StatusCode, header};
use spine_registry::login::{
    browser::{self, Beginning, Callback, Pending, UI_CALLBACK},
    exchange::LoginFailure,
};
use url::form_urlencoded;

use super::{
    Site, actions,
    page::{Block, Page, link, text},
    pages::credentials::login,
    path,
    visit::{self, Visit},
};

/// Cookie with the client nonce and the page to return to. Unlike that of the credential, it must come along from the
/// provider's site.
const COOKIE: &str = "spine-login";

/// Sends the browser to the provider.
pub(super) async fn begin(State(site): State<Site>, request: Request) -> Response {
    let request = request.into_parts().0;
    let visit = Visit::new(site, &request);
    let registry = &*visit.site.registry;
    let Some(offer) =
        browser::offers(registry).into_iter().find(|offer| *offer.method == *visit.field("method"))
    else {
        return refused(&visit, &"there is no such auth method");
    };
    let host = request.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let host = host.or(request.uri.authority().map(http::uri::Authority::as_str)).unwrap_or_default();
    let is_here =
        |redirect: &&String| redirect.split('/').nth(2).is_some_and(|it| it.eq_ignore_ascii_case(host));
    let redirect = offer.redirects.iter().find(is_here);
    // A cookie belongs to one host name. A proxy may hide the name, so the browser is sent there only once.
    if redirect.is_none() && visit.field("moved").is_empty() {
        let origin = offer.redirects[0].trim_end_matches(UI_CALLBACK);
        let fields = [("method", &*offer.method), ("next", visit.field("next")), ("moved", "yes")];
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        return Redirect::to(&format!("{origin}/ui/oidc/begin?{query}")).into_response();
    }
    let redirect = redirect.unwrap_or(&offer.redirects[0]);
    let client_nonce = registry.access().identities().map_or_default(|it| it.new_secret());
    let beginning = Beginning { method: &offer.method, redirect, client_nonce: &client_nonce };
    match browser::begin(registry, &visit.context(), &beginning).await {
        Ok(url) => {
            let value =
                path::encode(&*format!("{client_nonce} {}", actions::known_page(visit.field("next"))));
            ([(header::SET_COOKIE, cookie(&value, redirect))], Redirect::to(&url)).into_response()
        }
        Err(failure) => refused(&visit, &failure),
    }
}

/// Takes the browser back from the provider.
pub(super) async fn callback(State(site): State<Site>, request: Request) -> Response {
    let request = request.into_parts().0;
    let mut visit = Visit::new(site, &request);
    let kept = visit::cookie_value(&request.headers, COOKIE).unwrap_or_default();
    let (client_nonce, next) = kept.split_once(' ').unwrap_or_default();
    // A second attempt leads there as well.
    visit.fields.insert("next".to_owned(), next.to_owned());
    if !visit.field("error").is_empty() {
        // Anybody can make a link with any text, so only the provider's one word is shown.
        let word: String = visit
            .field("error")
            .chars()
            .take_while(|c| c.is_ascii_lowercase() || *c == '_')
            .take(40)
            .collect();
        return refused(&visit, &format!("the provider says {word}"));
    }
    finish(&mut visit, client_nonce).await.unwrap_or_else(|failure| refused(&visit, &failure))
}

async fn finish(visit: &mut Visit, client_nonce: &str) -> Result<Response, LoginFailure> {
    let registry = visit.site.registry.clone();
    let pending = Pending::open(&*registry, visit.field("state"), visit.field("iss"))?;
    if pending.shows_code {
        return Ok(code_page(visit).respond(visit));
    }
    let callback = Callback {
        state: visit.field("state"),
        code: visit.field("code"),
        issuer: visit.field("iss"),
        client_nonce,
    };
    let person = browser::verify(&*registry, &visit.context(), &callback).await?;
    let token = person.log_in(&*registry, &visit.context()).await?;
    visit.is_secure = pending.redirect.starts_with("https:");
    let next = actions::known_page(visit.field("next"));
    let mut page = Page { is_login: true, ..Page::new(format!("Logged in as {}", person.name)) };
    page.paragraph(link("Continue", &next));
    // After a redirect the browser would still count the provider as the origin, and keep the new cookie back.
    let headers = AppendHeaders([
        (header::SET_COOKIE, visit.cookie(&token.secret)),
        (header::SET_COOKIE, cookie("", &pending.redirect)),
        (header::REFRESH, format!("0; url={}{next}", visit.base())),
    ]);
    Ok((headers, page.respond(visit)).into_response())
}

/// Page for a person whose command runs on another machine.
fn code_page(visit: &Visit) -> Page {
    let mut page = Page { is_login: true, ..Page::new("Your code") };
    page.blocks.push(Block::Notice("Whoever gets this code logs in as you. Don't pass it on.".to_owned()));
    page.paragraph(text("If you have started spine login yourself, paste it there:"));
    page.blocks.push(Block::Verbatim(visit.field("code").to_owned()));
    page
}

fn cookie(value: &str, redirect: &str) -> String {
    let secure = if redirect.starts_with("https:") { "; Secure" } else { "" };
    let seconds = if value.is_empty() { 0 } else { 600 };
    format!("{COOKIE}={value}; Path=/ui/oidc; HttpOnly; SameSite=Lax; Max-Age={seconds}{secure}")
}

fn refused(visit: &Visit, reason: &dyn std::fmt::Display) -> Response {
    login(visit).with_notice(StatusCode::FORBIDDEN, format!("Not logged in: {reason}.")).respond(visit)
}
