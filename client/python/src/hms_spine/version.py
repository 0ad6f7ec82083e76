"""Comparison of a service's version with the requested one, by the same rules as in the registry."""


def will_do(version: str, wanted: str) -> bool:
    """Returns true if `version` matches the requested version `wanted`.

    They match if they are the same text, apart from a leading `v`. If `wanted` begins with `^`, every release
    that is compatible with it and not older matches, too.
    """
    if version.removeprefix("v") == wanted.removeprefix("v"):
        return True
    minimum = _release_numbers(wanted[1:]) if wanted.startswith("^") else None
    numbers = _release_numbers(version)
    if minimum is None or numbers is None:
        return False
    # Compatible releases have the same numbers up to the first one that isn't zero.
    equal_count = next((index for index, number in enumerate(minimum) if number), len(minimum) - 1) + 1
    padded_minimum = [*minimum, 0, 0][:3]
    numbers = [*numbers, 0, 0][:3]
    return numbers >= padded_minimum and numbers[:equal_count] == padded_minimum[:equal_count]


def _release_numbers(version: str) -> list[int] | None:
    """Returns up to three numbers of a release; `None` for a pre-release, and for a text that isn't a version."""
    parts = version.removeprefix("v").split("+")[0].split(".")
    if len(parts) > 3 or not all(part.isascii() and part.isdigit() for part in parts):
        return None
    return [int(part) for part in parts]
