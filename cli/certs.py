"""`raftcluster certs`: certificate generations, and joining by files when there is no network path."""

import shlex
import sys
import time
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any, BinaryIO

import click

import raftcluster
from raftcluster.cli import output
from raftcluster.cli.app import app_option, load_app
from raftcluster.cli.cluster import (
    join_while_running,
    joined_lines,
    keep_data_option,
    member_options,
    node_options,
    realm_option,
)
from raftcluster.cli.common import (
    Commands,
    author,
    control,
    data_directory,
    host_state,
    json_option,
    progress,
    reason_option,
)
from raftcluster.cli.members import observer_option
from raftcluster.errors import InProgress, NotRunning, Rejected, TryAgain, Unavailable
from raftcluster.internal import limits
from raftcluster.internal.arguments import read_limited
from raftcluster.internal.records import plain

folder_argument = click.argument("folder", metavar="DIR", type=click.Path(path_type=Path, file_okay=False))
WAIT_SECONDS = 60.0
"""Timeout for a certificate rotation. Longer than the sum of all its deadlines."""
POLL_SECONDS = 1.0


@click.group(cls=Commands, invoke_without_command=True)
@json_option
@click.pass_context
def certs(ctx: click.Context) -> None:
    """Show, renew and verify the cluster's certificates. Without a subcommand, show them."""
    if ctx.invoked_subcommand is None:
        ctx.invoke(show)


@certs.command()
def show() -> None:
    """Show certificate generations, fingerprints and expiry."""
    output.result(
        plain(control().certs.show()),
        lambda found: output.document({name: each for name, each in found.items() if name not in ("root", "pending")}),
    )


@certs.command()
@click.option(
    "--abort", is_flag=True, help="Cancel the running renewal, unless its certificates have already been issued."
)
@click.option(
    "--exclude", multiple=True, metavar="NAME", help="Do not wait for this member, which is down. Repeatable."
)
@click.option("--no-wait", is_flag=True, help="Return immediately; `certs` shows the progress.")
@reason_option
def rotate(abort: bool, exclude: tuple[str, ...], no_wait: bool, reason: str) -> None:
    """Renew the root certificate and the keys of all nodes.

    The cluster keeps working during the renewal.
    """
    if abort:
        number = _abort(reason)
    else:
        number = _start(exclude, reason, 0 if no_wait else WAIT_SECONDS)
        if not no_wait:
            _wait(control().certs, number)
    state = "given up" if abort else "begun" if no_wait else "in force"
    output.result({"generation": number, "state": state}, f"generation {number}: {state}")


def _abort(reason: str) -> int:
    """Abort the pending generation and return its number.

    If no generation is pending and the newest one is already aborted, return the newest one's number.
    """
    try:
        return control().certs.abort(reason=reason, author=author())
    except Rejected as error:
        if error.code != "not-under-way":
            raise
        newest = max(control().certs.show().generations, key=lambda each: each.generation)
        if newest.phase != "aborted":
            raise
        return newest.generation


def _start(exclude: tuple[str, ...], reason: str, seconds: float) -> int:
    """Start a generation and return its number. If another one is pending, wait up to `seconds` for it to end.

    A generation may be pending because an earlier command was interrupted. That generation cannot serve as the
    requested renewal, because its keys may predate the reason for renewing.
    """
    end = time.monotonic() + seconds
    while True:
        try:
            return control().certs.rotate(exclude=exclude, reason=reason, author=author())
        except TryAgain as error:
            if error.code != "generation-under-way" or time.monotonic() >= end:
                raise
            progress(f"waiting: {error.message}")
        time.sleep(POLL_SECONDS)


def _wait(certificates: Any, number: int) -> None:
    """Wait until generation `number` is active, printing each step that takes longer than a second."""
    last, end = "", time.monotonic() + WAIT_SECONDS
    while time.monotonic() < end:
        try:
            certificates.wait(number, seconds=POLL_SECONDS)
        except NotRunning as error:
            text = f"generation {number} has begun, but {error.message}"
            raise InProgress(text, subject=error.subject, remedy="see raftcluster certs on another member") from error
        except TryAgain:  # The generation was aborted.
            raise
        except InProgress, Unavailable:
            with suppress(Unavailable):
                text = certificates.progress(number)
                if text != last and certificates.show().generation < number:
                    progress(text)
                last = text
        else:
            return
    raise InProgress(
        f"not in force after {WAIT_SECONDS:.0f} s: {last}", remedy="the rotation continues; see `raftcluster certs`"
    )


