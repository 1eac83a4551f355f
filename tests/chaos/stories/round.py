"""One round of the operator from host to host: what each advises, and which conditions of that advice hold."""

import json
from functools import cache

from raftcluster.status import AlternativeRow, CommandRow, ConditionRow, NextStep
from tests.chaos.stories.hosts import Host
from tests.chaos.stories.site import StorySite
from tests.chaos.stories.traffic import Traffic, is_ok


class Round:
    """Each host is asked at most once."""

    def __init__(self, site: StorySite, traffic: Traffic) -> None:
        self._site = site
        self._traffic = traffic
        self.step = cache(Host.next_step)
        self._status = cache(Host.status)

    def troubled_hosts(self) -> list[Host]:
        """Return the hosts in service that do not say OK. A failed service catches the eye first."""
        hosts = [host for host in self._site.in_service if not self._is_done(host)]
        return sorted(hosts, key=lambda each: (not each.has_failed and not self._is_unfit(each), not each.is_running))

    def alternatives(self, asked: Host) -> list[AlternativeRow]:
        """Return the alternatives of a host. Where they let other hosts stand for a lost one, add those for them."""
        step = self.step(asked)
        alternatives = list(step["alternatives"])
        for alternative in step["alternatives"]:
            match alternative["conditions"]:
                case [*gone, {"code": "gone"} as lost, {"code": "later-host", "members": members}]:
                    if all(self.holds(each, asked) for each in (*gone, lost)):
                        about_lost = json.dumps([each for each in step["alternatives"] if _needs(each, lost["host"])])
                        for name in self._stand_ins(asked, members):
                            alternatives += json.loads(about_lost.replace(lost["host"], name))
        return alternatives

    def misses(self, host: Host) -> list[str]:
        """Return the hosts that the status of a host shows out of reach. Without a list of members, its cause does."""
        if members := (self._status(host) or {}).get("members"):
            return [each["name"] for each in members if not each["linked"]]
        cause = (self.step(host) or {}).get("cause", "")
        return [name for name in self._site.hosts if f"cannot reach {name}" in cause or f"{name} is down" in cause]

    def _stand_ins(self, asked: Host, members: list[str]) -> list[str]:
        """Return the hosts of the cluster other than these `members`: those that `asked` knows, and a later one."""
        names = self._known_members(asked)
        if later := self._later_host(asked):
            names.add(later.name)
        return sorted(names.difference(members))

    def holds(self, condition: ConditionRow, asked: Host) -> bool:
        """Return True if a condition in the step of the host `asked` holds."""
        unknown_host = self._unknown_host(asked) if condition["host"] == "MEMBER" else None
        host = unknown_host or self._site.hosts.get(condition["host"], asked if not condition["host"] else None)
        if host not in self._site.in_service:
            return condition["code"] in ("gone", "retired")
        match condition["code"]:
            case "stopped":
                return self.is_stopped(host)
            case "not-stopped":
                return not self.is_stopped(host)
            case "gone":
                return self._is_unfit(host)
            case "retired":
                return False
            case "complete":
                return self._is_complete(host)
            case "incomplete":
                return not self._is_complete(host)
            case "unlisted":
                return self._is_complete(host) and asked.name not in self._members(host)
            case "points-back":
                return self._points_back(host, asked)
            case "keep":
                histories = [self._history(asked), *map(self._traffic.changes_on, self._site.in_service)]
                own = self._history(host)
                return not any(own < other for other in histories)
            case "later-host":
                return self._later_host(asked) is not None
            case "no-later-host":
                return self._later_host(asked) is None
            case "no-member":
                return not any(map(self._has_cluster_data, self._site.in_service))
            case "other-host":
                return self._unknown_host(asked) is not None
            case "no-copy":
                return bool(self._traffic.messages_without_file(host))
            case "rosters-differ":
                return self._site.has_different_rosters()
            case "joined":
                return self._is_complete(host) and self._status(host)["role"] != "learner"
            case "repaired" | "lasts":  # This operator has no copies of files, and is patient.
                return False
        raise AssertionError(f"the operator does not know the condition {condition}")

    def filled_in(self, command: CommandRow, asked: Host) -> CommandRow:
        """Return the command with the name and the address of a host that `asked` does not know."""
        is_unknown = command["host"] == "MEMBER" or "ADDRESS" in command["command"]
        unknown_host = self._unknown_host(asked) if is_unknown else None
        if unknown_host is None:
            return command
        return {
            **command,
            "host": command["host"].replace("MEMBER", unknown_host.name),
            "command": command["command"].replace("ADDRESS", f"{unknown_host.name}:9777"),
        }

    def _members(self, host: Host) -> list[str]:
        return [each["name"] for each in (self._status(host) or {}).get("members", [])]

    def _is_done(self, host: Host) -> bool:
        """The alarm about a member that is gone takes some seconds, so an OK does not count while one is listed."""
        return is_ok(host) and {*self._members(host)} <= {each.name for each in self._site.in_service}

    def is_stopped(self, host: Host) -> bool:
        return not host.is_running and (self.step(host) or {}).get("code") == "stopped"

    def _is_unfit(self, host: Host) -> bool:
        """Return True if the host does not run, and its own step says that no start or repair would help."""
        code = "" if host.is_running else (self.step(host) or {}).get("code", "")
        return code.startswith("member-") or code in ("quorum-lost", "data-lost")

    def _is_complete(self, host: Host) -> bool:
        """Return True if this host has a leader, and a link to every member."""
        status = self._status(host)
        return bool(status and status["leader"] and all(each["linked"] for each in status["members"]))

    def _points_back(self, host: Host, asked: Host) -> bool:
        """Return True if this host has a leader, misses no other voter, and its step is only about `asked`."""
        step: NextStep | None = self.step(host)
        if step is None or not (self._status(host) or {}).get("leader"):
            return False
        others = [each for each in self._status(host)["members"] if each["name"] != asked.name]
        if not all(each["linked"] or each["role"] == "observer" for each in others):
            return False
        codes = {condition["code"] for each in step["alternatives"] for condition in each["conditions"]}
        return step["host"] == asked.name and "keep" not in codes

    def _later_host(self, asked: Host) -> Host | None:
        """Return a running host that `asked` does not list, and that has a change which `asked` lacks."""
        known = self._known_members(asked)
        if not known:
            return None
        for host in self._site.in_service:
            if host.name not in {*known, asked.name} and self._traffic.changes_on(host) - self._history(asked):
                return host
        return None

    def _known_members(self, asked: Host) -> set[str]:
        """Return the members that a host lists, in its status or in the conditions of its step."""
        known = set(self._members(asked))
        for alternative in (self.step(asked) or {}).get("alternatives", ()):
            for condition in alternative["conditions"]:
                known.update(condition.get("members", ()))
                if condition["code"] == "gone":
                    known.add(condition["host"])
        return known

    def _history(self, host: Host) -> set[str]:
        """Return the changes that a host has. Of a stopped host, the operator remembers how old its data is."""
        if self._status(host) is None:
            return {item for item in self._traffic.owed[host] if item.startswith("change/")}
        return self._traffic.changes_on(host)

    def _unknown_host(self, asked: Host) -> Host | None:
        """Return the host that `asked` calls MEMBER. If `asked` has no data, that is any running host with some."""
        if self._has_cluster_data(asked):
            return self._later_host(asked)
        return next((each for each in self._site.in_service if self._members(each)), None)

    def _has_cluster_data(self, host: Host) -> bool:
        is_without_tables = self._status(host) is not None and not self._members(host)
        return host.has_usable_data and not is_without_tables


def _needs(alternative: AlternativeRow, name: str) -> bool:
    """Return True if the alternative is for the case that this host still exists."""
    return any(each["host"] == name and each["code"] != "gone" for each in alternative["conditions"])
