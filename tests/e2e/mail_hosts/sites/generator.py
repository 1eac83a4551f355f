"""Composes a site from a seed, out of what postconf(5) and master(5) allow."""

import re
from random import Random

from tests.e2e.mail_hosts.sites import site as names
from tests.e2e.mail_hosts.sites.site import DOMAIN, PARTNER, SiteSettings, smtpd

OWN = ["permit_mynetworks", "permit_sasl_authenticated"]
PARTS = ("sender", "recipient")
NEUTRAL = [
    *(f"reject_{kind}_helo_hostname" for kind in ("invalid", "non_fqdn", "unknown")),
    *(f"reject_{kind}_{part}" for kind in ("non_fqdn", "unlisted") for part in PARTS),
    *(f"reject_unknown_{part}_domain" for part in PARTS),
    *(f"reject_rhsbl_{part} bl.example" for part in ("client", "reverse_client", "helo", *PARTS)),
    *(f"reject_{kind}_sender_login_mismatch" for kind in ("known", "unauthenticated")),
    *(f"permit_{kind}_client wl.example" for kind in ("dnswl", "rhswl")),
    *(f"warn_if_reject {each}" for each in ("reject", "reject_plaintext_session", "reject_unauth_destination")),
    "warn_if_reject reject_unlisted_recipient",
    "reject_unknown_client_hostname",
    "reject_unknown_reverse_client_hostname",
    "reject_rbl_client bl.example=127.0.0.[2..11]",
    "reject_multi_recipient_bounce",
    "reject_unauth_pipelining",
    "permit_tls_clientcerts",
    "permit_inet_interfaces",
    "defer_if_reject",
    "sleep 0",
    f"check_policy_service {names.OTHER_POLICY}",
    f"check_policy_service {{ {names.OTHER_POLICY}, {{ default_action = 451 4.3.0 try later }} }}",
]
"""The mail of the dialogues gets past these."""
SPACED_HELO = "check_helo_access regexp:{ {/^mail  ?[.]far[.]example$$/ REJECT} }"
SPACED_ALIAS = f"regexp:{{ {{/^archive  ?@/ {names.ABROAD}}} }}"
SPACED_SUBJECTS = [f"{{/^Subject:.*{space}/ REJECT padded}}" for space in ("     ", "\t", "\n  ")]
"""These patterns match no mail of the dialogues, but would if their white space became a single space."""
LOOK_UPS = [f"check_{part}{kind}_access" for part in ("client", "helo", *PARTS) for kind in ("", "", "", "_a", "_mx")]


def generate(seed: int) -> SiteSettings:
    return _Composer(Random(seed)).compose()


