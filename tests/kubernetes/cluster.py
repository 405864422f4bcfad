"""Runs kubectl and Helm against one explicitly chosen Kubernetes cluster."""

from __future__ import annotations

import json
import shutil
from collections.abc import Sequence
from typing import Any
from unittest import SkipTest

from tests.containers.sandbox import output_of
from tests.home import USER_ENVIRONMENT


def program(name: str) -> str:
    """Return the path of a program that Debian does not package in a usable version.

    :raises SkipTest: the program is not on ``PATH``.
    """
    found = shutil.which(name)
    if found is None:
        raise SkipTest(f"{name} is not on PATH; tests/kubernetes/__init__.py lists what these tests need")
    return found


class Cluster:
    """A cluster that is already running.

    :ivar context: the name of the cluster's context in the kubeconfig.
    :ivar image: the name and tag of Pico's image in the cluster.
    """

    def __init__(self, context: str, image: str) -> None:
        self.context, self.image = context, image
        self._kubectl, self._helm = program("kubectl"), program("helm")

    def kubectl(self, *arguments: str, data: bytes = b"") -> str:
        """Run kubectl, and return its output.

        :raises AssertionError: the command failed.
        """
        return self._run([self._kubectl, f"--context={self.context}", *arguments], data)

    def helm(self, *arguments: str, data: bytes = b"") -> str:
        """Run Helm, and return its output.

        :raises AssertionError: the command failed.
        """
        return self._run([self._helm, f"--kube-context={self.context}", *arguments], data)

    def get(self, namespace: str, *arguments: str) -> Any:
        """Return the result of ``kubectl get``."""
        return json.loads(self.kubectl(f"--namespace={namespace}", "get", "--output=json", *arguments))

    def apply(self, namespace: str, *manifests: object) -> None:
        """Create or update objects."""
        document = json.dumps({"apiVersion": "v1", "kind": "List", "items": manifests})
        self.kubectl(f"--namespace={namespace}", "apply", "--filename=-", data=document.encode())

    def _run(self, command: Sequence[str], data: bytes) -> str:
        return output_of(command, data, USER_ENVIRONMENT)
