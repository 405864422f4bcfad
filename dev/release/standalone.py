"""Builds the standalone programs: ``python -m dev.release.standalone DIRECTORY [PLATFORM...]``.

Each archive holds conda-forge's build of CPython without the parts that Pico does not need, the locked wheels, and a
launcher. Nothing is frozen or unpacked at run time, so ``sys.executable`` is an ordinary Python. No program of the
target platform has to run, so Linux on x86-64 builds all archives. The exception is the untested one for
macOS, whose programs have to be signed on a Mac::

    pico/
      pico or pico.exe      the launcher
      python                on Linux, a link to the newest runtime's interpreter, which services run
      runtime-VERSION-ID/   one version; an upgrade adds another directory, so running programs keep their files
"""

from __future__ import annotations

import argparse
import hashlib
import io
import json
import re
import shutil
import sys
import tarfile
import tempfile
import zipfile
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import attrs

from dev.release.checksums import write_checksums, write_manifest
from dev.release.contents import find_openssl, find_packages, summarize
from dev.release.steps import ReleaseError, announce, run
from pico import __version__
from pico.base.standalone import PACKAGES, VERSIONS
from tests.system.processes import ROOT

PYTHON = "3.13"

#: The series of OpenSSL for Python's own modules, which has long-term support. conda-forge would choose a newer series,
#: whose support ends sooner.
OPENSSL = "3.5"

#: The oldest glibc on which the programs for Linux have to run.
GLIBC = (2, 28)

#: The directory that is written into Python and OpenSSL as their home. Only root must be able to create it.
_PREFIX = "/usr/local/lib/pico"

#: The parts of Python and of pywin32 that Pico does not use. Readline is also under another licence.
_UNUSED = shutil.ignore_patterns(
    *("__pycache__", "site-packages", "config-3*", "ensurepip", "idlelib", "lib2to3", "pydoc_data", "test", "tkinter"),
    *("turtle*", "venv", "curses", "dbm", "_pyrepl", "_curses*", "_dbm*", "_gdbm*", "_tkinter*", "readline.*"),
    *("_test*", "_ctypes_test*", "xx*", "_xx*", "*.pdb", "*.ico"),
)
_UNUSED_PACKAGES = (
    "bin",
    "pythonwin",
    "win32com*",
    "adodbapi",
    "isapi",
    "*.chm",
    "win32/Demos",
    "win32/test",
    "twisted/**/test",
)

_LAUNCHER = """#!/bin/sh
exec "$(dirname "$(readlink -f "$0")")/python" -m pico "$@"
"""


@attrs.frozen
class Platform:
    """:ivar conda: the platform's name in conda-forge.
    :ivar wheels: the platform's name in uv.
    """

    name: str
    conda: str
    wheels: str

    @property
    def is_windows(self) -> bool:
        return self.conda == "win-64"

    @property
    def is_linux(self) -> bool:
        return self.conda.startswith("linux-")

    @property
    def archive(self) -> str:
        return f"pico-{self.name}.{'zip' if self.is_windows else 'tar.gz'}"


PLATFORMS = {
    each.name: each
    for each in (
        Platform("linux-amd64", "linux-64", "x86_64-manylinux_2_28"),
        Platform("linux-arm64", "linux-aarch64", "aarch64-manylinux_2_28"),
        Platform("windows-amd64", "win-64", "x86_64-pc-windows-msvc"),
        Platform("macos-arm64", "osx-arm64", "aarch64-apple-darwin"),
    )
}

#: The platforms of a release.
RELEASED = ("linux-amd64", "linux-arm64", "windows-amd64")


def create_environment(path: Path, *arguments: str) -> Path:
    if not shutil.which("micromamba"):
        raise ReleaseError("micromamba is missing, which fetches Python for each platform; see mamba.readthedocs.io")
    channel = ("--override-channels", "--channel=conda-forge")
    run("micromamba", "create", "--yes", "--no-pyc", *channel, f"--prefix={path}", f"python={PYTHON}", *arguments)
    return path


def install_wheels(target: Path, platform: Platform, *arguments: str | Path) -> None:
    options = [f"--python-platform={platform.wheels}", f"--python-version={PYTHON}", f"--python={sys.executable}"]
    command = [
        sys.executable,
        "-m",
        "uv",
        "pip",
        "install",
        "--quiet",
        "--link-mode=copy",
        "--only-binary=:all:",
        *options,
    ]
    # Trust the system's CAs, as pip does. Earlier versions of uv know only the second name.
    run(*command, f"--target={target}", *arguments, variables={"UV_SYSTEM_CERTS": "1", "UV_NATIVE_TLS": "1"})


