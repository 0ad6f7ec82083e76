//! Tutorials as programs: their fenced code blocks, read from the text when a test runs.
//!
//! `tests/compat/tutorials/` has the only copy of each text, byte for byte. No code block is repeated
//! elsewhere. A [`ReaderSession`] runs them, and [`scenarios`] has the steps.

pub mod scenarios;

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
};

use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::compat;

/// File of a tutorial, and the SHA-256 of its bytes.
#[derive(Clone, Copy, Debug)]
pub struct Tutorial {
    file: &'static str,
    sha256: &'static str,
}

/// Tutorial with plain Consul calls: register loop, discovery, heartbeat, circuit breaker and health loop.
pub const BACKBONE: Tutorial = Tutorial {
    file: "backbone.md",
    sha256: "d64f2b77ef6c268f88828df5869db66ccffaf755dfbee207fb9d5a461ca708dd",
};

/// Tutorial with the SDK `hms_spine`: register, lookup, open circuit, and an upgrade without an outage.
pub const SPINE: Tutorial =
    Tutorial { file: "spine.md", sha256: "0934d3980e2e7dd30ea85b72b77b9953683f979bdb5ca5f5e0a6e133a27f3b8f" };

impl Tutorial {
    /// Code blocks in the order of the text. Panics if the text isn't the original.
    pub fn blocks(self) -> Blocks {
        let path = directory().join(self.file);
        let bytes = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let found = hex::encode(Sha256::digest(&bytes));
        assert_eq!(found, self.sha256, "{} is not the original text", path.display());
        let text = String::from_utf8(bytes).expect("the tutorials are UTF-8");
        Blocks(fenced(&text))
    }
}

/// Directory of the tutorials, and of the files that they need.
pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/tutorials")
}

/// One fenced code block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// Text after the opening fence: `python`, `bash`, …
    pub language: String,
    /// The lines between the fences.
    pub text: String,
}

impl Block {
    /// File name in the comment on the first line, as in `# file: identity.py  (a remark)` or
    /// `// gateway/circuit.js`.
    pub fn file_name(&self) -> Option<&str> {
        let first = self.text.lines().next()?;
        let comment = first.strip_prefix("# ").or_else(|| first.strip_prefix("// "))?;
        let name = comment.strip_prefix("file: ").unwrap_or(comment).split(' ').next()?;
        Path::new(name).extension().map(|_| name)
    }
}

/// The code blocks of one tutorial.
#[derive(Clone, Debug)]
pub struct Blocks(Vec<Block>);

impl Blocks {
    /// Code blocks of any Markdown text.
    pub fn of(text: &str) -> Self {
        Self(fenced(text))
    }

    /// Text of the file `name`.
    pub fn file(&self, name: &str) -> &str {
        self.one(name, |block| block.file_name() == Some(name))
    }

    /// Shell block that contains `command`.
    pub fn shell(&self, command: &str) -> &str {
        self.one(command, |block| block.language == "bash" && block.text.contains(command))
    }

    /// Block without a language (expected output or a drawing) that contains `text`.
    pub fn output(&self, text: &str) -> &str {
        self.one(text, |block| block.language.is_empty() && block.text.contains(text))
    }

    fn one(&self, what: &str, wanted: impl Fn(&Block) -> bool) -> &str {
        let mut found = self.0.iter().filter(|block| wanted(block));
        match (found.next(), found.next()) {
            (Some(block), None) => &block.text,
            (None, _) => panic!("the tutorial has no block for {what:?}"),
            (Some(_), Some(_)) => panic!("the tutorial has several blocks for {what:?}"),
        }
    }
}

/// Programs that a reader of the tutorials has installed.
#[derive(Debug)]
pub struct InstalledPrograms {
    environment: PathBuf,
}

impl InstalledPrograms {
    /// Installs them from the registries, or takes them from the cache. Inside the namespaces there is no
    /// network.
    pub fn installed() -> Self {
        let requirements = directory().join("requirements.txt");
        Self { environment: compat::python_environment("tutorials", &requirements) }
    }
}

/// Work of a reader: a folder, a shell, and the text.
#[derive(Debug)]
pub struct ReaderSession {
    /// Code blocks of the text.
    pub blocks: Blocks,
    place: TempDir,
    path: String,
    packages: String,
}

