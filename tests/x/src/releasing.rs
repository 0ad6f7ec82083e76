//! Command line of `cargo x release`.

use std::{path::Path, process::ExitCode};

use spine_x::package::release;

use crate::workspace::Workspace;

const USAGE: &str = "usage: cargo x release [--binary FILE]

Builds the packages, the Helm chart, the SBOM and their checksums in target/dist. Publishes nothing.
  --binary FILE  use this static, stripped binary instead of building one";

/// Builds a release, and prints the path of its directory.
pub(crate) fn run(Workspace { root, target, .. }: &Workspace, arguments: &[String]) -> ExitCode {
    let prebuilt = match arguments {
        [] => None,
        [option, file] if option == "--binary" => Some(Path::new(file)),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match release::build(root, target, prebuilt) {
        Ok(dist) => {
            println!("{}", dist.display());
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("cargo x release: {error}");
            ExitCode::FAILURE
        }
    }
}
