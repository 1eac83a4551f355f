"""The steps of a teardown plan as records, and their wording.

Members send each other the records, so that the command line can arrange them.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from raftcluster.codec import Value
from raftcluster.internal.limits import MIB

Step = dict[str, Value]
"""A record with an `action`, which is one of these:

* `remove`: the node deletes the file or folder `path`. Its `size` is in bytes, or None if it cannot be read.
* `task`: the operator must do what `text` says.
* `other`: the node does what `text` says.
"""

_TASK_MARK: Final = "for you to do: "
"""What `Extension.destroy_notes` puts before a task."""


def removal(path: Path, size: int | None) -> Step:
    """Return the step that deletes a file or a folder."""
    return {"action": "remove", "path": str(path), "size": size}


def other_steps(*texts: str) -> list[Step]:
    """Return a step of the node for each text."""
    return [{"action": "other", "text": text} for text in texts]


def from_notes(notes: Iterable[str]) -> list[Step]:
    """Return the steps for the notes of extensions."""
    return [
        {"action": "task" if note.startswith(_TASK_MARK) else "other", "text": note.removeprefix(_TASK_MARK)}
        for note in notes
    ]


def describe(step: Step) -> str:
    """Return the sentence for a step."""
    match step:
        case {"action": "remove", "path": path, "size": None}:
            return f"remove {path} (size unknown: permission denied)"
        case {"action": "remove", "path": path, "size": int(size)}:
            return f"remove {path} ({size / MIB:.1f} MiB)" if size >= MIB else f"remove {path} ({size} bytes)"
        case {"action": "task", "text": text}:
            return f"{_TASK_MARK}{text}"
    return str(step.get("text", step))
