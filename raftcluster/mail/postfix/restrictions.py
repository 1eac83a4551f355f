"""Reads the lists of restrictions that an SMTP server of Postfix goes through, and notes where each is written."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from raftcluster.mail.postconf import Configuration, MasterService, item_spans, referenced_name, split_list
from raftcluster.mail.restriction_names import WITH_ARGUMENT, WITH_TABLE

SENDERS: Final = "smtpd_sender_restrictions"
RELAYING: Final = "smtpd_relay_restrictions"
RECIPIENTS: Final = "smtpd_recipient_restrictions"
BEFORE_RCPT: Final = ("smtpd_client_restrictions", "smtpd_helo_restrictions", SENDERS)
"""With `smtpd_delay_reject`, which is the default, these lists are gone through at RCPT, too."""
AT_RCPT: Final = (RELAYING, RECIPIENTS)
AFTER_RCPT: Final = ("smtpd_data_restrictions", "smtpd_end_of_data_restrictions")
LISTS: Final = (*BEFORE_RCPT, *AT_RCPT, *AFTER_RCPT)
TRIAL: Final = "warn_if_reject"


class Restriction(NamedTuple):
    """One step of a list."""

    name: str
    """The name in lower case. A table that stands alone gets the name that Postfix assumes for it."""
    argument: str
    is_trial: bool
    """True after `warn_if_reject`, with which it refuses nothing."""
    setting: str
    """The setting in whose text it stands, which may be a variable or a class."""
    span: tuple[int, int] | None
    """Its place in that text. It is None if it has no place of its own, as within a condition."""

    def __str__(self) -> str:
        return f"{self.name} {self.argument}".strip()

    @property
    def table(self) -> str:
        """The access table that it consults, or an empty text."""
        if not WITH_TABLE.fullmatch(self.name):
            return ""
        has_options = self.argument.startswith("{")
        return next(iter(split_list(self.argument[1:-1])), "") if has_options else self.argument


class _Word(NamedTuple):
    text: str
    setting: str
    span: tuple[int, int] | None


def restrictions(configuration: Configuration, service: MasterService | None, name: str) -> list[Restriction]:
    """Return the service's list or class `name`, with the content of each class in the place of its name."""
    return list(_read(configuration, service, (name,), is_trial=False))


def all_restrictions(configuration: Configuration, service: MasterService | None) -> list[Restriction]:
    """Return the restrictions of all lists and classes of a service, each once."""
    names = (*LISTS, *configuration.classes(service))
    return list(dict.fromkeys(each for name in names for each in restrictions(configuration, service, name)))


def lists_at_rcpt(configuration: Configuration, service: MasterService) -> tuple[str, ...]:
    """Return the names of the lists that know the recipient, in the order in which the service goes through them."""
    is_relay_first = configuration.is_on("smtpd_relay_before_recipient_restrictions", service)
    last = AT_RCPT if is_relay_first else AT_RCPT[::-1]
    return (*BEFORE_RCPT, *last) if configuration.is_on("smtpd_delay_reject", service) else last


def _read(
    configuration: Configuration, service: MasterService | None, path: tuple[str, ...], *, is_trial: bool
) -> Iterator[Restriction]:
    """`path` has the name of a list, and then those of the classes through which the last is reached."""
    classes = configuration.classes(service)
    words = _words(configuration, service, path[-1])
    prefix = None
    for word in words:
        name = word.text.lower()
        if name == TRIAL:
            prefix = word
            continue
        is_tried = is_trial or prefix is not None
        prefix = None
        if word.text in classes and word.text not in path:
            yield from _read(configuration, service, (*path, word.text), is_trial=is_tried)
        elif ":" in name:
            subject = path[0].split("_")[1] if path[0] in BEFORE_RCPT else "recipient"
            yield Restriction(f"check_{subject}_access", word.text, is_tried, word.setting, word.span)
        elif WITH_ARGUMENT.fullmatch(name) and (argument := next(words, None)):
            span = None
            if word.span and argument.span and word.setting == argument.setting:
                span = word.span[0], argument.span[1]
            yield Restriction(name, argument.text, is_tried, word.setting, span)
        else:
            yield Restriction(name, "", is_tried, word.setting, word.span)
    if prefix is not None:
        yield Restriction(TRIAL, "", True, prefix.setting, prefix.span)


def _words(configuration: Configuration, service: MasterService | None, name: str) -> Iterator[_Word]:
    """Yield the expanded items of a parameter. `postconf` has refused a variable that contains itself."""
    setting = configuration.setting(name, service)
    text = configuration.as_written(setting)
    for start, end in item_spans(text):
        expanded = split_list(configuration.expand(text[start:end], service))
        variable = referenced_name(text[start:end])
        if variable and len(expanded) > 1:
            yield from _words(configuration, service, variable)
        else:
            yield from (_Word(each, setting, (start, end) if len(expanded) == 1 else None) for each in expanded)
