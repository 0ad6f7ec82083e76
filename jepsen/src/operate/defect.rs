//! Defects that are planted in the binary, to show that each check can fail.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use clap::ValueEnum;

use super::{Manner, Step, Task};

/// Defect of one command. It has the name of the [rule](super::Rule) that it breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Defect {
    /// `apply` prunes a policy that is in use
    Command,
    /// `rotate` succeeds and does nothing
    Effect,
    /// `apply --diff` writes
    NoChange,
    /// `apply` also empties the policy of the application
    Application,
    /// `doctor` is always content
    Doctor,
    /// `members remove`, which `doctor` advises, does nothing
    Advice,
    /// `snapshot save` cuts the end off its file
    Recovery,
    /// An agent ends when it is started again
    Process,
}

impl Defect {
    /// Steps that meet the defect.
    pub fn steps(self) -> Vec<Step> {
        let task = match self {
            Self::Command => Task::PruneInUse,
            Self::Effect => Task::Rotate,
            Self::NoChange => Task::MakeMistakes,
            Self::Advice => Task::ReplaceServer,
            Self::Application => Task::Apply,
            Self::Doctor | Self::Process => Task::Restart,
            Self::Recovery => Task::BackUp,
        };
        // A task has variants, and the defect may be in only one of them.
        (0..4).map(|seed| Step { task, manner: Manner::Once, heeds_warnings: true, seed }).collect()
    }

    /// Writes a script beside the binary that stands in for it, and returns its path.
    pub(super) fn plant(self, binary: &Path) -> io::Result<PathBuf> {
        let case = match self {
            Self::Command => r#"apply*) $spine policy delete "$5" ;;"#,
            Self::Effect => "rotate*) exit ;;",
            Self::NoChange => r#"apply*--diff) $spine apply -f "$3" ;;"#,
            Self::Application => "apply*) $spine policy write app-shop --rules '# none' ;;",
            Self::Doctor => "doctor*) echo []; exit ;;",
            Self::Advice => "'members remove'*) exit ;;",
            Self::Recovery => r#"snapshot*) $spine "$@" && truncate -s -1 "$3"; exit ;;"#,
            Self::Process => "agent) mkdir started || exit ;;",
        };
        let script = binary.with_file_name("defective");
        let text = format!(
            "#!/bin/sh\nspine={}\ncase \"$*\" in {case} esac\nexec $spine \"$@\"\n",
            binary.display()
        );
        fs::write(&script, text)?;
        fs::set_permissions(&script, Permissions::from_mode(0o755))?;
        Ok(script)
    }
}
