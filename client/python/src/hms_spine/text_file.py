"""Small text files that people write: tokens and contexts."""

import codecs
import os

# A wrong path may lead to a huge file.
_FILE_BYTES_MAX = 1024 * 1024


def read_text(path: str | os.PathLike[str]) -> str:
    """Reads a file without its byte-order mark. Raises `OSError`, or `ValueError` if it is too long or no text."""
    with open(path, "rb") as file:
        content = file.read(_FILE_BYTES_MAX + 1)
    if len(content) > _FILE_BYTES_MAX:
        raise ValueError(f"{path} is longer than {_FILE_BYTES_MAX} bytes")
    # `>` of Windows PowerShell 5 writes UTF-16.
    is_wide = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        return content.decode("utf-16" if is_wide else "utf-8-sig")
    except UnicodeDecodeError:
        # The original exception holds the content, which may be a secret.
        raise ValueError(f"{path} is neither UTF-8 nor UTF-16") from None
