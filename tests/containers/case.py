"""The base class of tests that share a Docker engine with Pico's image."""

from __future__ import annotations

import json
from typing import Any

from tests.containers.engine import Engine
from tests.containers.image import PICO_IMAGE, image_archive
from tests.system.case import SharedTestbedTestCase, Testbed
from tests.system.processes import eventually


class ImageTestCase(SharedTestbedTestCase):
    engine: Engine

    @classmethod
    def set_scene(cls, testbed: Testbed) -> None:
        archive = image_archive()
        cls.engine = testbed.run(Engine())
        cls.engine.docker("load", f"--input={archive}")
        cls.engine.docker("tag", PICO_IMAGE, "pico:latest")  # The manual and the demo use this tag.

    def inspect(self, name: str) -> Any:
        """Return what the engine knows about a container or an image."""
        return json.loads(self.engine.docker("inspect", name))[0]

    def log_of(self, container: str) -> str:
        """Return a container's standard output and standard error together."""
        return self.engine.sandbox.run(["sh", "-c", 'docker logs "$0" 2>&1', container])

    def wait_until_healthy(self, container: str) -> None:
        def healthy() -> bool:
            return bool(self.inspect(container)["State"]["Health"]["Status"] == "healthy")

        eventually(healthy, f"{container} to be healthy", timeout=120, interval=0.5)
