"""Sites that are built like the configurations of ten public projects, after which each is named.

Each has the order of permits, barriers, tables, filters and ports that its project uses. Databases, milters and policy
services are the stand-ins of these tests, and TLS is left out.
"""

from tests.e2e.mail_hosts.sites import site as names
from tests.e2e.mail_hosts.sites.site import SiteSettings, smtpd

OWN = "permit_mynetworks permit_sasl_authenticated"
BARRIER = "reject_unauth_destination"
DATABASE = "pipemap:{inline:{other.example=REJECT}}"
POLICY = f"check_policy_service {names.OTHER_POLICY}"
FILTER = f"scan:[127.0.0.1]:{names.SCANNER}"
SMTP = {smtpd("smtp"): {}}
SCREENED = {names.POSTSCREEN: {}, names.BEHIND_POSTSCREEN: {}}
RSPAMD = {"smtpd_milters": names.SPAM_MILTER, "non_smtpd_milters": "$smtpd_milters"}
DKIM = {"smtpd_milters": names.SIGNING_MILTER, "non_smtpd_milters": "$smtpd_milters"}
HEADER_CHECKS = {"header_checks": "regexp:{ {/^X-Mailer:/ IGNORE} }"}


def _lists(**lists: str) -> dict[str, str]:
    return {f"smtpd_{name}_restrictions": text for name, text in lists.items()}


def _return_port(options: str = "", port: int = names.RETURN) -> dict[str, dict[str, str]]:
    overrides = _lists(client="", helo="", sender="", recipient="permit_mynetworks,reject", end_of_data="")
    options = f"no_header_body_checks,no_unknown_recipient_checks{options}"
    overrides |= {"content_filter": "", "smtpd_restriction_classes": "", "receive_override_options": options}
    return {names.SCAN: {}, smtpd(f"127.0.0.1:{port}"): overrides}


def _site(marker: str, main: dict[str, str], services: dict[str, dict[str, str]]) -> SiteSettings:
    submission = {smtpd("submission"): _lists(client="permit_sasl_authenticated,reject")}
    return SiteSettings(
        {"virtual_alias_maps": names.ALIASES} | main, submission | services, ports=[25, 587], marker=marker
    )


SITES = {
    "Debian": SiteSettings(_lists(relay=f"{OWN} defer_unauth_destination"), SMTP),
    "docker-mailserver": _site(
        "client",
        _lists(client=f"{OWN} {BARRIER}", sender="$senders", recipient=f"{OWN} {BARRIER} reject_invalid_helo_hostname")
        | {"senders": f"{OWN} reject_unknown_sender_domain", "compatibility_level": "2"}
        | HEADER_CHECKS,
        SCREENED,
    ),
    "emailwiz": _site(
        "content-filter",
        _lists(relay=f"permit_sasl_authenticated {BARRIER}", recipient=f"{OWN} {BARRIER}") | DKIM | HEADER_CHECKS,
        {smtpd("smtp"): {"content_filter": "scan"}, names.PIPE: {}},
    ),
    "iRedMail": _site(
        "content-filter",
        _lists(recipient=f"reject_unlisted_recipient {POLICY} {OWN} {BARRIER} {POLICY}", end_of_data=POLICY)
        | {"content_filter": FILTER}
        | HEADER_CHECKS,
        SMTP | _return_port(",no_address_mappings") | _return_port(port=10028),
    ),
    "Mail-in-a-Box without its postgrey": _site(
        "client",
        _lists(
            relay=f"{OWN} {BARRIER}", recipient=f"{OWN} reject_rbl_client bl.example reject_unlisted_recipient {POLICY}"
        )
        | DKIM,
        SMTP | {smtpd("submission"): {"cleanup_service_name": "own"}, "own unix n - n - 0 cleanup": HEADER_CHECKS},
    ),
    "mailcow": _site(
        "milter",
        _lists(recipient=f"{OWN} check_recipient_access {DATABASE} {BARRIER}", data="reject_unauth_pipelining permit")
        | {"recipient_bcc_maps": f"inline:{{{names.ANN}={names.ARCHIVE}}}", "compatibility_level": "2"}
        | RSPAMD,
        SCREENED,
    ),
    "Mailu": _site(
        "milter",
        _lists(
            client="permit_mynetworks check_sender_access ${kind}{inline:{a=REJECT}} permit", relay=f"{OWN} {BARRIER}"
        )
        | {"kind": "pipemap:", "smtpd_milters": names.SPAM_MILTER},
        SMTP,
    ),
    "Modoboa": _site(
        "content-filter",
        _lists(
            recipient=f"{POLICY} {OWN} check_recipient_access {DATABASE} {DATABASE} {BARRIER} reject_non_fqdn_sender"
        )
        | DKIM,
        SCREENED
        | {names.BEHIND_POSTSCREEN: {"smtpd_proxy_filter": f"inet:[127.0.0.1]:{names.SCANNER}"}}
        | _return_port(),
    ),
    "Proxmox Mail Gateway": SiteSettings(
        _lists(recipient=f"permit_mynetworks {BARRIER} check_recipient_access inline:{{a@b=OK}}")
        | {"content_filter": FILTER},
        SCREENED
        | {names.BEHIND_POSTSCREEN: {"receive_override_options": "no_address_mappings"}}
        | {smtpd(26): _lists(recipient=f"permit_mynetworks,{BARRIER}")}
        | _return_port(),
        ports=[25, 26],
        marker="content-filter",
    ),
    "Sovereign": _site(
        "milter",
        _lists(relay="", sender="reject_unknown_address", recipient=f"{OWN} {BARRIER} reject_invalid_hostname permit")
        | RSPAMD,
        SMTP,
    ),
    "YunoHost": _site(
        "milter",
        _lists(client=f"{OWN} reject_rbl_client bl.example permit", recipient=f"{OWN} {BARRIER} permit")
        | {"smtpd_milters": names.SPAM_MILTER, "sender_canonical_maps": "inline:{a@b.example=c@d.example}"},
        SMTP,
    ),
}
