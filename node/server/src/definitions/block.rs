//! Block of a service or a check, read as far as it is right.

use serde::{Deserialize, de::DeserializeOwned};
use spine_model::{
    Error, ErrorKind, Ignored, Reader,
    names::{is_same, snake_case},
    syntax::{Member, Node, Object},
};

pub(super) const NO_BLOCK: &str = "must be a block or a list of blocks";

/// Key of the credential. Only that of the block itself has an effect, not that of its sidecar or its checks.
const TOKEN: &str = "token";

/// Block with what could be read of it.
pub(super) struct Block<T> {
    /// Content without the wrong keys.
    pub(super) body: T,
    pub(super) token: Option<String>,
    pub(super) ignored: Ignored,
    /// Keys that were left out, because their names are unknown.
    pub(super) unknown: Vec<Error>,
    /// Keys that were left out, because they have a wrong value at some depth.
    pub(super) wrong: Vec<Error>,
    object: Object,
}

#[derive(Default, Deserialize)]
struct Credential {
    token: Option<String>,
}

impl<T: DeserializeOwned + Default> Block<T> {
    /// Reads a block, and adds an error for each key that is left out.
    pub(super) fn read(object: Object, errors: &mut Vec<String>) -> Self {
        let is_token = |key: &str| is_same(TOKEN, key);
        let (credential, mut unknown) = part::<Credential>(&object, is_token);
        let ((_, ignored), found) = part::<T>(&object, |key| !is_token(key));
        let mut wrong = Vec::new();
        for error in found {
            match error.kind {
                ErrorKind::Unknown { .. } | ErrorKind::Tenancy => unknown.push(error),
                _ => wrong.push(error),
            }
        }
        errors.extend(unknown.iter().chain(&wrong).map(Error::in_file));
        let mut block =
            Self { body: T::default(), token: credential.0.token, ignored, unknown, wrong, object };
        block.body = part(&block.object, |key| !block.is_wrong(key)).0.0;
        block
    }

    /// Content of these keys alone.
    pub(super) fn only(&self, keys: &[&str]) -> T {
        part(&self.object, |key| !self.is_wrong(key) && keys.iter().any(|name| is_same(name, key))).0.0
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.member(key).is_some()
    }

    pub(super) fn is_wrong(&self, key: &str) -> bool {
        self.wrong.iter().any(|error| error.path.names().next().is_some_and(|name| is_same(name, key)))
    }

    /// Line of a key, or of the block if it lacks the key.
    pub(super) fn line_of(&self, key: &str) -> usize {
        self.member(key).map_or(self.object.line, |member| member.line)
    }

    /// A warning for each key that has no effect.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.ignored.fields().iter().map(|Error { path, line, .. }| {
            let line = line.unwrap_or_else(|| self.line_of(path.names().next().unwrap_or_default()));
            format!("line {line}: `{}` has no effect here", snake_case(&path.shown()))
        })
    }

    fn member(&self, key: &str) -> Option<&Member> {
        let mut given = self.object.members.iter();
        given.rfind(|member| is_same(key, &member.key) && !member.value.to_value().is_null())
    }
}

/// Reads some keys of a block.
fn part<T: DeserializeOwned + Default>(
    object: &Object,
    is_read: impl Fn(&str) -> bool,
) -> ((T, Ignored), Vec<Error>) {
    let members = object.members.iter().filter(|member| is_read(&member.key)).cloned().collect();
    let (read, errors) = Reader::FILE.read_all(&Node::Object(Object { line: object.line, members }));
    (read.unwrap_or_default(), errors)
}
