"""Names the person who runs a command, for the records of what operators have done."""

from __future__ import annotations

import os
import sys
from contextlib import suppress

if sys.platform != "win32":
    import pwd


def account_name() -> str:
    """Return the account that has started this process, which under sudo or doas is the account that ran them.

    Any account can set their variables, so the name also has the account that the process runs as, unless that is root.
    """
    if sys.platform == "win32":
        uid = -1
        name = os.environ.get("USERNAME", "")
    else:
        uid = os.geteuid()
        name = f"uid {uid}"
        with suppress(KeyError):
            name = pwd.getpwuid(uid).pw_name
    caller = os.environ.get("SUDO_USER") or os.environ.get("DOAS_USER") or name
    found = caller if uid == 0 or caller == name else f"{name} for {caller}"
    return found.encode("utf-8", "replace").decode()
