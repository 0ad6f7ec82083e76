//! `spine validate`: reads definition files, or a server's own file, and starts nothing.

use std::{
    io,
    path::{Path, PathBuf},
};

use clap::Args;
use spine_model::rules::decode_rules;
use spine_server::definitions::{DefinedItem, Validation};

use crate::{Format, Printing, Streams, exit::Failure, print};

/// Files to validate.
#[derive(Args, Debug)]
pub struct Validate {
    /// Definition files (.json, .hcl) of one host, directories with them, the file of a server (.toml), or files for `spine apply`
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Read the files as an agent with this option does
    #[arg(long)]
    enable_local_script_checks: bool,
    #[command(flatten)]
    printing: Printing,
}

impl Validate {
    pub(super) fn run(self, streams: &mut Streams<'_>) -> Result<(), Failure> {
        if let Some(path) = self.paths.iter().find(|path| matches!(path.try_exists(), Ok(false))) {
            return Err(Failure::NotFound(format!("{} doesn't exist", path.display())));
        }
        let validation = Validation::of(&self.paths, self.enable_local_script_checks);
        let is_unclaimed = self.printing.output == Format::Table
            && (validation.defined.is_empty() || !validation.errors.is_empty());
        if is_unclaimed && self.paths.iter().all(|path| has_rules(path)) {
            return Ok(writeln!(streams.out, "valid as the rules of a policy")?);
        }
        // A registration for `spine apply` looks like a wrong definition.
        if is_unclaimed
            && let Some((items, problems)) = crate::apply::read_offline(&self.paths, streams)
            && (problems.is_empty() || validation.defined.is_empty())
        {
            for problem in &problems {
                writeln!(streams.err, "error: {problem}")?;
            }
            if !problems.is_empty() {
                return Err(Failure::Other("the files for `spine apply` are wrong".to_owned()));
            }
            items.iter().try_for_each(|item| writeln!(streams.out, "{item}"))?;
            return Ok(writeln!(
                streams.out,
                "valid for `spine apply`, as far as that shows without a cluster"
            )?);
        }
        let printed = print::result(streams, self.printing.output, &validation, |streams| {
            print_text(streams, &validation)
        });
        // A closed pipe must not hide an error in the files.
        match validation.errors.len() {
            0 => printed,
            1 => Err(Failure::Other("1 file is wrong".to_owned())),
            count => Err(Failure::Other(format!("{count} files are wrong"))),
        }
    }
}

fn has_rules(path: &Path) -> bool {
    spine_file::read_text(path, spine_core::limits::RULES_BYTES_MAX as u64)
        .is_ok_and(|text| decode_rules(&text).is_some_and(|rules| !rules.is_empty()))
}

fn print_text(streams: &mut Streams<'_>, validation: &Validation) -> io::Result<()> {
    for error in &validation.errors {
        writeln!(streams.err, "error: {error}")?;
    }
    for warning in &validation.warnings {
        writeln!(streams.err, "warning: {warning}")?;
    }
    for DefinedItem { kind, id, file } in &validation.defined {
        let file = file.as_ref().map_or_default(|file| format!(" ({file})"));
        writeln!(streams.out, "{kind} {id}{file}")?;
    }
    if validation.errors.is_empty() {
        let verdict = if validation.defined.is_empty() { "valid, but nothing is defined" } else { "valid" };
        writeln!(streams.out, "{verdict}")?;
    }
    Ok(())
}
