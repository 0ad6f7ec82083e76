//! Words for what servers find out about machines and ports.

use std::error::Error;

use goldenscript::ArgumentConsumer;
use spine_core::{CheckId, CheckKey, Command, NodeName, State};

use super::parse::{node, pos, register, ttl};

/// `machine_silent HOST`, `machine_heard HOST` and `server_machine SERVER [silent=TIME]`.
pub(super) fn report(
    state: &State,
    word: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<Option<Command>, Box<dyn Error>> {
    let host = node(args)?;
    Ok(match word {
        "machine_silent" => state.silent_machine_report(&host, &NodeName::parse("s1")?),
        "machine_heard" => state.heard_machine_report(&host),
        _ => state.server_machine_report(&host, args.take_key("silent").map(ttl).transpose()?),
    })
}

/// `probed_beside NODE CHECK`, `lapsed`, `meant_by ADDRESS ID`, and `own_id` with the arguments of `register`.
pub(super) fn answer(
    state: &State,
    word: &str,
    args: &mut ArgumentConsumer<'_>,
) -> Result<String, Box<dyn Error>> {
    Ok(match word {
        "probed_beside" => {
            let key = CheckKey { node: node(args)?, id: CheckId::parse(pos(args)?)? };
            let servers = state.servers_beside(state.health().check(&key).ok_or("no such check")?);
            servers.map_or("any server".into(), |all| {
                format!("{:?}", all.iter().map(|it| it.name.as_str()).collect::<Vec<_>>())
            })
        }
        "meant_by" => {
            let (sender, id) = (pos(args)?.parse()?, spine_core::InstanceId::parse(pos(args)?)?);
            state.id_meant_by(sender, &id).unwrap_or(id).to_string()
        }
        "lapsed" => {
            let tried = state.members().flat_map(|server| {
                state.lapsed_heartbeats(&server.name).map(|it| {
                    let host = it.host.as_deref().unwrap_or("no address");
                    format!(
                        "{} tries {host}:{} for {}/{}",
                        server.name, it.port, it.instance.node, it.instance.id
                    )
                })
            });
            tried.reduce(|all, one| format!("{all}\n{one}")).unwrap_or("none".into())
        }
        _ => {
            let register = register(args)?;
            let id = state.own_id(&register.node, &register.service.ok_or("no service")?);
            id.map_or("none".into(), |id| id.to_string())
        }
    })
}
