//! Commands `spine init`, `spine join` and `spine move`.

use std::{
    io::{self, IsTerminal},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use spine_client::Context;
use spine_replica::{World, startup::StartError};
use spine_server::{
    Exit,
    config::{Config, HostPort, Mode, Secret, defaults},
    server::Server,
    setup::{self, Founding, Invitation, Move, Prepared, Setup, SetupError, unit},
};
use tokio::signal::unix::{SignalKind, signal};

use super::{fail, on_one_thread, server::serve, summary};

/// Name of the context for a server on the user's own machine.
const CONTEXT: &str = "local";

#[derive(Args, Debug)]
pub(crate) struct InitArgs {
    /// Only write a founding secret and its recovery file, for servers that start unattended
    #[arg(long, conflicts_with = "setup_only")]
    prepare: bool,
    /// Directory for the files of --prepare [default: the current one]
    #[arg(long, value_name = "DIR", requires = "prepare")]
    out: Option<PathBuf>,
    #[command(flatten)]
    founding: Founding,
    #[command(flatten)]
    setup: Setup,
}

#[derive(Args, Debug)]
pub(crate) struct JoinArgs {
    /// Invitation from `spine invite server`. For a cluster without identities, the peer addresses of its
    /// servers instead
    #[arg(value_name = "INVITATION|HOST:PORT")]
    cluster: Vec<Secret>,
    /// File with the invitation. The variable SPINE_INVITATION takes the invitation itself
    #[expect(clippy::doc_markdown, reason = "this is the text of --help")]
    #[arg(long, env = "SPINE_INVITATION_FILE", value_name = "FILE")]
    invitation_file: Option<PathBuf>,
    #[arg(long, env = "SPINE_INVITATION", hide = true, hide_env_values = true)]
    invitation: Option<Secret>,
    /// Set the data in the data directory aside, unless they have come by this invitation
    #[arg(long)]
    replace_data: bool,
    #[command(flatten)]
    setup: Setup,
}

pub(crate) fn init(arguments: InitArgs) -> Exit {
    let InitArgs { prepare, out, founding, setup } = arguments;
    if prepare {
        return match setup::prepare(&out.unwrap_or_default(), founding.recovery_file) {
            Ok([secret, recovery]) => {
                println!("Start each server with the secret in {}:", secret.display());
                println!("  spine init --founding-secret-file FILE --servers HOST,HOST,HOST --expect 3");
                if recovery.exists() {
                    print_recovery(&recovery, false);
                }
                Exit::Ok
            }
            Err(error) => fail(error.exit(), &error),
        };
    }
    set_up(setup, async |setup| setup.found(&founding, &World::real()).await)
}

pub(crate) fn join(arguments: JoinArgs) -> Exit {
    let JoinArgs { cluster, invitation_file, invitation, replace_data, setup } = arguments;
    let invitation = match (&cluster[..], invitation_file) {
        ([word], _) if Invitation::is_meant_by(word.expose()) => Some(word.expose().parse()),
        ([], Some(file)) => Some(Invitation::read(&file)),
        ([], None) => invitation.map(|text| text.expose().parse()),
        _ if replace_data => return fail(Exit::Usage, &"--replace-data needs an invitation"),
        (addresses, _) => return join_by_addresses(addresses, setup),
    };
    set_up(setup, async |setup| {
        setup.join_with(invitation.transpose()?, replace_data, &World::real(), &warn).await
    })
}

pub(crate) fn move_server(options: Move) -> Exit {
    on_one_thread(async {
        match options.run().await {
            Ok(lines) => {
                println!("{}", lines.join("\n"));
                Exit::Ok
            }
            Err(error) => fail(error.exit(), &error),
        }
    })
}

pub(super) fn warn(text: &str) {
    eprintln!("warning: {text}");
}

/// Runs `spine serve --join`.
fn join_by_addresses(words: &[Secret], setup: Setup) -> Exit {
    let Setup { config, mut options, setup_only, advertise, certificate_names, certificate_lifetime } = setup;
    if setup_only || advertise.is_some() || !certificate_names.is_empty() || certificate_lifetime.is_some() {
        let problem = "--setup-only, --advertise and --certificate-… need an invitation; with addresses of servers, \
                       give --advertise-peer-addr and the other options of `spine serve`";
        return fail(Exit::Usage, &problem);
    }
    for word in words.iter().flat_map(|word| word.expose().split(',')) {
        let address = word.parse::<HostPort>().or_else(|_| format!("{word}:{}", defaults::PEER_PORT).parse());
        // The word isn't repeated, because it may be a part of an invitation.
        let Ok(address) = address else {
            return fail(Exit::Usage, &"expected one invitation, or addresses of servers as HOST:PORT");
        };
        options.join.get_or_insert_default().push(address);
    }
    serve(|| Config::resolve(Mode::Serve, options.clone(), config.as_deref()), summary::print, async |_| {})
}

/// Sets a server up, and runs it unless that is left to systemd.
pub(super) fn set_up(setup: Setup, step: impl AsyncFnOnce(Setup) -> Result<Prepared, SetupError>) -> Exit {
    let (is_for_unit, had_data) = (setup.setup_only, setup.has_data());
    let unit_file = setup.config.clone().or_else(unit::config_file);
    if !is_for_unit && unit::would_serve(&setup) && std::env::var_os("INVOCATION_ID").is_none() {
        warn(
            "this serves as root, without the unit's settings; for the unit, run the command with --setup-only",
        );
    }
    let mut prepared = None;
    let exit = on_one_thread(async {
        // A reload must not end a server that still waits for its cluster. It reads its settings afterwards.
        let _hangup = (!is_for_unit).then(|| signal(SignalKind::hangup()));
        let steps = async {
            let found = if is_for_unit { for_unit(setup, step).await? } else { step(setup).await? };
            if let Some(file) = &found.recovery_file {
                print_recovery(file, had_data);
            }
            let config = found.config()?;
            if let Some(identity) = &config.identity {
                link_context(identity.path());
            }
            if config.identity.is_none() {
                warn("this server's data has no identity, so it runs with --fallback-settings");
            }
            prepared = Some(found);
            Ok(Exit::Ok)
        };
        steps.await.unwrap_or_else(|error: SetupError| fail(error.exit(), &error))
    });
    let Some(prepared) = prepared else { return exit };
    let is_founder = prepared.recovery_file.is_some();
    if is_for_unit {
        let own = prepared.config().ok().and_then(|config| config.data_dir);
        match unit_file.as_ref().and_then(|file| Some((file, unit::data_dir_in(file)?, own?))) {
            Some((file, of_unit, own)) if of_unit.canonicalize().ok() != own.canonicalize().ok() => println!(
                "This server is set up in {}, but the unit would serve {}. Set `data-dir` in {}, let the unit write there, \
                 and start it: systemctl enable --now spine",
                own.display(),
                of_unit.display(),
                file.display()
            ),
            Some(_) | None => println!("This server is set up. Start it: systemctl enable --now spine"),
        }
        if is_founder {
            println!("Then `spine invite server` makes an invitation for the next one.");
        }
        return Exit::Ok;
    }
    serve(
        || prepared.config(),
        summary::print,
        async |server| {
            if is_founder {
                print_invitations(server).await;
            }
        },
    )
}

/// Sets a server up with the configuration file of the systemd unit, if the machine has one.
async fn for_unit(
    mut setup: Setup,
    step: impl AsyncFnOnce(Setup) -> Result<Prepared, SetupError>,
) -> Result<Prepared, SetupError> {
    setup.config = setup.config.or_else(unit::config_file);
    // Only root may, and another user's data directory is elsewhere.
    let _ = unit::restore_link();
    let prepared = step(setup).await?;
    if let Config { data_dir: Some(path), identity: Some(_), .. } = prepared.config()? {
        unit::hand_over(&path).map_err(|source| StartError::Directory { directory: path, source })?;
    }
    Ok(prepared)
}

/// Lets the user's command line use the server's management token. A container has no home directory for that.
pub(super) fn link_context(identity: &Path) {
    if std::env::var_os("SPINE_CONTEXT").is_some() {
        return;
    }
    match Context::link(CONTEXT, identity) {
        Ok(true) => {}
        Ok(false) => {
            println!("Another context is current. For this server, run: spine context use {CONTEXT}");
        }
        Err(error) => eprintln!(
            "warning: this user gets no context ({error}); give commands --context {}",
            identity.join(Context::FILE).display()
        ),
    }
}

fn print_recovery(file: &Path, cluster_exists: bool) {
    println!("{} has the keys that a restore needs, and can sign grants for everything.", file.display());
    if cluster_exists {
        println!(
            "But if the cluster has a root authority already, that stays, and only its key signs grants."
        );
    }
    println!("Move it to a safe place, away from the servers.");
}

async fn print_invitations(server: &Server) {
    // A log is read by more people than may add a server.
    if !io::stdout().is_terminal() {
        println!("`spine invite server` makes an invitation for the next server.");
        return;
    }
    // One for each server, so that a used one admits nobody who has seen it.
    let invite = || server.invite_servers(1, Duration::from_hours(1));
    match tokio::try_join!(invite(), invite()) {
        Ok((second, third)) => println!(
            "\nWithin an hour, run one line on each of two more servers:\n  spine join {second}\n  spine join {third}\n"
        ),
        Err(error) => eprintln!("warning: there is no invitation ({error}); `spine invite server` makes one"),
    }
}
