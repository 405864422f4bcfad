"""The key in a node's state directory with which ``pico fleet`` signs its own tokens on the node's machine."""

from __future__ import annotations

import hmac
import json
from typing import Final

from pico.base.account import account_name
from pico.config.text import encode_secret
from pico.wire.fleet import encode

#: The file in ``state_dir`` with which ``pico fleet`` signs its tokens on the node's machine.
OPERATOR_KEY: Final = "fleet/operator.key"

_HEADER: Final = {"alg": "HS256", "typ": "JWT"}

#: The seconds for which such tokens are valid.
_VALID: Final = 60


def operator_token(key: str, port: int, now: float, seconds: int = _VALID) -> str:
    """Sign a token with the operator's key. It is valid for one port and by default for a moment, so that another
    program on this machine gains nothing by receiving it. Its subject is the account that runs this process.
    """
    # PyJWT would import cryptography, which takes longer than the rest of a command.
    claims = {"sub": account_name(), "aud": f"admin:{port}", "exp": int(now) + seconds}
    text = ".".join(encode(json.dumps(part).encode()) for part in (_HEADER, claims))
    signature = hmac.digest(encode_secret(key), text.encode(), "sha256")
    return f"{text}.{encode(signature)}"
