"""Seeds for simulations, which are tests whose course depends on random numbers.

A simulation normally runs with the fixed seeds that it names. The variable ``SEEDS`` replaces them, as in
``SEEDS=12,68`` or ``SEEDS=0-99``, and :mod:`tests.search` tries fresh seeds.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from typing import Any


def parse_seeds(text: str) -> list[int]:
    """Return the seeds in a list of numbers and ranges, such as ``3,10-12``."""
    seeds: list[int] = []
    for part in text.split(","):
        match = re.fullmatch(r"([0-9]+)(?:-([0-9]+))?", part)
        found = range(int(match[1]), int(match[2] or match[1]) + 1) if match else ()
        if not found:
            raise ValueError(f"SEEDS={text} is not a list of numbers and ranges, such as 12,68 or 0-99")
        seeds += found
    return seeds


class Simulation:
    """A test method that takes a seed. In its class, one test for each seed takes its place."""

    #: The simulations of all imported modules.
    known: list[Simulation] = []

    def __init__(self, method: Callable[[Any, int], object], seeds: Sequence[int]) -> None:
        self._method, self._seeds = method, seeds

    def __set_name__(self, case: type, name: str) -> None:
        self.case, self.name = case, name
        delattr(case, name)
        for seed in self._seeds:
            self.add_test(seed)
        self.known.append(self)

    @property
    def id(self) -> str:
        return f"{self.case.__module__}.{self.case.__qualname__}.{self.name}"

    def add_test(self, seed: int) -> str:
        """Add the test for a seed to the class, and return the test's name."""

        def test(case: object) -> object:
            return self._method(case, seed)

        test.__name__ = f"{self.name}_with_seed_{seed}"
        setattr(self.case, test.__name__, test)
        return test.__name__


def seeded(*fixed: int) -> Callable[[Callable[[Any, int], object]], Simulation]:
    """Declare a test method with the argument ``seed`` as a simulation, which has to pass with every seed.

    :param fixed: the seeds for ordinary runs. They should include seeds that have once found a fault.
    """
    chosen = os.environ.get("SEEDS")
    return lambda method: Simulation(method, parse_seeds(chosen) if chosen else fixed)
