"""Client names, identifiers in addresses, and Postfix's log.

The examples are model-written in the styles of these providers.
"""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from io import BytesIO

import pytest
from publicsuffixlist import PublicSuffixList

from raftcluster.mail.greylist.envelope import client_names
from raftcluster.mail.greylist.envelope.addresses import mailbox_of, plain_address, service_of, simple_sender
from raftcluster.mail.greylist.envelope.client_names import classify, is_generic_name, pool_of
from raftcluster.mail.greylist.machine.rules import normal_sender
from raftcluster.mail.greylist.records import postfix_log
from raftcluster.mail.greylist.records.postfix_log import read_outgoing

SEED = 1
CLIENT = "198.51.100.31"
POOLS = """mail-wr1-f31.|google.com mail-db8eur05on2031.outbound.protection.|outlook.com a100-31.smtp-out.|amazonses.com
o1.ptr1234.|shop.example o19851100x31.outbound-mail.|sendgrid.net m100-31.|mailgun.net \
198-51-100-31.mail-mail.|facebook.com
sonic301-21.consmr.mail.ne1.|yahoo.com mta-51-100-31.|sparkpostmail.com mout.|gmx.net hermes.|firm.co.uk |firm.co.uk
out3.pool.|bigmail.example mx0a-001b2d01.|pphosted.com resqmta-a2p-658918.sys.|comcast.net esa1.hc3370-68.|iphmx.com
|dynamics.co.uk |cable.com.au""".split()
GENERIC_NAMES = """pc633641f.dip0.t-ipconnect.de c-198-51-100-31.hsd1.ca.comcast.net
ec2-198-51-100-31.compute-1.amazonaws.com
ec2-198-51-100-31.eu-west-1.compute.amazonaws.com 31.100.51.198.bc.googleusercontent.com \
static.31.100.51.198.clients.your-server.de
vps-1a2b3c4d.vps.ovh.net vmi123456.contaboserver.net li123-45.members.linode.com srv123456.hstgr.cloud \
host31-100.isp.example
softbank198051100031.bbtec.net c633641f.virtua.com.br ip31.ip-198-51-100.eu mail.dyn.isp.example \
node-1a2.pool-198-51.dynamic.isp.example
198-51-100-31.outremer.isp.example 198x51x100x31.isp.example c10031.town.isp.example host123456.isp.com.mx""".split()
LOG = """\
postfix/pickup[1]: A1: uid=33 from=<www-data>
postfix/submission/smtpd[2]: B2: client=pc[192.0.2.7], sasl_method=PLAIN, sasl_username=bert
postfix/smtpd[2]: C3: client=mx.example.com[192.0.2.8]
postfix/qmgr[3]: A1: from=<shop@example.org>, size=1, nrcpt=3 (queue active)
postfix/qmgr[3]: B2: from=<bert@example.org>, size=1, nrcpt=1 (queue active)
postfix/qmgr[3]: C3: from=<forwarded@example.com>, size=1, nrcpt=1 (queue active)
postfix/smtp[4]: C3: to=<c@example.net>, relay=mx[192.0.2.9]:25, dsn=2.0.0, status=sent (250 Ok)
postfix/smtp[4]: A1: to=<a@example.net>, orig_to=<x>, relay=mx[192.0.2.9]:25, dsn=2.0.0, status=sent (250 Ok)
postfix/smtp[4]: A1: to=<gone@example.net>, relay=mx[192.0.2.9]:25, dsn=5.0.0, status=bounced (said: status=sent )
postfix/local[5]: A1: to=<root@mx1>, relay=local, dsn=2.0.0, status=sent (delivered to mailbox)
postfix/qmgr[3]: A1: removed
postfix/smtp[4]: A1: to=<reused@example.net>, relay=mx[192.0.2.9]:25, dsn=2.0.0, status=sent (250 Ok)
postfix/relay/smtp[4]: B2: to=<b@example.net>, relay=mx[192.0.2.9]:25, dsn=2.0.0, status=sent (250 Ok)""".splitlines()


def test_host_names_are_pooled_by_registered_domain() -> None:
    assert [pool_of(each.replace("|", "").upper() + ".", CLIENT) for each in POOLS] == [
        each.split("|")[1] for each in POOLS
    ]


