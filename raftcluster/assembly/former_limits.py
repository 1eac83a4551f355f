"""The compatibility module behind `raftcluster.limits`, which held every limit in release 0.2.

Each limit is looked up in the module that now defines it, which is imported lazily. The library's own code does not use
this module.
"""

from __future__ import annotations

from typing import Any, Final

from raftcluster.assembly import defaults
from raftcluster.internal import limits
from raftcluster.internal.former_names import load

QUARANTINE_RELEASE: Final = defaults.RELEASE_ADDRESS
QUARANTINE_STORE_BYTES: Final = defaults.QUARANTINE_BYTES
WORKER_CALLS: Final = 64
"""Maximum number of calls per connection that need a thread. Only nodes before release 0.5 enforce it."""
QUARANTINE_MISSED_SECONDS: Final = 86_400.0
"""No longer used; kept for compatibility."""
SNAPSHOT_BYTES_PER_SECOND: Final = 256 * limits.KIB
"""No longer used; kept for compatibility."""

_MOVED: Final = {
    "calls.protocol": "WORKER_MESSAGES",
    "cli.common": "TYPED_BYTES",
    "cli.discovery": "HOST_LIST_BYTES",
    "config.blobs": "CONFIG_UPLOAD_BYTES CONFIG_UPLOAD_SECONDS",
    "config.limits": (
        "CONFIG_VALUE_BYTES CONFIG_VALUE_ITEMS CONFIG_INLINE_BYTES CONFIG_PART_BYTES CONFIG_PAGE_BYTES "
        "TRANSACTION_KEYS TRANSACTION_BYTES TRANSACTION_ITEMS"
    ),
    "config.machine": "CONFIG_CHANGES CONFIG_REPORTS HISTORY_BYTES",
    "config.reconciler": "CONFIG_CATCH_UP_SECONDS",
    "config.rules": "CONFIG_KEY_BYTES",
    "config.schema": "SCHEMA_STEPS",
    "events.log": "EVENT_LOG_BYTES EVENT_LOGS",
    "hosts.discovery.provider": "DISCOVERY_FILE_BYTES",
    "hosts.installation.artefact": "ARTEFACT_BYTES ARTEFACT_SUMS_BYTES",
    "hosts.remote.hostkeys": "KNOWN_HOSTS_BYTES",
    "internal.reporting.log_queue": "LOG_LINES",
    "leases.api": "LEASE_SECONDS",
    "leases.limits": "LEASES",
    "leases.machine": "LEASE_NAME_BYTES LEASE_MIN_SECONDS LEASE_MAX_SECONDS",
    "lifecycle.backup.schedule": "BACKUP_LOOK_SECONDS",
    "lifecycle.forming.empty_host": "FORMING_RETRY_SECONDS FORMING_LOG_SECONDS",
    "lifecycle.forming.inviter": "FORMING_ALARM_SECONDS REPLACE_SECONDS",
    "lifecycle.forming.roster": "SECRET_FILE_BYTES",
    "lifecycle.machine_watch": "MACHINE_SLOW_SECONDS MACHINE_ALARM_SECONDS",
    "mail.desk.answers": "DESK_CHANGE_SECONDS",
    "mail.desk.desk": "DESK_REQUESTS DESK_ROWS DESK_SEARCH_SECONDS DESK_SEARCH_SHARE",
    "mail.desk.waiting": "DESK_ALLOW_SECONDS",
    "mail.files.api": "FILES_BYTES FILES_COMPARE_SECONDS FILES_POLL_SECONDS",
    "mail.files.content": "FILE_PACKED_BYTES",
    "mail.files.limits": "FILE_BYTES FILES FILES_WAIT_SECONDS POSTMAP_SECONDS",
    "mail.greylist.activity": "ACTIVITY_SECONDS ACTIVITY_DEFERRALS ACTIVITY_PASSES ACTIVITY_WAIT_SECONDS",
    "mail.greylist.stages.stage3_decide": "LOCAL_DECISION_SECONDS",
    "mail.greylist.dns.probes": "DNS_PROBES DNS_PROBE_SECONDS",
    "mail.greylist.dns.resolver": "DNS_NEXT_SERVER_SECONDS DNS_QUERY_SECONDS DNS_CACHE_BYTES",
    "mail.greylist.dns.service": "DNS_SILENT_WAIT_SECONDS DNS_LOOKUPS SPF_COMPILED_BYTES",
    "mail.greylist.dns.spf": "SPF_NETWORKS SPF_TERMS SPF_MACROS SPF_CLIENT_NAMES",
    "mail.greylist.dns.wire": "DNS_ANSWER_RECORDS DNS_ANSWER_PARTS DNS_CACHE_SECONDS",
    "mail.greylist.dns.checks": "SPF_REPEATED",
    "mail.greylist.importers.inventory": "MOVE_IN_SKIPPED",
    "mail.greylist.importers.sources": (
        "MOVE_IN_BYTES MOVE_IN_LINES MOVE_IN_LINE_BYTES MOVE_IN_OPTIONS_BYTES MOVE_IN_TOOL_SECONDS"
    ),
    "mail.greylist.limits": (
        "ADDRESS_BYTES DNS_WAIT_SECONDS DNSBL_TEST_SECONDS DNS_ABSENT_SECONDS SPF_SECONDS SPF_QUESTIONS "
        "SPF_TERM_BYTES LIST_FILES_ENTRIES LIST_FILES_BYTES LIST_EXPRESSIONS CHECK_PARTS"
    ),
    "mail.greylist.lists.api": "LIST_STEP_SECONDS",
    "mail.greylist.lists.expressions": "LIST_EXPRESSION_STEPS",
    "mail.greylist.lists.file_import": "LIST_FILE_LINES LIST_PART_BYTES",
    "mail.greylist.lists.file_tables": "LIST_FILES LIST_FILE_PARTS LIST_UPLOAD_SECONDS",
    "mail.greylist.lists.index": "LIST_LOOKUPS",
    "mail.greylist.records.postfix_log": "LOG_GAP_BYTES",
    "mail.greylist.remote": "WORKER_CHECK_SECONDS",
    "mail.maillog.disk_reading": "DISK_READ_SECONDS",
    "mail.maillog.exporter": "MAILLOG_EXPORT_GROUP",
    "mail.maillog.extension": "MAILLOG_STREAMS",
    "mail.maillog.files": "MAILLOG_LINE_BYTES MAILLOG_SCAN_BYTES",
    "mail.maillog.limits": "MAILLOG_PAGE_BYTES",
    "mail.maillog.merge": "MAILLOG_IDLE_SECONDS",
    "mail.maillog.writer": "MAILLOG_QUEUE MAILLOG_GROUP MAILLOG_RESERVE_BYTES",
    "mail.policy.connection": "POLICY_UNSENT_BYTES",
    "mail.policy.extension": "RESERVED_FILES",
    "mail.policy.limits": "POLICY_CONNECTIONS",
    "mail.policy.protocol": "POLICY_LINE_BYTES POLICY_ATTRIBUTES",
    "mail.policy.server": "POLICY_IDLE_SECONDS",
    "mail.quarantine.api": "QUARANTINE_SECONDS QUARANTINE_PAGE QUARANTINE_PAGE_BYTES",
    "mail.quarantine.release": "QUARANTINE_READ_SECONDS",
    "mail.quarantine.copies.copies": "QUARANTINE_RETRY_SECONDS QUARANTINE_SURVEY_SECONDS",
    "mail.quarantine.delivery": "QUARANTINE_REPLY_SECONDS",
    "mail.quarantine.envelope": "QUARANTINE_ADDRESS_BYTES QUARANTINE_ORCPT QUARANTINE_ENVID",
    "mail.quarantine.extension": "QUARANTINE_STREAMS",
    "mail.quarantine.headers": "QUARANTINE_HEADER_BYTES",
    "mail.quarantine.held_mail": "QUARANTINE_CAPTURE_SECONDS",
    "mail.quarantine.room": "QUARANTINE_ALARM_SHARE",
    "mail.quarantine.limits": (
        "QUARANTINE_MESSAGES QUARANTINE_BYTES QUARANTINE_ENVELOPE_BYTES QUARANTINE_RECIPIENTS "
        "QUARANTINE_MESSAGE_BYTES QUARANTINE_REASON_BYTES QUARANTINE_CLAIM_SECONDS QUARANTINE_COPY_SECONDS"
    ),
    "mail.quarantine.machine": (
        "QUARANTINE_REFERENCE_BYTES QUARANTINE_MAX_SECONDS QUARANTINE_KEY_BYTES QUARANTINE_CLAIM_MAX_SECONDS"
    ),
    "mail.quarantine.store": "QUARANTINE_RESERVE_BYTES",
    "mail.quarantine.copies.sweeper": "QUARANTINE_ORPHAN_SECONDS",
    "mail.report.extension": "WEB_REPORT_SECONDS",
    "mail.report.figures": "REPORT_CLIENTS",
    "mail.maillog.waits": "REPORT_WAITS REPORT_ORIGINS",
    "mail.text": "MAILLOG_TEXT",
    "membership.joining.address_trial": "TRIAL_SECONDS TRIAL_DIAL_SECONDS",
    "node.alarms.conditions": "LINK_LOSSES CERTIFICATE_ALARM_DAYS",
    "node.alarms.disk_watch": "DISK_PROBE_SECONDS",
    "node.alarms.fitness": "BEHIND_SECONDS READY_ENTRIES",
    "node.alarms.monitor": "ALARM_REPORT_SECONDS",
    "node.alarms.outlets": "ALARM_COMMAND_SECONDS",
    "node.alarms.progress": "DEGRADED_SECONDS DEGRADED_CHECKS LATE_CHECKS_SECONDS DEGRADED_QUIET_SECONDS",
    "node.alarms.sampler": "JOINING_SECONDS",
    "node.alarms.tracker": "ALARM_STALL_SECONDS LATE_CHECKS_SHARE",
    "node.arbiter": "ARBITER_LOOK_SECONDS ARBITER_RETRY_SECONDS",
    "node.node": "PROMOTION_SECONDS",
    "node.overview": "OVERVIEW_SECONDS",
    "notifications.api": "NOTIFICATION_SECONDS",
    "notifications.limits": "NOTIFICATION_TEXT_BYTES NOTIFICATION_KEY_BYTES",
    "notifications.machine": "NOTIFICATIONS NOTIFICATION_BYTES NOTIFICATION_MAX_SECONDS NOTIFICATION_CONSUMERS",
    "objects.rows": "OBJECT_CHANGES OBJECT_CHANGE_BYTES OBJECT_SWEEP_ROWS OBJECT_PAGE_BYTES",
    "objects.upkeep": "OBJECT_UPKEEP_SECONDS",
    "server.call_server": "START_RETRIES WORKER_CONNECTIONS WORKER_THREADS WORKER_STREAMS",
    "server.client_connection": "WORKER_ANSWER_SECONDS",
    "server.open_files": "OPEN_FILES",
    "server.web.certificate": "WEB_PEM_BYTES",
    "server.web.routes": "WEB_STATUS_SECONDS WEB_OVERVIEW_SECONDS",
    "server.web.server": "WEB_CONNECTIONS WEB_REQUEST_BYTES WEB_IDLE_SECONDS WEB_CERTIFICATE_SECONDS",
    "server.web.tokens": "WEB_TOKEN_SECONDS DESK_NAME_CHARACTERS",
    "testing.cluster": "TESTING_SECONDS",
    "verification.answer": "VERIFY_BYTES",
    "verification.table_checker": "VERIFY_SHARE VERIFY_TROUBLES",
    "verification.verifier": "VERIFY_ARM_SECONDS VERIFY_RANGES",
}
"""The names of the released limits, by the module below `raftcluster` that now defines them.

Limits that are not listed here are in `internal.limits`, or are defined in this module.
"""
_HOMES: Final = {name: module for module, names in _MOVED.items() for name in names.split()}


def __getattr__(name: str) -> Any:
    present = name.replace("SENTINEL_", "COMPARE_")
    module = _HOMES.get(present, "internal.limits")
    return getattr(load(f"raftcluster.{module}"), present)


def __dir__() -> list[str]:
    names = {name for name in (*globals(), *_HOMES, *dir(limits)) if name.isupper() and not name.startswith("_")}
    return sorted(names | {name.replace("COMPARE_", "SENTINEL_") for name in names if name.startswith("COMPARE_")})
