"""Checks the rules of ``docs/internals/style.md`` that can be read from the syntax."""

from __future__ import annotations

import ast
from collections import defaultdict

from twisted.trial.unittest import SynchronousTestCase

from tests.repository.source import SOURCE, syntax_nodes

#: The callbacks of a single request, stream or connection, and the hooks of pico.testing, which are public.
ASSIGNED_CALLBACKS = {
    "Exchange.grow",
    "TunnelStream.on_retire",
    "WebSocketTransport.on_notice",
    "DatagramNetwork.watch",
    "MemoryMember.watch",
}

#: The modules whose classes are named after what users and peers see.
NAMED_FROM_OUTSIDE = ("pico.config.", "pico.wire.", "pico.node.fleet.model.")


def find(is_wrong):
    return [
        f"{path.relative_to(SOURCE)}:{node.lineno}"
        for path, nodes in syntax_nodes().items()
        for node in nodes
        if is_wrong(node)
    ]


def is_parallel_assignment(node):
    if not isinstance(node, ast.Assign):
        return False
    sides = [node.targets[0], node.value]
    if not all(isinstance(side, ast.Tuple) for side in sides):
        return False
    targets, values = ({ast.unparse(each) for each in side.elts} for side in sides)
    return targets != values


def is_nested_conditional(node):
    return isinstance(node, ast.IfExp) and sum(isinstance(each, ast.IfExp) for each in ast.walk(node)) > 1


def is_multiplication_by_a_condition(node):
    def is_condition(factor):
        return isinstance(factor, ast.Compare | ast.BoolOp) or ast.unparse(factor).startswith(("not ", "bool("))

    if not (isinstance(node, ast.BinOp) and isinstance(node.op, ast.Mult)):
        return False
    return is_condition(node.right) or isinstance(node.left, ast.Compare)


def is_unpacked_tuple(node):
    return isinstance(node, ast.Starred) and isinstance(node.value, ast.Tuple)


def placeholders_of(definition):
    """Yield the public attributes of a class that start as ``None`` or a lambda, and are meant to hold a function."""
    for method in definition.body:
        if isinstance(method, ast.FunctionDef) and method.name == "__init__":
            for node in ast.walk(method):
                if isinstance(node, ast.AnnAssign) and ast.unparse(node.annotation).startswith("Callable"):
                    name = node.target.attr if isinstance(node.target, ast.Attribute) else "_local"
                    if isinstance(node.value, ast.Lambda | ast.Constant) and not name.startswith("_"):
                        yield f"{definition.name}.{name}"


class StatementTests(SynchronousTestCase):
    def test_only_swaps_are_parallel_assignments(self):
        self.assertEqual(find(is_parallel_assignment), [])

    def test_conditional_expressions_are_not_nested(self):
        self.assertEqual(find(is_nested_conditional), [])

    def test_nothing_is_multiplied_by_a_condition(self):
        self.assertEqual(find(is_multiplication_by_a_condition), [])

    def test_no_tuple_is_written_only_to_be_unpacked(self):
        self.assertEqual(find(is_unpacked_tuple), [])


class ClassTests(SynchronousTestCase):
    def test_long_lived_objects_get_their_callbacks_in_their_constructors(self):
        classes = [node for nodes in syntax_nodes().values() for node in nodes if isinstance(node, ast.ClassDef)]
        self.assertEqual({name for each in classes for name in placeholders_of(each)}, ASSIGNED_CALLBACKS)

    def test_classes_that_other_packages_import_have_unique_names(self):
        classes = set()
        shared = set()
        for path, nodes in syntax_nodes().items():
            module = ".".join(path.relative_to(SOURCE.parent).with_suffix("").parts)
            classes |= {(module, node.name) for node in nodes[0].body if isinstance(node, ast.ClassDef)}
            for node in nodes:
                if isinstance(node, ast.ImportFrom) and not module.startswith(f"{node.module.rpartition('.')[0]}."):
                    shared |= {(node.module, alias.name) for alias in node.names}
        modules = defaultdict(list)
        for module, name in sorted(classes & shared):
            if not f"{module}.".startswith(NAMED_FROM_OUTSIDE):
                modules[name].append(module)
        self.assertEqual({name: found for name, found in modules.items() if len(found) > 1}, {})
