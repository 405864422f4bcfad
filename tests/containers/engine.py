"""Runs a container engine in a :class:`~tests.containers.sandbox.Sandbox`, without a registry. This needs root.

The engine has its own socket and data, and every client is given that socket explicitly. By default, the engine shares
the network namespace of the test, so that the test reaches its containers. That namespace must therefore be a new one,
which ``make test-containers`` provides.
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
from pathlib import Path
from unittest import SkipTest

from tests.containers.roots import root_with
from tests.containers.sandbox import NAME_SERVER, Sandbox, closed_on_error
from tests.executables import tool

#: An image with only BusyBox. It answers HTTP requests on port 80 with the container's hostname.
IMAGE = "localhost/web"

_SERVE = 'CMD ["/bin/sh", "-c", "hostname >/index.html; exec httpd -f -h /"]'


class Engine:
    """A Docker engine, or Podman's service.

    :ivar host: the address of the engine's socket, as ``docker --host`` takes it.
    :ivar sandbox: where the engine runs. There, the commands ``docker`` and ``docker compose`` use this engine.
    """

    def __init__(self, *, podman: bool = False, online: bool = False) -> None:
        """:param online: give the engine a network of its own from which builds reach package indexes."""
        if os.geteuid() != 0 or not (online or _in_new_network()):
            raise SkipTest("a container engine needs root and a new network namespace: make test-containers")
        self._podman, self._online = podman, online
        self._program = tool("podman") if podman else tool("dockerd", "docker.io")
        self.sandbox = Sandbox(own_network=online)
        self.directory = self.sandbox.directory
        self.socket = self.directory / "engine.sock"
        self.host = self.sandbox.environment["DOCKER_HOST"] = f"unix://{self.socket}"

    def start(self) -> None:
        """Start the engine, and import :data:`IMAGE`."""
        with closed_on_error(self.close):
            self.sandbox.start()
            if self._online:
                self.sandbox.connect()
            self.sandbox.spawn("engine", [self._program, *self._options()])
            self.sandbox.wait_for(lambda: self.socket.exists() and self.docker("version"), "the engine to answer")
            self.import_image(IMAGE, "EXPOSE 80")

    def _options(self) -> list[str]:
        if self._podman:
            # Podman would otherwise ask for limits that a restricted machine cannot grant.
            limits = '[containers]\ndefault_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]\n'
            write = "mkdir -p /etc/containers; cat >/etc/containers/containers.conf"
            self.sandbox.run(["sh", "-ec", write], limits.encode())
            options = "--cgroup-manager=cgroupfs --events-backend=file --storage-driver=vfs --runtime=runc"
            return [*options.split(), "system", "service", "--time=0", self.host]
        (self.directory / "daemon.json").write_text("{}")
        network = [f"--dns={NAME_SERVER}"] if self._online else ["--iptables=false", "--dns=127.0.0.1"]
        return [f"--host={self.host}", f"--config-file={self.directory}/daemon.json", *network]

    def docker(self, *arguments: str, data: bytes = b"") -> str:
        """Run a command of Docker's client, and return its output."""
        return self.sandbox.run([tool("docker", "docker.io"), f"--host={self.host}", *arguments], data)

    def compose(self, text: str, *arguments: str) -> str:
        """Run a command of Compose for a project whose file has this text."""
        options = [f"--host={self.host}", "--project-name=test", "--file=-"]
        return self.sandbox.run([tool("docker-compose"), *options, *arguments], text.encode())

    def compose_in(self, directory: Path, *arguments: str) -> str:
        """Run ``docker compose`` in a directory, as a user would."""
        plugin = self.directory / ".docker" / "cli-plugins" / "docker-compose"
        if not plugin.exists():
            plugin.parent.mkdir(parents=True, exist_ok=True)
            plugin.symlink_to(tool("docker-compose"))
        return self.sandbox.run([tool("docker", "docker.io"), "compose", *arguments], directory=directory)

    def import_image(self, name: str, *instructions: str, root: bytes | None = None) -> None:
        """Create an image from a root file system, with additional instructions of a Dockerfile.

        :param root: a tar archive; by default, this machine's BusyBox as a web server.
        """
        changes = [f"--change={each}" for each in (*([_SERVE] if root is None else []), *instructions)]
        self.docker("import", *changes, "-", name, data=root or root_with())

    def close(self) -> None:
        """End the engine and its containers, and remove everything that they have left."""
        self.sandbox.close()
        for _, name in () if self._online else socket.if_nameindex():
            if re.match("docker0|br-|cni-podman|podman|veth", name):
                # The kernel removes a container's veth by itself, but only some time after the container has ended.
                delete = [tool("ip", "iproute2"), "link", "delete", name]
                subprocess.run(delete, check=not name.startswith("veth"), capture_output=True)


def _in_new_network() -> bool:
    """Whether no interface but the loopback interface is up."""
    command = [tool("ip", "iproute2"), "-oneline", "link", "show", "up"]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    return all(line.split()[1] == "lo:" for line in lines)
