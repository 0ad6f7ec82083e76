"""Rust's syntax for the types and signatures in rustdoc's JSON."""

from items import key_in

PRELUDE = set("AsRef Box Clone Copy Default Eq Fn FnMut FnOnce From Future Into IntoIterator Iterator Option Ord".split())
PRELUDE |= set("PartialEq PartialOrd Result Send Sized String Sync TryFrom Vec".split())
# Rustdoc names the module that defines an item, which is often private. Most items of other crates are exported by the
# module below the crate's root. These items, and those of these modules, are exported elsewhere.
EXPORTED_BY = {
    "bytes": "bytes",
    "clap_builder": "clap",
    "futures_core::future": "futures::future",
    "futures_core::stream": "futures",
    "http_body": "tonic::codegen",
    "ipnet": "ipnet",
    "prost::error": "prost",
    "prost::message": "prost",
    "rcgen::error": "rcgen",
    "rustls::error": "rustls",
    "rustls::webpki": "rustls",
    "rustls_pki_types": "rustls::pki_types",
    "serde_core": "serde",
    "serde_core::de": "serde::de",
    "tokio::sync::mpsc": "tokio::sync::mpsc",
    "tokio::sync::watch": "tokio::sync::watch",
    "tonic::request": "tonic",
    "tonic::response": "tonic",
    "tonic::service::interceptor::InterceptedService": "tonic::service::interceptor",
    "tonic::status": "tonic",
    "tower_service": "tower",
}


class Unnameable(Exception):
    """A signature has a type that the program can't name."""


class Private(Unnameable):
    """A signature has a type of the release that no user can name."""


