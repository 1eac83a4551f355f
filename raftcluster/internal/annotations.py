"""Resolution of an application's annotations: the one place that turns their spellings into types.

An annotation is evaluated only when it is asked for, so an undefined name in another one does no harm. A method or a
field's default does not hide the type of the same name, as it does when Python evaluates `def list(self) -> list[str]`.

An undefined name raises `NameError`, because it may still be defined later. Any other fault raises `Unresolvable`.

This module is pure: it uses no clock and does no input or output.
"""

import ast
import builtins
import inspect
import sys
import typing
from annotationlib import Format, ForwardRef, get_annotations
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple, Self, TypeAliasType, TypeVar

FROZEN_DICT: Final[Any] = getattr(builtins, "frozendict", dict)
"""`frozendict`, or `dict` on Python 3.14, which lacks it."""

_QUALIFIERS: Final = (typing.ClassVar, typing.Final, typing.ReadOnly, typing.Required, typing.NotRequired)
_MOST_STEPS: Final = 200
"""Maximum number of aliases and wrappers around one type. Only a circular definition has more."""


class Unresolvable(Exception):
    """An annotation does not denote a type."""

    def __init__(self, text: str, remedy: str) -> None:
        super().__init__(text)
        self.remedy = remedy


class Resolved[S](NamedTuple):
    """A type without the aliases, quotes and wrappers around it. Its arguments are not resolved yet."""

    type: Any
    scope: S
    """The scope of the type's arguments."""
    metadata: tuple[Any, ...] = ()
    """The metadata of each `Annotated` around the type, and qualifiers such as `NotRequired`."""


