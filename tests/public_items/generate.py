"""Writes the program that uses every public item of a release. Run it once for each release, in the root of a checkout of it:

    python3 THIS_DIRECTORY/generate.py > THIS_DIRECTORY/VERSION.rs.in

It reads rustdoc's JSON, which it has cargo write. With a directory as argument, it reads the files that are there.
`tests/tests/public_items.rs` compiles the program, and docs/embedding.md states what it holds.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from items import Release
from syntax import Private, Syntax, Unnameable

# Crates of which all signatures and fields stay.
STABLE_CRATES = ["spine_client", "spine_grant", "spine_proto"]
# Crates that are published only because others need them. Like hidden modules, they promise nothing.
INTERNAL_CRATES = {"spine_model"}
# Embedding interface. Signatures and fields stay in these items, in all queries, and in all that they reach.
EMBEDDING = [
    "spine_node::Node",
    "spine_node::NodeSettings",
    "spine_node::World",
    "spine_node::Uncounted",
    "spine_node::Server",
    "spine_node::setup::Setup",
    "spine_api::Registry",
    "spine_api::Read",
    "spine_core::Query",
]
# Machinery that an embedder only passes on. Only its paths stay.
OPAQUE = ["spine_core::State", "spine_registry::hub::Hub", "spine_registry::access::AccessControl", "spine_node::Config"]
# Structs that may get further fields, as protobuf messages may.
GROWING = {"Options"}
# Traits that only the compiler can name.
UNSTABLE_TRAITS = {"StructuralPartialEq", "TrivialClone"}


def cargo(*arguments, **variables):
    run = subprocess.run(["cargo", *arguments], env=os.environ | variables, check=True, stdout=subprocess.PIPE)
    return run.stdout


def workspace_of(manifest):
    return json.loads(cargo("metadata", "--no-deps", "--format-version", "1", "--manifest-path", manifest))


def write_json(metadata):
    """Has rustdoc describe the workspace, and returns the directory of the files."""
    with tempfile.TemporaryDirectory() as directory:
        # Only rustdoc gets the variable. With it, cargo would compile many third-party crates again.
        rustdoc = Path(directory, "rustdoc")
        rustdoc.write_text('#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc "$@" -Z unstable-options --output-format json\n')
        rustdoc.chmod(0o755)
        cargo("doc", "--workspace", "--lib", "--no-deps", RUSTDOC=str(rustdoc))
    return Path(metadata["target_directory"], "doc")


class Program:
    """Lines of the program. Its functions are never called: it is enough that they compile."""

    def __init__(self, release, crates):
        self.release = release
        self.crates = crates
        self.lines = []

    def syntax(self, item, own_type=None):
        return Syntax(self.release, item.crate, self.crates, own_type)

    def add(self, text):
        self.lines.append(text.replace("@", f"_{len(self.lines)}"))

    def paths(self):
        for module, names in sorted(self.release.modules.items()):
            if names:
                self.add(f"use {module}::{{{', '.join(f'{name} as _' for name in sorted(names))}}};")

    def item(self, item, is_stable):
        path = self.release.path_of[item.key]
        if item.kind == "function" and is_stable:
            self.call(self.syntax(item), item, path, [])
        elif item.kind in ("constant", "static") and is_stable:
            kind = self.syntax(item).type(item.inner["type"], elided="'static")
            self.add(f"fn @() -> {kind} {{ {path} }}")
        elif item.kind == "type_alias" and is_stable:
            syntax, generics = self.syntax(item), item.inner["generics"]
            alias, meaning = path + syntax.arguments_of(generics), syntax.type(item.inner["type"])
            self.function(syntax, [generics], f"(x: *const {alias}) -> *const ({meaning})", "x")
        elif item.kind == "trait":
            self.trait(item, path, is_stable)
        elif item.kind in ("struct", "enum"):
            if is_stable:
                self.data(item, path)
                self.implemented_traits(item, path)
            for block in item.children("impls"):
                if block.inner["trait"] is None:
                    self.members(block, is_stable)

    def function(self, syntax, generics, signature, body, keyword="fn", extra=()):
        parameters, where = syntax.generics(generics, extra)
        self.add(f"{keyword} @{parameters}{signature}{where} {{ {body} }}")

    def call(self, syntax, function, path, outer, extra=()):
        """Adds a function of the same signature that calls it."""
        generics = function.inner["generics"]
        inputs, output, lifetimes = syntax.signature(function.inner["sig"])
        names = [f"a{at}" for at in range(len(inputs))]
        body = f"{path}{syntax.turbofish(generics)}({', '.join(names)})"
        parameters = ", ".join(f"{name}: {kind}" for name, kind in zip(names, inputs))
        if function.inner["header"]["is_async"]:
            keyword, body = "async fn", body + ".await"
        else:
            keyword = "const fn" if function.inner["header"]["is_const"] else "fn"
        self.function(syntax, [*outer, generics], f"({parameters}){output}", body, keyword, [*lifetimes, *extra])

    def members(self, block, is_stable):
        """Adds the methods and constants of an `impl` block."""
        generics, named = block.inner["generics"], []
        own = self.syntax(block).type(block.inner["for"], elided="'i")
        extra = ["'i"] if "'i" in own else []
        for member in block.children("items"):
            syntax, path = self.syntax(block, own), f"<{own}>::{member.name}"
            # A generic function can't be named without its arguments.
            if not is_stable and not member.has_type_parameters():
                named.append(f"let _ = {path};")
            elif member.kind == "function":
                try:
                    self.call(syntax, member, path, [generics], extra)
                except Private:
                    named.append(f"let _ = {path};")
            else:
                kind = syntax.type(member.inner["type"], elided="'static")
                self.function(syntax, [generics], f"() -> {kind}", path, extra=extra)
        if named:
            self.function(self.syntax(block, own), [generics], "()", " ".join(named), extra=extra)

    def data(self, item, path):
        """Adds the fields of a struct, or the variants of an enum."""
        generics = item.inner["generics"]
        own = path + self.syntax(item).arguments_of(generics)
        syntax = self.syntax(item, own)
        shapes = item.children("variants") if item.kind == "enum" else [item]
        for shape in shapes:
            name = path if shape is item else f"{path}::{shape.name}"
            fields, is_complete = shape.fields()
            try:
                types = [syntax.type(field.inner) for field in fields]
            except Private:
                types, is_complete = ["_"] * len(fields), False
            pattern = ", ".join(f"{field.name}: a{at}" for at, field in enumerate(fields))
            if is_complete and not (shape is item and (item.is_message() or item.name in GROWING)):
                # A literal doesn't compile if there is a further field.
                parameters = ", ".join(f"a{at}: {kind}" for at, kind in enumerate(types))
                self.function(syntax, [generics], f"({parameters}) -> {own}", f"{name} {{ {pattern} }}")
            elif fields:
                checks = " ".join(f"let _: *const {kind} = &raw const *a{at};" for at, kind in enumerate(types))
                body = f"if let {name} {{ {pattern}, .. }} = x {{ {checks} }}"
                self.function(syntax, [generics], f"(x: &{own})", body)

    def implemented_traits(self, item, path):
        if item.inner["generics"]["params"]:
            return
        bounds = set()
        for block in item.children("impls"):
            trait = block.inner["trait"]
            if trait is None or block.inner["blanket_impl"] or block.inner["is_negative"]:
                continue
            name = trait["path"].split("::")[-1]
            if name in UNSTABLE_TRAITS or block.inner["is_synthetic"] and name not in ("Send", "Sync"):
                continue
            syntax = self.syntax(block, path)
            try:
                if not block.inner["generics"]["params"] and syntax.type(block.inner["for"]) == path:
                    bounds.add(syntax.path(trait, elided="'static"))
            except Private:
                continue
        if bounds:
            self.add(f"fn @() where {path}: {' + '.join(sorted(bounds))} {{}}")

    def trait(self, item, path, is_stable):
        generics = item.inner["generics"]
        syntax = self.syntax(item, "Own")
        trait = path + syntax.arguments_of(generics)
        extra = [f"Own: {trait}"]
        for member in item.children("items"):
            name = f"<Own as {trait}>::{member.name}"
            if member.kind == "assoc_type":
                self.function(syntax, [generics], f"(_: &{name})", "", extra=extra)
            elif member.kind == "function" and (is_stable or member.has_type_parameters()):
                self.call(syntax, member, name, [generics], extra)
            else:
                self.function(syntax, [generics], "()", f"let _ = {name};", extra=extra)
        is_for_all = any("generic" in block.inner["for"] for block in item.children("implementations"))
        # A gRPC service may get further calls.
        is_service = item.key[0] == "spine_proto" and item.key[-2].endswith("_server")
        if is_stable and not is_for_all and not is_service:
            self.implementation(item, trait)

    def implementation(self, item, trait):
        """Adds an implementation of a trait, which doesn't compile if the trait requires a further member."""
        syntax, members = self.syntax(item, "Self"), []
        for member in item.children("items"):
            if member.kind == "assoc_type":
                members.append(f"type {member.name} = Own::{member.name};")
            elif member.kind == "assoc_const" and member.inner["value"] is None:
                members.append(f"const {member.name}: {syntax.type(member.inner['type'])} = Own::{member.name};")
            elif member.kind == "function" and not member.inner["has_body"]:
                members.append(f"{syntax.declaration(member)} {{ loop {{}} }}")
        parameters, _ = syntax.generics([item.inner["generics"]], [f"Own: {trait}"])
        try:
            supertraits = syntax.bounds(item.inner["bounds"])
        except Private:
            # The trait is sealed, so no user implements it.
            return
        self.add(f"struct @<Own>(Own); impl{parameters} {trait} for @<Own> where Self: {supertraits} {{ {' '.join(members)} }}")


