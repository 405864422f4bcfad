"""The command ``pico run``, which serves an ASGI or WSGI application on an endpoint."""

from __future__ import annotations

import os
import sys
from importlib.util import find_spec

import click

from pico.base.names import OWN_NAME
from pico.base.standalone import RUNTIME
from pico.cli.agents.access import access_flags
from pico.cli.agents.agent import ServiceCommand, run_listener
from pico.cli.agents.output import output_flags
from pico.cli.command import UsageError, argument, option
from pico.errors import ConfigError
from pico.runtime.programs import ApplicationProcess

#: Prefixes of the listener settings that do not apply to an application which Pico runs itself.
_NOT_FOR_APPLICATIONS = ("proxy_protocol", "timeout", "http2", "rewrite_host", "host_header", "tls.", "http_client.")


@click.command("run", cls=ServiceCommand, without=_NOT_FOR_APPLICATIONS)
@argument("app", metavar="APP", explanation="The application: module:attribute, such as main:app.")
@option("--name", metavar="ENDPOINT", help="Name of the endpoint. [default: a readable name]")
@option("--reload", is_flag=True, help="Restart when Python files below this directory change.")
@option("--factory", is_flag=True, common=False, help="Treat APP as a function that returns the application.")
@access_flags(passwords=True)
@output_flags
def run(app: str, name: str | None, reload: bool, factory: bool, **values: object) -> None:
    """Serve an ASGI or WSGI application as an endpoint, without opening a port.

    \b
    Examples:
      pico run main:app
      pico run main:app --name my-app --reload
    """
    if RUNTIME is not None:
        raise ConfigError(
            "the standalone program cannot load your Python code; install Pico with the extra run into your "
            "application's environment, or start the application yourself and use: pico agent http PORT"
        )
    if any(find_spec(package) is None for package in ("uvicorn", "a2wsgi", *(["watchfiles"] if reload else []))):
        raise ConfigError(
            f"pico run needs further packages; in the directory with Pico's source, run: {_installer()} '.[run]'"
        )
    if reload and sys.platform == "win32":  # has no way to give connections to another process
        from pico.agent.apps.reload import restart

        restart([sys.executable, "-m", "pico", *(word for word in sys.argv[1:] if word != "--reload")], os.getcwd())
        return
    from pico.tunnel.endpoint import name_for_browsers, readable_name

    if name and (similar := name_for_browsers(name.replace(OWN_NAME, "name"))):
        raise UsageError(f"--name: {name!r} does not fit into a web address; use {similar!r}")
    endpoint = name or readable_name(f"{os.getcwd()}\0{app}")
    program = ApplicationProcess(app, factory=factory, reload=reload)
    try:
        run_listener("http", endpoint, "http://localhost", values, program=program, unnamed=not name)
    finally:
        program.close()


def _installer() -> str:
    """Return the shell command that installs a package into the Python environment that Pico runs in. Environments of
    uv and pipx are recognized by a file that these tools leave there.
    """
    if os.path.exists(os.path.join(sys.prefix, "uv-receipt.toml")):
        return "uv tool install --force"
    if os.path.exists(os.path.join(sys.prefix, "pipx_metadata.json")):
        return "pipx install --force"
    return "pip install"
