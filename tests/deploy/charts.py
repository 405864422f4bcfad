"""Renders the Helm charts, and reads the results.

``python -m tests.deploy.charts HELM`` renders all charts with this Helm.
"""

from __future__ import annotations

import base64
import functools
import hashlib
import json
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, cast

import attrs
import yaml

HERE: Final = Path(__file__).parent
ETC: Final = HERE.parent.parent / "etc"
HELM: Final = ETC / "helm"
CHARTS: Final = ("pico", "pico-agent")

#: Replaces the random key that Helm generates for the cluster.
KEY: Final = "0123456789abcdef" * 4
NAMESPACE: Final = "tunnels"

_KEY = re.compile(r"^  cluster-keys: \S+$", re.MULTILINE)
_DASHBOARD = re.compile(r"^  pico-(\w+)\.json: \|\n((?:    .*\n|\n)*)", re.MULTILINE)
_ALERTS = re.compile(r"^  groups:\n((?:   .*\n| *\n)*)", re.MULTILINE)

Manifest = Mapping[str, object]


@functools.cache
def _read(path: Path) -> Sequence[Manifest]:
    documents = yaml.safe_load_all(path.read_text(encoding="utf-8"))
    return [cast("Manifest", document) for document in documents if document is not None]


@attrs.frozen
class Rendering:
    """A chart rendered with certain values.

    :ivar full: whether with the values in ``values``, or with the defaults.
    :ivar variant: the suffix of another file in ``values``, for features that exclude others.
    """

    chart: str
    full: bool
    variant: str = ""

    @property
    def name(self) -> str:
        """Name of its files."""
        return f"{self.chart}-{self.variant or ('full' if self.full else 'default')}"

    @property
    def path(self) -> Path:
        """Path of the manifests."""
        return HERE / "rendered" / f"{self.name}.yaml"

    def manifests(self) -> Sequence[Manifest]:
        return _read(self.path)


RENDERINGS: Final = (
    *(Rendering(chart, full) for chart in CHARTS for full in (False, True)),
    *(Rendering(chart, False, "fleet") for chart in CHARTS),
)


def digest() -> str:
    """Return a digest of the charts and values, by which a test detects outdated renderings. It excludes dashboards and
    alerts.
    """
    paths = [path for chart in CHARTS for path in (HELM / chart).rglob("*") if path.is_file()]
    paths = [path for path in paths if "files" not in path.relative_to(HELM).parts]
    found = hashlib.sha256()
    for path in sorted([*paths, *(HERE / "values").iterdir(), Path(__file__)]):
        found.update(str(path.name).encode() + b"\0" + path.read_bytes() + b"\0")
    return found.hexdigest()


DIGEST: Final = HERE / "rendered" / "digest"


def rendered(helm: str, rendering: Rendering) -> str:
    """Lint and render a chart."""
    name = rendering.name if rendering.variant else rendering.chart
    values = [f"--values={HERE / 'values' / name}.yaml"] if rendering.full or rendering.variant else []
    chart = str(HELM / rendering.chart)
    subprocess.run([helm, "lint", "--strict", chart, "--kube-version=1.31.0", *values], check=True, capture_output=True)
    command = [helm, "template", rendering.chart, chart, f"--namespace={NAMESPACE}", "--kube-version=1.31.0", *values]
    text = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    text = _KEY.sub(f"  cluster-keys: {base64.b64encode(KEY.encode()).decode()}", text)
    return _without_copies(text)


def _without_copies(text: str) -> str:
    """Replace dashboards and alerts, which are large, after checking that they equal the originals."""
    for name, block in _DASHBOARD.findall(text):
        original = (ETC / "grafana" / "dashboards" / f"{name}.json").read_text(encoding="utf-8")
        assert json.loads(block) == json.loads(original), name
    for block in _ALERTS.findall(text):
        original = (ETC / "prometheus" / "alerts.yaml").read_text(encoding="utf-8")
        original = original.replace("https://pico.example", "https://docs.example.com/pico")
        assert yaml.safe_load(f"groups:\n{block}") == yaml.safe_load(original)
    text = _DASHBOARD.sub(lambda found: f"  pico-{found[1]}.json: '{{}}'\n", text)
    return _ALERTS.sub("  groups: []\n", text)


def render_all(helm: str) -> None:
    """Render all charts."""
    for rendering in RENDERINGS:
        rendering.path.write_text(rendered(helm, rendering), encoding="utf-8")
    DIGEST.write_text(digest() + "\n", encoding="utf-8")


if __name__ == "__main__":
    render_all(sys.argv[1])
