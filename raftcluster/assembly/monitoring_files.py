"""The files for Prometheus and Grafana, with the rules and panels of the core and of the mail features."""

from importlib.resources import files

from raftcluster.mail.greylist import panels as greylist
from raftcluster.mail.policy import panels as policy
from raftcluster.server.web.monitoring_files import dashboard_with, rules_with


def alert_rules() -> str:
    """Return the rule file for Prometheus, as YAML."""
    packages = ("raftcluster.mail.greylist", "raftcluster.mail.policy")
    return rules_with([(files(package) / "rules.yml").read_text("utf-8") for package in packages])


def dashboard() -> str:
    """Return the dashboard for Grafana, as JSON."""
    plots = [greylist.CHECKS, greylist.CHECKS_PER_NODE, policy.ANSWER_TIME, greylist.DEGRADED_CHECKS]
    return dashboard_with([greylist.RECORDS], plots, [greylist.CHECK_TIME])
