"""Every exemption has an example, which gets the same verdict from a check and from `explain` on a real node."""

import inspect

import pytest

from raftcluster.mail.greylist import reasons
from raftcluster.mail.greylist.exempt import built_in
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.settings import Settings
from tests.native.settings import SETTINGS
from tests.support.clusters import Cluster

pytestmark = pytest.mark.usefixtures("real_nodes")

ORDINARY_MAIL = {"client": "192.0.2.7", "sender": "anna@example.net", "recipient": "box@example.org"}
EXAMPLES = [
    (reasons.ROLE, {}, {"recipient": "Postmaster@example.org"}),
    (reasons.PROVIDER, {}, {"client_name": "mail-a.Google.com"}),
    (reasons.UNSUSPICIOUS, {"clients": "suspicious"}, {"client_name": "mx.example.net"}),
    (reasons.NOT_OPTED_IN, {"recipients": "opted-in"}, {}),
]
"""A reason, the settings that it needs, and the fields in which an exempt mail differs from `ORDINARY_MAIL`."""
TESTED_ELSEWHERE = {
    *(reasons.NEW, reasons.EARLY, reasons.WAITED, reasons.KNOWN, reasons.INHERITED),
    *(reasons.CLIENT, reasons.SENDER, reasons.CORRESPONDENT),
    *(reasons.ALLOWED, reasons.OPTED_OUT, reasons.MEMBER, reasons.SPF, reasons.AUTHENTICATED),
}
"""The reasons that need records, list entries, other members, DNS or a login."""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("exemptions"), 1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def greylist(node, settings):
    node.greylist.configure(dict.fromkeys(SETTINGS) | settings)
    return node.greylist


def test_every_exemption_reason_has_a_test_case():
    missing = reasons.REASONS.keys() - TESTED_ELSEWHERE - {reason for reason, _, _ in EXAMPLES}
    assert not missing, f"add a mail for {missing} to EXAMPLES in tests/mail/greylist/test_exemptions.py"


def test_built_in_exemptions_use_known_reason_codes():
    variants = [Settings.of({name: value}) for name, values in SETTINGS.items() for value in values]
    missing = {each.reason for settings in variants for each in built_in.exemptions(settings)} - reasons.REASONS.keys()
    assert not missing, f"define {missing} in raftcluster/mail/greylist/reasons.py"


@pytest.mark.parametrize(("reason", "settings", "fields"), EXAMPLES)
def test_check_accepts_exempt_mail(greylist, reason, fields):
    mail = ORDINARY_MAIL | fields
    verdicts = [greylist.check(**mail), *greylist.check_many([Mail(**mail)])]
    hint = "if this passes with RAFTCLUSTER_EXTENSION=off, SieveConditions in stage1_screen.py must select the mail"
    assert [(each.action, each.reason) for each in verdicts] == [("pass", reason)] * 2, hint


@pytest.mark.parametrize(("reason", "settings", "fields"), EXAMPLES)
def test_explain_reports_the_exemption_reason(greylist, reason, fields):
    missing = fields.keys() - inspect.signature(greylist.explain).parameters.keys()
    assert not missing, f"Greylist.explain and `greylist explain` need the argument {missing} to agree with a check"
    explanation = greylist.explain(**ORDINARY_MAIL | fields)
    assert (explanation["action"], explanation["rule"]) == ("pass", reason)
    assert explanation["text"] == f"no wait: {reasons.REASONS[reason].explanation}"


@pytest.mark.parametrize("settings", [{}])
@pytest.mark.parametrize("fields", [fields for _, settings, fields in EXAMPLES if settings])
def test_non_exempt_mail_is_deferred(greylist, fields):
    assert greylist.check(**ORDINARY_MAIL | fields).action == "defer"
