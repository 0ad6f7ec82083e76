//! Effects of a write, for everything that asks before it makes one: the UI, `spine apply` and the other commands.
//!
//! The commands are applied to a copy of the state, which shares all rows. Then both states are asked the same
//! questions. So no rule of the core is repeated here, and a change with an indirect effect is found too.
//!
//! *Invariant: the reader's rights are those of the real state. A preview can't give its sender a right.*

use std::collections::{BTreeMap, BTreeSet};

use spine_core::{
    Command, ConfigEntriesOfKind, ConfigEntry, ConfigKind, GovernanceTables, ListIdentities, OneConfigEntry,
    ServiceHealth, ServiceName, ServiceSummaries, Status,
    access::{Access, CredentialId, Governance, Need, Resource, Token},
    link::ServicePattern,
};
use spine_model::config_entry::gateway::Gateway;

use crate::{
    Error, View,
    limits::{EFFECTS_EXAMINED_MAX, EFFECTS_NAMED_MAX, OUTAGE_INSTANCES_MAX},
    reach::{
        calls::{Call, ConfiguredCalls},
        outages,
    },
    status::Maintenances,
};

/// Says whom the commands would hit, as far as the sender of `reader` may know that.
///
/// # Errors
/// None that the sender causes: the states are read without restriction.
pub fn of(reader: &View, datacenter: &str, commands: Vec<Command>) -> Result<Vec<String>, Error> {
    let changes_config = commands.iter().any(|command| matches!(command, Command::ConfigEntry(_)));
    let Some([before, after]) = reader.around(commands) else {
        return Ok(vec!["these changes are too large to work out whom they hit".to_owned()]);
    };
    let comparison = Comparison { reader, datacenter, before, after };
    let mut effects = shortened(comparison.lost_services()?, "services are lost");
    if changes_config {
        effects.extend(comparison.denied_calls());
        effects.extend(shortened(comparison.closed_ports()?, "ports close"));
    }
    let changes_rights = comparison.before.governance_revision() != comparison.after.governance_revision();
    if changes_rights && reader.allows_protected(&Need::unnamed(Access::Read, Resource::Governance)) {
        effects.extend(comparison.narrowed_tokens()?);
        effects.extend(shortened(comparison.ended_grants(), "grants end"));
        effects.extend(comparison.lost_imports()?);
    }
    Ok(effects)
}

/// State before and after a write.
struct Comparison<'a> {
    reader: &'a View,
    datacenter: &'a str,
    before: View,
    after: View,
}

