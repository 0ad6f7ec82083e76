//! Typed messages of objects, from and to their definitions.

use spine_core::{Ttl, WallTime};
use spine_model::{
    duration::GoDuration,
    objects::{
        Definition, Failover, FailoverTarget, HIDDEN, Link, NO_SECRET, NodeIdentity, Policy, PreparedQuery,
        QueryDns, QueryService, QueryTemplate, Role, ServiceIdentity, Stored, TemplatedPolicy, Token,
        Variables,
    },
};
use spine_proto::v1::{self, object_content::Kind as Content};

use crate::decode::{Decoded, invalid};

/// First moment of the year 10000, in milliseconds. The JSON form has no later times.
const END_OF_DATES: u64 = 253_402_300_800_000;

/// Part of an object that has a message of its own.
trait Part: Sized {
    type Message;

    fn decode(message: Self::Message) -> Self;

    fn encode(self) -> Self::Message;
}

/// Decodes an object. The fields that the cluster assigns are dropped.
pub(super) fn decode(content: Content) -> Decoded<Definition> {
    Ok(match content {
        Content::Policy(v1::AccessPolicy { id, name, description, rules, datacenters, .. }) => {
            Definition::Policy(Policy { id, name, description, rules: Some(rules), datacenters })
        }
        Content::Role(role) => Definition::Role(Role {
            id: role.id,
            name: role.name,
            description: role.description,
            policies: decode_all(role.policies),
            service_identities: decode_all(role.service_identities),
            node_identities: decode_all(role.node_identities),
            templated_policies: decode_all(role.templated_policies),
        }),
        Content::Token(token) => Definition::Token(decode_token(token)?),
        Content::PreparedQuery(query) => Definition::PreparedQuery(decode_query(query)),
    })
}

/// Encodes an object. `None` if its kind has no typed form.
pub(super) fn encode(stored: Stored<Definition>) -> Option<Content> {
    let Stored { object, create_index, modify_index, .. } = stored;
    Some(match object {
        Definition::Policy(Policy { id, name, description, rules, datacenters }) => {
            let rules = rules.unwrap_or_default();
            Content::Policy(v1::AccessPolicy {
                id,
                name,
                description,
                rules,
                datacenters,
                create_index,
                modify_index,
            })
        }
        Definition::Role(role) => Content::Role(v1::AccessRole {
            id: role.id,
            name: role.name,
            description: role.description,
            policies: encode_all(role.policies),
            service_identities: encode_all(role.service_identities),
            node_identities: encode_all(role.node_identities),
            templated_policies: encode_all(role.templated_policies),
            create_index,
            modify_index,
        }),
        Definition::Token(token) => {
            Content::Token(v1::AccessToken { create_index, modify_index, ..encode_token(token) })
        }
        Definition::PreparedQuery(query) => Content::PreparedQuery(v1::PreparedQueryDefinition {
            create_index,
            modify_index,
            ..encode_query(query)
        }),
        Definition::Team(_) | Definition::AuthMethod(_) | Definition::BindingRule(_) => return None,
    })
}

fn decode_token(token: v1::AccessToken) -> Decoded<Token> {
    if token.ttl_ms == Some(0) {
        return invalid("ttl_ms: must be 1 at least; leave it out for a token that never expires");
    }
    if token.expires_ms.is_some_and(|time| time >= END_OF_DATES) {
        return invalid(
            "expires_ms: must be before the year 10000; leave it out for a token that never expires",
        );
    }
    Ok(Token {
        accessor_id: token.accessor_id,
        secret_id: token.secret,
        description: token.description,
        policies: decode_all(token.policies),
        service_identities: decode_all(token.service_identities),
        node_identities: decode_all(token.node_identities),
        templated_policies: decode_all(token.templated_policies),
        roles: decode_all(token.roles),
        team: token.team,
        team_rules: token.team_rules,
        local: token.local,
        auth_method: token.auth_method,
        expiration_time: token.expires_ms.map(WallTime),
        expiration_ttl: GoDuration::from(Ttl(token.ttl_ms.unwrap_or_default())),
        ..Token::default()
    })
}

fn encode_token(token: Token) -> v1::AccessToken {
    let has_secret = ![HIDDEN, NO_SECRET].contains(&token.secret_id.as_str());
    v1::AccessToken {
        accessor_id: token.accessor_id,
        secret: if has_secret { token.secret_id } else { String::new() },
        description: token.description,
        policies: encode_all(token.policies),
        roles: encode_all(token.roles),
        service_identities: encode_all(token.service_identities),
        node_identities: encode_all(token.node_identities),
        templated_policies: encode_all(token.templated_policies),
        team: token.team,
        team_rules: token.team_rules,
        local: token.local,
        expires_ms: token.expiration_time.map(|time| time.0),
        auth_method: token.auth_method,
        created_ms: token.create_time.unwrap_or_default().0,
        ..v1::AccessToken::default()
    }
}

