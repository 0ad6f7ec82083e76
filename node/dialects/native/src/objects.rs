//! Teams, policies, roles, tokens, auth methods, binding rules and prepared queries, as JSON and as typed messages.

mod typed;

use spine_core::{
    Dialect, GovernanceTables, Index, ReadableTables, Rejection, TeamMembers, TeamUses, TeamView,
    access::Governance,
};
use spine_model::{Ignored, objects::Definition};
use spine_proto::v1::{self, object_content::Kind as Content, objects_server::Objects};
use spine_registry::{
    limits::BODY_BYTES_MAX,
    login,
    objects::{DeleteOutcome, GovernanceKind, Object, ObjectKind, ObjectStore, PutOptions, PutOutcome},
    read::Read,
    registry::{Context, Error},
    workers::Effort,
};
use tonic::{Request, Response, Status};

use super::{
    Api,
    decode::{Decoded, invalid},
    page,
};

#[tonic::async_trait]
impl Objects for Api {
    async fn list_objects(
        &self,
        request: Request<v1::ListObjectsRequest>,
    ) -> Result<Response<v1::ListObjectsResponse>, Status> {
        let (cx, request) = self.open(request);
        let client = spine_registry::fair::Client::of(&*self.registry, &cx);
        let kind = kind(request.kind)?;
        let rows = self.objects(cx.clone()).list(kind, &request.after).await?;
        let details = self.details(&cx, kind);
        let first_page = move || page::cut(rows.map(|row| details.encoded(row)), page::limit(0));
        let (objects, more) = self.workers().try_make(&client, Effort::Brief, first_page).await?;
        Ok(Response::new(v1::ListObjectsResponse { objects, more }))
    }

    async fn get_object(
        &self,
        request: Request<v1::GetObjectRequest>,
    ) -> Result<Response<v1::GetObjectResponse>, Status> {
        let (cx, request) = self.open(request);
        let object = self.objects(cx.clone()).get(kind(request.kind)?, &request.name).await?;
        let mut object = object.map(|row| self.encoded(&cx, row));
        if let Some(v1::Object { id, team: Some(team), .. }) = &mut object {
            let members = self.registry.newest_view(&cx).ask(&TeamMembers(id.as_str().into()))?.value;
            team.members = members.iter().map(ToString::to_string).collect();
        }
        Ok(Response::new(v1::GetObjectResponse { object }))
    }

    async fn put_object(
        &self,
        request: Request<v1::PutObjectRequest>,
    ) -> Result<Response<v1::PutObjectResponse>, Status> {
        let (cx, request) = self.open(request);
        let objects = self.objects(cx.clone());
        let definition = match request.content.and_then(|content| content.kind) {
            Some(_) if !request.json.is_empty() => invalid("json, content: set only one of them")?,
            Some(content) => from_content(&objects, content, request.check_only).await?,
            None => from_json(&objects, kind(request.kind)?, &request.json, request.check_only).await?,
        };
        let mut ignored = Ignored::default();
        definition.add_ignored_fields(&self.registry.status().datacenter, &mut ignored);
        if let Definition::PreparedQuery(query) = &definition {
            query.add_idle_failover(&self.registry.newest_view(&cx).link_names(), &mut ignored);
        }
        let options = PutOptions {
            expected_index: request.expected_index.map(Index),
            check_only: request.check_only,
            assumed: request.assumed,
            imported: request.imported,
        };
        let (changed, object) = match objects.put(definition, &options).await? {
            PutOutcome::Changed(object) => (true, object),
            PutOutcome::Unchanged(object) => (false, object),
            PutOutcome::Conflict => {
                return Ok(Response::new(v1::PutObjectResponse { conflict: true, ..Default::default() }));
            }
        };
        let warnings =
            if options.check_only { Vec::new() } else { self.login_warnings(&object.object).await };
        Ok(Response::new(v1::PutObjectResponse {
            warnings,
            conflict: false,
            changed,
            object: Some(self.encoded(&cx, object)),
            ignored_fields: ignored.fields().iter().map(|field| field.path.shown()).collect(),
        }))
    }

    async fn delete_object(
        &self,
        request: Request<v1::DeleteObjectRequest>,
    ) -> Result<Response<v1::DeleteObjectResponse>, Status> {
        let (cx, request) = self.open(request);
        let expected = request.expected_index.map(Index);
        let outcome = self.objects(cx).delete(kind(request.kind)?, &request.name, expected).await?;
        Ok(Response::new(v1::DeleteObjectResponse {
            deleted: outcome == DeleteOutcome::Deleted,
            conflict: outcome == DeleteOutcome::Conflict,
        }))
    }
}

impl Api {
    /// Mistakes in an auth method or a binding rule that the sender has just written.
    async fn login_warnings(&self, written: &Definition) -> Vec<String> {
        let view = self.registry.newest_view(&Context::new(Dialect::Internal));
        let Ok(tables) = view.ask(&GovernanceTables).map(|it| it.value) else { return Vec::new() };
        let id = written.id().into();
        let server = self.registry.access().identities().and_then(|it| it.of_server());
        match (written, tables.auth_methods().get(&id).zip(server), tables.binding_rules().get(&id)) {
            (Definition::AuthMethod(_), Some((row, server)), _) => {
                Vec::from_iter(server.try_provider(&row.content).await)
            }
            (Definition::BindingRule(_), _, Some(row)) => login::rule_warnings(&tables, &row.content),
            _ => Vec::new(),
        }
    }

    fn encoded(&self, cx: &Context, stored: Object) -> v1::Object {
        let details = match stored.object {
            Definition::Token(_) => self.details(cx, ObjectKind::Governance(GovernanceKind::Token)),
            Definition::Team(_) => self.details(cx, ObjectKind::Governance(GovernanceKind::Team)),
            _ => ObjectDetails::default(),
        };
        details.encoded(stored)
    }

