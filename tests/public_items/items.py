"""Public items of a release, from rustdoc's JSON.

An item's key is the path of its definition, with its kind at the end of the last name. It is the same in all crates.
"""

from collections import defaultdict

# Keywords that protobuf's definitions use as names.
KEYWORDS = {"type", "match", "ref"}


def key_in(crate, number):
    summary = crate["paths"].get(str(number))
    return summary and (*summary["path"][:-1], f"{summary['path'][-1]} {summary['kind']}")


class Item:
    """An item, an `impl` block, a variant or a field."""

    def __init__(self, crate, number):
        raw = crate["index"][str(number)]
        self.crate, self.key = crate, key_in(crate, number)
        self.name = f"r#{raw['name']}" if raw["name"] in KEYWORDS else raw["name"]
        self.attributes = raw["attrs"]
        [(self.kind, self.inner)] = raw["inner"].items()

    def children(self, field):
        return [Item(self.crate, number) for number in self.inner.get(field, []) if str(number) in self.crate["index"]]

    def fields(self):
        """Public fields of a struct or a variant, and whether a literal with them builds it."""
        shape, numbers, has_private = self.inner["kind"], [], False
        if isinstance(shape, dict):
            [content] = shape.values()
            is_tuple = isinstance(content, list)
            numbers = content if is_tuple else content["fields"]
            has_private = None in content if is_tuple else content["has_stripped_fields"]
        fields = [Item(self.crate, number) for number in numbers if number is not None]
        return fields, not has_private and "non_exhaustive" not in self.attributes

    def has_type_parameters(self):
        parameters = self.inner["generics"]["params"] if self.kind == "function" else []
        return any("lifetime" not in parameter["kind"] for parameter in parameters)

    def is_message(self):
        """True for a protobuf message, which may get further fields."""
        traits = [block.inner["trait"] for block in self.children("impls") if not block.inner["blanket_impl"]]
        return any(trait and trait["path"].split("::")[-1] == "Message" for trait in traits)

    def mentions(self):
        """Keys of the types and traits in its fields and signatures, and in those of its members."""
        parts = self.children("variants") + self.children("items") if self.kind != "struct_field" else []
        if self.kind in ("struct", "variant"):
            parts += self.fields()[0]
        if self.kind in ("struct", "enum"):
            blocks = [block for block in self.children("impls") if not block.inner["blanket_impl"]]
            parts += [block for block in blocks if not block.inner["trait"] or block.inner["trait"]["path"].endswith("Query")]
        own = {key_in(self.crate, number) for number in numbers_of_paths(self.inner)}
        return own.union(*(part.mentions() for part in parts))


def numbers_of_paths(node):
    if isinstance(node, dict):
        if "path" in node and "id" in node:
            yield node["id"]
        node = list(node.values())
    if isinstance(node, list):
        for child in node:
            yield from numbers_of_paths(child)


class Release:
    """Published crates of a release."""

    def __init__(self, crates):
        self.crates = crates
        self.items = {}
        for crate in crates.values():
            local = (Item(crate, number) for number in crate["index"] if crate["index"][number]["crate_id"] == 0)
            self.items |= {item.key: item for item in local if item.key}
        # Public names in each module and enum, by each of its paths.
        self.modules = defaultdict(set)
        # Keys by all public paths, and the shortest path in its own crate by each key.
        self.key_of, self.path_of = {}, {}
        for name, crate in crates.items():
            self.walk(Item(crate, crate["root"]), name)
        for path, key in sorted(self.key_of.items(), key=lambda pair: (pair[0].count("::"), pair[0])):
            if path.split("::")[0] == key[0] and self.items[key].kind not in ("module", "variant"):
                self.path_of.setdefault(key, path)

    def find(self, crate, number):
        """Item with this number in a crate's JSON. `None` for one of a third party."""
        # A private module has no key.
        return self.items.get(key_in(crate, number)) or (Item(crate, number) if str(number) in crate["index"] else None)

    def walk(self, module, path):
        for child in module.children("variants" if module.kind == "enum" else "items"):
            name, target = child.name, child
            if child.kind == "impl" or child.kind == "module" and child.inner["is_stripped"]:
                continue
            if child.kind == "use":
                name, target = child.inner["name"], self.find(child.crate, child.inner["id"])
                if child.inner["is_glob"]:
                    self.walk(target, path)
                    continue
            self.modules[path].add(name)
            # An exported crate has its own lines.
            if target is None or target.kind == "extern_crate" or target.kind == "module" and target.inner["is_crate"]:
                continue
            if target.key:
                self.key_of[f"{path}::{name}"] = target.key
            if target.kind in ("module", "enum"):
                self.walk(target, f"{path}::{name}")

    def implementors(self, trait):
        blocks = self.items[self.key_of[trait]].children("implementations")
        return [key_in(block.crate, number) for block in blocks for number in numbers_of_paths(block.inner["for"])]

    def reached(self, roots, opaque):
        """Keys of the roots, and of all that their fields and signatures lead to."""
        found, waiting = set(), list(roots)
        while waiting:
            key = waiting.pop()
            if key in self.path_of and key not in found and key not in opaque:
                found.add(key)
                waiting += self.items[key].mentions()
        return found
