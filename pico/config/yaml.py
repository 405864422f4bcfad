"""YAML without surprises, with line numbers.

YAML 1.1 reads ``NO`` as false and ``12:34`` as 754, silently accepts duplicate keys, and can grow exponentially through
aliases. Here scalars remain text until the setting's kind parses them, duplicate keys are faults, aliases count like
copies, of which there is a limit, and further documents and tags except ``!!binary`` are rejected.

Import this module only if there is a file: PyYAML takes long to load.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Mapping

import yaml

from pico.config.faults import Fault
from pico.config.file_reader import Listing, Node, Scalar, Section
from pico.config.text import decode_secret, quoted

#: A dollar sign followed by another one, by a name in braces, by an unclosed brace, by a name, or by a character that
#: shells and Piko expand. Other dollar signs are literal.
_DOLLAR = re.compile(r"\$(?:(\$)|\{([^}\n]*)(\}?)|([A-Za-z_][A-Za-z0-9_]*)|[0-9*#@!?-])")
_NAME = re.compile(r"([A-Za-z_][A-Za-z0-9_]*)(?::(.*))?", re.DOTALL)

#: What follows the colon in a shell's ``${VAR:-default}`` and its relatives. Taken as a default, it would turn
#: ``${PASSWORD:-}`` into the password ``-``.
_SHELL_OPERATORS = ("-", "?", "=", "+")

#: Private-use characters, which YAML accepts and which have no other meaning.
_BEGIN = "\ue000"
_END = "\ue001"


class Variables:
    """Expands ``$VAR``, ``${VAR}``, ``${VAR:default}`` and ``$$`` (a literal ``$``) in a YAML file.

    Values are inserted into scalars after parsing, because a colon or line break in a value would change the structure
    of the file. Until then, a marker that YAML never takes for syntax replaces each variable.

    :ivar text: the file with markers.
    """

    def __init__(self, text: str, environment: Mapping[str, str]) -> None:
        self._environment = environment
        self._found: list[re.Match[str]] = []
        begin = _BEGIN
        while begin in text:
            begin += _BEGIN
        self._begin = begin
        self._mark = re.compile(f"{begin}([0-9]+){_END}")
        self.text = _DOLLAR.sub(self._note, text)

    def fill(self, scalar: str) -> tuple[str, list[str]]:
        """Replace the placeholders for environment variables in a YAML scalar by the variables' values.

        :return: the expanded text, and an error message for each variable that could not be expanded.
        """
        problems: list[str] = []

        def value(match: re.Match[str]) -> str:
            text, problem = self._value(self._found[int(match[1])])
            if problem:
                problems.append(problem)
            return text

        return self._mark.sub(value, scalar), problems

    def without_markers(self, text: str) -> str:
        """Return a changed :attr:`text` with the variables as the file has written them."""
        return self._mark.sub(lambda marker: self._found[int(marker[1])][0], text)

    def _note(self, match: re.Match[str]) -> str:
        self._found.append(match)
        return f"{self._begin}{len(self._found) - 1}{_END}"

    def _value(self, dollar: re.Match[str]) -> tuple[str, str]:
        if dollar[1]:
            return "$", ""
        name = _NAME.fullmatch(dollar[4] or dollar[2] or "")
        if name is None or not (dollar[3] or dollar[4]):
            return "", f"{quoted(dollar[0])} is not ${{VARIABLE}} or ${{VARIABLE:default}}; write $$ for a literal $"
        if name[1] in self._environment:
            return self._environment[name[1]], ""
        if name[2] is not None and name[2].startswith(_SHELL_OPERATORS):
            return "", (
                f"environment variable {name[1]} is not set, and the shell's ${{{name[1]}:{name[2][0]}...}} is not "
                f"supported; set the variable, or write ${{{name[1]}:default}}"
            )
        if name[2] is not None:
            return name[2], ""
        advice = "write $$ for a literal $" if dollar[4] else f"write ${{{name[1]}:default}}"
        return "", f"environment variable {name[1]} is not set; set it, or {advice}"


#: Maximum nesting depth, twice that of the deepest setting.
MAX_DEPTH = 20

#: Maximum number of keys and values, with the copies that aliases make.
MAX_NODES = 300_000

#: The space characters of web pages and word processors, which YAML does not treat as whitespace.
_BLANK = "[ \u00a0\u2000-\u200a\u202f\u3000]"
_BEFORE_VALUE = re.compile(rf"^{_BLANK}*(?:-{_BLANK}+)*(?:[\w.-]+:{_BLANK}+)?", re.MULTILINE)

#: The YAML tag for binary secrets, which are written in base64.
_BINARY = "tag:yaml.org,2002:binary"

#: A line whose key has no space after its colon.
_NO_BLANK = re.compile(r"\s*(?:- +)*([\w.-]+):[^\s/]")


_NOTHING = Section({}, 1)

#: PyYAML's context of errors in a quoted text, except for those of escape sequences.
_QUOTED = "while scanning a quoted scalar"

#: PyYAML's problems with a key that has no space after its colon, among others.
_MAPPING_VALUES = "mapping values are not allowed here"
_NO_COLON = "could not find expected ':'"

#: What to do about PyYAML's problems.
_ADVICE = {
    "'\\t'": "indent with spaces",
    "escape": "write paths with \\ without quotes",
    "'`'": "remove ``` lines, and put other values with ` in quotes",
    "'@'": "put the value in quotes",
    "'%'": "put the value in quotes",
    "undefined alias": "if it is a value that begins with *, put quotes around it",
    "expected <block end>": "correct the indentation, or the quotes around a value",
    _MAPPING_VALUES: "correct the indentation, or put a value with a colon in quotes",
    _NO_COLON: "write key: value, or - item",
}


#: An IPv6 address in brackets, possibly with a port or as a network. PyYAML takes it for a list.
_IPV6 = re.compile(r"\[[0-9A-Fa-f]*:[0-9A-Fa-f]*:[0-9A-Fa-f:.]*\]([:/][0-9]+)?")

_COLON = re.compile(":[:0-9]")

#: Longest address that is looked for.
_MAX_ADDRESS = 60


class Loader(yaml.SafeLoader):
    """Accepts tabs wherever YAML allows them, and ``:8000`` and ``[::1]:8000`` without quotes."""

    def scan_to_next_token(self) -> None:
        super().scan_to_next_token()
        while self.peek() == "\t" and self._can_skip_tab():
            self.forward()
            super().scan_to_next_token()

    def fetch_flow_sequence_start(self) -> None:
        address = _IPV6.match(self.prefix(_MAX_ADDRESS))
        if address is None:
            super().fetch_flow_sequence_start()
            return
        # As fetch_plain does.
        self.save_possible_simple_key()
        self.allow_simple_key = False
        start = self.get_mark()
        self.forward(address.end())
        self.tokens.append(yaml.ScalarToken(address[0], True, start, self.get_mark()))

    def check_value(self) -> bool:
        return not self._begins_address() and super().check_value()

    def check_plain(self) -> bool:
        return self._begins_address() or super().check_plain()

    def _begins_address(self) -> bool:
        """Whether a colon within brackets begins ``:8000`` or ``::1``. After a quoted key, it does not."""
        before = self.buffer[max(self.pointer - 1, 0)]
        return before in " \t[," and _COLON.match(self.prefix(2)) is not None

    def _can_skip_tab(self) -> bool:
        """Return whether a tab is not indentation: text precedes it on its line, or at most a comment follows."""
        if self.flow_level or self.buffer[self.pointer - self.column : self.pointer].strip(" \t"):
            return True
        length = 1
        while self.peek(length) in " \t":
            length += 1
        return self.peek(length) in "\0\r\n#"


def with_plain_spaces(text: str) -> str:
    """Replace the typographic spaces before keys and values."""
    return _BEFORE_VALUE.sub(lambda found: re.sub(_BLANK, " ", found[0]), text)


def compose(text: str) -> yaml.Node | None:
    """Return PyYAML's tree of the first document, with the position of each node; ``None`` if there is no document.

    :raises yaml.YAMLError: the text is not valid.
    """
    return next(yaml.compose_all(text, Loader=Loader), None)


def read(text: str, source: str, faults: list[Fault], variables: Variables | None = None) -> Section:
    """Parse one YAML document.

    :param source: the file's name, for messages.
    :param faults: receives all problems; whatever could be parsed is returned.
    :param variables: the environment variables found in the file. If given, ``text`` is the file with markers in their
        place.
    """
    text = with_plain_spaces(text)
    try:
        fault = _unwanted(text, source)
        root = None if fault else compose(text)
    except yaml.MarkedYAMLError as error:
        line, reason = _explain(error, text)
        fault = Fault(source, line, "", f"invalid YAML: {reason}")
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, error.position) + 1
        fault = Fault(source, line, "", f"invalid YAML: character U+{ord(text[error.position]):04X} is not allowed")
    if fault:
        faults.append(fault)
        return _NOTHING
    if root is None:
        return _NOTHING
    converted = _Converter(source, faults, variables).convert(root, "")
    if isinstance(converted, Scalar) and converted.empty:
        return _NOTHING
    if not isinstance(converted, Section):
        faults.append(Fault(source, converted.line, "", "must contain keys and values, such as grace_period: 1m"))
        return _NOTHING
    return converted


def _explain(error: yaml.MarkedYAMLError, text: str) -> tuple[int, str]:
    """Return the line number to report for a YAML syntax error, and a message that says how to fix it."""
    begin = error.context_mark.line + 1 if error.context_mark else 0
    line = error.problem_mark.line + 1 if error.problem_mark else begin
    reason = str(error.problem or error.context)
    if error.context == _QUOTED:
        # It is noticed at the end of the file.
        return begin, "missing closing quote"
    if error.context == "while scanning an alias":
        return line, "a value that begins with * is read as an alias; put quotes around it, as in '*.example.com'"
    if error.context == "while scanning a simple key" or "<stream end>" in reason:
        line = begin
    if reason in (_MAPPING_VALUES, _NO_COLON):
        # The text of such a key goes on in the next line.
        for number, each in enumerate(text.split("\n")[:line][-2:], max(1, line - 1)):
            found = _NO_BLANK.match(each)
            if found:
                return number, f"write a space after {found[1]}:"
    if str(error.context).startswith("while parsing a flow"):
        return line, f"{reason}; check that the bracket in line {begin} is closed"
    return line, "; ".join([reason, *(advice for problem, advice in _ADVICE.items() if problem in reason)])


def _unwanted(text: str, source: str) -> Fault | None:
    """Return an error for the first unsupported YAML feature: a tag, a second document, or deep nesting."""
    depth = 0
    documents: list[yaml.Event] = []
    for event in yaml.parse(text, Loader=Loader):
        problem = ""
        if getattr(event, "tag", None) not in (None, _BINARY):
            problem = "tags such as !!str are not supported"
        elif isinstance(event, yaml.DocumentStartEvent):
            documents.append(event)
        elif len(documents) > 1 and isinstance(event, yaml.NodeEvent) and getattr(event, "value", None) != "":
            # A final --- begins an empty document, which does no harm.
            return Fault(source, _line_of(documents[-1]), "", "only one document per file is supported")
        elif isinstance(event, yaml.CollectionStartEvent):
            depth += 1
            problem = "nested too deeply" if depth > MAX_DEPTH else ""
        elif isinstance(event, yaml.CollectionEndEvent):
            depth -= 1
        if problem:
            return Fault(source, _line_of(event), "", problem)
    return None


def _line_of(event: yaml.Event) -> int:
    return event.start_mark.line + 1 if event.start_mark else 0


class _Converter:
    def __init__(self, source: str, faults: list[Fault], variables: Variables | None) -> None:
        self._source = source
        self._faults = faults
        self._variables = variables
        self._left = MAX_NODES
        self._above: list[yaml.Node] = []

    def convert(self, node: yaml.Node, path: str) -> Node:
        """Convert a PyYAML node recursively into a ``Scalar``, ``Section`` or ``Listing`` with line numbers. An error
        is recorded if YAML aliases make the document circular or too large.
        """
        line = node.start_mark.line + 1
        self._left -= 1
        if self._left < 0:
            return Scalar("", line, faulty=True)
        if node in self._above or len(self._above) > MAX_DEPTH or not self._left:
            self._left = 0
            self._faults.append(Fault(self._source, line, path, "its aliases make it too large"))
            return Scalar("", line, faulty=True)
        if isinstance(node, yaml.ScalarNode):
            return self._scalar(node, line, path)
        self._above.append(node)
        try:
            if isinstance(node, yaml.MappingNode):
                return self._section(node, line, path)
            return Listing([self.convert(item, f"{path}[{n}]") for n, item in enumerate(node.value)], line)
        finally:
            self._above.pop()

    def _section(self, node: yaml.MappingNode, line: int, path: str) -> Section:
        items: dict[str, tuple[int, Node]] = {}
        merged: list[yaml.Node] = []
        for key, value in node.value:
            key_line = key.start_mark.line + 1
            if key.tag == "tag:yaml.org,2002:merge":
                merged += value.value if isinstance(value, yaml.SequenceNode) else [value]
                continue
            if not isinstance(key, yaml.ScalarNode):
                self._faults.append(Fault(self._source, key_line, path, "keys must be plain text"))
                continue
            name = self._filled(key.value, key_line, path)
            below = f"{path}.{name}" if path else name
            if name in items:
                first = items[name][0]
                self._faults.append(Fault(self._source, key_line, below, f"duplicate key; already set in line {first}"))
                continue
            items[name] = (key_line, self.convert(value, below))
        for other in merged:
            section = self.convert(other, path)
            if isinstance(section, Section):
                items = {**section.items, **items}
            elif not (isinstance(section, Scalar) and section.faulty):
                self._faults.append(Fault(self._source, section.line, path, "<<: must be a section, such as *name"))
        return Section(items, line)

    def _scalar(self, node: yaml.ScalarNode, line: int, path: str) -> Scalar:
        if node.tag == "tag:yaml.org,2002:null":
            return Scalar("", line, True)
        count = len(self._faults)
        text = self._filled(node.value, line, path)
        if len(self._faults) > count:
            return Scalar("", line, faulty=True)
        if node.tag == _BINARY:
            try:
                text = decode_secret(b64decode(text))
            except ValueError:
                self._faults.append(Fault(self._source, line, path, "!!binary must be followed by base64"))
                return Scalar("", line, faulty=True)
        # Like null, so that the default applies.
        empty = not text and node.style is None
        return Scalar(text, line, empty, unset=bool(node.value and not text))

    def _filled(self, text: str, line: int, path: str) -> str:
        if self._variables is None:
            return text
        text, problems = self._variables.fill(text)
        self._faults.extend(Fault(self._source, line, path, problem) for problem in problems)
        return text
