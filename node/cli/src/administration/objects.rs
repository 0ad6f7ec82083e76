//! `list`, `show`, `write` and `delete`, which are the same for teams, policies, roles, tokens, auth methods, binding
//! rules and prepared queries. [`definitions`](super::definitions) has what differs.

use std::{
    marker::PhantomData,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use futures::future::OptionFuture;
use serde::Serialize;
use serde_json::{Map, Value, json};
use spine_client::{
    Client,
    proto::{self as v1, ObjectKind},
};
use spine_core::access::ANONYMOUS;
use spine_model::{
    names::is_same,
    objects::{Object, Stored, Token, is_uuid},
};

use super::files::{SecretFile, read_text};
use crate::{
    Connection, Format, HIDDEN, Printing, Streams,
    effects::{self, Consent},
    exit::Failure,
    facts::Fact,
    items::{EARLIER_LOGINS, delete_object, policy_warnings, stored, warnings},
    print::{self, Row},
};

/// Field with the secret of a token.
const SECRET: &str = "SecretID";
/// Fields that only `-o json` shows.
const FOR_PROGRAMS: [&str; 4] = ["Hash", "CreateIndex", "ModifyIndex", SECRET];

/// Options of `write` for one kind of objects.
pub(super) trait Definition: Args {
    /// Type of the objects.
    type Object: Object;
    /// Kind in the API.
    const KIND: ObjectKind;
    /// Name of the kind's command.
    const COMMAND: &'static str;
    /// Columns of `list`.
    const HEADER: &'static [&'static str];
    /// Columns that a narrow terminal may leave out, the least important one first.
    const OPTIONAL: &'static [&'static str] = &[];
    /// Name and value of a field that a new object gets unless it is given.
    const DEFAULT: Option<(&'static str, &'static str)> = None;

    /// Values of an object in the columns.
    fn cells(object: Self::Object) -> Vec<String>;

    /// True if the options say what the object is for, so that a forgotten one doesn't empty an object.
    fn has_content(&self) -> bool;

    /// Sets the fields for which there are options.
    fn apply(self, object: &mut Self::Object, streams: &mut Streams<'_>) -> Result<(), Failure>;

    /// File for the secret of a new token.
    fn out(&self) -> Option<&Path> {
        None
    }
}

/// Commands for one kind of objects.
#[derive(Args, Debug)]
pub(super) struct Objects<D: Definition> {
    #[command(subcommand)]
    command: Command<D>,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    printing: Printing,
}

#[derive(Debug, Subcommand)]
enum Command<D: Definition> {
    #[command(about = about::<D>("List every KIND"))]
    List,
    #[command(about = about::<D>("Show one KIND. `write --json` accepts the output of -o json"))]
    #[command(alias = "read")]
    Show(Target),
    #[command(about = about::<D>("Create one KIND, or replace it as a whole"))]
    Write(Write<D>),
    #[command(about = about::<D>("Delete one KIND"))]
    Delete {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        consent: Consent,
    },
}

/// Help text with the name of the kind in place of `KIND`.
fn about<D: Definition>(text: &str) -> String {
    text.replace("KIND", &D::COMMAND.replace('-', " "))
}

/// Object that a command is about. The options are those of `consul acl`.
#[derive(Args, Debug)]
struct Target {
    /// Name or ID
    #[arg(value_name = "NAME")]
    name_or_id: Option<String>,
    #[arg(long, hide = true, conflicts_with = "name_or_id")]
    name: Option<String>,
    #[arg(long, aliases = ["accessor-id", "accessor"], hide = true, conflicts_with = "name_or_id")]
    id: Option<String>,
}

/// Id and name that the command line gives an object.
struct Identity {
    id: Option<String>,
    name: Option<String>,
}

