//! Page of the exit codes and the error codes.

use std::{collections::BTreeMap, fs, sync::Arc};

use regex::Regex;
use spine_cli::{ADVICE, DIFFERS, Exit};
use spine_core::{
    CheckId, Index, InstanceId, LeaseId, NodeName, Rejection, Revision, SessionId, WallTime,
    access::{Access, Need, Reason, Refusal, Resource, Stale},
    etcd::EtcdRejection,
    identity::{IdentityRejection, IdentityRole},
    link::LinkRejection,
};
use tonic::Status;

use crate::{
    in_repository,
    markdown::{Page, from_plain},
};

/// Files with the errors that a server makes itself. Their rows are private, so they are read from the text.
const OF_SERVER: [&str; 2] = ["node/registry/src/grpc_status.rs", "node/dialects/native/src/unread.rs"];

pub(crate) fn page() -> Page {
    let mut page = Page::new("Error reference");
    page.heading(2, "Exit codes");
    page.paragraph("Exit codes of `spine`. `spine lock` otherwise exits with the code of its command.");
    page.table(["code", "meaning"], exit_codes());

    page.heading(2, "Error codes");
    page.paragraph(
        "Each error of the [gRPC API](grpc.md#conventions) has one of these codes in the metadata `spine-code`.
        Codes never change. *Retry* says whether the same request may succeed later. The APIs of
        [Consul](../consul.md) and [etcd](../etcd.md) answer with the errors that their clients expect. Codes
        that begin with `rules_` are about the [feature level](../upgrading.md#rollback), and not about
        access rules.",
    );
    page.heading(3, "Server and transport");
    page.table(["code", "meaning", "what to do", "retry"], of_server());
    for (title, rejections) in [
        ("Rejected requests", of_requests()),
        ("Access control", of_access()),
        ("Invitations and identities", of_identities()),
    ] {
        page.heading(3, title);
        let rows: BTreeMap<_, _> =
            rejections.iter().map(|rejection| (rejection.row().code, cells(rejection))).collect();
        page.table(["code", "gRPC status", "meaning", "what to do", "retry"], rows.into_values());
    }
    page
}

fn exit_codes() -> [[String; 2]; 9] {
    let meaning = |exit| match exit {
        Exit::Ok => "success",
        Exit::Error => "any other error, such as a server that can't be reached",
        Exit::Usage => "the command line is invalid",
        Exit::NotFound => "the requested object doesn't exist",
        Exit::Refused => {
            "refused: a permission is missing, a condition doesn't hold, or the step would be unsafe"
        }
        Exit::NoQuorum => "there is no leader, or a read timed out",
        Exit::Unknown => "the outcome is unknown: the write may have taken effect",
        Exit::LockLost => "the lock was lost while the command ran",
        Exit::Command(_) => "`spine apply --diff` found something to change",
    };
    [
        Exit::Ok,
        Exit::Error,
        Exit::Usage,
        Exit::NotFound,
        Exit::Refused,
        Exit::NoQuorum,
        Exit::Unknown,
        Exit::LockLost,
        Exit::Command(DIFFERS),
    ]
    .map(|exit| [exit.code().to_string(), meaning(exit).to_owned()])
}

fn cells(rejection: &Rejection) -> [String; 5] {
    let row = rejection.row();
    let status = Status::from(spine_registry::Error::Refused(rejection.clone())).code();
    // gRPC calls `NotFound` `NOT_FOUND`.
    let status = format!("{status:?}");
    let words =
        status.chars().flat_map(|letter| letter.is_uppercase().then_some('_').into_iter().chain([letter]));
    let status = words.skip(1).collect::<String>().to_uppercase();
    [
        format!("`{}`", row.code),
        format!("`{status}`"),
        from_plain(row.meaning),
        advice(row.remedy),
        yes(row.retry),
    ]
}

/// Rows that stand in the source as a tuple or a `RejectionRow`.
fn of_server() -> Vec<[String; 4]> {
    let text = OF_SERVER.map(source).concat();
    let row =
        r#""([a-z_]+)",\s*(?:meaning: )?"([^"]+)",\s*(?:remedy: )?"([^"]*)",\s*(?:retry: )?(true|false)"#;
    let rows = Regex::new(row).unwrap();
    let rows = rows
        .captures_iter(&text)
        .map(|row| [format!("`{}`", &row[1]), from_plain(&row[2]), advice(&row[3]), yes(&row[4] == "true")]);
    let mut rows: Vec<_> = rows.collect();
    let codes = Regex::new(r#"(?:code: |=> (?:\{\s*)?\(\s*)"[a-z_]+","#).unwrap();
    assert_eq!(rows.len(), codes.find_iter(&text).count(), "a row in {OF_SERVER:?} has an unknown form");
    rows.sort();
    rows
}

/// One rejection of each kind.
fn of_requests() -> Vec<Rejection> {
    let text = || Arc::<str>::from("x");
    let (node, check, revision) = (NodeName::least, CheckId::least, Revision(1));
    vec![
        Rejection::Invalid(text()),
        Rejection::Name(NodeName::parse("").unwrap_err()),
        Rejection::TooLarge { what: text(), size: 2, limit: 1 },
        Rejection::TooMany { what: text(), limit: 1 },
        Rejection::UnknownNode(node()),
        Rejection::UnknownInstance(InstanceId::least()),
        Rejection::UnknownCheck(check()),
        Rejection::NotTtl(check()),
        Rejection::Ambiguous { id: text(), nodes: Vec::new() },
        Rejection::NodeIdTaken { id: text(), owner: node() },
        Rejection::StaleAssignment(check()),
        Rejection::UnknownLease(LeaseId(1)),
        Rejection::LeaseExists(LeaseId(1)),
        Rejection::Compacted { asked: revision, oldest: revision },
        Rejection::FutureRevision { asked: revision, newest: revision },
        Rejection::QuotaExceeded { used: 1, limit: 1 },
        Rejection::MemoryFull { used: 1, limit: 1 },
        Rejection::TeamQuotaExceeded { team: "a".into(), used: 1, limit: 1, largest: Vec::new() },
        Rejection::UnknownSession(SessionId(1)),
        Rejection::AnsweredBefore { session: SessionId(1), sequence: 1 },
        Rejection::RulesUnsupported { asked: 1, current: 1, known: 1 },
        Rejection::UnknownMember { name: node(), id: 1 },
        Rejection::CheckCritical(check()),
        Rejection::RulesTooLow { needed: 2, current: 1, older: Vec::new() },
        Rejection::KeyMirrored("x".into()),
        Rejection::MirrorConflict(text()),
        Rejection::Etcd(EtcdRejection::KeyNotFound),
        LinkRejection::Unknown("x".into()).into(),
        LinkRejection::Unavailable("x".into()).into(),
        LinkRejection::Exists("x".into()).into(),
        LinkRejection::Changed("x".into()).into(),
        LinkRejection::TooLarge { link: "x".into(), share: 1 }.into(),
    ]
}

fn of_access() -> Vec<Rejection> {
    let reasons = Reason::ALL.into_iter().filter(|reason| reason.row().is_some());
    let refusals = reasons.map(|reason| {
        // A rule refuses a need of a known principal, and the status depends on that.
        let need = (reason == Reason::Denied).then(|| Need::all(Access::Write, Resource::Key));
        Rejection::Forbidden(Arc::new(Refusal { reason, principal: "x".into(), need }))
    });
    let others = [
        Rejection::StaleAuthorization(Stale::Needs),
        Rejection::AlreadyBootstrapped { reset_index: Index(1) },
    ];
    refusals.chain(others).collect()
}

fn of_identities() -> Vec<Rejection> {
    let (text, role) = (|| Arc::<str>::from("x"), IdentityRole::Host);
    let rejections = [
        IdentityRejection::UnknownInvitation(text()),
        IdentityRejection::InvitationExpired { id: text(), at: WallTime(0) },
        IdentityRejection::InvitationUsed(text()),
        IdentityRejection::InvitationRevoked(text()),
        IdentityRejection::WrongRole { invited: role, asked: role },
        IdentityRejection::NameNotInvited { name: text(), names: text() },
        IdentityRejection::NameTaken(text()),
        IdentityRejection::NameOfOtherRole { name: text(), role },
        IdentityRejection::IdentityRevoked { role, name: text() },
        IdentityRejection::UnknownIdentity { role, name: text() },
        IdentityRejection::UnknownPolicy(text()),
        IdentityRejection::CaRotating(Vec::new()),
        IdentityRejection::KeysRotating,
        IdentityRejection::CaConflict(1),
    ];
    rejections.map(Rejection::Identity).into()
}

fn advice(remedy: &str) -> String {
    if remedy.is_empty() { "see the message".to_owned() } else { from_plain(remedy) }
}

fn yes(retry: bool) -> String {
    if retry { "yes" } else { "no" }.to_owned()
}

fn source(path: &str) -> String {
    fs::read_to_string(in_repository(path)).unwrap()
}

#[test]
fn the_program_has_advice_only_for_codes_that_exist() {
    let text = page().text();
    for (code, _) in ADVICE {
        assert!(text.contains(&format!("\n| `{code}` |")), "no error has the code {code}");
    }
}

#[test]
fn each_kind_of_rejection_is_on_the_page() {
    let shown = format!("{:?}", [of_requests(), of_access(), of_identities()]);
    let variant = Regex::new(r"(?m)^    ([A-Z]\w*)").unwrap();
    let enums = [
        ("node/core/src/outcome.rs", "Rejection"),
        ("node/core/src/identity/rejection.rs", "IdentityRejection"),
    ];
    for (path, name) in enums {
        let text = source(path);
        let (_, rest) = text.split_once(&format!("pub enum {name} {{")).unwrap();
        for found in variant.captures_iter(rest.split_once("\n}").unwrap().0) {
            let is_shown =
                shown.split(|letter: char| !letter.is_alphanumeric()).any(|word| word == &found[1]);
            assert!(is_shown, "add a {name}::{} to the lists in this file", &found[1]);
        }
    }
}