class StandaloneBuilder:
    def __init__(self, source: Path, scratch: Path) -> None:
        """:param source: the source tree, which is not changed."""
        self._source = source
        self._scratch = scratch
        binutils = [f"binutils_impl_{each.conda}" for each in PLATFORMS.values() if each.is_linux]
        binutils = binutils if sys.platform == "linux" else []
        self._python = create_environment(scratch / "host", "pip", *binutils) / "bin/python"
        locks = [f"--requirement={source}/etc/docker/{name}.txt" for name in ("requirements", "build-requirements")]
        run(self._python, "-m", "pip", "install", "--quiet", "--require-hashes", "--only-binary=:all:", *locks)

    def build(self, platform: Platform, dist: Path, *, compiled: bool = True) -> Path:
        """Write the archive. Only the program for Linux on x86-64 can have compiled modules."""
        folder = self._scratch / platform.name
        python = _fetch_python(folder / "python", platform)
        runtime = folder / "pico/runtime"
        (_copy_windows_python if platform.is_windows else _copy_unix_python)(python, runtime)
        if platform.is_linux:
            strip = self._python.with_name(f"{platform.wheels.partition('-')[0]}-conda-linux-gnu-strip")
            run(strip, "--strip-unneeded", runtime / "bin/python3", *runtime.glob("lib/**/*.so*"))
        records = _used_conda_packages(python, runtime)
        versions = {record["name"]: record["version"] for record in records}
        del versions["openssl"]
        versions["openssl (python)"] = find_openssl(runtime)
        self._add_packages(platform, runtime, self._wheel(compiled and platform.name == "linux-amd64"))
        if not versions["openssl (python)"].startswith(f"{OPENSSL}."):
            versions["openssl (python)"] = _use_openssl_of_psycopg(runtime)
        versions.update(find_packages(runtime / PACKAGES))
        (runtime / VERSIONS).write_text(json.dumps(versions, indent=2, sort_keys=True))
        _copy_licences(records, runtime)
        shutil.copy(self._source / "LICENSE", runtime)
        _check_glibc(runtime)
        options = ["-q", "-j0", "--invalidation-mode=unchecked-hash", "-s", str(runtime)]
        run(self._python, "-m", "compileall", *options, runtime)
        runtime = runtime.rename(runtime.with_name(f"runtime-{__version__}-{_digest(runtime)}"))
        if platform.is_windows:
            self._write_windows_launcher(runtime)
        else:
            runtime.with_name("python").symlink_to(f"{runtime.name}/bin/python3")
            runtime.with_name("pico").write_text(_LAUNCHER)
            runtime.with_name("pico").chmod(0o755)
        return _write_archive(runtime.parent, dist / platform.archive)

    def _wheel(self, compiled: bool) -> Path:
        folder = self._scratch / ("compiled" if compiled else "plain")
        if not folder.exists():
            (folder / "source").mkdir(parents=True)
            for name in ("LICENSE", "README.md", "pyproject.toml", "setup.cfg", "setup.py"):
                shutil.copy(self._source / name, folder / "source")
            leftovers = shutil.ignore_patterns("*.so", "__pycache__", "dropin.cache")
            for name in ("pico", "twisted"):
                shutil.copytree(self._source / name, folder / "source" / name, ignore=leftovers)
            variables = {"PICO_COMPILE": str(int(compiled))}
            if compiled:
                # This compiler links against an old glibc, whichever version this machine has.
                tools = create_environment(folder / "tools", "gcc_linux-64", "sysroot_linux-64={}.{}".format(*GLIBC))
                compiler = str(tools / "bin/x86_64-conda-linux-gnu-gcc")
                variables.update(CC=compiler, LDSHARED=f"{compiler} -shared -s")
            command = ["wheel", "--quiet", "--no-deps", "--no-build-isolation", f"--wheel-dir={folder}"]
            run(self._python, "-m", "pip", *command, folder / "source", variables=variables)
        return next(folder.glob("*.whl"))

    def _add_packages(self, platform: Platform, runtime: Path, wheel: Path) -> None:
        packages = runtime / PACKAGES
        lock = "etc/standalone/windows-requirements.txt" if platform.is_windows else "etc/docker/requirements.txt"
        install_wheels(packages, platform, "--require-hashes", f"--requirement={self._source / lock}")
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(packages)
        for path in [each for pattern in _UNUSED_PACKAGES for each in packages.glob(pattern)]:
            # Pico imports this package's helpers to check a configuration.
            if path != packages / "twisted/test":
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        # With this file, Python ignores its environment variables and the user's packages.
        if platform.is_windows:
            for library in packages.glob("pywin32_system32/pywintypes*.dll"):
                shutil.copy(library, runtime)
            paths = ["Lib", "DLLs", ".", PACKAGES, f"{PACKAGES}\\win32", f"{PACKAGES}\\win32\\lib"]
            (runtime / "python._pth").write_text("\n".join(paths) + "\n")
        else:
            paths = [f"../lib/python{PYTHON}", f"../lib/python{PYTHON}/lib-dynload", f"../{PACKAGES}"]
            (runtime / "bin/python3._pth").write_text("\n".join(paths) + "\n")

    def _write_windows_launcher(self, runtime: Path) -> None:
        """Write the kind of launcher that pip writes for a command: a small program, a command line, and a script."""
        stub = next(self._python.parents[1].glob(f"lib/python{PYTHON}/site-packages/pip/_vendor/distlib/t64.exe"))
        script = io.BytesIO()
        with zipfile.ZipFile(script, "w") as archive:
            archive.writestr(zipfile.ZipInfo("__main__.py"), "from pico.__main__ import main\nmain()\n")
        line = f"#!<launcher_dir>\\{runtime.name}\\python.exe\r\n".encode()
        runtime.with_name("pico.exe").write_bytes(stub.read_bytes() + line + script.getvalue())