#[derive(Args, Debug)]
struct Write<D: Definition> {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    definition: D,
    /// Take the fields from this JSON file, as Consul's API has them; - is the standard input
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Fail if it exists
    #[arg(long)]
    new: bool,
    /// Change only the given fields of one that exists
    #[arg(long, conflicts_with = "new")]
    merge: bool,
    /// Don't ask before something is removed from one that exists
    #[arg(long)]
    yes: bool,
}

impl<D: Definition> Objects<D> {
    pub(super) async fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        let client = self.connection.client(streams).await?;
        let format = self.printing.output;
        match self.command {
            Command::List => {
                let objects = client.objects().list(D::KIND).await?;
                let mut rows: Vec<_> = objects.iter().map(Listed::<D>::new).collect();
                if D::KIND == ObjectKind::Team {
                    rows.sort_by(|one, other| one.cells.cmp(&other.cells));
                }
                Ok(print::rows(streams, format, &rows)?)
            }
            Command::Show(target) => {
                let name = target.required::<D>()?;
                let object = client.objects().get(D::KIND, &name).await?;
                let content = with_status(&object.ok_or_else(missing::<D>)?, format == Format::Table);
                print::result(streams, format, &content, |streams| show(streams, &content))
            }
            Command::Write(write) => write.run(&client, streams, format).await,
            Command::Delete { target, consent } => {
                let name = target.required::<D>()?;
                consent.ask(&client, streams, [effects::delete_object(D::KIND, &name)]).await?;
                if !delete_object(&client, D::KIND, name.clone(), None).await? {
                    return Err(missing::<D>());
                }
                if D::KIND == ObjectKind::BindingRule {
                    writeln!(streams.err, "warning: {EARLIER_LOGINS}")?;
                }
                let line = format!("{} {name} deleted", D::COMMAND);
                print::brief(streams, format, &json!({ "deleted": name }), line)
            }
        }
    }
}

impl Target {
    fn given<D: Definition>(self) -> Option<String> {
        let name = self.name_or_id.or(self.id).or(self.name)?;
        Some(if D::KIND == ObjectKind::Token && name == "anonymous" { ANONYMOUS.to_owned() } else { name })
    }

    /// Id and name for an object that is written as a whole.
    async fn identity<D: Definition>(self, client: &Client) -> Result<Identity, Failure> {
        if D::Object::default().name_mut().is_none() {
            return Ok(Identity { id: self.given::<D>(), name: None });
        }
        if self.id.is_some() {
            return Ok(Identity { id: self.id, name: self.name });
        }
        let name = self.given::<D>();
        let stored = match &name {
            Some(id) if is_uuid(id) => client.objects().get(D::KIND, id).await?,
            _ => None,
        };
        // An ID stands for its object, and isn't the name of a new one.
        Ok(match stored.filter(|stored| stored.id != stored.name) {
            Some(stored) => Identity { id: Some(stored.id), name: Some(stored.name) },
            None => Identity { id: None, name },
        })
    }

    fn required<D: Definition>(self) -> Result<String, Failure> {
        let usage = || Failure::Usage(format!("name the {0}; spine {0} list shows all", D::COMMAND));
        self.given::<D>().ok_or_else(usage)
    }
}

