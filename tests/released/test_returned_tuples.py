"""The named tuples that public calls return can be stored, compared and pickled as their public types."""

import hashlib
import io
import pickle
import shutil
from collections import defaultdict
from itertools import count
from types import new_class

import lmdb
import msgspec
import pytest

import raftcluster
from raftcluster import Envelope, types
from raftcluster.extension import Extension
from raftcluster.objects import Dict
from raftcluster.testing import Cluster
from tests.released.returned_types import classes_of_parts, exported_elsewhere, reachable_types
from tests.support.helpers import eventually
from tests.support.name_server import NameServer

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

NOT_RESULTS = {"CheckCounts", "Histogram", "Mail", "Metric", "PagePart", "Route", "StreamService", "TrailStep"}
"""The public named tuples that a program builds itself, and hands to the library."""
MESSAGE = b"From: anna@example.net\r\nSubject: Hello\r\n\r\nThe body.\r\n"


class Limits(msgspec.Struct):
    size: int = 1


class HostAccess(Extension):
    """Keeps the `TickHost`, which only an extension gets."""

    name = "access"

    def open(self, context):
        self.host = context.host


def core_results(node):
    config = node.config
    config.register("limits", Limits)
    config.set("limits/size", 2)
    with config.apply("limits", lambda values, revision: None):
        yield eventually(config.reports)
    yield config.log(), config.diff(0), config.schemas(), config.verify()
    with node.lease("job"):
        yield node.lease.list()
    position = node.notifications.publish("info", "The job is done.", payload={"rows": [1, 2]})
    node.notifications.acknowledge(position)
    yield node.notifications.list(acknowledged=True)


def file_results(files):
    change = files.put("access.table", "example.net OK\n")
    return change, files.log(), files.results("access.table", change.revision)


def greylist_results(node):
    greylist = node.greylist
    senders = (f"anna{length * 'x'}@example.net" for length in count())

    def has_logged_spf():
        greylist.check(client="192.0.2.7", sender=next(senders), recipient="ben@example.org")
        return any(entry.spf for entry in node.maillog.read())

    eventually(has_logged_spf)
    node.maillog.write("virus", "Rejected")
    eventually(lambda: any(entry.category == "virus" for entry in node.maillog.read()))
    yield list(node.maillog.read()), list(node.logs(0.0))
    yield raftcluster.report_tables(raftcluster.greylist_report(node.logs))
    greylist.lists.add("allow", "client", "192.0.2.7")
    yield greylist.lists.changes()


def quarantine_results(quarantine):
    quarantine.attach(bytes(32), lambda reference: io.BytesIO(MESSAGE), lambda *_: "250 Ok")
    envelope = Envelope("anna@example.net")
    envelope.rcpt("ben@example.org")
    held = quarantine.capture(envelope, digest=hashlib.sha256(MESSAGE).digest(), size=len(MESSAGE), reference="file")
    yield envelope.recipients, quarantine.settings(), quarantine.list(), quarantine.search()
    yield quarantine.select(sender="anna@example.net"), quarantine.describe(held), quarantine.show(held)
    yield quarantine.release_many([held]), quarantine.discard_many([held])


def outage_results(cluster):
    node = cluster[0]
    (access,) = (each for each in node._extensions if isinstance(each, HostAccess))
    cluster.kill(1)
    yield eventually(access.host.outage)
    yield eventually(lambda: raftcluster.NodeHealth.from_status(node.status()).alarms)
    yield list(node.logs(0.0))


def damage_results(cluster, copy):
    cluster.stop(0)
    shutil.copytree(cluster.path(0), copy, dirs_exist_ok=True)
    with lmdb.open(str(copy / "tables"), max_dbs=64) as tables, tables.begin(write=True) as transaction:
        assert transaction.delete(b"limits/size", db=tables.open_db(b"config.values", txn=transaction))
    return [each.troubles for each in raftcluster.scrub(copy).nodes]


def named_tuples_in(result):
    if hasattr(result, "_fields"):
        yield result
    if isinstance(result, list | tuple):
        for item in result:
            yield from named_tuples_in(item)


def with_sequences_as_lists(value):
    """A field that is declared as a `Sequence` is read back as a list. A report's tables have tuples in such fields."""
    if type(value) is types.WordedReport:
        return value._replace(tables=list(map(with_sequences_as_lists, value.tables)))
    if type(value) is types.ReportTable:
        return value._replace(columns=list(value.columns), rows=list(map(list, value.rows)))
    return value


def assert_same(found, expected):
    assert found == expected
    assert list(map(type, named_tuples_in(found))) == list(map(type, named_tuples_in(expected)))


@pytest.fixture(scope="module")
def returned(tmp_path_factory):
    """The named tuples that the calls of a real node have returned, by their exact type."""
    with (
        NameServer() as server,
        Cluster(2, replay=False, nameservers=server.address, extensions=[HostAccess]) as cluster,
    ):
        server.spf("example.net", "-all")
        node = cluster[0]
        results = [
            *core_results(node),
            *file_results(node.files),
            *greylist_results(node),
            *quarantine_results(node.quarantine),
            *outage_results(cluster),
            *damage_results(cluster, tmp_path_factory.mktemp("damaged")),
        ]
    by_type = defaultdict(list)
    for value in named_tuples_in(results):
        by_type[type(value)].append(value)
    return dict(by_type)


def test_calls_return_exactly_the_public_named_tuples(returned):
    reachable = reachable_types(classes_of_parts() | exported_elsewhere())
    public = {kind for kind in reachable if issubclass(kind, tuple) and kind.__name__ not in NOT_RESULTS}
    assert set(returned) == public, "For a new type, add a call that returns it to this file."


def test_returned_tuples_can_be_stored_in_a_replicated_object(returned):
    classes = {kind: new_class("Results", (Dict[str, kind],), {"name": kind.__name__.lower()}) for kind in returned}
    with Cluster(1, *classes.values(), replay=False) as cluster:
        for kind, values in returned.items():
            results = classes[kind](cluster[0])
            for value in values:
                results["last"] = value
                assert_same(results["last"], with_sequences_as_lists(value))


def test_returned_tuples_equal_those_that_a_program_builds(returned):
    for kind, values in returned.items():
        for value in values:
            assert_same(kind(**value._asdict()), value)


def test_returned_tuples_can_be_pickled(returned):
    for values in returned.values():
        assert_same(pickle.loads(pickle.dumps(values)), values)


def test_pickled_log_entries_keep_their_spf_result(returned):
    entries = pickle.loads(pickle.dumps(returned[types.MailLogEntry]))
    assert {entry.spf for entry in entries} == {"", "fail"}


def test_pickled_log_entry_has_no_state_that_an_older_reader_could_not_set():
    pickled = pickle.dumps(types.MailLogEntry(1.5, "Deferred", spf="fail"))
    assert b"result" not in pickled
    assert pickle.loads(pickled).spf == "fail"