def _fetch_python(path: Path, platform: Platform) -> Path:
    options = (f"--platform={platform.conda}", f"--relocate-prefix={_PREFIX}")
    try:
        return create_environment(path, *options, f"openssl={OPENSSL}")
    except ReleaseError:
        if not platform.is_linux:
            raise
    # A mirror of conda-forge may have only the newest series; see _use_openssl_of_psycopg.
    shutil.rmtree(path, ignore_errors=True)
    return create_environment(path, *options)


def _use_openssl_of_psycopg(runtime: Path) -> str:
    """Replace Python's OpenSSL with the build in psycopg's wheel, which has the same ABI, and return its version."""
    libraries = runtime / PACKAGES / "psycopg_binary.libs"
    version = find_openssl(libraries)
    if not version.startswith(f"{OPENSSL}."):
        raise ReleaseError(f"neither conda-forge nor psycopg has OpenSSL {OPENSSL} for this platform")
    for name in ("libssl", "libcrypto"):
        (library,) = libraries.glob(f"{name}-*.so.3")
        shutil.copy(library, runtime / f"lib/{name}.so.3")
    return version


def _copy_unix_python(python: Path, runtime: Path) -> None:
    shutil.copytree(python / f"lib/python{PYTHON}", runtime / f"lib/python{PYTHON}", ignore=_UNUSED)
    (runtime / "bin").mkdir()
    shutil.copy(python / f"bin/python{PYTHON}", runtime / "bin/python3")
    libraries = [
        path
        for path in (*python.glob("lib/*.so.*"), *python.glob("lib/*.dylib"))
        if not path.name.startswith("libpython")
    ]
    _copy_libraries([runtime / "bin/python3", *runtime.rglob("*.so")], libraries, runtime / "lib")


def _copy_windows_python(python: Path, runtime: Path) -> None:
    for name in ("Lib", "DLLs"):
        shutil.copytree(python / name, runtime / name, ignore=_UNUSED)
    for name in ("python.exe", "python3.dll", "vcruntime140_1.dll"):
        shutil.copy(python / name, runtime)
    # Windows 10 and later have the Universal C Runtime.
    found = [*python.glob("*.dll"), *python.glob("Library/bin/*.dll")]
    libraries = [path for path in found if not path.name.startswith(("api-ms-", "ucrtbase"))]
    _copy_libraries([runtime / "python.exe", *runtime.rglob("*.pyd")], libraries, runtime)


def _copy_libraries(programs: Iterable[Path], libraries: Sequence[Path], target: Path) -> None:
    """Copy the shared libraries whose names occur in these programs, or in a library that was copied."""
    waiting = list(programs)
    while waiting:
        content = waiting.pop().read_bytes().lower()
        for library in libraries:
            if f"{library.name.lower()}\0".encode() in content and not (target / library.name).exists():
                waiting.append(Path(shutil.copy(library, target)))