impl<D: Definition> Write<D> {
    async fn run(self, client: &Client, streams: &mut Streams<'_>, format: Format) -> Result<(), Failure> {
        let out = self.definition.out().map(Path::to_owned);
        let file = out.as_deref().map(SecretFile::open).transpose()?;
        let request = self.request(client, streams, file.is_some()).await?;
        let is_new = request.expected_index == Some(0);
        let done = client.objects().put(request).await?;
        for warning in warnings(&done).chain(policy_warnings(client, &done).await) {
            // A closed pipe must not lose the secret.
            let _ = writeln!(streams.err, "warning: {warning}");
        }
        let Some(object) = done.object else {
            return Err(Failure::GuardFailed(if out.is_some() {
                "the token exists already, and its secret isn't stored; leave out --out to change it"
                    .to_owned()
            } else if is_new {
                format!("the {0} exists already; spine {0} write replaces it", D::COMMAND)
            } else {
                format!("somebody else has just changed the {}; run the command again", D::COMMAND)
            }));
        };
        let mut content = content(&object);
        let mut secret = None;
        if D::KIND == ObjectKind::Token && object.id != ANONYMOUS {
            let unreadable =
                || Failure::Other(format!("token {} is written, but the response can't be read", object.id));
            secret = Some(stored::<Token>(&object).ok_or_else(unreadable)?.object.secret_id);
        }
        let mut secret = secret.filter(|secret| secret != HIDDEN);
        if let Some(file) = file {
            file.write(&secret.take().unwrap_or_default())?;
            content[SECRET] = HIDDEN.into();
        }
        let Stored { create_index, modify_index, .. } = stored::<Value>(&object).unwrap_or_default();
        if D::KIND == ObjectKind::BindingRule && done.changed && create_index != modify_index {
            writeln!(streams.err, "warning: {EARLIER_LOGINS}")?;
        }
        if format != Format::Table {
            return Ok(print::data(streams, format, &content)?);
        }
        let verb = match create_index == modify_index {
            _ if !done.changed => "unchanged",
            true if object.id != ANONYMOUS => "created",
            _ => "changed",
        };
        let name = if object.name.is_empty() { &object.id } else { &object.name };
        let line = format!("{} {name} {verb}", D::COMMAND);
        match (out, secret) {
            (Some(out), _) => writeln!(streams.out, "{line}: its secret is in {}", out.display())?,
            // The output is the secret alone, for `$(…)`.
            (None, Some(secret)) => {
                writeln!(streams.err, "note: {line}; its secret is shown only this once")?;
                writeln!(streams.out, "{secret}")?;
            }
            (None, None) => writeln!(streams.out, "{line}")?,
        }
        Ok(())
    }

    /// Joins the stored object, the file and the options, of which the later ones take precedence.
    async fn request(
        self,
        client: &Client,
        streams: &mut Streams<'_>,
        keeps_secret: bool,
    ) -> Result<v1::PutObjectRequest, Failure> {
        let Self { target, definition, json, new, merge, yes } = self;
        let mut fields = Map::new();
        // Only a new token has a secret to keep.
        let mut expected_index = (new || keeps_secret).then_some(0);
        let identity = if merge {
            // `consul acl policy update -id ID -name NAME` renames.
            let name = target.name.clone().filter(|_| target.id.is_some());
            let stored = client.objects().get(D::KIND, target.required::<D>()?).await?;
            let stored = stored.ok_or_else(missing::<D>)?;
            expected_index.get_or_insert(stored.modify_index);
            overlay(&mut fields, content(&stored));
            Identity { id: None, name }
        } else {
            target.identity::<D>(client).await?
        };
        if let Some(path) = &json {
            let invalid = |error| Failure::Other(format!("{} holds no JSON object: {error}", path.display()));
            let file: Map<_, _> = serde_json::from_str(&read_text(path, streams)?).map_err(invalid)?;
            overlay(&mut fields, Value::Object(file));
        }
        if !merge {
            add_default::<D>(&mut fields, &identity, client).await;
        }
        let object = D::Object::read_strictly(&Value::Object(fields).to_string());
        let mut object = object.map_err(|error| Failure::GuardFailed(error.to_string()))?;
        let is_empty = !definition.has_content() && json.is_none() && !merge;
        definition.apply(&mut object, streams)?;
        if is_empty {
            let text = format!("the {0} would be empty; see spine {0} write --help", D::COMMAND);
            return Err(Failure::Usage(text));
        }
        // With another name the file is a template, and its id would rename the original.
        if let Some(id) = object.id_mut().filter(|_| !merge && identity.name.is_some()) {
            id.clear();
        }
        let lacks = |what| Failure::GuardFailed(format!("the {} has no {what}", D::COMMAND));
        if let Some(id) = identity.id {
            *object.id_mut().ok_or_else(|| lacks("ID"))? = id;
        }
        if let Some(name) = identity.name {
            *object.name_mut().ok_or_else(|| lacks("name"))? = name;
        }
        if expected_index != Some(0) {
            let id = object.id_mut().cloned().filter(|id| !id.is_empty());
            let name = id.or_else(|| object.name_mut().cloned()).filter(|name| !name.is_empty());
            // The write says what is wrong with the name or the rights.
            let stored =
                OptionFuture::from(name.map(async |name| client.objects().get(D::KIND, name).await)).await;
            let lost = stored.and_then(Result::ok).flatten().map(|it| removed(&content(&it), &json!(object)));
            let hint = if merge { "" } else { "; --merge keeps the fields that you don't give" };
            let mut effects: Vec<_> =
                lost.iter().flatten().map(|lost| format!("this removes {lost}{hint}")).collect();
            let planned = lost.map(|_| effects::put_object(D::KIND, json!(object).to_string()));
            effects.extend(effects::preview(client, Vec::from_iter(planned)).await);
            streams.announce(&effects, yes)?;
        }
        let json = json!(object).to_string();
        Ok(v1::PutObjectRequest {
            kind: D::KIND.into(),
            json,
            expected_index,
            ..v1::PutObjectRequest::default()
        })
    }
}

