"""Finds the messages and the remedies of the errors that a module makes, without running it."""

import ast
from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import NamedTuple

CODE_FIRST = ("rejected", "try_again", "Refused", "incomplete")
"""The makers of errors whose second argument is the message."""
NOT_ERRORS = ("AlarmKind", "AlarmRow", "Job")
"""Other things that have a remedy."""

type Function = ast.FunctionDef | ast.AsyncFunctionDef


class Text(NamedTuple):
    """One form of a message or a remedy. A value that is known only at run time appears as `{its.expression}`."""

    line: int
    text: str


class ErrorTexts:
    """The texts of one module. Variables, parameters and calls are followed as far as the module defines them."""

    def __init__(self, tree: ast.Module, classes: Collection[str]) -> None:
        self.messages: list[Text] = []
        self.remedies: list[Text] = []
        self._values: dict[tuple[Function | None, str], list[tuple[ast.expr, Function | None]]] = defaultdict(list)
        nodes = list(_walk(tree, None))
        functions = {node.name: node for node, _ in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
        for node, scope in nodes:
            match node:
                case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                    self._values[scope, name].append((value, scope))
                case ast.AugAssign(ast.Name(name), _, value):
                    self._values[scope, name].append((value, scope))
                case ast.Return(ast.expr() as value) if scope is not None:
                    self._values[None, f"{scope.name}()"].append((value, scope))
                case ast.Call(function, arguments) if called := functions.get(_name(function)):
                    names = [each.arg for each in called.args.args if each.arg not in ("self", "cls")]
                    for name, value in zip(names, arguments, strict=False):
                        self._values[called, name].append((value, scope))
        for node, scope in nodes:
            match node:
                case ast.Call(function, arguments, keywords) if _name(function) not in NOT_ERRORS:
                    remedies = [each.value for each in keywords if each.arg == "remedy"]
                    if remedies or _name(function) in classes or _name(function) in CODE_FIRST:
                        place = _name(function) in CODE_FIRST
                        self.messages += self._texts(arguments[place : place + 1], scope)
                        self.remedies += self._texts(remedies, scope)
                case ast.Assign([ast.Attribute(_, "message")], value):
                    self.messages += self._texts([value], scope)
                case ast.Assign([ast.Attribute(_, "remedy")], value) | ast.AugAssign(
                    ast.Attribute(_, "remedy"), _, value
                ):
                    self.remedies += self._texts([value], scope)

    def _texts(self, nodes: list[ast.expr], scope: Function | None) -> list[Text]:
        return [Text(node.lineno, text) for node in nodes for text in dict.fromkeys(self._forms(node, scope, 4))]

    def _forms(self, node: ast.expr, scope: Function | None, depth: int) -> list[str]:
        """Return the texts that `node` may stand for. Each choice appears in at least one, but not each combination."""
        values = []
        match node:
            case ast.Constant(str(text)):
                return [text]
            case ast.FormattedValue(value):
                return self._forms(value, scope, depth)
            case ast.IfExp(_, one, other):
                return self._forms(one, scope, depth) + self._forms(other, scope, depth)
            case ast.BoolOp(_, choices):
                return [text for each in choices for text in self._forms(each, scope, depth)]
            case ast.JoinedStr(parts):
                return _joined([self._forms(each, scope, depth) for each in parts])
            case ast.BinOp(left, ast.Add(), right):
                return _joined([self._forms(each, scope, depth) for each in (left, right)])
            case ast.Name(name):
                values = self._values.get((scope, name)) or self._values.get((None, name), [])
            case ast.Call(function):
                values = self._values.get((None, f"{_name(function)}()"), [])
        forms = [text for value, where in values if depth for text in self._forms(value, where, depth - 1)]
        return [f"{{{ast.unparse(node)}}}", *forms]


def _joined(parts: list[list[str]]) -> list[str]:
    count = max(map(len, parts), default=1)
    return ["".join(forms[min(number, len(forms) - 1)] for forms in parts) for number in range(count)]


def _name(function: ast.expr) -> str:
    return getattr(function, "id", None) or getattr(function, "attr", "")


def _walk(node: ast.AST, scope: Function | None) -> Iterator[tuple[ast.AST, Function | None]]:
    """Yield each statement and call below `node`, with the function that it is in."""
    stack = [(node, scope)]
    while stack:
        node, scope = stack.pop()
        if isinstance(node, ast.stmt | ast.Call):
            yield node, scope
        inner = node if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) else scope
        stack += [(child, inner) for child in ast.iter_child_nodes(node)]
