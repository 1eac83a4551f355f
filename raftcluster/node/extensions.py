"""The extensions of one node, which are opened, queried and closed together."""

import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack
from copy import deepcopy
from functools import partial
from typing import Any, Final
from weakref import WeakValueDictionary

from raftcluster.calls.call import SocketCall
from raftcluster.calls.protocol import PROVISIONAL
from raftcluster.codec import Value
from raftcluster.errors import Rejected, Unavailable
from raftcluster.events.audit import AuditTrail
from raftcluster.extension import BuiltInContext, CheckCounts, ExtendedNode, Extension, Histogram, Metric, StreamService
from raftcluster.internal.machines.feature_gate import GatedMachine
from raftcluster.internal.retries.cluster_numbers import LEFT_CLUSTER, MERGED_CLUSTER
from raftcluster.node import hook_answers
from raftcluster.node.alarms.catalogue import KINDS
from raftcluster.node.hook import Hook, is_in_hook
from raftcluster.node.watched_trail import WatchedTrail
from raftcluster.status import ClusterOverview, NodeStatus
from raftcluster.transport import handshake

_Check = Callable[[Any, Collection[str]], Any]
"""A validator for the result of an application's hook.

It receives the result and the keys that are already in use, and returns the value to use or raises an error.
"""

_STATUS_KEYS: Final = frozenset(NodeStatus.__annotations__)
_WORKER_FACTS: Final = ("id", "minor", "name", "version", PROVISIONAL, LEFT_CLUSTER, MERGED_CLUSTER)
_ALARM_CODES: Final = frozenset(code for code, kind in KINDS.items() if kind.is_reserved) | {"extension"}
"""Reserved alarm codes. Members react to these alarms, so an application's extension must not raise them."""

# Extensions and gated machines in use by a node of this process. Keyed by `id`, because they may be unhashable.
_in_use: Final[WeakValueDictionary[int, object]] = WeakValueDictionary()
_in_use_lock: Final = threading.Lock()


