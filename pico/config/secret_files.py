"""Read the files of secrets that settings such as ``token_file`` name."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import attrs

from pico.config.faults import Fault
from pico.config.fields import Leaf, parse_value
from pico.config.keys import Keys, SourcedValue, Values
from pico.config.kinds import Kind
from pico.config.passwords import password_file_warning
from pico.config.text import bare, is_text


@attrs.frozen
class SecretFile:
    """The content of a file that holds a secret.

    :ivar exposed: whether all users of the machine can read the file.
    """

    text: str = attrs.field(repr=False)
    exposed: bool = False


class ReadSecret(Protocol):
    """Reads the file of a secret."""

    def __call__(self, path: str, /) -> SecretFile:
        """Return the content; raise :class:`ValueError` with the reason if it cannot be read."""


class SecretFiles:
    """Reads the files that settings such as ``token_file`` name, and uses their content as the value of the secret.

    :ivar paths: the paths of the files that were read, by the dotted path of the setting that names them.
    """

    def __init__(self, read: ReadSecret | None, warnings: list[str], *, needs_token: bool = False) -> None:
        """:param read: reads the file of a secret. If it is ``None``, a setting that names such a file is an error.
        :param needs_token: whether an empty token file is an error, and not only a warning.
        """
        self._needs_token = needs_token
        self._read = read
        self._warnings = warnings
        self.paths: dict[str, str] = {}

    def load(self, keys: Keys, sources: Sequence[Values], values: Values, faults: list[Fault], above: str = "") -> None:
        """Resolve the secret settings of a configuration, reading files where necessary, and store them in ``values``.

        :param sources: the sources in order of precedence. The first source that sets a secret or its file wins.
        :param above: the prefix of the dotted paths in :attr:`paths`.
        """
        for file in keys.leaves:
            if not file.secret:
                continue
            values.pop(file.path, None)
            values.pop(file.secret, None)
            secret, path = self._load(keys.by_path[file.secret], file, sources, faults)
            if secret is not None:
                values[file.secret] = secret
                if isinstance(secret.value, tuple) and any(bare(each) != each for each in secret.value):
                    self._warnings.append(
                        f"{secret.origin}: {'.'.join(file.secret)} has quotes or a byte order mark, which are part of "
                        "the secret; nodes that have it without them cannot connect, and their tokens are refused"
                    )
                if isinstance(secret.value, tuple) and any(each.startswith("#") for each in secret.value):
                    self._warnings.append(
                        f"{secret.origin}: {'.'.join(file.secret)} has a secret that begins with #, which does not "
                        "start a comment there, so that secret is still in use; to end a secret, delete it"
                    )
            if path:
                self.paths[above + file.dotted] = path

    def _load(
        self, secret: Leaf, file: Leaf, sources: Sequence[Values], faults: list[Fault]
    ) -> tuple[SourcedValue | None, str]:
        """Return the value of a secret setting from the first source that sets it directly or names its file, and the
        path of that file (empty if set directly). The value is ``None`` if it is unset or an error was added to
        ``faults``.

        :param secret: the secret setting, such as ``token``.
        :param file: the setting that names its file, such as ``token_file``.
        """
        for source in sources:
            plain = source.get(secret.path)
            named = source.get(file.path)
            if named is None or not named.value:
                if plain is not None:
                    return plain, ""
                continue
            path = str(named.value)
            context = ""
            try:
                if plain is not None and plain.value:
                    raise ValueError(f"set {secret.dotted} or {file.dotted}, not both")
                context = f"cannot read {path}: "
                if self._read is None:
                    raise ValueError("files are not supported here")
                content = self._read(path)
                context = f"{path}: "
                text = content.text.rstrip("\r\n") if is_text(content.text) else content.text
                value = parse_value(secret, text)
            except ValueError as error:
                where = file.dotted if named.line else ""
                faults.append(Fault(named.source, named.line, where, f"{context}{error}", elsewhere=bool(context)))
                return None, ""
            if not value and (
                secret.setting.kind.protects or (self._needs_token and secret.setting.kind is Kind.TOKEN)
            ):
                faults.append(Fault(named.source, named.line, file.dotted if named.line else "", f"{path} is empty"))
                return None, ""
            if not value and secret.setting.kind is Kind.TOKEN:
                self._warnings.append(f"{named.origin}: {path} contains no token; save the token in that file")
            if value:
                if content.exposed and secret.setting.kind.secret:
                    self._warnings.append(f"{named.origin}: all users can read {path}; run: chmod 600 {path}")
                if secret.setting.kind is Kind.PASSWORD and (warning := password_file_warning(text)):
                    self._warnings.append(f"{named.origin}: {path}: {warning}")
                return SourcedValue(value, named.source, named.line), path
        return None, ""
