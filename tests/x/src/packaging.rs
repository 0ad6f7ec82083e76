//! Command line of `cargo x package`.

use std::{fs, io, path::PathBuf, process::ExitCode};

use spine_x::package::{self, binary};

use crate::workspace::Workspace;

const USAGE: &str = "usage: cargo x package [--binary FILE] [deb] [image] [wheel]

Builds the static binary and the named packages, or all of them, in target/package.
  --binary FILE  use this static, stripped binary instead of building one";

#[derive(Debug, Default, PartialEq)]
struct Options {
    binary: Option<PathBuf>,
    formats: Vec<Format>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Format {
    Deb,
    Image,
    Wheel,
}

/// Builds what the arguments name, and prints the paths of the results.
pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> ExitCode {
    let Some(options) = parse(arguments.iter().map(String::as_str)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    match build(workspace, options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cargo x package: {error}");
            ExitCode::FAILURE
        }
    }
}

fn parse<'a>(mut arguments: impl Iterator<Item = &'a str>) -> Option<Options> {
    let mut options = Options::default();
    while let Some(argument) = arguments.next() {
        match argument {
            "--binary" => options.binary = Some(arguments.next()?.into()),
            "deb" => options.formats.push(Format::Deb),
            "image" => options.formats.push(Format::Image),
            "wheel" => options.formats.push(Format::Wheel),
            _ => return None,
        }
    }
    if options.formats.is_empty() {
        options.formats = vec![Format::Deb, Format::Image, Format::Wheel];
    }
    Some(options)
}

fn build(Workspace { root, target, .. }: &Workspace, options: Options) -> io::Result<()> {
    let out = target.join("package");
    let spine = out.join("spine");
    if options.formats != [Format::Wheel] {
        binary::provide(root, target, options.binary.as_deref(), &spine)?;
        println!("{} ({} bytes)", spine.display(), fs::metadata(&spine)?.len());
    }
    for format in options.formats {
        let made = match format {
            Format::Deb => package::deb(root, &spine, &out),
            Format::Image => package::image(root, &spine, &out),
            Format::Wheel => package::wheel(root, &out),
        };
        println!("{}", made?.display());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{Format, parse};

    #[test]
    fn builds_all_formats_unless_some_are_named() {
        let parsed = |line: &str| parse(line.split_whitespace());
        assert_eq!(parsed("").unwrap().formats.len(), 3);
        let options = parsed("--binary deb image").unwrap();
        assert_eq!(options.binary, Some("deb".into()));
        assert_eq!(options.formats, [Format::Image]);
        assert_eq!(parsed("rpm"), None);
        assert_eq!(parsed("--binary"), None);
    }
}