def main():
    metadata = workspace_of("Cargo.toml")
    packages = {package["name"].replace("-", "_"): package for package in metadata["packages"]}
    published = sorted({name for name, package in packages.items() if package["publish"] != []} - INTERNAL_CRATES)
    directory = Path(sys.argv[1]) if len(sys.argv) > 1 else write_json(metadata)
    release = Release({name: json.loads((directory / f"{name}.json").read_text()) for name in published})

    roots = [key for key, path in release.path_of.items() if key[0] in STABLE_CRATES]
    roots += [release.key_of[path] for path in EMBEDDING] + release.implementors("spine_core::Query")
    stable = release.reached(roots, opaque=[release.key_of[path] for path in OPAQUE])

    own = workspace_of(Path(__file__).resolve().parents[2] / "Cargo.toml")
    [tests] = [package for package in own["packages"] if package["name"] == "spine-tests"]
    crates = {dependency["name"].replace("-", "_") for dependency in tests["dependencies"]}
    program = Program(release, crates)
    program.paths()
    for key in sorted(release.path_of):
        try:
            program.item(release.items[key], key in stable)
        except Unnameable as error:
            sys.exit(f"{release.path_of[key]}: {error}")
    print("// Written by generate.py. Never change it: code that compiles with this release must keep compiling.")
    print("\n".join(program.lines))


if __name__ == "__main__":
    main()
