//! Command that marks another one as a step of a restore.

use serde::{Deserialize, Serialize, Serializer};

use super::{Command, ConfigUpdate, KeysRestore, PreparedQueryUpdate, Register, Registration};

/// Step of a restore into a running cluster. It has the effect of the command in it, but isn't refused when the
/// cluster is full: the restore has checked that its result fits, and must not end halfway. It also needs the
/// right to write `governance`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(from = "Decoded")]
pub struct RestoreStep(Command);

/// Encoding of a step. It isn't that of a command, so that no bytes can nest steps without end.
#[derive(Serialize, Deserialize)]
enum Encoding<K, R, D, Q, C> {
    Keys(K),
    Register(R),
    Registration(D),
    PreparedQuery(Q),
    ConfigEntry(C),
}

type Decoded =
    Encoding<KeysRestore, Box<Register>, Box<Registration>, Box<PreparedQueryUpdate>, Box<ConfigUpdate>>;
type Borrowed<'a> =
    Encoding<&'a KeysRestore, &'a Register, &'a Registration, &'a PreparedQueryUpdate, &'a ConfigUpdate>;

impl Command {
    /// Marks a command as a step of a restore. A command with which no restore adds data is returned as it is.
    #[must_use]
    pub fn into_restore_step(self) -> Self {
        if self.as_step().is_some() { Self::RestoreStep(Box::new(RestoreStep(self))) } else { self }
    }

    /// Command within a step of a restore, or else this command.
    pub(crate) fn unmarked(&self) -> &Self {
        if let Self::RestoreStep(step) = self { step.command() } else { self }
    }

    fn as_step(&self) -> Option<Borrowed<'_>> {
        Some(match self {
            Self::KeysRestore(keys) => Encoding::Keys(keys),
            Self::Register(register) => Encoding::Register(&**register),
            Self::Registration(registration) => Encoding::Registration(&**registration),
            Self::PreparedQuery(update) => Encoding::PreparedQuery(&**update),
            Self::ConfigEntry(update) => Encoding::ConfigEntry(&**update),
            _ => return None,
        })
    }
}

impl RestoreStep {
    /// Command that the step executes. It is no step itself.
    pub fn command(&self) -> &Command {
        &self.0
    }
}

impl Serialize for RestoreStep {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_step().expect("only such commands become steps").serialize(serializer)
    }
}

impl From<Decoded> for RestoreStep {
    fn from(decoded: Decoded) -> Self {
        Self(match decoded {
            Encoding::Keys(keys) => Command::KeysRestore(keys),
            Encoding::Register(register) => Command::Register(register),
            Encoding::Registration(registration) => Command::Registration(registration),
            Encoding::PreparedQuery(update) => Command::PreparedQuery(update),
            Encoding::ConfigEntry(update) => Command::ConfigEntry(update),
        })
    }
}
