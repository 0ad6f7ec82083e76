//! Command `spine agent`.

use spine_agent::{Agent, AgentError};
use spine_replica::World;
use spine_server::{Exit, server::systemd, telemetry};

use super::{fail, on_one_thread, raise_open_files, signals};

/// Runs the agent of a host until a signal stops it. One thread is enough for a host's programs.
pub(crate) fn run(options: spine_agent::Options) -> Exit {
    let level = options.log_level;
    let format = options.log_format;
    if options.enable_local_script_checks {
        super::huge_pages::restore();
    }
    let settings = match options.resolve() {
        Ok(settings) => settings,
        Err(error) => return fail(Exit::Usage, &error),
    };
    if let Err(error) = telemetry::init_logging(level, format) {
        return fail(Exit::Usage, &error);
    }
    raise_open_files();
    super::memory::return_when_idle();
    on_one_thread(async {
        let [mut terminate, mut interrupt, mut hangup] = match signals() {
            Ok(signals) => signals,
            Err(error) => return fail(Exit::Error, &error),
        };
        let start = async {
            if settings.is_setup_only {
                let name = settings.name.clone();
                Agent::set_up(settings).await?;
                println!("{name} has joined. Start its agent: systemctl enable --now spine-agent");
                return Ok(None);
            }
            Agent::start(settings, World::real()).await.map(Some)
        };
        let agent = tokio::select! {
            started = start => match started {
                Ok(Some(agent)) => agent,
                Ok(None) => return Exit::Ok,
                Err(error) => return fail(AgentError::exit(&error), &error),
            },
            _ = terminate.recv() => return Exit::Ok,
            _ = interrupt.recv() => return Exit::Ok,
        };
        print_agent(&agent);
        systemd::ready();
        loop {
            tokio::select! {
                _ = hangup.recv() => match agent.reload() {
                    Ok(()) => tracing::info!("the definitions of this host were read again"),
                    Err(error) => tracing::error!(%error, "the definitions of this host stay as they were"),
                },
                () = agent.left() => break,
                _ = terminate.recv() => break,
                _ = interrupt.recv() => break,
            }
        }
        tracing::info!("stopping");
        systemd::stopping();
        if systemd::is_machine_shutting_down().await {
            agent.announce_shutdown().await;
        } else {
            agent.announce_stop().await;
        }
        agent.stop().await;
        Exit::Ok
    })
}

fn print_agent(agent: &Agent) {
    let state = if agent.is_registered {
        "ready"
    } else if agent.is_refused() {
        "refused by the cluster"
    } else {
        "waits for a server"
    };
    println!("spine {} · agent of {} · {state}", env!("CARGO_PKG_VERSION"), agent.name);
    if let Some(http) = agent.http {
        println!("  Consul HTTP API  http://{http}/v1/");
    }
    if let Some(dns) = agent.dns {
        println!("  DNS              {dns}");
    }
    if let Some(grpc) = agent.grpc {
        println!("  gRPC and xDS     {grpc}");
    }
}
