"""Tests of the wheel: it can be built, and the package installed from it works and has types, without the sources."""

import re
import subprocess
import sys
import venv
from pathlib import Path
from zipfile import ZipFile

import pytest

PACKAGE = Path(__file__).parents[1]
REPOSITORY = PACKAGE.parents[1]
#: Version of the release, as the Rust workspace has it.
VERSION = re.findall(r'^version = "(.+)"', (REPOSITORY / "Cargo.toml").read_text(), re.MULTILINE)[0]

PROGRAM = """
import asyncio
from hms_spine import BreakerPolicy, CircuitOpen, Spine, aio

def found(spine: Spine) -> str:
    spine.register("photo", "http://localhost:8002", version="v1", weight=80)
    with spine.resolver("photo", breaker=BreakerPolicy(failures=2)) as resolver, resolver.call(version="v1") as url:
        return url

async def found_too(spine: aio.Spine) -> str:
    async with spine.resolver("photo") as resolver, resolver.call() as url:
        return url

reveal_type(found_too)
"""


def run(*command: object) -> str:
    result = subprocess.run([str(part) for part in command], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("wheel")
    run(sys.executable, "-m", "build", "--wheel", "--no-isolation", "--outdir", directory, PACKAGE)
    (built,) = directory.glob("*.whl")
    return built


@pytest.fixture(scope="module")
def python(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Interpreter of a virtual environment in which only the wheel is installed."""
    directory = tmp_path_factory.mktemp("environment")
    venv.create(directory, with_pip=False)
    python = directory / "bin" / "python"
    run(sys.executable, "-m", "pip", "--python", python, "install", "--no-index", "--no-deps", wheel)
    return python


def test_holds_the_package_and_nothing_else(wheel: Path) -> None:
    source = PACKAGE / "src"
    modules = {str(path.relative_to(source)) for path in source.rglob("*.py")}
    packaged = {name for name in ZipFile(wheel).namelist() if ".dist-info/" not in name}
    assert packaged == modules | {"hms_spine/py.typed"}


def test_has_the_version_and_the_licence_of_the_release(wheel: Path) -> None:
    assert wheel.name == f"hms_spine-{VERSION}-py3-none-any.whl"
    archive, info = ZipFile(wheel), f"hms_spine-{VERSION}.dist-info"
    assert b"License-Expression: Apache-2.0" in archive.read(f"{info}/METADATA")
    assert archive.read(f"{info}/licenses/LICENSE") == (REPOSITORY / "LICENSE").read_bytes()


def test_is_imported_away_from_the_sources(python: Path) -> None:
    program = "import hms_spine, hms_spine.aio; print(hms_spine.__version__, hms_spine.__file__)"
    version, location = run(python, "-I", "-c", program).split()
    assert version == VERSION
    assert str(python.parents[1]) in location


def test_types_are_there_for_who_uses_it(python: Path, tmp_path: Path) -> None:
    """Mypy finds the types of the installed package."""
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    mypy = [sys.executable, "-m", "mypy", "--strict", "--cache-dir", tmp_path / "cache", "--python-executable", python]
    output = run(*mypy, program)
    assert "def (spine: hms_spine.aio.core.Spine) -> typing.Coroutine[Any, Any, str]" in output
