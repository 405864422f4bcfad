"""Explains why SELinux keeps a system service from starting."""

from __future__ import annotations

import os
import sys
from pathlib import Path


def explain_denial(program: str) -> str:
    """Return advice if SELinux does not let systemd run a program; otherwise an empty string."""
    if sys.platform != "linux":
        return ""
    try:
        enforces = Path("/sys/fs/selinux/enforce").read_text().strip() == "1"
        # The program of a virtual environment is a link, and systemd must be allowed to read that too.
        labels = [os.getxattr(program, "security.selinux", follow_symlinks=follow) for follow in (False, True)]
    except OSError:
        return ""
    return advice_for(program, labels) if enforces else ""


def advice_for(program: str, labels: list[bytes]) -> str:
    """Return advice if one of these SELinux labels, such as ``user_u:object_r:user_home_t:s0``, is for users' files."""
    types = (label.decode("ascii", "replace").split(":")[2:3] for label in labels)
    if not any(each and ("home_" in each[0] or each[0] == "user_tmp_t") for each in types):
        return ""
    return (
        f"SELinux does not let a system service run {program}, because it is in a home directory; install a user "
        "service (without sudo), or install Pico and its Python outside of home directories, for example in /opt/pico"
    )
