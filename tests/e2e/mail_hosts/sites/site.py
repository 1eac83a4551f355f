"""A site's configuration, and the clients, addresses and ports that all sites share."""

from dataclasses import dataclass, field

DOMAIN = "site.example"
ANN, BOB, ARCHIVE, INFO, UNKNOWN = (f"{name}@{DOMAIN}" for name in ("ann", "bob", "archive", "info", "unknown"))
ABROAD = "pal@else.example"
MAILBOXES = (ANN, BOB, ARCHIVE)
ALIASES = f"inline:{{ {INFO}={BOB}, {{ {ANN} = {ANN}, {BOB} }} }}"
"""Mail to `INFO` bounces unless it is expanded, and Bob gets Ann's mail as often as her address is expanded."""

PARTNER = "198.19.0.5"
CLIENTS = {"outsider": "198.18.0.7", "own": "192.0.2.9", "login": "198.18.9.9", "partner": PARTNER}
"""`own` is in mynetworks, `login` has logged in, and some sites let `partner` relay by a table."""

SINK = 2526
OTHER_SINK = 2527
"""The second instance delivers here."""
SCANNER = 10024
"""This content filter drops infected mail, and hands all other mail back at `RETURN`."""
RETURN = 10025
SPAM_MILTER = "inet:127.0.0.1:11332"
SIGNING_MILTER = "inet:127.0.0.1:8891"
IDLE_MILTER = "inet:127.0.0.1:8899"
"""This milter adds no header."""
OTHER_POLICY = "inet:127.0.0.1:7777"


@dataclass
class SiteSettings:
    """What a site has beyond the base of `instance`."""

    main: dict[str, str] = field(default_factory=dict)
    services: dict[str, dict[str, str]] = field(default_factory=dict)
    """Maps lines of master.cf to their overrides."""
    files: dict[str, str] = field(default_factory=dict)
    """These lie in `$tables`."""
    ports: list[int] = field(default_factory=lambda: [25])
    """The ports that clients use. The first takes mail from other sites."""
    marker: str = "client"
    names_marker: bool = False
    """True if the administrator has to give --marked-by, as the manual says."""
    mailbox_table: str = ""
    """The access table that answers OK for every mailbox, if the site has one."""
    is_chrooted: bool = False
    has_backup: bool = False
    has_second_instance: bool = False


def smtpd(name: object) -> str:
    return f"{name} inet n - n - - smtpd"


POSTSCREEN = "smtp inet n - n - 1 postscreen"
BEHIND_POSTSCREEN = "smtpd pass - - n - - smtpd"
SCAN = "scan unix - - n - - smtp"
PIPE = "scan unix - n n - - pipe user=nobody argv=/etc/postfix/scan /usr/sbin/sendmail -f ${sender} ${recipient}"
