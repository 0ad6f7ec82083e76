"""Credential that a client sends: a token, or a file that holds one."""

import os
from collections.abc import Mapping
from dataclasses import dataclass

from .exceptions import SpineError
from .text_file import read_text

#: Header with the token.
TOKEN_HEADER = "X-Consul-Token"


@dataclass(frozen=True)
class Credential:
    """Token of the requests. Its text form doesn't contain it."""

    token: str | None = None
    #: File with the token. It is read for each request, so a replaced token needs no restart.
    file: str | None = None

    @classmethod
    def given(cls, token: str | None, file: str | None) -> Credential:
        """Returns the credential of the arguments, or that of the environment without them. Reads no context."""
        if token or file:
            return cls(token, file)
        return cls(os.getenv("SPINE_TOKEN"), os.getenv("SPINE_TOKEN_FILE"))

    def headers(self) -> Mapping[str, str]:
        """Returns the headers that carry the token. Raises `SpineError` if it is unreadable or malformed."""
        token = self.token
        if not token and self.file:
            try:
                token = read_text(self.file)
            except (OSError, ValueError) as error:
                raise SpineError(f"the token file can't be read: {error}") from error
        token = (token or "").lstrip("\ufeff").strip()
        if not (token.isascii() and token.isprintable()):
            source = "the token" if self.token else f"the token in {self.file}"
            raise SpineError(f"{source} has several lines or characters other than ASCII: give the token alone")
        return {TOKEN_HEADER: token} if token else {}

    def __repr__(self) -> str:
        return "Credential(...)"