def test_generic_host_names_are_not_grouped_by_domain() -> None:
    assert [name for name in GENERIC_NAMES if pool_of(name, CLIENT) or not is_generic_name(name, CLIENT)] == []
    assert is_generic_name("c27.town.isp.example", "192.0.2.7")
    assert not any(pool_of(name, CLIENT) for name in (None, "", "unknown", "co.uk", "a..b", CLIENT, "\udc80.example"))


def test_static_ip_and_company_hostnames_are_not_classified_as_residential() -> None:
    for name in ("ipagstaticip-1a2b.sdsl.isp.example", "dynamics.co.uk", "cable.com.au"):
        assert not classify(name).must_wait_longer
    assert classify("ipag-1a2b.sdsl.isp.example").must_wait_longer


@pytest.mark.parametrize(
    "form",
    [
        "0100018f{h:.8}-{h:.8}-{g:.4}-4{g:.3}-{h:.4}-{g:.12}-000000@eu-west-1.amazonses.com",
        "info=firm.example__0-{a:.14}@{a:.16}.5e-1abcdeaq.na123.bnc.salesforce.com",
        "bounce-md_30850198.{h:.8}.v1-{g}@mandrillapp.com",
        "reply-{a:.26}@service.example",
    ],
)
def test_per_message_identifiers_are_stripped_from_senders(form: str) -> None:
    print("seed", SEED)
    draw = random.Random(SEED)
    letters = "abcdefghijklmnopqrstuvwxyz"
    senders = (
        form.format(h=draw.randbytes(16).hex(), g=draw.randbytes(16).hex(), a="".join(draw.choices(letters, k=32)))
        for _ in range(300)
    )
    assert len({service_of(normal_sender(each)) for each in senders}) == 1


def test_sender_normalization_leaves_ordinary_addresses_unchanged() -> None:
    for each in (
        b"hans.schmidt1985@example.org",
        b"customerservice@example.org",
        b"a@b2b4firms.co.uk",
        b"12345678@qq.com",
    ):
        assert service_of(each) == each


def test_normalization_leaves_simple_addresses_unchanged() -> None:
    print("seed", SEED)
    draw, simple = random.Random(SEED), 0
    parts = [*b"anna dead beef schtr 1 1234 # - . . _ = + xn-- prvs=".split(), "ü".encode()]
    for _ in range(20_000):
        address = b"@".join(b"".join(draw.choices(parts, k=draw.randint(1, 4))) for _ in "ab") + b".example.org"
        if simple_sender(address):
            simple += 1
            assert (
                address
                == normal_sender(address)
                == plain_address(address)
                == service_of(address)
                == mailbox_of(address)
            )
    assert simple > 100


@pytest.mark.parametrize("stamp", ["Dec  5 00:41:58 mx1 ", "2026-12-05T00:41:58.123456+01:00 mx1 "])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_log_parser_extracts_only_delivered_outgoing_mail(
    stamp: str, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    print("seed", SEED)
    draw = random.Random(SEED)
    for _ in range(20):
        monkeypatch.setattr(postfix_log, "READ_BYTES", draw.randint(200, 2_000))
        log = end.encode().join(each for line in LOG for each in (draw.randbytes(50), (stamp + line).encode()))
        found = [mail for batch in read_outgoing(BytesIO(log)) for mail in batch]
        assert found == [(b"shop@example.org", b"a@example.net"), (b"bert@example.org", b"b@example.net")]


def test_concurrent_threads_load_the_public_suffix_list_once(monkeypatch: pytest.MonkeyPatch) -> None:
    readers = []
    read = PublicSuffixList.__init__

    def note_and_read(suffixes: PublicSuffixList, **options: bool) -> None:
        readers.append(threading.current_thread())
        read(suffixes, **options)

    monkeypatch.setattr(PublicSuffixList, "__init__", note_and_read)
    client_names._read_suffixes.cache_clear()
    with ThreadPoolExecutor(8) as threads:
        pools = threads.map(lambda each: client_names.pool_of(f"mail.first-{each}.com", "192.0.2.7"), "abcdefgh")
        assert list(pools) == [f"first-{each}.com" for each in "abcdefgh"]
    assert len(readers) == 1