    /// Only tokens and teams have details. A reader of other objects may lack the right to them.
    fn details(&self, cx: &Context, kind: ObjectKind) -> ObjectDetails {
        let (view, is) = (self.registry.newest_view(cx), |wanted| kind == ObjectKind::Governance(wanted));
        ObjectDetails {
            tables: is(GovernanceKind::Token)
                .then(|| view.ask(&ReadableTables).ok())
                .flatten()
                .map(|it| it.value),
            teams: is(GovernanceKind::Team)
                .then(|| view.ask(&TeamUses).ok())
                .flatten()
                .map_or_default(|it| it.value),
        }
    }

    pub(super) fn objects(&self, cx: Context) -> ObjectStore<'_> {
        ObjectStore::new(&*self.registry, cx, self.settings.objects.as_deref())
    }
}

async fn from_json(
    objects: &ObjectStore<'_>,
    kind: ObjectKind,
    json: &str,
    check_only: bool,
) -> Result<Definition, Status> {
    objects.check_sender(kind, check_only).await?;
    Ok(read_definition(kind, json)?)
}

pub(super) fn read_definition(kind: ObjectKind, json: &str) -> Result<Definition, Error> {
    check_size(json)?;
    match kind {
        ObjectKind::Governance(GovernanceKind::Policy) => read(json, Definition::Policy),
        ObjectKind::Governance(GovernanceKind::Role) => read(json, Definition::Role),
        ObjectKind::Governance(GovernanceKind::Token) => read(json, Definition::Token),
        ObjectKind::Governance(GovernanceKind::AuthMethod) => read(json, Definition::AuthMethod),
        ObjectKind::Governance(GovernanceKind::BindingRule) => read(json, Definition::BindingRule),
        ObjectKind::Governance(GovernanceKind::Team) => read(json, Definition::Team),
        ObjectKind::PreparedQuery => read(json, Definition::PreparedQuery),
    }
}

fn read<T: spine_model::objects::Object>(
    json: &str,
    variant: fn(T) -> Definition,
) -> Result<Definition, Error> {
    T::read_strictly(json).map(variant).map_err(|error| Rejection::Invalid(error.to_string().into()).into())
}

async fn from_content(
    objects: &ObjectStore<'_>,
    content: Content,
    check_only: bool,
) -> Result<Definition, Status> {
    let kind = match content {
        Content::PreparedQuery(_) => ObjectKind::PreparedQuery,
        Content::Token(_) => ObjectKind::Governance(GovernanceKind::Token),
        Content::Policy(_) => ObjectKind::Governance(GovernanceKind::Policy),
        Content::Role(_) => ObjectKind::Governance(GovernanceKind::Role),
    };
    objects.check_sender(kind, check_only).await?;
    let definition = typed::decode(content)?;
    // Both forms have the same limit, so that either can be written back.
    check_size(&json_of(&definition))?;
    Ok(definition)
}

fn check_size(json: &str) -> Result<(), Error> {
    let (size, limit) = (json.len() as u64, BODY_BYTES_MAX as u64);
    if size > limit { Err(Rejection::TooLarge { what: "object".into(), size, limit }.into()) } else { Ok(()) }
}

pub(super) fn kind(wire: i32) -> Decoded<ObjectKind> {
    Ok(ObjectKind::Governance(match v1::ObjectKind::try_from(wire) {
        Ok(v1::ObjectKind::Policy) => GovernanceKind::Policy,
        Ok(v1::ObjectKind::Role) => GovernanceKind::Role,
        Ok(v1::ObjectKind::Token) => GovernanceKind::Token,
        Ok(v1::ObjectKind::AuthMethod) => GovernanceKind::AuthMethod,
        Ok(v1::ObjectKind::BindingRule) => GovernanceKind::BindingRule,
        Ok(v1::ObjectKind::Team) => GovernanceKind::Team,
        Ok(v1::ObjectKind::PreparedQuery) => return Ok(ObjectKind::PreparedQuery),
        Ok(v1::ObjectKind::Unspecified) | Err(_) => return invalid("kind: there is no such kind of objects"),
    }))
}

/// Facts on objects for which their JSON has no field.
#[derive(Default)]
struct ObjectDetails {
    /// Tables with the creators of tokens.
    tables: Option<Governance>,
    /// Uses of the teams, by name.
    teams: Vec<TeamView>,
}

impl ObjectDetails {
    fn encoded(&self, stored: Object) -> v1::Object {
        let (id, name) = (stored.object.id(), stored.object.name());
        let token = self.tables.as_ref().and_then(|tables| tables.tokens().get(&id.as_str().into()));
        let creator = token.and_then(|row| row.content.creator.as_ref());
        let team = self.teams.binary_search_by(|team| (*team.name).cmp(name)).ok().map(|at| &self.teams[at]);
        v1::Object {
            creator: creator.map_or_default(|creator| creator.name.to_string()),
            team: team.map(team_status),
            id,
            name: name.to_owned(),
            json: json_of(&stored),
            modify_index: stored.modify_index,
            content: typed::encode(stored).map(|kind| v1::ObjectContent { kind: Some(kind) }),
        }
    }
}

fn team_status(team: &TeamView) -> v1::TeamStatus {
    let parts = team.parts.iter();
    let parts = parts.map(|(part, amount)| v1::TeamUsePart {
        name: part.to_string(),
        rows: amount.rows,
        bytes: amount.bytes,
    });
    v1::TeamStatus { used_bytes: team.used, parts: parts.collect(), members: Vec::new() }
}

fn json_of(object: &impl serde::Serialize) -> String {
    serde_json::to_string(object).expect("the maps of objects have texts as keys")
}