/// Result and output of a command that has ended.
#[derive(Debug)]
pub struct CommandOutput {
    /// Exit status of the shell.
    pub status: ExitStatus,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl ReaderSession {
    /// Creates the folder of a reader of `text`.
    pub fn open(programs: &InstalledPrograms, text: Tutorial) -> Self {
        let place = tempfile::tempdir().expect("a temporary directory for the reader's files");
        let packages = place.path().join(".packages");
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../client/python");
        compat::python_package(&programs.environment, &source, &packages);
        let inherited = std::env::var("PATH").expect("the programs of the tutorials are found by PATH");
        Self {
            blocks: text.blocks(),
            path: format!("{}:{inherited}", programs.environment.join("bin").display()),
            packages: packages.display().to_string(),
            place,
        }
    }

    /// Folder with the reader's files.
    pub fn place(&self) -> &Path {
        self.place.path()
    }

    /// Writes the text's file `name`.
    pub fn write(&self, name: &str) {
        self.write_text(name, self.blocks.file(name));
    }

    /// Writes a file of the reader's own.
    pub fn write_text(&self, name: &str, text: &str) {
        let file = self.place.path().join(name);
        fs::create_dir_all(file.parent().expect("a file below the folder"))
            .expect("the folder can be written");
        fs::write(file, text).expect("the folder can be written");
    }

    /// Copies a driver that is not part of the texts.
    pub fn copy(&self, name: &str) {
        let from = directory().join(name);
        fs::copy(&from, self.place.path().join(name))
            .unwrap_or_else(|error| panic!("{}: {error}", from.display()));
    }

    /// Builds the text's Go function, or a version of it, with the imports and the `main` that it needs.
    pub fn build_heartbeat(&self, function: &str) {
        let imports =
            "package main\n\nimport (\"fmt\"; \"net/http\"; \"os\"; \"strconv\"; \"strings\"; \"time\")\n\n";
        let main = "\nfunc main() {\n  port, _ := strconv.Atoi(os.Args[3])\n  Heartbeat(os.Args[1], os.Args[2], port)\n}\n";
        self.write_text("registry/heartbeat.go", &format!("{imports}{function}{main}"));
        let mut build = compat::go_build(Path::new("heartbeat"), Path::new("registry/heartbeat.go"));
        compat::must(build.current_dir(self.place.path()));
    }

    /// Writes the text's JavaScript module, a `package.json` that declares it as one, and its driver.
    pub fn prepare_breaker(&self) {
        self.write("gateway/circuit.js");
        self.write_text("gateway/package.json", "{\"type\": \"module\"}");
        self.copy("breaker.mjs");
    }

    /// Writes the text's `core.py` as a package, a program that uses it, and one that uses the shipped
    /// package.
    pub fn write_literal_sdk(&self) {
        self.write_text("literal/hms_spine/core.py", self.blocks.file("hms_spine/core.py"));
        self.write_text("literal/hms_spine/__init__.py", "from .core import Spine\n");
        let path = "import sys\nsys.path.insert(0, 'literal')\nfrom hms_spine import Spine\n";
        let calls = "calls = {'register': lambda: Spine().register('literal', 'http://localhost:8009'),\n         \
                     'lookup': lambda: print(Spine().lookup('literal'))}\ncalls[sys.argv[1]]()\n";
        self.write_text("literal.py", &format!("{path}{calls}"));
        self.write_text("lookup.py", "from hms_spine import Spine\nprint(Spine().lookup('literal'))\n");
    }

    /// Runs a shell script to its end.
    pub fn run(&self, text: &str) -> CommandOutput {
        let status = self.shell("ran", text).status().expect("bash starts");
        CommandOutput { status, stdout: self.output("ran"), stderr: self.read("ran.err") }
    }

    /// Starts a shell script, and lets it run on.
    #[expect(clippy::zombie_processes, reason = "it ends with the namespace, if not before")]
    pub fn spawn(&self, name: &str, text: &str) {
        self.shell(name, text).spawn().expect("bash starts");
    }

    /// Output of the program `name`.
    pub fn output(&self, name: &str) -> String {
        self.read(&format!("{name}.out"))
    }

    fn shell(&self, name: &str, text: &str) -> Command {
        let output = |suffix| File::create(self.place.path().join(format!("{name}.{suffix}")));
        let mut shell = Command::new("bash");
        shell
            .args(["-c", text])
            .current_dir(self.place.path())
            .env("PATH", &self.path)
            .env("PYTHONPATH", &self.packages)
            // Without this, the output of a running program would stay in its buffer.
            .env("PYTHONUNBUFFERED", "1")
            .stdin(Stdio::null())
            .stdout(output("out").expect("the folder can be written"))
            .stderr(output("err").expect("the folder can be written"));
        shell
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.place.path().join(file)).unwrap_or_default()
    }
}

fn fenced(text: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut open: Option<Block> = None;
    for line in text.split_inclusive('\n') {
        match (line.trim_end().strip_prefix("```"), open.as_mut()) {
            (Some(language), None) => {
                open = Some(Block { language: language.to_owned(), text: String::new() });
            }
            (Some(_), Some(_)) => blocks.extend(open.take()),
            (None, Some(block)) => block.text.push_str(line),
            (None, None) => {}
        }
    }
    assert!(open.is_none(), "a fence is not closed");
    blocks
}

#[cfg(test)]
mod tests {
    use super::{BACKBONE, Block, SPINE, fenced};

    #[test]
    fn the_texts_are_the_originals_and_have_their_blocks() {
        let backbone = BACKBONE.blocks();
        assert!(backbone.file("notify_svc.py").contains("\"Port\":5001"));
        assert!(backbone.file("registry/heartbeat.go").contains("func Heartbeat("));
        assert!(backbone.shell("docker run").contains("-p 8500:8500"));
        let spine = SPINE.blocks();
        assert!(spine.file("identity.py").contains("FastAPI()"));
        assert!(spine.file("hms_spine/core.py").contains("class Spine:"));
        assert!(spine.output("CircuitOpen").contains("(3/3 failures)"));
    }

    #[test]
    fn blocks_are_what_stands_between_fences() {
        let blocks = fenced("a\n```python\n# file: x.py  (mock)\n\n1\n```\nb\n```\nout\n```\n");
        let python = Block { language: "python".to_owned(), text: "# file: x.py  (mock)\n\n1\n".to_owned() };
        assert_eq!(python.file_name(), Some("x.py"));
        let output = Block { language: String::new(), text: "out\n".to_owned() };
        assert_eq!(output.file_name(), None);
        assert_eq!(blocks, [python, output]);
    }
}