@dataclass(frozen=True, slots=True)
class Namespace:
    """What the names and the type variables in an annotation stand for."""

    local_names: Mapping[str, Any] = field(default_factory=dict)
    """The local names of the function in which the application's class is defined."""
    owner: Any = None
    """The function, class or alias in which the annotation is written."""
    enclosing: type | None = None
    """The class in whose body the annotation is written."""
    variables: Mapping[Any, tuple[Any, Self]] = field(default_factory=dict)
    """The annotation that each type variable stands for, with the scope in which that is written."""

    def annotation(self, owner: Any, name: str) -> tuple[Any, Self]:
        """Return the annotation that a function or a class itself has for `name`, and its scope.

        Raises `KeyError` if there is none.
        """
        if isinstance(owner, type):
            enclosing: type | None = owner
        else:
            outer_name, _, _ = getattr(owner, "__qualname__", "").rpartition(".")
            enclosing = self.enclosing if self.enclosing and self.enclosing.__qualname__ == outer_name else None
        scope = replace(self, owner=owner, enclosing=enclosing)
        source = annotated_names(owner)[name]
        if enclosing is not None and not vars(enclosing).keys().isdisjoint(_names_in(source)):
            try:
                return scope.evaluate(source), scope
            except NameError, Unresolvable:
                pass  # A generated class has no source, and the text is only the `repr` of its types.
        return get_annotations(owner, format=Format.FORWARDREF)[name], scope

    def field_annotation(self, kind: type, name: str) -> tuple[Any, Self]:
        """Like `annotation`, for a field that `kind` may have inherited. This is the scope inside `kind`."""
        found = None
        for owner, scope in self.ancestors(kind):
            source = annotated_names(owner).get(name)
            # A typed dict repeats the annotations of its bases, so the last class with the same source has declared it.
            if source is not None and (found is None or (typing.is_typeddict(kind) and source == found[0])):
                found = source, owner, scope
        if found is None:
            raise KeyError(name)
        _, owner, scope = found
        return scope.annotation(owner, name)

    def ancestors(self, kind: type) -> Iterator[tuple[type, Self]]:
        """Yield `kind` and its bases, each with the scope that binds its type variables as `kind` does."""
        scopes = {kind: self}
        # The MRO of a typed dict lacks its bases, so they are appended as they are found.
        owners = list(kind.__mro__)
        for owner in owners:
            scope = scopes.get(owner) or self.within(owner)
            yield owner, scope
            for base in vars(owner).get("__orig_bases__", ()):
                origin = typing.get_origin(base) or base
                if origin not in scopes:
                    scopes[origin] = scope.body_of(owner).within(base)
                    if typing.is_typeddict(origin):
                        owners.append(origin)

    def body_of(self, kind: type) -> Self:
        """Return the scope of the types that a class statement has outside annotations, as in its bases."""
        return replace(
            self, owner=None, enclosing=kind, local_names=vars(kind).get("__local_names__", self.local_names)
        )

    def within(self, generic: Any) -> Self:
        """Return the scope inside a generic class or alias such as `Pair[int]`, where its type variables are bound."""
        origin = typing.get_origin(generic) or generic
        parameters = getattr(origin, "__parameters__", ())
        given = zip(parameters, typing.get_args(generic), strict=False)
        variables: dict[Any, tuple[Any, Self]] = {each: (argument, self) for each, argument in given}
        inner = replace(self, variables=variables)
        for each in parameters[len(variables) :]:
            if isinstance(each, TypeVar) and each.has_default():
                variables[each] = (each.__default__, replace(inner, owner=origin))
        return inner

    def resolve(self, annotation: Any, *, opens_names: bool = True) -> Resolved[Self]:
        """Return the type that an annotation denotes. An unbound type variable is returned as it is.

        Without `opens_names`, so is an alias of a `type` statement, and a bound type variable.
        """
        scope = self
        metadata: tuple[Any, ...] = ()
        for _ in range(_MOST_STEPS):
            origin = typing.get_origin(annotation) or annotation
            if isinstance(annotation, str | ForwardRef):
                annotation = scope.evaluate(annotation)
            elif origin is typing.Annotated and annotation is not origin:
                annotation, *extras = typing.get_args(annotation)
                metadata += tuple(extras)
            elif any(origin is each for each in _QUALIFIERS) and annotation is not origin:
                (annotation,) = typing.get_args(annotation)
                metadata += (origin,)
            elif opens_names and isinstance(origin, TypeAliasType):
                scope = replace(scope.within(annotation), owner=origin, enclosing=None)
                annotation = _evaluated(origin.__name__, lambda: origin.__value__)  # noqa: B023 - It is called at once.
            elif opens_names and isinstance(annotation, TypeVar) and annotation in scope.variables:
                annotation, scope = scope.variables[annotation]
            else:
                return Resolved(annotation, scope, metadata)
        raise Unresolvable(f"{annotation} is defined as itself", "give it a type")

    def evaluate(self, reference: str | ForwardRef) -> Any:
        """Evaluate the text of an annotation."""
        if isinstance(reference, str):
            reference = ForwardRef(reference)
        home = inspect.unwrap(self.owner) if inspect.isroutine(self.owner) else self.owner or self.enclosing
        module = sys.modules.get(reference.__forward_module__ or getattr(home, "__module__", ""))
        global_names = getattr(home, "__globals__", vars(module) if module else {})
        names = {name: value for each in self._local_namespaces(global_names)[::-1] for name, value in each.items()}
        return _evaluated(reference.__forward_arg__, lambda: reference.evaluate(globals=global_names, locals=names))

    def _local_namespaces(self, global_names: Mapping[str, Any]) -> list[Mapping[str, Any]]:
        """Return the names that take precedence over the module's, the innermost first."""
        attributes = vars(self.enclosing) if self.enclosing else {}
        # An attribute that is no type, such as a constant for `Annotated`, counts only if nothing else has its name.
        outer = {*self.local_names, *global_names, *vars(builtins)}
        visible = {name: value for name, value in attributes.items() if _is_type(value) or name not in outer}
        return [_type_parameters(self.owner), visible, _type_parameters(self.enclosing), self.local_names]


def annotated_names(owner: Any) -> dict[str, str]:
    """Return the names that a function or a class itself annotates, each with the source of its annotation."""
    return get_annotations(owner, format=Format.STRING)


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Like `inspect.signature`, but leave an annotation as a `ForwardRef` if it cannot be evaluated."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def _evaluated(text: str, evaluate: Callable[[], Any]) -> Any:
    try:
        return evaluate()
    except NameError:
        raise
    except Exception as error:
        raise Unresolvable(f"{text} cannot be evaluated: {error}", "correct the annotation") from error


def _names_in(source: str) -> set[str]:
    """Return the names that an annotation looks up."""
    try:
        return {each.id for each in ast.walk(ast.parse(source, mode="eval")) if isinstance(each, ast.Name)}
    except SyntaxError:  # It is the `repr` of a generated class's type.
        return set()


def _type_parameters(owner: Any) -> dict[str, Any]:
    return {each.__name__: each for each in getattr(owner, "__type_params__", ())}


def _is_type(value: object) -> bool:
    """Return whether a class attribute is a type or an alias. This evaluates none of the application's lazy objects."""
    return issubclass(type(value), type) or type(value).__module__ == "typing" or type(value) is type(list[int])