class Syntax:
    """Writes the types of one crate. `own_type` replaces `Self`, and `elided` replaces lifetimes without a name."""

    def __init__(self, release, crate, dependencies, own_type):
        self.release, self.crate, self.dependencies, self.own_type = release, crate, dependencies, own_type
        # Traits of the `where` clause so far, by type and number. They make a short form such as `T::Error` unambiguous.
        self.traits = {}

    def name(self, number):
        key = key_in(self.crate, number)
        if key in self.release.path_of:
            return self.release.path_of[key]
        if key is None or key[0] in self.release.crates:
            raise Private(f"{key} has no public path")
        crate, *modules, name = self.crate["paths"][str(number)]["path"]
        crate = "std" if crate in ("core", "alloc") else crate
        if crate == "std" and name in PRELUDE and modules[0] not in ("io", "fmt"):
            return name
        known = ("::".join([crate, *modules, name][:length]) for length in range(len(modules) + 2, 0, -1))
        module = next((EXPORTED_BY[path] for path in known if path in EXPORTED_BY), "::".join([crate, *modules[:1]]))
        if module.split("::")[0] not in {"std", *self.dependencies}:
            raise Unnameable(f"the tests don't depend on the crate of {module}::{name}")
        return f"{module}::{name}"

    def path(self, path, elided=None):
        return self.name(path["id"]) + self.arguments(path["args"], elided)

    def arguments(self, arguments, elided):
        if not arguments:
            return ""
        if "parenthesized" in arguments:
            return self.function_type(**arguments["parenthesized"])
        parts = []
        for argument in arguments["angle_bracketed"]["args"]:
            [(kind, value)] = argument.items()
            if kind == "lifetime":
                parts.append(elided if elided and value == "'_" else value)
            else:
                parts.append(self.type(value, elided) if kind == "type" else value["expr"])
        for constraint in arguments["angle_bracketed"]["constraints"]:
            binding = constraint["binding"]
            if "equality" in binding:
                parts.append(f"{constraint['name']} = {self.type(binding['equality']['type'], elided)}")
            else:
                parts.append(f"{constraint['name']}: {self.bounds(binding['constraint'], elided)}")
        return angled(parts)

    def function_type(self, inputs, output):
        return f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")

    def type(self, node, elided=None):
        [(kind, value)] = node.items()
        match kind:
            case "resolved_path":
                return self.path(value, elided)
            case "generic":
                return self.own_type if value == "Self" else value
            case "primitive":
                return "!" if value == "never" else value
            case "tuple":
                return f"({''.join(self.type(part, elided) + ',' for part in value)})"
            case "slice":
                return f"[{self.type(value, elided)}]"
            case "array":
                return f"[{self.type(value['type'], elided)}; {value['len']}]"
            case "borrowed_ref":
                lifetime = value["lifetime"] if value["lifetime"] not in (None, "'_") else elided
                prefix = (f"{lifetime} " if lifetime else "") + ("mut " if value["is_mutable"] else "")
                target = self.type(value["type"], elided)
                return f"&{prefix}({target})" if target.startswith(("dyn ", "impl ")) else f"&{prefix}{target}"
            case "impl_trait":
                return f"impl {self.bounds(value, elided)}"
            case "dyn_trait":
                parts = [higher(one["generic_params"]) + self.path(one["trait"], elided) for one in value["traits"]]
                lifetime = elided if elided and value["lifetime"] == "'_" else value["lifetime"]
                return "dyn " + " + ".join(parts + ([lifetime] if lifetime else []))
            case "function_pointer":
                inputs = [kind for _, kind in value["sig"]["inputs"]]
                return f"{higher(value['generic_params'])}fn{self.function_type(inputs, value['sig']['output'])}"
            case "qualified_path":
                own, trait = self.type(value["self_type"], elided), value["trait"]
                trait = trait if trait["path"] else self.traits.get((own, trait["id"]))
                owner = f"<{own} as {self.path(trait, elided)}>" if trait else own
                return f"{owner}::{value['name']}{self.arguments(value['args'], elided)}"
        raise Unnameable(f"the generator doesn't know types of the kind {kind}")

    def bounds(self, bounds, elided=None):
        parts = []
        for bound in bounds:
            [(kind, value)] = bound.items()
            if kind == "trait_bound":
                prefix = higher(value["generic_params"]) + ("?" if value["modifier"] == "maybe" else "")
                parts.append(prefix + self.path(value["trait"], elided))
            elif kind == "outlives":
                parts.append(elided if elided and value == "'_" else value)
            else:
                captured = (name for argument in value for name in argument.values())
                parts.append("use" + (angled([elided if elided and name == "'_" else name for name in captured]) or "<>"))
        return " + ".join(parts)

    def generics(self, all_generics, extra=()):
        """Parameters and `where` clause of a function with the parameters of all these items, and `extra`."""
        parameters, predicates = list(extra), []
        for generics in all_generics:
            for parameter in declared(generics):
                [(kind, value)] = parameter["kind"].items()
                if kind == "const":
                    parameters.append(f"const {parameter['name']}: {self.type(value['type'])}")
                else:
                    bounds = " + ".join(value["outlives"]) if kind == "lifetime" else self.bounds(value["bounds"])
                    parameters.append(parameter["name"] + (f": {bounds}" if bounds else ""))
            for predicate in generics["where_predicates"]:
                [(kind, value)] = predicate.items()
                if kind == "lifetime_predicate":
                    predicates.append(f"{value['lifetime']}: {' + '.join(value['outlives'])}")
                else:
                    subject = higher(value["generic_params"]) + self.type(value["type"])
                    predicates.append(f"{subject}: {self.bounds(value['bounds'])}")
                    traits = [bound["trait_bound"]["trait"] for bound in value["bounds"] if "trait_bound" in bound]
                    self.traits |= {(subject, trait["id"]): trait for trait in traits if not has_constraints(trait)}
        parameters.sort(key=lambda parameter: not parameter.startswith("'"))
        return angled(parameters), f" where {', '.join(predicates)}" if predicates else ""

    def arguments_of(self, generics):
        return angled([parameter["name"] for parameter in generics["params"]])

    def turbofish(self, generics):
        names = [parameter["name"] for parameter in declared(generics) if "lifetime" not in parameter["kind"]]
        return f"::{angled(names)}" if names else ""

    def signature(self, signature):
        """Types of the arguments, the result, and the lifetime that replaces the elided one of `&self`."""
        inputs = [self.type(kind) for _, kind in signature["inputs"]]
        output = signature["output"] and self.type(signature["output"])
        if output and inputs and signature["inputs"][0][0] == "self":
            borrowing = self.type(signature["output"], "'s")
            if borrowing != output:
                inputs[0] = self.type(signature["inputs"][0][1], "'s")
                return inputs, f" -> {borrowing}", ["'s"]
        return inputs, f" -> {output}" if output else "", []

    def declaration(self, function):
        """Head of a trait's method."""
        signature = function.inner["sig"]
        parameters, where = self.generics([function.inner["generics"]])
        inputs = (f"{name if name == 'self' else '_'}: {self.type(kind)}" for name, kind in signature["inputs"])
        output = f" -> {self.type(signature['output'])}" if signature["output"] else ""
        keyword = "async fn" if function.inner["header"]["is_async"] else "fn"
        return f"{keyword} {function.name}{parameters}({', '.join(inputs)}){output}{where}"


def declared(generics):
    """Generic parameters, without those that stand for `impl Trait` in an argument."""
    return [parameter for parameter in generics["params"] if not parameter["kind"].get("type", {}).get("is_synthetic")]


def has_constraints(path):
    """True for a path such as `Iterator<Item = u8>`."""
    return bool((path["args"] or {}).get("angle_bracketed", {}).get("constraints"))


def angled(parts):
    return f"<{', '.join(parts)}>" if parts else ""


def higher(parameters):
    return f"for{angled([parameter['name'] for parameter in parameters])} " if parameters else ""