class Extensions:
    """The node's extensions, in the order in which they are opened. Usable from any thread except the tick thread.

    A reporting hook may fail without harming the node: its result is omitted, and the `extension` alarm stays active
    until the hook works again. See `Hook` for details.
    """

    def __init__(self, extensions: Sequence[Extension], node: ExtendedNode) -> None:
        """Reserve the extensions for `node` until `close`. Raises `Rejected` if another node is using one."""
        self._extensions = extensions
        self._is_running = False
        self._has_data: Callable[[], bool] = lambda: True
        # The hooks called so far, by extension name and hook name.
        self._hooks: dict[tuple[str, str], Hook] = {}
        self.are_built_in = all(map(_is_built_in, extensions))
        self.folders = [folder for each in extensions for folder in each.folders]
        self.recorded_files = [kind for each in extensions for kind in each.recorded_files]
        self.audit_trails = [trail for each in extensions for trail in self._trails(each, node)]
        self.event_kinds = [kind for each in extensions for kind in each.event_kinds]
        self.cluster_alarms = frozenset(code for each in extensions for code in each.cluster_alarms)
        self.private_machines = frozenset(machine.name for each in extensions for machine in _gated_machines(each))
        """State machines that other processes can reach only through the calls of the owning extension."""
        self._stream_kinds: frozenset[str] = frozenset()
        self._opened = _reserve(extensions)

    def __iter__(self) -> Iterator[Extension]:
        return iter(self._extensions)

    def _trails(self, extension: Extension, node: ExtendedNode) -> Sequence[AuditTrail]:
        if _is_built_in(extension):
            return extension.audit_trails
        hook = partial(self._hook, extension)
        return [WatchedTrail(trail, extension.event_kinds, node, hook) for trail in extension.audit_trails]

    # ---- Lifecycle

    def open(self, context: BuiltInContext) -> None:
        """Open each extension, and propagate any error that it raises.

        Raises `Rejected` if an application's extension declares a call that it cannot execute.
        """
        self._has_data = context.host.has_data
        for extension in self._extensions:
            self._opened.callback(extension.close)
            self._opened.callback(context.closing.set)
            if _is_built_in(extension):
                extension.open(context)
            else:
                extension.open(context.public())
                for call in extension.calls:
                    SocketCall.of(call).check_owner(extension)

    def start(self) -> None:
        """Start each extension, and enable the reporting hooks."""
        for extension in self._extensions:
            extension.start()
        self._is_running = True

    def close(self) -> None:
        """Close the opened extensions in reverse order, even if one of them raises. Idempotent."""
        self._is_running = False
        for hook in self._hooks.copy().values():
            hook.close()
        self._opened.close()

    def streams(self) -> dict[str, StreamService]:
        """Return the stream services by kind. Raises `Rejected` if a kind is used twice."""
        services: dict[str, StreamService] = {}
        for extension in self._extensions:
            for kind, service in extension.streams().items():
                if kind in services or kind in handshake.KINDS:
                    text = f"the extension {extension.name} serves the stream kind {kind}, which already exists"
                    raise Rejected(text, subject=kind, remedy=f"prefix the kind with {extension.name}")
                services[kind] = service
        self._stream_kinds = frozenset(services)
        return services

    def serves(self, kind: str) -> bool:
        """Return True if `streams` has returned a service of this kind."""
        return kind in self._stream_kinds

    # ---- Reporting hooks

    def status(self) -> dict[str, Any]:
        """Return the keys that the extensions add to the status."""

        def check_keys(answer: object, taken: Collection[str]) -> Any:
            return hook_answers.printable(hook_answers.keys(answer, taken))

        def check_reason(answer: object, taken: Collection[str]) -> str | None:
            return None if answer is None else hook_answers.text(answer)

        keys = _merged(self._ask("status", check_keys, _STATUS_KEYS))
        if reasons := self._ask("unready_reason", check_reason):
            keys["unready"] = "; ".join(reasons)
        return keys

    def warnings(self) -> list[str]:
        return _joined(self._ask("warnings", lambda answer, _: hook_answers.texts(answer)))

    def alarms(self) -> dict[str, str]:
        """Return the faults that the extensions report, by alarm code. Failing hooks add the `extension` alarm."""
        alarms = _merged(self._ask("alarms", hook_answers.alarms, _ALARM_CODES))
        hooks = self._hooks.copy().values() if self._is_running else ()
        if problems := sorted(filter(None, (hook.problem for hook in hooks))):
            alarms["extension"] = f"{'; '.join(problems)} (fix it in the application; see the log for details)"
        for hook in hooks:
            hook.retry()
        return alarms

    def check_counts(self) -> CheckCounts:
        counts = self._ask("check_counts", lambda answer, _: hook_answers.check_counts(answer))
        return CheckCounts(sum(each.decided for each in counts), sum(each.degraded for each in counts))

    def metrics(self, taken: Collection[str]) -> list[Metric | Histogram]:
        """Return the extensions' metrics. `taken` are the names that the core uses."""
        return _joined(self._ask("metrics", hook_answers.metrics, taken))

    def worker_facts(self) -> dict[str, Value]:
        """Return the info that the extensions provide to workers.

        Raises `Unavailable` while the node is too busy, because a worker must not start with incomplete info.
        """
        had_data = self._has_data()  # Read first, because the data may arrive while the hooks run.
        info = _merged(self._ask("worker_facts", hook_answers.keys, _WORKER_FACTS, may_be_stale=False))
        return info if had_data or not info else {**info, PROVISIONAL: True}

    def overview_answer(self) -> dict[str, Any]:
        return _merged(self._ask("overview_answer", hook_answers.keys, ["status"]))

    def complete_overview(self, overview: ClusterOverview, answers: Mapping[str, Mapping[str, Any]]) -> None:
        """Let each extension add to `overview`. Each works on a copy, so a failure leaves no partial changes."""

        def completed(extension: Extension, original: ClusterOverview) -> Any:
            copy = deepcopy(original)
            extension.complete_overview(copy, answers)
            return copy if _is_built_in(extension) else hook_answers.printable(copy)

        for extension in self._with_hook("complete_overview"):
            try:
                copy = self._hook(extension, "complete_overview").ask(partial(completed, extension, overview.copy()))
            except Unavailable:  # The node is busy, which its own alarms report.
                continue
            if copy is not None:
                overview.update(copy)

    def destroy_notes(self) -> list[str]:
        return _joined(self._ask("destroy_notes", lambda answer, _: hook_answers.texts(answer)))

    def _ask(self, name: str, check: _Check, taken: Collection[str] = (), *, may_be_stale: bool = True) -> list[Any]:
        """Call the hook `name` of each extension, and return the non-empty results.

        `check` validates the results of an application's extensions, and `taken` are the keys that the core already
        uses. If a hook itself requests the node's status, the previous results are used, to avoid infinite recursion.

        If a built-in hook raises `Unavailable`, its previous result is used, unless `may_be_stale` is false. In that
        case the error propagates.
        """
        answers = []
        for extension in self._with_hook(name):
            hook = self._hook(extension, name)
            try:
                if not is_in_hook():
                    hook.ask(partial(_call, extension, name, check, taken))
            except Unavailable:  # The node is busy, which its own alarms report. Keep the previous result.
                if not may_be_stale:
                    raise
            if answer := hook.answer:
                answers.append(answer)
                taken = {*taken, *_names_in(answer)}
        return answers

    def _with_hook(self, name: str) -> list[Extension]:
        """Return the running extensions that override this hook."""
        default = getattr(Extension, name)
        running = self._extensions if self._is_running else ()
        return [each for each in running if getattr(getattr(each, name), "__func__", None) is not default]

    def _hook(self, extension: Extension, name: str) -> Hook:
        key = (extension.name, name)
        return self._hooks.get(key) or self._hooks.setdefault(key, Hook(*key, is_built_in=_is_built_in(extension)))