/// Adds the [default](Definition::DEFAULT) of an object that is written as a whole. A stored object without that
/// field stays so: its users may depend on that.
async fn add_default<D: Definition>(fields: &mut Map<String, Value>, identity: &Identity, client: &Client) {
    let given = |wanted: &str| fields.iter().find(|(name, _)| is_same(name, wanted)).map(|(_, value)| value);
    let Some((field, value)) = D::DEFAULT.filter(|(field, _)| given(field).is_none()) else { return };
    let name = identity.name.as_deref().or_else(|| given("Name")?.as_str()).unwrap_or_default();
    // The write says what is wrong with the name or the rights.
    let stored = client.objects().get(D::KIND, name).await.ok().flatten();
    if stored.is_none_or(|stored| content(&stored).get(field).is_some()) {
        fields.insert(field.into(), value.into());
    }
}

/// Sets the fields of `over`. The target of a query and the configuration of an auth method are merged,
/// because several options set parts of them.
pub(super) fn overlay(fields: &mut Map<String, Value>, over: Value) {
    let Value::Object(over) = over else {
        return;
    };
    // A name that `over` has twice stays so, for the server to refuse.
    let earlier: Vec<_> = fields.keys().cloned().collect();
    for (name, value) in over {
        let old = earlier.iter().find(|old| is_same(old, &name)).and_then(|old| fields.remove(old));
        let value = match old {
            Some(Value::Object(mut old))
                if value.is_object() && (is_same(&name, "Service") || is_same(&name, "Config")) =>
            {
                overlay(&mut old, value);
                Value::Object(old)
            }
            _ => value,
        };
        fields.insert(name, value);
    }
}

/// Names the entries of lists that a write takes away: links, identities, and the bounds of an auth method.
fn removed(before: &Value, after: &Value) -> Vec<String> {
    // A link may be given by either of its fields.
    let is_same_entry = |old: &Value, new: &Value| {
        text(old) == text(new) || old.get("ID").is_some_and(|id| [&new["ID"], &new["Name"]].contains(&id))
    };
    let mut lost = Vec::new();
    for (field, old) in before.as_object().into_iter().flatten() {
        let new = after.as_object().into_iter().flatten().find(|(name, _)| is_same(name, field));
        let new = new.map_or(&Value::Null, |(_, value)| value);
        match old {
            Value::Array(entries) => {
                let stays =
                    |old: &&Value| new.as_array().into_iter().flatten().any(|new| is_same_entry(old, new));
                let gone: Vec<_> = entries.iter().filter(|old| !stays(old)).map(text).collect();
                lost.extend((!gone.is_empty()).then(|| format!("from {field}: {}", gone.join(", "))));
            }
            Value::Object(_) => lost.extend(removed(old, new)),
            Value::String(old)
                if ["Selector", "BoundIssuer"].contains(&field.as_str()) && !old.is_empty() =>
            {
                lost.extend(text(new).is_empty().then(|| format!("the {field} {old:?}")));
            }
            _ => {}
        }
    }
    lost
}