impl Comparison<'_> {
    /// Services that callers reach now, and wouldn't afterwards.
    fn lost_services(&self) -> Result<Vec<String>, Error> {
        let read = |view: &View| -> Result<_, Error> {
            let list = view.ask(&ServiceSummaries)?.value;
            let (calls, drained) = (ConfiguredCalls::read(view), Maintenances::read(view));
            let mut outages =
                outages::all(view, self.datacenter, &list, &calls, &drained, None, OUTAGE_INSTANCES_MAX)
                    .found;
            outages.retain(|_, outage| !outage.is_partial);
            let serving =
                list.services.iter().filter(|it| it.count(Status::Passing) + it.count(Status::Warning) > 0);
            Ok((serving.map(|it| it.name.folded()).collect::<BTreeSet<_>>(), outages))
        };
        let ((serving, down), (serving_after, down_after)) = (read(&self.before)?, read(&self.after)?);
        let reads_all = self.reader.would_allow(&Need::all(Access::Read, Resource::Service));
        let reached = serving.iter().filter(|name| !down.contains_key(*name));
        let lost = reached.filter_map(|name| {
            let effect = match down_after.get(name) {
                _ if !serving_after.contains(name) => format!("{name} will have no healthy instance"),
                Some(outage) if reads_all => format!("{name} will be down: {}", outage.cause),
                // The cause may name another service, or its instances.
                Some(_) => format!("the calls to {name} will reach no instance"),
                None => return None,
            };
            // The loss of its sidecars is told for the service itself.
            let is_sidecar = name.as_str().ends_with(spine_core::mesh::SIDECAR_SUFFIX);
            (!is_sidecar && self.may_read_whole(name)).then_some(effect)
        });
        Ok(lost.collect())
    }

    fn may_read_whole(&self, name: &ServiceName) -> bool {
        self.may_read(name) && self.reader.ask(&ServiceHealth(name.clone())).is_ok_and(|it| !it.is_restricted)
    }

    fn may_read(&self, name: &ServiceName) -> bool {
        self.reader.would_allow(&Need::named(Access::Read, Resource::Service, name.as_str()))
    }

    /// Calls of gateways and registered proxies that get through now, and wouldn't afterwards.
    fn denied_calls(&self) -> Vec<String> {
        let (before, mut after) = (ConfiguredCalls::read(&self.before), ConfiguredCalls::read(&self.after));
        // Nobody loses a call that is new.
        for (service, callers) in &mut after.callers {
            callers.retain(|caller| before.callers.get(service).is_some_and(|known| known.contains(caller)));
        }
        let denied =
            &after.denied(&self.after, self.datacenter) - &before.denied(&self.before, self.datacenter);
        let readable =
            denied.iter().filter(|call| self.may_read(&call.service) && self.may_read(&call.caller));
        let effect = |Call { service, caller }: &Call| {
            if after.gateways.contains(caller) {
                format!("the gateway {caller} has a route to {service}, and its calls will be denied")
            } else {
                format!("the proxies of {caller} have the upstream {service}, and their calls will be denied")
            }
        };
        shortened(readable.map(effect).collect(), "calls will be denied")
    }

    /// Ports that the entries of gateways have now, and wouldn't afterwards.
    fn closed_ports(&self) -> Result<Vec<String>, Error> {
        let ports = |entry: &ConfigEntry| -> BTreeSet<_> {
            Gateway::of(entry).into_iter().flat_map(|it| it.listeners).map(|listener| listener.port).collect()
        };
        let mut closed = Vec::new();
        for old in self.before.ask(&ConfigEntriesOfKind(ConfigKind::IngressGateway))?.value {
            let entry = OneConfigEntry(old.content.key());
            let new = self.after.ask(&entry)?.value;
            if new.as_ref() == Some(&old) || self.reader.ask(&entry).is_err() {
                continue;
            }
            let (name, kept) = (&old.content.name, new.map_or_default(|new| ports(&new.content)));
            closed.extend(
                ports(&old.content)
                    .difference(&kept)
                    .map(|port| format!("the gateway {name} closes port {port}")),
            );
        }
        Ok(closed)
    }

    /// Tokens that end or lose a right. No server records the use of each token, so all that are valid count.
    fn narrowed_tokens(&self) -> Result<Vec<String>, Error> {
        let (before, after) =
            (self.before.ask(&GovernanceTables)?.value, self.after.ask(&GovernanceTables)?.value);
        let last_change = |tables: &Governance, token: &Token| {
            tables.credentials_changed(&[CredentialId::Token(token.accessor.clone())], None)
        };
        let valid = before.tokens().iter().map(|(_, row)| &row.content).filter(|token| {
            token.expires.is_none_or(|end| end > self.reader.wall()) && last_change(&before, token).is_some()
        });
        let mut changed = valid.filter(|token| last_change(&before, token) != last_change(&after, token));
        // Merging the rules of a token takes long, and most tokens share theirs with others.
        let mut lost_rules = BTreeMap::new();
        let mut narrowed = Vec::new();
        for token in changed.by_ref().take(EFFECTS_EXAMINED_MAX) {
            let name = match &token.description {
                text if text.is_empty() => format!("the token {}", token.accessor),
                text => format!("the token {} ({text:?})", token.accessor),
            };
            let Some(row) =
                after.tokens().get(&token.accessor).filter(|_| last_change(&after, token).is_some())
            else {
                narrowed.push(format!("{name} ends, so programs that use it will be refused"));
                continue;
            };
            let links = |token: &Token| {
                spine_core::codec::encode_row(&(&token.links, &token.roles, &token.team, &token.rules))
            };
            let lost = lost_rules.entry((links(token), links(&row.content))).or_insert_with(|| {
                let old = before.token_principal(token, self.datacenter).ok()?.rules;
                let new = after.token_principal(&row.content, self.datacenter).ok()?.rules;
                old.excess(&new).map(ToString::to_string)
            });
            narrowed.extend(lost.as_ref().map(|rule| format!("{name} loses rights, such as: {rule}")));
        }
        let mut effects = shortened(narrowed, "tokens lose rights");
        effects.extend(
            changed.next().map(|_| format!("only the first {EFFECTS_EXAMINED_MAX} tokens were examined")),
        );
        Ok(effects)
    }

    /// Grants that this server has seen in use, and would refuse afterwards.
    fn ended_grants(&self) -> Vec<String> {
        let kept: BTreeSet<_> = self.after.used_credentials().into_iter().map(|used| used.id).collect();
        let mut ended = self.before.used_credentials();
        ended.retain(|used| {
            let is_valid = used.expires.is_none_or(|end| end > self.reader.wall());
            is_valid && used.authority.is_some() && !kept.contains(&used.id)
        });
        let mut effects: Vec<_> = ended
            .iter()
            .map(|used| format!("a grant of {:?} ends, which has been in use", used.subject))
            .collect();
        effects.sort();
        effects
    }

    /// Registered services that a linked cluster gets now, and wouldn't afterwards.
    fn lost_imports(&self) -> Result<Vec<String>, Error> {
        let (before, after) =
            (self.before.ask(&ListIdentities)?.value, self.after.ask(&ListIdentities)?.value);
        let mut effects = Vec::new();
        for old in before.iter().filter(|it| !it.exports.is_empty() && !it.is_revoked) {
            let new = after.iter().find(|it| (it.role, &it.name) == (old.role, &old.name) && !it.is_revoked);
            let kept = new.map_or(&[][..], |it| &it.exports);
            if kept == old.exports {
                continue;
            }
            let [exported, kept] =
                [&old.exports[..], kept].map(|it| ServicePattern::disjoint(it).unwrap_or_default());
            let covers = |patterns: &[ServicePattern], name| patterns.iter().any(|it| it.matches(name));
            let services = self.before.ask(&ServiceSummaries)?.value.services;
            let names: Vec<_> = services.iter().map(|it| it.name.folded()).collect();
            let lost = names
                .iter()
                .filter(|name| covers(&exported, name) && !covers(&kept, name) && self.may_read(name));
            effects.extend(
                lost.map(|name| {
                    format!("the cluster {} loses {name}, for its lookups and failovers", old.name)
                }),
            );
        }
        Ok(shortened(effects, "imports are lost"))
    }
}

/// Keeps the first effects of a kind, and counts the others.
fn shortened(mut effects: Vec<String>, kind: &str) -> Vec<String> {
    let more = effects.len().saturating_sub(EFFECTS_NAMED_MAX);
    effects.truncate(EFFECTS_NAMED_MAX);
    effects.extend((more > 0).then(|| format!("{more} more {kind}")));
    effects
}
