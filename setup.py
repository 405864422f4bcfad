"""Builds Pico. With PICO_COMPILE=1, mypyc compiles the modules that handle requests.

The package's metadata is in setup.cfg. ``make wheels`` builds wheels of both kinds.
"""

from __future__ import annotations

import os
import re
import sys
import sysconfig
from configparser import RawConfigParser
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_py import build_py

if sys.version_info < (3, 11):  # noqa: UP036 - pip checks the packages that Pico needs first, and names one of them
    sys.exit(f"Pico needs Python 3.11 or newer, and this is {sys.version.split()[0]}: use python3.11 -m pip")

#: The modules that mypyc compiles: those that run for each request or piece of data, and what their classes inherit
#: from. Modules that define zope interfaces or subclass Twisted's classes cannot be compiled.
COMPILED = (
    "wire/events.py",
    "wire/http1/*.py",
    "wire/http2/*.py",
    "wire/keepalive.py",
    "wire/websocket/connection.py",
    "wire/yamux/*.py",
    "base/log/descriptor.py",
    "base/log/observer.py",
    "base/log/outlet.py",
    "base/log/text.py",
    "base/metrics.py",
    "base/names.py",
    "net/deadlines.py",
    "net/first_message.py",
    "net/splice.py",
    "net/turn.py",
    "net/websocket.py",
    "net/http/access_log.py",
    "net/http/headers.py",
    "net/http/client.py",
    "net/http/exchange.py",
    "net/http/responses.py",
    "net/http/server.py",
    "net/http1/*.py",
    "net/http2/*.py",
    "agent/inspector/messages.py",
    "agent/inspector/store.py",
    "agent/inspector/tap.py",
    "tunnel/opening.py",
    "tunnel/registration.py",
    "tunnel/session.py",
    "tunnel/stream.py",
    "tunnel/stream_pool.py",
    "node/cluster/remote.py",
    "node/upstream/registry.py",
    "node/upstream/tunnel.py",
    "node/proxy/attempt.py",
    "node/proxy/authorizer.py",
    "node/proxy/client_connections.py",
    "node/proxy/domains.py",
    "node/proxy/headers.py",
    "node/proxy/port.py",
    "node/proxy/private.py",
    "node/proxy/request_checks.py",
    "node/proxy/routing.py",
    "node/proxy/metrics.py",
    "node/proxy/middleware.py",
    "node/proxy/tokens.py",
    "node/proxy/usage.py",
    "agent/http/backend.py",
    "agent/http/headers.py",
    "agent/http/listener.py",
    "agent/http/rewriter.py",
)

#: What compiled modules import, perhaps indirectly, without using its types. mypy would need twice the time to read it.
UNREAD = (
    "pico.client.embedded",
    "OpenSSL.*",
    "cryptography.*",
    "service_identity.*",
    "treq.*",
    "twisted.conch.*",
    "twisted.internet.endpoints",
    "twisted.names.*",
    "twisted.protocols.tls",
    "twisted.web.*",
    "yaml.*",
)

_MYPY = """\
[mypy]
plugins = mypy_zope:plugin
namespace_packages = True
explicit_package_bases = True
follow_imports = silent
ignore_missing_imports = True

[mypy-{unread}]
follow_imports = skip
"""


_COMPILE = os.environ.get("PICO_COMPILE", "") in ("1", "yes", "true")


def _requirements() -> list[str]:
    """Return what compiling needs: mypyc, and the types of all imported packages."""
    if not _COMPILE:
        return []
    config = RawConfigParser()
    config.read(Path(__file__).parent / "setup.cfg")
    lines = f"{config['options']['install_requires']}\n{config['options.extras_require']['types']}".splitlines()
    return [line for line in lines if line and not line.startswith("%")]


def _compiler_flags() -> list[str]:
    # Python's own flags include -Wall, and looking for uninitialized variables takes as long as compiling. Hidden
    # functions are called directly.
    flags = ["-Wno-all", "-fvisibility=hidden"]
    compiler = os.environ.get("CC") or sysconfig.get_config_var("CC") or ""
    if sys.platform == "linux" and "gcc" in compiler:
        # gcc takes about a tenth less time, and requests as many instructions.
        flags += ["-fno-tree-dominator-opts", "-fno-tree-pta"]
    return flags


def _extensions() -> list[Extension]:
    if not _COMPILE:
        return []
    if not {"bdist_wheel", "build", "build_ext", "editable_wheel"} & set(sys.argv):
        return []  # only the metadata is needed
    try:
        from mypyc.build import mypycify
    except ImportError:
        raise SystemExit(
            "PICO_COMPILE=1 needs mypy and mypy-zope; build without --no-build-isolation, or install pico-proxy[types]"
        ) from None
    package = Path(__file__).parent / "pico"
    paths = sorted({path for pattern in COMPILED for path in package.glob(pattern) if path.name != "__init__.py"})
    target = Path("build/mypyc")
    target.mkdir(parents=True, exist_ok=True)
    config = target / "mypy.ini"
    config.write_text(_MYPY.format(unread=",".join(UNREAD)), encoding="utf-8")
    made = mypycify(
        [f"--config-file={config}", *(str(path.relative_to(package.parent)) for path in paths)],
        opt_level="1",  # twice as fast to compile as 2, and 1 % more instructions per request
        debug_level="0",
        target_dir=str(target),
    )
    extensions = [extension for extension in made if isinstance(extension, Extension)]
    for extension in extensions:
        extension.extra_compile_args += _compiler_flags()
    return extensions


def _description() -> str:
    """Return the README for a package index, where relative links lead nowhere.

    README_LINKS is the address at which GitHub shows the files of this version. Without it, the links stay as they are.
    """
    text = (Path(__file__).parent / "README.md").read_text(encoding="utf-8")
    base = os.environ.get("README_LINKS", "").rstrip("/")

    def absolute(link: re.Match[str]) -> str:
        return f"]({base}/{link[1]}{'?raw=true' if link[1].endswith(('.png', '.svg')) else ''})"

    return re.sub(r"\]\((?!#|\w+:)([^)\s]+)\)", absolute, text) if base else text


class _BuildModules(build_py):
    """Deletes the files of earlier builds that the source no longer has, which setuptools would put into the wheel."""

    def run(self) -> None:
        for path in list(Path(self.build_lib, "pico").rglob("*")):
            if path.is_file() and not (Path(__file__).parent / path.relative_to(self.build_lib)).exists():
                path.unlink()
        super().run()


setup(
    long_description=_description(),
    ext_modules=_extensions(),
    setup_requires=_requirements(),
    cmdclass={"build_py": _BuildModules},
)
