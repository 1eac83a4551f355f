"""The Python reference shows the examples and the Google-style sections of a docstring as Markdown."""

import pytest

from docs.generators.python_docstring import argument_names, to_line, to_markdown

DOCSTRING = """Take an item.

    first = jobs.take()

    second = jobs.take()

Args:
    lifetime: The seconds until
        it comes back: 30 by default.
    start, stop: The bounds.

    **named: More.

Returns:
    The item,
    or None.

Raises:
    Rejected: The lifetime is negative.

Thread: any."""

MARKDOWN = """Take an item.

```
first = jobs.take()

second = jobs.take()
```

**Arguments:**

* `lifetime`: The seconds until it comes back: 30 by default.
* `start`, `stop`: The bounds.
* `**named`: More.

**Returns:** The item, or None.

**Raises:**

* `Rejected`: The lifetime is negative.

Thread: any."""


def test_docstring_examples_and_sections_are_converted_to_markdown() -> None:
    assert to_markdown(DOCSTRING) == MARKDOWN


def test_argument_names_are_extracted_from_a_docstring() -> None:
    assert argument_names(DOCSTRING) == ["lifetime", "start", "stop", "named"]


def test_property_docstring_is_rendered_on_one_line() -> None:
    docstring = "The token.\n\nRaises:\n    LeaseLost: It is not held."
    assert to_line(docstring) == "The token. **Raises:** `LeaseLost`: It is not held."


def test_args_entry_without_an_argument_name_is_rejected() -> None:
    with pytest.raises(ValueError, match="'comes back' is no entry"):
        to_markdown("Take.\n\nArgs:\n    lifetime: The seconds until it\n    comes back")
