"""Compares Spine's definitions of Envoy's messages with the originals. The argument is a file with their descriptors."""

import importlib
import pkgutil
import sys
from pathlib import Path

from google.protobuf import descriptor_pb2, descriptor_pool

MESSAGE, ENUM = 4, 5  # Fields of a file's descriptor.
NEWER = {"detect_degraded_hosts"}  # Fields that the package lacks. The tests with a real Envoy need them.


def load(name):
    """Imports the package that defines an original."""
    package = importlib.import_module(".".join(part for part in name.split(".") if part.islower()))
    for module in pkgutil.iter_modules(package.__path__):
        if module.name.endswith("_pb2"):
            importlib.import_module(f"{package.__name__}.{module.name}")


def shape(field, names):
    """Everything about a field that its encoding depends on."""
    inner = field.message_type or field.enum_type
    if field.message_type and inner.GetOptions().map_entry:
        return field.number, [shape(part, names) for part in inner.fields]
    return field.number, field.type, field.is_repeated, field.has_presence, inner and names.get(inner.full_name, inner.full_name)


def main():
    ours, theirs = descriptor_pool.DescriptorPool(), descriptor_pool.Default()
    names, messages, enums = {}, [], []
    for file in descriptor_pb2.FileDescriptorSet.FromString(Path(sys.argv[1]).read_bytes()).file:
        ours.Add(file)
        if file.package == "google.protobuf":
            continue
        comments = {tuple(place.path): place.leading_comments.strip() for place in file.source_code_info.location}
        for kind, definitions, found in (MESSAGE, file.message_type, messages), (ENUM, file.enum_type, enums):
            for position, definition in enumerate(definitions):
                found.append(f"{file.package}.{definition.name}")
                names[found[-1]] = comments[kind, position]
                load(comments[kind, position])
    assert messages and enums
    for name in messages:
        original = theirs.FindMessageTypeByName(names[name]).fields_by_name
        for field in ours.FindMessageTypeByName(name).fields:
            if field.name in NEWER and field.name not in original:
                continue
            assert shape(field, names) == shape(original[field.name], {}), field.full_name
    for name in enums:
        original = theirs.FindEnumTypeByName(names[name]).values_by_number
        for value in ours.FindEnumTypeByName(name).values:
            assert value.name.endswith(original[value.number].name), value.name


main()
