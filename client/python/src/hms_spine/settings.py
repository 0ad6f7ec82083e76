"""Settings of a client. Each comes from the first of these that has it: argument, variable, context, default."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from . import context
from .credential import Credential
from .instance import is_loopback
from .tls import TlsFiles

DEFAULT_URL = "http://localhost:8500"

# Variables of this package alone, by the variable of the command line that they take precedence over.
_OWN_VARIABLES = {
    "SPINE_URL": "REG_URL",
    "SPINE_CA_FILE": "REG_CA_FILE",
    "SPINE_CLIENT_CERT": "REG_CLIENT_CERT",
    "SPINE_CLIENT_KEY": "REG_CLIENT_KEY",
}

_CREDENTIAL_KEYS = ("SPINE_TOKEN", "SPINE_TOKEN_FILE")

#: Settings from one source, by the names of their variables.
_Layer = Mapping[str, str]


@dataclass(frozen=True)
class Settings:
    """Servers of a cluster, and what a client needs to talk to them."""

    urls: Sequence[str]
    tls: TlsFiles
    credential: Credential

    @classmethod
    def given(
        cls,
        reg: str | Sequence[str] | None,
        *,
        context_name: str | None,
        token: str | None,
        token_file: str | None,
        ca_file: str | None,
        client_cert: str | None,
        client_key: str | None,
        server_name: str | None,
    ) -> Settings:
        """Completes the arguments of `Spine`. Raises `ValueError` if a context that was named can't be read, if its
        credential would replace one that was given empty, or if a credential would leave the machine in plain text
        although no address begins with `http://`."""
        arguments = {
            "SPINE_TOKEN": token,
            "SPINE_TOKEN_FILE": token_file,
            "SPINE_CA_FILE": ca_file,
            "SPINE_CLIENT_CERT": client_cert,
            "SPINE_CLIENT_KEY": client_key,
            "SPINE_TLS_SERVER_NAME": server_name,
        }
        own_variables = {key: os.getenv(name) for key, name in _OWN_VARIABLES.items()}
        layers = [_without_empty(layer) for layer in (arguments, own_variables, os.environ)]

        urls: Sequence[str] | None = None if reg is None else [reg] if isinstance(reg, str) else list(reg)
        if urls is None and (listed := _first(layers, "SPINE_URL")):
            urls = _split(listed)
        addresses = _split(_first(layers, "SPINE_ADDR") or "")
        cluster = _context(context_name)
        if _pair(layers, *_CREDENTIAL_KEYS) == (None, None) and any(key in cluster for key in _CREDENTIAL_KEYS):
            _refuse_empty_credential(token, token_file)
        layers.append(cluster)

        ca = _first(layers, "SPINE_CA_FILE")
        credential = Credential(*_pair(layers, *_CREDENTIAL_KEYS))
        if urls is None:
            urls = _urls(cluster, addresses, has_ca=ca is not None, has_credential=credential != Credential())
        certificate, key = _pair(layers, "SPINE_CLIENT_CERT", "SPINE_CLIENT_KEY")
        tls = TlsFiles(ca, certificate, key, _first(layers, "SPINE_TLS_SERVER_NAME"))
        return cls(urls, tls, credential)


def _refuse_empty_credential(token: str | None, token_file: str | None) -> None:
    """Refuses a credential that is set to nothing. The context's may allow much more than the intended one."""
    given = {"the argument token": token, "the argument token_file": token_file}
    for name, value in {**given, **{key: os.getenv(key) for key in _CREDENTIAL_KEYS}}.items():
        if value is not None:
            raise ValueError(
                f"{name} is empty, and the context's credential isn't used in its place: give it a value, unset it to"
                " use the context's credential, or set SPINE_CONTEXT=none to send none"
            )


def _context(name: str | None) -> _Layer:
    """Returns the context that the program or `SPINE_CONTEXT` names."""
    if name:
        return context.named(name)
    variable = os.getenv("SPINE_CONTEXT", "").strip()
    # The container image names a file that only a server with an identity has.
    return {} if not variable or ("/" in variable and not os.path.lexists(variable)) else context.named(variable)


def _urls(cluster: _Layer, addresses: Sequence[str], *, has_ca: bool, has_credential: bool) -> Sequence[str]:
    """Returns the URLs of the context, or those of the default HTTP ports on the hosts of the gRPC addresses."""
    if "SPINE_URL" in cluster and _hosts(addresses) <= _hosts_of(cluster):
        return _split(cluster["SPINE_URL"])
    addresses = addresses or _split(cluster.get("SPINE_ADDR", ""))
    if not addresses:
        return [DEFAULT_URL]
    # The scheme of one address holds for all.
    schemes = {address.partition("://")[0] for address in addresses if "://" in address}
    has_tls = has_ca or bool(schemes & {"https", "grpcs"})
    hosts = [_host(address) for address in addresses]
    remote = [host for host in hosts if not is_loopback(host)]
    if has_credential and remote and not has_tls and not schemes & {"http", "grpc"}:
        raise ValueError(
            f"the credential would go to {remote[0]} in plain text: give the cluster's CA or https:// for TLS, or begin"
            " SPINE_ADDR with http:// if the network is protected"
        )
    form = "https://{}:8501" if has_tls else "http://{}:8500"
    return [form.format(f"[{host}]" if ":" in host else host) for host in hosts]


def _hosts_of(cluster: _Layer) -> set[str]:
    return _hosts(_split(cluster.get("SPINE_URL", "")) + _split(cluster.get("SPINE_ADDR", "")))


def _hosts(addresses: Sequence[str]) -> set[str]:
    return {_host(address) for address in addresses}


def _host(address: str) -> str:
    return urlsplit(address if "://" in address else "//" + address).hostname or ""


def _split(listed: str) -> list[str]:
    return [item.strip() for item in listed.split(",") if item.strip()]


def _without_empty(layer: Mapping[str, str | None]) -> _Layer:
    # Compose files and systemd units often leave a variable empty.
    return {key: value for key, value in layer.items() if value and value.strip()}


def _first(layers: Sequence[_Layer], key: str) -> str | None:
    return next((layer[key] for layer in layers if key in layer), None)


def _pair(layers: Sequence[_Layer], one: str, other: str) -> tuple[str | None, str | None]:
    """Returns two settings that belong together, from the first source that has one of them."""
    layer = next((layer for layer in layers if one in layer or other in layer), {})
    return layer.get(one), layer.get(other)