/// The error doesn't repeat the name: it may be a secret in the place of an accessor ID.
fn missing<D: Definition>() -> Failure {
    Failure::NotFound(format!("there is no such {0}; spine {0} list shows all", D::COMMAND))
}

fn content(object: &v1::Object) -> Value {
    Value::Object(serde_json::from_str(&object.json).unwrap_or_default())
}

fn with_status(object: &v1::Object, is_for_people: bool) -> Value {
    let mut fields = content(object);
    if let Some(status) = &object.team {
        super::team::add_status(&mut fields, status, is_for_people);
    }
    fields
}

/// Prints an object for people: its fields that say something, and then the rules of a policy.
fn show(streams: &mut Streams<'_>, content: &Value) -> std::io::Result<()> {
    let mut facts = Vec::new();
    add_facts(&mut facts, "", content);
    print::rows(streams, Format::Table, &facts)?;
    if let Some(rules) = content["Rules"].as_str().or(content["TeamRules"].as_str()) {
        writeln!(streams.out)?;
        for line in rules.lines() {
            let printable = |c: char| if c.is_control() && c != '\t' { '·' } else { c };
            writeln!(streams.out, "{}", line.chars().map(printable).collect::<String>())?;
        }
    }
    Ok(())
}

fn add_facts(facts: &mut Vec<Fact>, path: &str, object: &Value) {
    let mut fields: Vec<_> = object.as_object().into_iter().flatten().collect();
    fields.sort_by_key(|(name, _)| !["AccessorID", "ID", "Name"].contains(&name.as_str()));
    for (name, value) in fields {
        if path.is_empty() && (name.ends_with("Rules") || FOR_PROGRAMS.contains(&name.as_str())) {
            continue;
        }
        if value.is_object() {
            add_facts(facts, &format!("{path}{name}."), value);
        } else if !matches!(text(value).as_str(), "" | "false" | "0") {
            facts.push(Fact::new(&format!("{path}{name}"), &text(value)));
        }
    }
}

/// Value on one line. A link or an identity is shown by its name.
fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => one_line(text),
        Value::Array(list) => list.iter().map(text).collect::<Vec<_>>().join(", "),
        Value::Object(fields) => {
            let name = ["Name", "ServiceName", "NodeName"].into_iter().find_map(|name| fields.get(name));
            name.map_or_else(|| value.to_string(), text)
        }
        Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Object in a list.
#[derive(Serialize)]
#[serde(transparent, bound = "")]
struct Listed<D> {
    content: Value,
    #[serde(skip)]
    cells: Vec<String>,
    #[serde(skip)]
    kind: PhantomData<D>,
}

impl<D: Definition> Listed<D> {
    fn new(object: &v1::Object) -> Self {
        let mut cells = D::cells(stored(object).unwrap_or_default().object);
        cells.extend((D::KIND == ObjectKind::Token).then(|| object.creator.clone()));
        cells.extend(object.team.as_ref().map(|team| spine_core::ByteSize(team.used_bytes).to_string()));
        Self {
            content: with_status(object, false),
            cells: cells.iter().map(|cell| one_line(cell)).collect(),
            kind: PhantomData,
        }
    }
}

impl<D: Definition> Row for Listed<D> {
    const HEADER: &'static [&'static str] = D::HEADER;
    const OPTIONAL: &'static [&'static str] = D::OPTIONAL;

    fn cells(&self) -> Vec<String> {
        self.cells.clone()
    }
}
