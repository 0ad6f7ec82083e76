"""Contexts of the command line: named clusters with their addresses, CA and credential.

`~/.config/spine/contexts/NAME/context.env` has lines `KEY=VALUE`, with the names of the variables as keys. The current
context of the command line is never used, so that a test doesn't reach the cluster that its developer operates.
"""

import os
from collections.abc import Mapping
from pathlib import Path

from .text_file import read_text

# Keys whose values are paths. A relative one counts from the directory of the context's file.
_PATH_KEYS = ("SPINE_TOKEN_FILE", "SPINE_CA_FILE", "SPINE_CLIENT_CERT", "SPINE_CLIENT_KEY")


def named(name: str) -> Mapping[str, str]:
    """Returns the settings of a context. `name` is the path of its file if it has a slash, and `none` has none.

    Raises `ValueError` if there is no such context, or if its file is damaged.
    """
    if name == "none":
        return {}
    file = Path(name) if "/" in name else _directory() / "contexts" / name / "context.env"
    try:
        text = read_text(file)
    except OSError as error:
        raise ValueError(f"the context {name!r} can't be read; `spine context list` shows all: {error}") from error
    settings = {}
    for number, line in enumerate(text.splitlines(), 1):
        line = line.strip()
        if not line or line.startswith("#"):
            continue
        key, equals, value = (part.strip() for part in line.partition("="))
        if not equals:
            raise ValueError(f"line {number} of {file} isn't KEY=VALUE")
        if value:
            settings[key] = str(file.absolute().parent / value) if key in _PATH_KEYS else value
    return settings


def _directory() -> Path:
    base = os.getenv("XDG_CONFIG_HOME", "")
    return Path(base if os.path.isabs(base) else os.path.expanduser("~/.config")) / "spine"