class _Composer:
    def __init__(self, random: Random) -> None:
        self.random = random
        self.site = SiteSettings()
        self.main = self.site.main
        self.entrance: dict[str, str] = {}

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def compose(self) -> SiteSettings:
        site = self.site
        if self.chance(0.2):
            site.services |= {names.POSTSCREEN: {}, names.BEHIND_POSTSCREEN: self.entrance}
        else:
            site.services[smtpd("smtp")] = self.entrance
        self.main["compatibility_level"] = self.random.choice(["2", "3.6"])
        self.add_restrictions()
        self.add_ports()
        self.add_mappings()
        self.add_filters()
        self.add_tls_and_sasl()
        site.is_chrooted = self.chance(0.4)
        site.has_backup = self.chance(0.15)
        site.has_second_instance = self.chance(0.1)
        return site

    def table(self, key: str, action: str) -> str:
        kind = self.random.choice(["inline", "texthash", "hash", "regexp", "pipemap"])
        if kind in ("inline", "pipemap"):  # The product cannot read a pipemap, so that stands for a database.
            inline = f"inline:{{ {{ {key} = {action} }} }}"
            return inline if kind == "inline" or key == DOMAIN else f"pipemap:{{{inline}}}"
        kind = "texthash" if key == DOMAIN else kind
        name = f"t{len(self.site.files)}.{kind}"
        self.site.files[name] = f"# a comment\n{f'/^{re.escape(key)}$/' if kind == 'regexp' else key}\n  {action}\n"
        return f"{kind}:$tables/{name}"

    def neutral(self) -> list[str]:
        items = self.random.sample(NEUTRAL, self.random.randrange(4))
        if self.chance(0.3):
            action = self.random.choice(["OK", "REJECT go away", "DUNNO", "permit_mynetworks, reject"])
            items.append(f"{self.random.choice([*LOOK_UPS, ''])} {self.table('other.example', action)}".strip())
        if self.chance(0.05):
            items.append(f"check_recipient_access {self.table(names.UNKNOWN, 'DISCARD')}")
        if self.chance(0.1):
            items.append(SPACED_HELO)
        return items

    def permits(self) -> list[str]:
        items = [each for each in OWN if self.chance(0.85)]
        return [*items, f"check_client_access {self.table(PARTNER, 'OK')}"] if self.chance(0.3) else items

    def shuffled(self, *items: str) -> list[str]:
        return self.random.sample(items, len(items))

    def open_list(self) -> list[str]:
        items = self.shuffled(*self.neutral(), *(self.permits() if self.chance(0.5) else ()))
        return [*items, "permit"] if self.chance(0.3) else items

    def barred_list(self) -> list[str]:
        if self.chance(0.3):
            by_table = f"check_recipient_access {self.table(DOMAIN, 'OK')}"
            accept = self.random.choice(["permit_auth_destination", "permit_auth_destination", by_table])
            last = self.random.choice(["reject", "reject", "defer", "reject_unauth_destination"])
            return [*self.shuffled(*self.neutral(), *self.permits(), accept), last]
        barrier = self.random.choice(["reject_unauth_destination", "defer_unauth_destination"])
        return [*self.shuffled(*self.neutral(), *self.permits()), barrier, *self.open_list()]

    def written(self, items: list[str]) -> str:
        """Write a list in one of the ways in which people do, with a part in a variable, a condition or a class."""
        items = [each.upper() if each.isidentifier() and self.chance(0.05) else each for each in items]
        if items and self.chance(0.35):
            start = self.random.randrange(len(items))
            end = self.random.randint(start + 1, len(items))
            name = f"part{len(self.main)}"
            self.main[name] = ", ".join(items[start:end])
            form = self.random.choice([name, f"${name}", f"${{{name}}}", f"${{mydomain?${name}}}"])
            if form == name:
                self.main["smtpd_restriction_classes"] = f"{self.main.get('smtpd_restriction_classes', '')} {name}"
            items[start:end] = [form]
        return self.random.choice([", ", " ", ",", ",\n    ", "\n# a comment\n\t"]).join(items)

    def override(self, service: dict[str, str], name: str, text: str) -> None:
        if self.chance(0.5):
            variable = f"own{len(self.main)}"
            self.main[variable] = text
            text = f"${variable}"
        service[name] = text

    def add_restrictions(self) -> None:
        relay = self.random.choice(["default", "default", "barred", "barred", "empty"])
        lists = {}
        if relay != "default":
            lists["relay"] = self.barred_list() if relay == "barred" else []
        if relay == "empty" or self.chance(0.4):
            lists["recipient"] = self.barred_list()
        lists |= {
            name: self.open_list() for name in ("client", "helo", *PARTS) if name not in lists and self.chance(0.4)
        }
        if self.chance(0.2):
            self.add_mailbox_table(lists.setdefault("recipient", []))
        for name, items in lists.items():
            if relay != "empty" and self.chance(0.15):
                self.override(self.entrance, f"smtpd_{name}_restrictions", self.written(items))
            else:
                self.main[f"smtpd_{name}_restrictions"] = self.written(items)
        for name in ("smtpd_delay_reject", "smtpd_reject_unlisted_recipient"):
            if self.chance(0.1):
                self.main[name] = "no"

    def add_mailbox_table(self, items: list[str]) -> None:
        """Add a table that accepts every mailbox, at the end of a list or before the restriction that ends it."""
        table = f"inline:{{{','.join(f'{mailbox}=OK' for mailbox in names.MAILBOXES)}}}"
        self.site.mailbox_table = self.random.choice([table, f"pipemap:{{{table}}}", f"unionmap:{{{table}}}"])
        position = len(items)
        if items and items[-1] in ("permit", "reject", "defer"):
            position -= 1
        items.insert(position, f"check_recipient_access {self.site.mailbox_table}")

    def add_tls_and_sasl(self) -> None:
        has_tls = self.chance(0.4)
        if has_tls:
            self.main["smtpd_tls_chain_files"] = "$tables/key.pem, $tables/certificate.pem"
            level = "smtpd_tls_security_level"
            self.main |= self.random.choice([{level: "may"}, {level: "encrypt"}, {"smtpd_enforce_tls": "yes"}])
            if submission := self.site.services.get(smtpd("submission")):
                submission[level] = "encrypt"
        if self.chance(0.2):
            self.main["lmtp_tls_security_level"] = "encrypt"
        if self.chance(0.4):
            self.site.files["sasl/smtpd.conf"] = "pwcheck_method: saslauthd\nmech_list: PLAIN LOGIN\n"
            self.main["cyrus_sasl_config_path"] = "$tables/sasl"  # Debian's Postfix looks there in any case.
            self.main["smtpd_sasl_auth_enable"] = "yes"
            for name in ("broken_sasl_auth_clients", "smtpd_sasl_authenticated_header"):
                self.main[name] = self.random.choice(["yes", "no"])
            if has_tls:
                self.main["smtpd_sasl_security_options"] = "noanonymous, noplaintext"
                self.main["smtpd_sasl_tls_security_options"] = "noanonymous"
            if self.main.get("smtpd_tls_security_level") == "may":  # Demanded TLS implies this option.
                self.main["smtpd_tls_auth_only"] = "yes"
        if has_tls and (port := self.site.services.get(smtpd(f"127.0.0.1:{names.RETURN}"))):
            port |= {"smtpd_tls_security_level": "none", "smtpd_sasl_auth_enable": "no"}

    def add_ports(self) -> None:
        for name, number in (("submission", 587), ("2525", 2525)):
            if self.chance(0.45):
                self.site.ports.append(number)
                port = self.site.services[smtpd(name)] = {}
                partner = f"check_client_access {self.table(PARTNER, 'OK')}"
                permits = self.random.sample([*OWN, partner], self.random.randint(1, 3))
                parameter = f"smtpd_{self.random.choice(['relay', 'relay', 'recipient'])}_restrictions"
                if self.chance(0.9):
                    self.override(port, parameter, self.written([*permits, "reject"]))

    def add_mappings(self) -> None:
        if self.chance(0.7):
            self.main["virtual_alias_maps"] = self.random.choice([names.ALIASES, f"{names.ALIASES}, {SPACED_ALIAS}"])
        if self.chance(0.15):
            self.main["always_bcc"] = names.ARCHIVE
        elif self.chance(0.15):
            self.main["recipient_bcc_maps"] = f"inline:{{ {names.ANN}={names.ARCHIVE} }}"
        padded = self.random.choice(["", *SPACED_SUBJECTS])
        checks = f"regexp:{{ {padded} {{/^Subject:/ PREPEND X-Passed: header checks}} }}"
        if self.chance(0.3):
            self.main["header_checks"] = checks
        elif self.chance(0.15):
            self.entrance["cleanup_service_name"] = "incoming"
            self.site.services["incoming unix n - n - 0 cleanup"] = {"header_checks": checks}

    def add_filters(self) -> None:
        site = self.site
        milters = [each for each in (names.SPAM_MILTER, names.SIGNING_MILTER) if self.chance(0.4)]
        kind = self.random.choice(["", "", "", "after the queue", "after the queue", "proxy", "table", "pipe"])
        if milters:
            (self.entrance if self.chance(0.3) and kind != "proxy" else self.main)["smtpd_milters"] = ",".join(milters)
        site.marker = "milter" if names.SPAM_MILTER in milters else "client"
        if not kind:
            return
        if site.marker == "client":
            site.names_marker = self.chance(0.2)
            site.marker = "client" if site.names_marker else "content-filter"
        maps_first = kind != "proxy" and self.chance(0.5)
        if not maps_first:
            self.entrance["receive_override_options"] = "no_address_mappings"
        if kind == "pipe":
            site.services[names.PIPE] = {}
            self.entrance["content_filter"] = "scan:"
            return
        site.services[names.SCAN] = {}
        target = f"scan:[127.0.0.1]:{names.SCANNER}"
        if kind == "proxy":
            self.entrance["smtpd_proxy_filter"] = f"127.0.0.1:{names.SCANNER}"
        elif kind == "table":
            site.files["filter.regexp"] = f"/./ FILTER {target}\n"
            self.entrance["smtpd_data_restrictions"] = "check_sender_access,regexp:$tables/filter.regexp"
        else:
            self.random.choice([self.entrance, self.main])["content_filter"] = target
        options = ["no_unknown_recipient_checks"]
        options += ["no_address_mappings"] if maps_first and self.chance(0.8) else []
        options += ["no_header_body_checks"] if self.chance(0.7) else []
        options += ["no_milters"] if kind != "proxy" and self.chance(0.7) else []
        port = {"content_filter": "", "receive_override_options": ",".join(options)}
        port |= {f"smtpd_{name}_restrictions": "" for name in ("client", "helo", "sender")}
        port["smtpd_relay_restrictions"] = "permit_inet_interfaces,reject"
        if "smtpd_recipient_restrictions" in self.main:
            port["smtpd_recipient_restrictions"] = ""
        if self.chance(0.3):
            port["mynetworks"] = "192.0.2.0/24"
        site.services[smtpd(f"127.0.0.1:{names.RETURN}")] = port
