"""A hook's failure is reported with its cause, even if that is not a subclass of `Exception`."""

import asyncio

import pytest

from raftcluster.node import hook


def raising(kind):
    def call():
        raise kind

    return call


@pytest.mark.parametrize("kind", [asyncio.CancelledError, SystemExit, KeyboardInterrupt])
def test_base_exception_in_an_application_hook_is_reported_and_logged(kind, caplog, monkeypatch):
    monkeypatch.setattr(hook, "HOOK_SECONDS", 60)
    status = hook.Hook("shop", "status", is_built_in=False)
    assert status.ask(raising(kind)) is None
    assert status.problem == f"the extension shop raises {kind.__name__} in status"
    assert "Traceback" in caplog.text


def test_keyboard_interrupt_in_a_builtin_hook_propagates():
    with pytest.raises(KeyboardInterrupt):
        hook.Hook("greylist", "status", is_built_in=True).ask(raising(KeyboardInterrupt))
