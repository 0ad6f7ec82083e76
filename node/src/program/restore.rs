//! Command `spine restore`.

use clap::Args;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use spine_replica::{World, raft::checkpoint::Step};
use spine_server::{
    Exit,
    setup::{OpenedBackup, Restoring, Setup, unit},
};

use super::{
    fail,
    setup::{link_context, set_up, warn},
};

#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    restoring: Restoring,
    #[command(flatten)]
    setup: Setup,
}

pub(crate) fn run(RestoreArgs { restoring, mut setup }: RestoreArgs) -> Exit {
    let world = World::real();
    let bar = progress_bar("reading", restoring.backup.metadata().map_or(0, |file| file.len()));
    let opened = restoring.open(&setup, &world, &mut |bytes| bar.set_position(bytes));
    drop(bar);
    let backup = match opened {
        Ok(backup) => backup,
        Err(error) => return fail(error.exit(), &error),
    };
    if restoring.check {
        if let Err(error) = restoring.rehearse(&backup, &world) {
            return fail(error.exit(), &error);
        }
        println!(
            "{} restores {}: {}.",
            restoring.recovery_file.display(),
            restoring.backup.display(),
            content(&backup)
        );
        return Exit::Ok;
    }
    // The restore is refused then. But an earlier one may have been killed just before it made the context.
    if let Some(directory) = setup.identity_directory().filter(|_| !restoring.replace_data) {
        link_context(&directory);
    }
    // A server of root would leave files that the unit can't read.
    setup.setup_only |= unit::would_serve(&setup);
    set_up(setup, async move |setup| {
        let bar = progress_bar("writing", backup.loaded.totals.state_bytes);
        let progress = |step, bytes| {
            bar.set_prefix(if step == Step::Written { "writing" } else { "checking" });
            bar.set_position(bytes);
        };
        let prepared = setup.restore(&restoring, &backup, &world, &progress, &warn).await?;
        drop(bar);
        println!("Restored {}.", content(&backup));
        print_consequences(&restoring, &backup);
        Ok(prepared)
    })
}

fn content(backup: &OpenedBackup) -> String {
    let state = &backup.loaded.state;
    let last = state.audit().records(state.audit().newest()).next();
    let last = last.map_or_default(|last| format!(", last changed at {}", last.record.wall));
    format!("the cluster {} up to index {}{last}", backup.loaded.head.cluster, state.index())
}

fn print_consequences(restoring: &Restoring, backup: &OpenedBackup) {
    println!("Add further servers with `spine invite server`; on a former one, join with --replace-data.");
    if !backup.gets_new_keys() {
        warn(
            "the cluster has its former keys, because the recovery file is of release 0.5.0; replace all: spine rotate --new-recovery-file NEW --recovery-file OLD",
        );
    } else if restoring.beside_original {
        println!(
            "No host or operator follows this copy. Its health checks do run against the real services."
        );
    } else {
        println!(
            "Hosts and operators of the backup return by themselves, if a server has one of the former addresses."
        );
        println!(
            "Otherwise restart agents with --join ADDRESS, and run `spine context refresh --addr ADDRESS`."
        );
        let hosts = if restoring.admit_later_hosts { "Operators" } else { "Hosts and operators" };
        println!("{hosts} that have joined since the backup need an invitation.");
    }
    warn(
        "tokens, grants, hosts and operators that were revoked after the backup are valid again; revoke them again, \
         and refuse older grants with `spine governance refuse-grants-before TIME`",
    );
}

/// Bar that is drawn only on a terminal, until it is dropped.
fn progress_bar(step: &'static str, bytes: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{prefix} [{wide_bar}] {percent} %, {eta} left")
        .expect("its braces close");
    ProgressBar::new(bytes).with_style(style).with_prefix(step).with_finish(ProgressFinish::AndClear)
}