fn decode_query(query: v1::PreparedQueryDefinition) -> PreparedQuery {
    let template = query.template.map(|template| QueryTemplate {
        kind: QueryTemplate::NAME_PREFIX_MATCH.to_owned(),
        regexp: template.regex,
        remove_empty_tags: template.remove_empty_tags,
    });
    let failover = query.failover.map(|failover| Failover {
        nearest_n: failover.nearest.into(),
        datacenters: Some(failover.datacenters),
        targets: Some(decode_all(failover.targets)),
    });
    PreparedQuery {
        id: query.id,
        name: query.name,
        session: query.session,
        token: if query.has_token && query.token.is_empty() { HIDDEN.to_owned() } else { query.token },
        template: template.unwrap_or_default(),
        service: QueryService {
            service: query.service,
            failover: failover.unwrap_or_default(),
            only_passing: query.only_passing,
            ignore_check_ids: Some(query.ignored_checks),
            near: query.near,
            tags: Some(query.tags),
            node_meta: Some(query.node_meta),
            service_meta: Some(query.service_meta),
            ..QueryService::default()
        },
        dns: QueryDns { ttl: query.dns_ttl },
    }
}

fn encode_query(query: PreparedQuery) -> v1::PreparedQueryDefinition {
    let PreparedQuery { id, name, session, token, template, service, dns } = query;
    let QueryTemplate { kind, regexp: regex, remove_empty_tags } = template;
    let failover = Some(service.failover).filter(|failover| !failover.is_empty());
    v1::PreparedQueryDefinition {
        id,
        name,
        session,
        has_token: !token.is_empty(),
        template: (!kind.is_empty()).then_some(v1::PreparedQueryTemplate { regex, remove_empty_tags }),
        service: service.service,
        tags: service.tags.unwrap_or_default(),
        service_meta: service.service_meta.unwrap_or_default(),
        node_meta: service.node_meta.unwrap_or_default(),
        only_passing: service.only_passing,
        ignored_checks: service.ignore_check_ids.unwrap_or_default(),
        near: service.near,
        failover: failover.map(|failover| v1::PreparedQueryFailover {
            nearest: failover.nearest_n.try_into().unwrap_or(u32::MAX),
            datacenters: failover.datacenters.unwrap_or_default(),
            targets: encode_all(failover.targets.unwrap_or_default()),
        }),
        dns_ttl: dns.ttl,
        ..v1::PreparedQueryDefinition::default()
    }
}

fn decode_all<P: Part>(messages: Vec<P::Message>) -> Vec<P> {
    messages.into_iter().map(P::decode).collect()
}

fn encode_all<P: Part>(parts: Vec<P>) -> Vec<P::Message> {
    parts.into_iter().map(P::encode).collect()
}

/// Implements [`Part`] for types whose fields are those of their messages, each as `own: message's`.
macro_rules! parts {
    ($($part:ident = $message:path { $($own:ident: $field:ident),+ })+) => {$(
        impl Part for $part {
            type Message = $message;

            fn decode(message: Self::Message) -> Self {
                Self { $($own: message.$field),+ }
            }

            fn encode(self) -> Self::Message {
                Self::Message { $($field: self.$own),+ }
            }
        }
    )+};
}

parts! {
    Link = v1::ObjectLink { id: id, name: name }
    ServiceIdentity = v1::ServiceIdentity { service_name: service, datacenters: datacenters }
    NodeIdentity = v1::NodeIdentity { node_name: node, datacenter: datacenter }
    FailoverTarget = v1::prepared_query_failover::Target { peer: peer, datacenter: datacenter }
}

impl Part for TemplatedPolicy {
    type Message = v1::TemplatedPolicy;

    fn decode(v1::TemplatedPolicy { template, name, datacenters }: Self::Message) -> Self {
        Self {
            template_name: template,
            template_variables: Variables { name },
            datacenters,
            ..Self::default()
        }
    }

    fn encode(self) -> Self::Message {
        let Self { template_name, template_variables, datacenters, .. } = self;
        v1::TemplatedPolicy { template: template_name, name: template_variables.name, datacenters }
    }
}