@certs.command()
def verify() -> None:
    """Verify the certificates and keys in the data directory. The node does not have to be running."""
    report = raftcluster.verify_certificates(data_directory())
    output.result(asdict(report), output.key_values)
    if report.problems:
        raise raftcluster.Rejected(f"{len(report.problems)} problems: {'; '.join(report.problems)}")


@certs.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@app_option
@node_options
@click.option("--no-mail", is_flag=True, help="Required if the cluster was created with `init --no-mail`.")
@keep_data_option
@realm_option
def request(
    file: Path, app: str | None, new: dict[str, Any], no_mail: bool, keep_data: bool, realm: str | None
) -> None:
    """Join by files, step 1: write this new host's request to FILE.

    Use these steps if the new host cannot reach a member yet. This step also creates the host's private key, which
    stays on the host. Copy FILE to a member, and run `certs export` there.
    """
    if keep_data and host_state():
        answer = control().call("cluster.request_certificate", **member_options({**new, "realm": realm}))
        for text in answer["notes"]:
            progress(text)
        try:
            file.write_bytes(answer["request"])
        except OSError as error:
            raise click.FileError(str(file), error.strerror) from error
        node_id, name = answer["node_id"], answer["name"]
    else:
        made = raftcluster.request_certificate(
            data_directory(),
            file,
            mail=not no_mail,
            keep_data=keep_data,
            realm=realm,
            progress=progress,
            **load_app(app),
            **new,
        )
        node_id, name = made.node_id, made.name
    output.result(
        {"node_id": node_id, "name": name, "file": str(file)},
        "on a member run: " + shlex.join(["raftcluster", "certs", "export", "--request", str(file), "DIR"]),
    )


@certs.command()
@click.option("--request", "file", required=True, type=click.File("rb"), help="File written by `request`.")
@folder_argument
@observer_option
@reason_option
def export(file: BinaryIO, folder: Path, observer: bool, reason: str) -> None:
    """Join by files, step 2: on a member, admit the new host.

    Writes the new host's certificates to DIR. Copy DIR to that host, and run `certs import` there.
    """
    # Slow: these import cryptography.
    from raftcluster.membership.joining.absent_members import export_warning
    from raftcluster.membership.joining.root_hashes import exported_root_hash

    content = read_limited(file, limits.CARRIED_BYTES, "name the file of `certs request`")
    bundle = control().certs.export(content, observer=observer, reason=reason, author=author())
    raftcluster.write_bundle(folder, bundle)
    if warning := export_warning(bundle):
        progress(warning)
    root_hash = exported_root_hash(bundle)
    command = shlex.join(["raftcluster", "certs", "import", str(folder)])
    output.result(
        {"folder": str(folder), "generation": bundle["generation"], "root_hash": root_hash},
        f"SHA-256 of the cluster's root certificate: {root_hash}\non the new host run: {command}",
    )


@certs.command("import")
@folder_argument
@app_option
def import_(folder: Path, app: str | None) -> None:
    """Join by files, step 3: on the new host, import DIR. The output explains how to start the node.

    A running `serve` joins at once, so at a terminal you are first asked to compare the root's fingerprint.
    """
    from raftcluster.membership.joining import root_hashes  # Slow: imports cryptography.

    is_running = bool(host_state())
    if is_running:
        bundle = root_hashes.read_exported(folder)
        root_hash = root_hashes.exported_root_hash(bundle)
        if sys.stdin.isatty():
            click.confirm(f"Did `certs export` print the fingerprint {root_hash}?", abort=True, err=True)
        joined = join_while_running("cluster.import_bundle", bundle=bundle)
    else:
        program = load_app(app, "machines", "extensions", "features")
        joined = raftcluster.import_bundle(data_directory(), folder, progress=progress, **program)
        root_hash = root_hashes.imported_root_hash(data_directory(), joined.generation)
    lines = [
        f"SHA-256 of the cluster's root certificate: {root_hash}",
        *([] if is_running else ["start the node only if `certs export` printed the same"]),
        *joined_lines(joined, app, is_running=is_running),
    ]
    output.result({**asdict(joined), "root_hash": root_hash}, "\n".join(lines))
