"""Reaches the services of customers with OpenSSH's client."""

from __future__ import annotations

import subprocess

from tests.system.customers import CUSTOMERS
from tests.system.processes import DEADLINE, clean_environment
from tests.system.ssh_clients import Command, SSHFiles

#: The options of a key for the endpoint ``echo`` of each customer.
ALL_CUSTOMERS = ",".join(f'connect="{customer}/echo"' for customer in CUSTOMERS)


def ssh(files: SSHFiles, port: int, *arguments: str, password: str = "") -> Command:
    """Return an ``ssh`` command that forwards no remote port, and logs in with a password or else with the key."""
    command = files.openssh(port, "", *arguments, "127.0.0.1", token=password)
    return Command([word for word in command.words if word not in ("-R", "")], command.environment)


def through_ssh(command: Command, data: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    environment = clean_environment(command.environment)
    return subprocess.run(
        command.words, input=data, capture_output=True, timeout=DEADLINE, env=environment, check=False
    )