def _is_built_in(extension: Extension) -> bool:
    """Return True for the library's own extensions, whose hooks are trusted to return promptly and correctly."""
    return type(extension).__module__.startswith("raftcluster.")


def _gated_machines(extension: Extension) -> list[Any]:
    machines: Sequence[object] = extension.machines
    return [each for each in machines if isinstance(each, GatedMachine)]


def _reserve(extensions: Sequence[Extension]) -> ExitStack:
    """Mark the extensions and their gated machines as in use until the returned stack is closed."""
    with _in_use_lock:
        for extension in extensions:
            if id(extension) in _in_use:
                text = f"the extension {extension.name} is open in another node"
                raise Rejected(text, subject=extension.name, remedy="give each node its own instance")
            for machine in _gated_machines(extension):
                if id(machine) in _in_use:
                    text = f"the state machine {machine.name} of the extension {extension.name} runs in another node"
                    raise Rejected(text, subject=machine.name, remedy="set self.machines in the extension's __init__")
        parts = {id(part): part for each in extensions for part in (each, *_gated_machines(each))}
        _in_use.update(parts)
    reservation = ExitStack()
    for key in parts:
        reservation.callback(_in_use.pop, key, None)
    return reservation


def _call(extension: Extension, name: str, check: _Check, taken: Collection[str]) -> Any:
    answer = getattr(extension, name)()
    if not _is_built_in(extension):
        return check(answer, taken)
    return list(answer) if isinstance(answer, Iterator) else answer


def _names_in(answer: object) -> list[str]:
    """Return the keys or metric names in a hook's result, which later extensions may not reuse."""
    if isinstance(answer, Mapping):
        return list(answer)
    return [each.name for each in answer if isinstance(each, Metric | Histogram)] if isinstance(answer, list) else []


def _merged(answers: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    return {key: value for answer in answers for key, value in answer.items()}


def _joined(answers: Sequence[Sequence[Any]]) -> list[Any]:
    return [item for answer in answers for item in answer]
