"""Extraction of the definitions that one class needs from a script, without running the rest of the script.

Only top-level imports, classes, functions and constants are selected, so the script does not need a `__main__` guard. A
class that needs anything else fails with a `NameError`, which `replay` reports in a `NotReplayed` warning.
"""

import ast
import builtins
import re
import symtable
from typing import Final

_CONSTRUCTORS: Final = frozenset(
    "Decimal Enum Fraction IntEnum NamedTuple NewType StrEnum Struct TypeVar TypedDict UUID ZoneInfo bytes compile "
    "date datetime dict float frozenset getLogger int len list max min namedtuple range set sorted str timedelta "
    "timezone tuple".split()
)
"""Names of functions that only construct a value.

An assignment that calls anything other than these, or the script's own dataclasses and named tuples, does not count as
a constant.
"""


def definitions(script: ast.Module, class_name: str) -> ast.Module:
    """Return the statements of `script` that define `class_name` and, transitively, every name it uses."""
    defined = _available(script)
    types = {name for each, names in defined.items() if not _is_function(each) for name in names}
    needed = {class_name, "*"}
    chosen: set[ast.stmt] = set()
    while found := [each for each, names in defined.items() if each not in chosen and names & needed]:
        chosen.update(found)
        for each in found:
            needed |= _global_names(each)
            needed |= _quoted_words(each) & types  # An annotation may be a string.
    return ast.Module([each for each in script.body if each in chosen], type_ignores=[])


def _available(script: ast.Module) -> dict[ast.stmt, set[str]]:
    """Map each top-level statement to the names that it defines. "*" marks a statement that is always needed."""
    found: dict[ast.stmt, set[str]] = {}
    constructors: set[str] = set(_CONSTRUCTORS)
    known = set(dir(builtins)) | {"__file__"}
    for statement in script.body:
        match statement:
            case ast.ImportFrom(module="__future__"):
                names = {"*"}
            case ast.Import(names=aliases) | ast.ImportFrom(names=aliases):
                names = {each.asname or each.name.partition(".")[0] for each in aliases}
            case ast.ClassDef(name=name) | ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name):
                names = {name}
            case _:
                names = _constant_names(statement, constructors, known)
        if isinstance(statement, ast.ClassDef) and _is_record(statement):
            constructors.add(statement.name)
        found[statement] = names
        known |= names
    return found


def _constant_names(statement: ast.stmt, constructors: set[str], known: set[str]) -> set[str]:
    """Return the names that an assignment binds, if it calls only `constructors` and uses only `known` names.

    Otherwise, and for any other kind of statement, return an empty set.
    """
    is_alias = isinstance(statement, ast.TypeAlias)
    if not is_alias and not isinstance(statement, ast.Assign | ast.AnnAssign):
        return set()
    nodes = list(ast.walk(statement))
    called = {ast.unparse(each.func).rpartition(".")[2] for each in nodes if isinstance(each, ast.Call)}
    bound = {each.id for each in nodes if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store)}
    # Comprehension variables also count as global names.
    has_known_names = is_alias or _global_names(statement) <= known | bound
    return bound if called <= constructors and has_known_names else set()


def _is_record(kind: ast.ClassDef) -> bool:
    head = " ".join(map(ast.unparse, [*kind.decorator_list, *kind.bases]))
    return re.search(r"\b(dataclass|NamedTuple)\b", head) is not None


def _is_function(statement: ast.stmt) -> bool:
    return isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef)


def _global_names(statement: ast.stmt) -> set[str]:
    """Return the names that a statement may look up in its module, excluding function locals."""
    names = set()
    scopes = [symtable.symtable(ast.unparse(statement), "script", "exec")]
    for scope in scopes:
        scopes += scope.get_children()
        used = [each for each in scope.get_symbols() if each.is_referenced()]
        names |= {each.get_name() for each in used if each.is_global() or isinstance(scope, symtable.Class)}
    return names


def _quoted_words(statement: ast.stmt) -> set[str]:
    constants = [each.value for each in ast.walk(statement) if isinstance(each, ast.Constant)]
    return {word for each in constants if isinstance(each, str) for word in re.findall(r"\w+", each)}