def _used_conda_packages(python: Path, runtime: Path) -> list[dict[str, Any]]:
    """Return the records of the conda packages that have contributed a program or a library."""
    patterns = ("*.so*", "*.dll", "lib/*", "lib/*/lib-dynload/*")
    used = {path.name for pattern in patterns for path in runtime.glob(pattern)}
    records = [json.loads(path.read_text()) for path in python.glob("conda-meta/*.json")]
    return [record for record in records if any(Path(name).name in used for name in record["files"])]


def _copy_licences(records: Iterable[dict[str, Any]], runtime: Path) -> None:
    """Copy the licences of conda packages. Wheels have their own."""
    for record in records:
        licences = Path(record["extracted_package_dir"], "info/licenses")
        if licences.exists():
            shutil.copytree(licences, runtime / "licenses" / record["name"])


def _check_glibc(runtime: Path) -> None:
    for path in [*runtime.glob("bin/python3"), *runtime.rglob("*.so"), *runtime.rglob("*.so.*")]:
        needed = [tuple(map(int, each)) for each in re.findall(rb"\0GLIBC_(\d+)\.(\d+)", path.read_bytes())]
        if max(needed, default=GLIBC) > GLIBC:
            raise ReleaseError("{} needs glibc {}.{}".format(path.relative_to(runtime), *max(needed)))


def _digest(folder: Path) -> str:
    digest = hashlib.sha256()
    for path in sorted(filter(Path.is_file, folder.rglob("*"))):
        digest.update(str(path.relative_to(folder)).encode() + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:8]


def _write_archive(folder: Path, path: Path) -> Path:
    def as_root(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = 0
        member.gid = 0
        member.uname = "root"
        member.gname = "root"
        member.mode = 0o755 if member.mode & 0o100 else 0o644
        return member

    if path.suffix == ".zip":
        with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as archive:
            for each in sorted(folder.rglob("*")):
                archive.write(each, each.relative_to(folder.parent))
    else:
        with tarfile.open(path, "w:gz", compresslevel=6) as tar:
            tar.add(folder, folder.name, filter=as_root)
    return path


def read_versions(archive: Path) -> dict[str, str]:
    """Return the version of each library in an archive."""
    pattern = f"pico/runtime-*/{VERSIONS}"
    if archive.suffix == ".zip":
        with zipfile.ZipFile(archive) as opened:
            (name,) = [each for each in opened.namelist() if Path(each).match(pattern)]
            text = opened.read(name).decode()
    else:
        text = run("tar", "-xOf", archive, "--wildcards", "--no-wildcards-match-slash", pattern)
    versions: dict[str, str] = json.loads(text)
    return versions


def build_all(source: Path, dist: Path, names: Iterable[str] = RELEASED, *, compiled: bool = True) -> list[Path]:
    """Write the archives of some platforms, the scripts that install them, and ``release.json``."""
    dist.mkdir(parents=True, exist_ok=True)
    archives = []
    with tempfile.TemporaryDirectory(prefix="pico-standalone-") as scratch:
        builder = StandaloneBuilder(source, Path(scratch))
        for name in names:
            announce(f"building {PLATFORMS[name].archive}")
            archives.append(builder.build(PLATFORMS[name], dist, compiled=compiled))
    for script in ("install.sh", "install.ps1"):
        shutil.copy(source / "etc/standalone" / script, dist)
    write_manifest(dist, __version__)
    return archives


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m dev.release.standalone", description="Build standalone programs.")
    parser.add_argument("dist", type=Path, metavar="DIRECTORY")
    parser.add_argument(
        "platforms", nargs="*", metavar="PLATFORM", help=f"{', '.join(PLATFORMS)}; by default, all but macOS"
    )
    parser.add_argument("--plain", action="store_true", help="save the time for compiling modules")
    options = parser.parse_args()
    if unknown := set(options.platforms) - set(PLATFORMS):
        parser.error(f"unknown platform {unknown.pop()}; choose from {', '.join(PLATFORMS)}")
    try:
        archives = build_all(ROOT, options.dist.absolute(), options.platforms or RELEASED, compiled=not options.plain)
    except ReleaseError as error:
        sys.exit(str(error))
    write_checksums(options.dist)
    for path in archives:
        print(f"{path.stat().st_size / 1e6:7.1f} MB  {path}")
        print(f"{'':12}{summarize(read_versions(path))}")


if __name__ == "__main__":
    main()
