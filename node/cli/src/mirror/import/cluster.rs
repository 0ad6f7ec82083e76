//! Asks the cluster about the items of a plan, and writes them. Each is written only if its counterpart is
//! still as it was checked.

use std::collections::BTreeSet;

use spine_client::{Client, Error, proto::ObjectKind};
use spine_core::{ConfigEntry, access::ANONYMOUS, stored::ConfigChange};
use spine_model::{config_entry, objects::Token};

use super::{
    deletions::Deletions,
    item::{self, Item},
    plan::{Counterpart, Plan, Verdict},
};
use crate::{
    apply::{cluster::chain_entries, config_order},
    items::{self, Kind, ObjectWrite, delete_object, stored},
};

/// Decides on each item, and writes nothing. Returns the fields without an effect, each as a sentence.
pub(super) async fn check(
    client: &Client,
    plan: &mut Plan,
    deletions: &Deletions,
    overwrite: bool,
) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    for position in plan.positions() {
        if *plan.verdict(position) != Verdict::Unchecked {
            continue;
        }
        let item = plan.item(position);
        let counterpart = match item.id.kind.object() {
            Some(kind) => check_object(client, plan, kind, item, &mut warnings).await.map(Ok),
            None => match decode(item) {
                Ok(entry) => compare_entry(client, &entry).await.map(Ok),
                Err(reason) => Ok(Err(reason)),
            },
        };
        match counterpart {
            Ok(Ok(Counterpart::Missing)) if !overwrite && deletions.contains(item) => {
                plan.leave_out(position, "it was deleted in Spine: add --overwrite to bring it back".into());
            }
            Ok(Ok(counterpart)) => plan.decide(position, counterpart, overwrite),
            Ok(Err(reason)) => plan.leave_out(position, reason),
            Err(Error::Refused(refusal)) => plan.leave_out(position, refusal.message),
            Err(error) => return Err(error),
        }
    }
    config_sequence(client, plan).await.map(|_| warnings)
}

async fn check_object(
    client: &Client,
    plan: &Plan,
    kind: ObjectKind,
    item: &Item,
    warnings: &mut Vec<String>,
) -> Result<Counterpart, Error> {
    let mut body = item.body.clone();
    let mut assumed = Vec::new();
    let mut has_new_token = false;
    for need in &item.needs {
        let is_new = plan.position(need).is_some_and(|at| matches!(plan.verdict(at), Verdict::New(_)));
        match need.kind {
            // The cluster can't assume a token.
            Kind::Token => has_new_token = is_new && item::take(&mut body, "Token").is_some(),
            Kind::BindingRule => {}
            // A stored auth method checks its rules better than an assumed one.
            Kind::AuthMethod if !is_new => {}
            _ => assumed.push(need.clone()),
        }
    }
    let answer = ObjectWrite::new(kind, &body).imported().check(client, &assumed).await?;
    warnings.extend(
        items::warnings(&answer).filter(|_| answer.changed).map(|text| format!("{}: {text}", item.id)),
    );
    let index = answer.object.map_or(0, |object| object.modify_index);
    Ok(if !answer.changed && !has_new_token {
        Counterpart::Equal
    } else if index == 0 {
        Counterpart::Missing
    } else if kind == ObjectKind::Token && item.id.name == ANONYMOUS && is_anonymous_blank(client).await? {
        Counterpart::Blank(index)
    } else {
        Counterpart::Different(index)
    })
}

async fn is_anonymous_blank(client: &Client) -> Result<bool, Error> {
    let found = client.objects().get(ObjectKind::Token, ANONYMOUS).await?;
    let token = found.as_ref().and_then(stored::<Token>).map(|stored| stored.object);
    Ok(token.is_some_and(|token| token.links().is_empty() && token.roles.is_empty()))
}

async fn compare_entry(client: &Client, entry: &ConfigEntry) -> Result<Counterpart, Error> {
    let Some(stored) = client.mesh.get_config(entry.kind.as_str(), &entry.name).await? else {
        return Ok(Counterpart::Missing);
    };
    let is_equal = config_entry::decode(stored.json.as_bytes()).is_ok_and(|stored| stored == *entry);
    Ok(if is_equal { Counterpart::Equal } else { Counterpart::Different(stored.modify_index) })
}

pub(super) fn decode(item: &Item) -> Result<ConfigEntry, String> {
    config_entry::decode(item.body.to_string().as_bytes()).map_err(|error| error.to_string())
}

/// Positions of the config entries to write, in an order that the cluster accepts. Leaves out those for which
/// there is none.
async fn config_sequence(client: &Client, plan: &mut Plan) -> Result<Vec<usize>, Error> {
    let existing = chain_entries(client).await?;
    loop {
        let wanted = plan.positions().filter(|position| {
            matches!(plan.item(*position).id.kind, Kind::Config(_))
                && plan.expected_index(*position).is_some()
        });
        let changes = wanted.filter_map(|at| Some((at, ConfigChange::Set(decode(plan.item(at)).ok()?))));
        match config_order::order(&existing, changes.collect()) {
            Ok(mut ordered) => {
                // Intentions come last, and keep their order: the wildcard needs the others.
                ordered.sort_by_key(|at| (plan.item(*at).id.kind == Kind::INTENTIONS).then_some(*at));
                return Ok(ordered);
            }
            Err(refused) => refused.into_iter().for_each(|(at, reason)| plan.leave_out(at, reason)),
        }
    }
}

/// Writes the checked items. One that is refused after all is left out with those that need it.
pub(super) async fn write(client: &Client, plan: &mut Plan) -> Result<(), Error> {
    let objects = plan.positions().filter(|at| plan.item(*at).id.kind.object().is_some());
    let mut sequence: Vec<_> = objects.collect();
    sequence.extend(config_sequence(client, plan).await?);
    let mut new_methods = BTreeSet::new();
    for position in sequence {
        let Some(expected) = plan.expected_index(position) else { continue };
        let item = plan.item(position);
        let reason = match put(client, item, expected).await {
            Ok(true) => {
                if item.id.kind == Kind::AuthMethod && expected == 0 {
                    new_methods.insert(item.id.clone());
                }
                continue;
            }
            Ok(false) => "somebody else has just changed it in Spine: repeat the import".to_owned(),
            Err(Error::Refused(refusal)) => refusal.message,
            Err(error) => return Err(error),
        };
        // An auth method had to be written before its rules. Those that it has by now go with it.
        for method in item.needs.iter().filter(|need| new_methods.contains(need)) {
            delete_object(client, ObjectKind::AuthMethod, method.name.clone(), None).await?;
        }
        plan.leave_out(position, reason);
    }
    Ok(())
}

/// Returns false if the counterpart has another index than the expected one.
async fn put(client: &Client, item: &Item, expected: u64) -> Result<bool, Error> {
    Ok(match item.id.kind.object() {
        Some(kind) => ObjectWrite::new(kind, &item.body).imported().put(client, expected).await?.is_some(),
        None => client.mesh.put_config_if(item.body.to_string(), expected).await?.is_some(),
    })
}
