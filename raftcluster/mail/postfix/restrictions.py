"""Parses the restriction lists of a Postfix SMTP server, and records where each restriction is written."""

from collections.abc import Iterator
from typing import Final, NamedTuple

from raftcluster.mail.postconf import Configuration, MasterService, item_spans, referenced_name, split_list
from raftcluster.mail.restriction_names import WITH_ARGUMENT, WITH_TABLE

SENDERS: Final = "smtpd_sender_restrictions"
RELAYING: Final = "smtpd_relay_restrictions"
RECIPIENTS: Final = "smtpd_recipient_restrictions"
BEFORE_RCPT: Final = ("smtpd_client_restrictions", "smtpd_helo_restrictions", SENDERS)
"""The lists that precede RCPT TO. With `smtpd_delay_reject`, the default, Postfix still evaluates them at RCPT TO."""
AT_RCPT: Final = (RELAYING, RECIPIENTS)
AFTER_RCPT: Final = ("smtpd_data_restrictions", "smtpd_end_of_data_restrictions")
LISTS: Final = (*BEFORE_RCPT, *AT_RCPT, *AFTER_RCPT)
TRIAL: Final = "warn_if_reject"


class Restriction(NamedTuple):
    """One restriction of a list, together with its argument."""

    name: str
    """The lowercased name. A bare table gets the name that Postfix implies for it."""
    argument: str
    is_trial: bool
    """True after `warn_if_reject`, with which Postfix logs a warning instead of rejecting the mail."""
    setting: str
    """The setting that contains the restriction: the list itself, a restriction class, or a referenced parameter."""
    span: tuple[int, int] | None
    """Start and end offsets of the restriction in the setting's text.

    None if the restriction has no text of its own, for example if it is one of several that a `${name?...}` expands to.
    """

    def __str__(self) -> str:
        return f"{self.name} {self.argument}".strip()

    @property
    def table(self) -> str:
        """The access table that the restriction consults, or an empty string."""
        if not WITH_TABLE.fullmatch(self.name):
            return ""
        if not self.argument.startswith("{"):
            return self.argument
        # In the form `{ TYPE:NAME, { search_order = ... } }`, options follow the table.
        items = split_list(self.argument[1:-1])
        return items[0] if items else ""


class _Word(NamedTuple):
    """One expanded item of a list, with its location as in `Restriction`."""

    text: str
    setting: str
    span: tuple[int, int] | None


def restrictions(configuration: Configuration, service: MasterService | None, name: str) -> list[Restriction]:
    """Return the service's list or class `name`, with each class name replaced by the content of the class."""
    return list(_read(configuration, service, (name,), is_trial=False))


def lists_and_classes(configuration: Configuration, service: MasterService | None) -> tuple[str, ...]:
    """Return the names of all restriction lists and classes of a service."""
    return (*LISTS, *configuration.classes(service))


def all_restrictions(configuration: Configuration, service: MasterService | None) -> list[Restriction]:
    """Return the restrictions of all lists and classes of a service, without duplicates."""
    items = []
    for name in lists_and_classes(configuration, service):
        items += restrictions(configuration, service, name)
    return list(dict.fromkeys(items))


def lists_at_rcpt(configuration: Configuration, service: MasterService) -> tuple[str, ...]:
    """Return the names of the lists that know the recipient, in the order in which the service evaluates them."""
    if configuration.is_on("smtpd_relay_before_recipient_restrictions", service):
        names = (RELAYING, RECIPIENTS)
    else:
        names = (RECIPIENTS, RELAYING)
    if configuration.is_on("smtpd_delay_reject", service):
        return (*BEFORE_RCPT, *names)
    return names


def _read(
    configuration: Configuration, service: MasterService | None, path: tuple[str, ...], *, is_trial: bool
) -> Iterator[Restriction]:
    """Yield the restrictions of the last list or class in `path`.

    `path` is the name of a list, followed by the names of the nested classes that lead to the last one. `is_trial`
    means that `warn_if_reject` precedes one of those classes.
    """
    classes = configuration.classes(service)
    words = _words(configuration, service, path[-1])
    pending_trial = None
    for word in words:
        name = word.text.lower()
        if name == TRIAL:
            pending_trial = word  # Not a restriction by itself; it modifies the next one.
            continue
        is_word_on_trial = is_trial or pending_trial is not None
        pending_trial = None
        if word.text in classes and word.text not in path:  # A class that contains itself is not followed again.
            yield from _read(configuration, service, (*path, word.text), is_trial=is_word_on_trial)
        elif ":" in name:
            yield Restriction(_implied_lookup(path[0]), word.text, is_word_on_trial, word.setting, word.span)
        elif WITH_ARGUMENT.fullmatch(name) and (argument := next(words, None)):
            yield Restriction(name, argument.text, is_word_on_trial, word.setting, _joint_span(word, argument))
        else:
            yield Restriction(name, "", is_word_on_trial, word.setting, word.span)
    if pending_trial is not None:
        # A stray warn_if_reject at the end is kept, because it would change a restriction that is appended.
        yield Restriction(TRIAL, "", True, pending_trial.setting, pending_trial.span)


def _implied_lookup(list_name: str) -> str:
    """Return the restriction that a bare `TYPE:NAME` stands for, such as `check_helo_access` in the HELO list."""
    if list_name in BEFORE_RCPT:
        subject = list_name.split("_")[1]
        return f"check_{subject}_access"
    return "check_recipient_access"


def _joint_span(word: _Word, argument: _Word) -> tuple[int, int] | None:
    """Return the span of a restriction with its argument, or None unless both have a span in the same setting."""
    if word.span is None or argument.span is None or word.setting != argument.setting:
        return None
    return word.span[0], argument.span[1]


def _words(configuration: Configuration, service: MasterService | None, name: str) -> Iterator[_Word]:
    """Yield the expanded items of a parameter. Self-referencing variables were already rejected by `postconf`."""
    setting = configuration.setting(name, service)
    text = configuration.as_written(setting)
    for start, end in item_spans(text):
        written_item = text[start:end]
        expanded_items = split_list(configuration.expand(written_item, service))
        variable = referenced_name(written_item)
        if len(expanded_items) == 1:
            yield _Word(expanded_items[0], setting, (start, end))
        elif variable and expanded_items:
            # Each of these items has its span in the parameter that `$name` refers to.
            yield from _words(configuration, service, variable)
        else:
            # The items that come out of one condition, such as ${name?a, b}, cannot be edited one by one.
            for item in expanded_items:
                yield _Word(item, setting, None)
