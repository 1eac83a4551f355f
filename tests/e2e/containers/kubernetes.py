"""An imitation of Kubernetes that runs our manifests with real nodes, each pod in a network namespace of its own.

It has the parts that decide whether a rollout is safe: the StatefulSet's controller, the kubelet's probes, hooks and
volumes, a caching name server, and kube-proxy's rules. Where versions of Kubernetes differ, it behaves like the least
helpful one. It has no scheduler, resource limits, evictions or network policies. The program is this checkout's, with
the variables of the Dockerfile.
"""

import copy
import http.client
import math
import os
import secrets
import shlex
import signal
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil

from tests.e2e.hosts import COMMAND_SECONDS, LINK, Hosts, ip
from tests.e2e.node import COMMAND
from tests.support import checkout
from tests.support.children import Child
from tests.support.helpers import eventually
from tests.support.manifests import Manifests, image_variables

CLIENT = 1
"""The host of the name server, the probes and Postfix. Each new pod takes the next host, and so a new address."""
SERVICE_ADDRESS = "10.77.0.250"
ZONE = "default.svc.cluster.local"
CACHE_SECONDS = 30
PROXY_LAG_SECONDS = 2.0
"""The time that a change of the endpoints takes to reach kube-proxy's rules."""
ADDRESS_LAG_SECONDS = 3.0
"""The time until a new pod's address is published. Its node starts sooner, so the cache gets negative answers."""
RESTART_SECONDS = 10.0
TICK_SECONDS = 0.2


class Probe:
    """One of a container's probes, with the kubelet's defaults. `passes` is None until it has a verdict."""

    def __init__(self, pod: Pod, kind: str) -> None:
        self._pod = pod
        self._spec = pod.container[kind]
        self._due = time.monotonic() + self._spec.get("initialDelaySeconds", 0)
        self._failures = 0
        self.passes: bool | None = None

    def run_if_due(self) -> None:
        if time.monotonic() < self._due:
            return
        self._due = time.monotonic() + self._spec.get("periodSeconds", 10)
        self._failures = 0 if self._succeeds() else self._failures + 1
        if self._failures == 0:
            self.passes = True
        elif self._failures >= self._spec.get("failureThreshold", 3):
            self.passes = False

    def _succeeds(self) -> bool:
        request, timeout = self._spec["httpGet"], self._spec.get("timeoutSeconds", 1)
        place = self._pod.address, self._pod.port(request["port"])
        if request.get("scheme") == "HTTPS":
            trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE
            connection = http.client.HTTPSConnection(*place, timeout=timeout, context=trusting)
        else:
            connection = http.client.HTTPConnection(*place, timeout=timeout)
        with self._pod.hosts.inside(CLIENT), closing(connection), suppress(OSError, http.client.HTTPException):
            connection.request("GET", request["path"])
            with connection.getresponse() as response:
                return response.status < 400
        return False


class Pod:
    """A pod, and the kubelet's work for it, which `run` does on a thread of its own."""

    def __init__(self, cluster: Kubernetes, name: str, number: int, template: Any) -> None:
        self.hosts, self.name, self._number, self._cluster = cluster.hosts, name, number, cluster
        self.address = self.hosts.address(number)
        self.template = copy.deepcopy(template)
        self._spec = self.template["spec"]
        (self.container,) = self._spec["containers"]
        self._folder = cluster.folder / f"pod{number}-{name}"
        self._child: Child | None = None
        self.log = self._folder / "log"
        self._published_at = time.monotonic() + ADDRESS_LAG_SECONDS
        self.ready_since = math.inf
        self.exits: list[int] = []
        """The exit status of each container that has ended."""
        self.deleted = threading.Event()
        self.is_gone = False

    def port(self, name: str) -> int:
        return next(each["containerPort"] for each in self.container["ports"] if each["name"] == name)

    def is_published(self) -> bool:
        return self._published_at <= time.monotonic()

    def is_ready(self, for_seconds: float = 0) -> bool:
        return not self.deleted.is_set() and self.ready_since + for_seconds <= time.monotonic()

    def has_started(self) -> bool:
        with suppress(psutil.NoSuchProcess):
            return self._child is not None and self.execute("test", "-d", "/data").returncode == 0
        return False

    def execute(self, *command: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        """Do as `kubectl exec` does."""
        enter = ["nsenter", "--target", str(self._first_process().pid), "--all", "--root", "--wd"]
        arguments = [*enter, *self._as_user(), *command]
        return subprocess.run(arguments, input=stdin, capture_output=True, timeout=COMMAND_SECONDS)

    def run(self) -> None:
        script = self._prepare_root()
        isolated = ["unshare", "--mount", "--uts", "--pid", "--fork", "--kill-child", "sh", "-ec", script, "sh"]
        command = self.container.get("command", [COMMAND, "serve"])
        while True:
            self._child = self.hosts.start(self._number, self.name, [*isolated, *self._as_user(), *command], self.log)
            self._watch(self._child)
            self.ready_since = math.inf
            self.exits.append(self._stop(self._child))
            if self.deleted.wait(RESTART_SECONDS):
                break
        ip("-n", self.hosts.namespace(self._number), "link", "set", LINK, "down")
        self.is_gone = True

    def _watch(self, child: Child) -> None:
        """Probe the container until it has ended or has to be stopped."""
        if "startupProbe" not in self.container:
            self.deleted.wait()
            return
        startup, liveness, readiness = (Probe(self, f"{kind}Probe") for kind in ("startup", "liveness", "readiness"))
        while child.process.poll() is None and False not in (startup.passes, liveness.passes):
            if self.deleted.wait(TICK_SECONDS):
                return
            for probe in (liveness, readiness) if startup.passes else (startup,):
                probe.run_if_due()
            self.ready_since = min(self.ready_since, time.monotonic()) if readiness.passes else math.inf

    def _stop(self, child: Child) -> int:
        deadline = time.monotonic() + self._spec.get("terminationGracePeriodSeconds", 30)
        with suppress(psutil.NoSuchProcess, subprocess.TimeoutExpired):
            if hook := self.container.get("lifecycle", {}).get("preStop"):
                self.execute(*hook["exec"]["command"])
            self._first_process().terminate()
            child.process.wait(deadline - time.monotonic())
        return child.kill()

    def _first_process(self) -> psutil.Process:
        assert self._child is not None
        for process in self._child.counters.children():
            return process
        raise psutil.NoSuchProcess(self._child.process.pid)

    def _as_user(self) -> list[str]:
        """Return the command prefix that takes on the container's user and environment."""
        security = self._spec["securityContext"]
        variables = {"PATH": f"{Path(COMMAND).parent}:/usr/bin:/bin", **image_variables()}
        fields = {"metadata.name": self.name}
        for each in self.container.get("env", []):
            variables[each["name"]] = each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
        return [
            *("setpriv", f"--reuid={security['runAsUser']}", f"--regid={security['runAsGroup']}"),
            *(f"--groups={security['fsGroup']}", "--no-new-privs", "--bounding-set=-all"),
            *("env", "-i", *(f"{name}={value}" for name, value in variables.items())),
        ]

    def _prepare_root(self) -> str:
        """Make the container's root directory, and return a script that mounts its parts and runs a command in it."""
        root = self._folder / "root"
        (root / "etc").mkdir(parents=True)
        (root / "proc").mkdir()
        (root / "etc/hosts").write_text(
            f"127.0.0.1 localhost\n{self.address} {self._cluster.dns_name(self)} {self.name}\n"
        )
        (root / "etc/resolv.conf").write_text(
            f"search {ZONE} svc.cluster.local cluster.local\nnameserver {self.hosts.address(CLIENT)}\noptions ndots:5\n"
        )
        system = [each for each in ("/usr", "/bin", "/lib", "/lib64", "/dev") if os.path.exists(each)]
        mounts = [(each, each, True) for each in sorted({*system, sys.base_prefix, sys.prefix, str(checkout.ROOT)})]
        for each in self.container["volumeMounts"]:
            mounts.append((str(self._volume(each["name"])), each["mountPath"], each.get("readOnly", False)))
        # The volumes come first, because a checkout may be below one of their paths.
        mounts.sort(key=lambda mount: mount[2])
        lines = [["hostname", self.name], ["mount", "--bind", str(root), str(root)]]
        for source, target, is_read_only in mounts:
            lines.append(["mkdir", "-p", f"{root}{target}"])
            lines.append(["mount", "--bind", "-o", "ro" if is_read_only else "rw", source, f"{root}{target}"])
        lines.append(["mount", "-t", "proc", "proc", f"{root}/proc"])
        if self.container["securityContext"].get("readOnlyRootFilesystem"):
            lines.append(["mount", "-o", "remount,bind,ro", str(root)])
        return "\n".join([*map(shlex.join, lines), f'exec chroot {shlex.quote(str(root))} "$@"'])

    def _volume(self, name: str) -> Path:
        """Return the folder of a volume, after `fsGroup` has been applied to it.

        That is done at every mount, because some storage drivers ignore `fsGroupChangePolicy`.
        """
        own = next((each for each in self._spec["volumes"] if each["name"] == name), None)
        folder = self._folder / name if own else self._cluster.claims / f"{name}-{self.name}"
        if own and "persistentVolumeClaim" in own:
            folder = self._cluster.claims / own["persistentVolumeClaim"]["claimName"]
        folder.mkdir(parents=True, exist_ok=True)
        added = 0o660
        if own and "secret" in own:
            added = 0o440
            (folder / "..data").mkdir()
            (folder / "..data/secret").write_text(self._cluster.secret)
            (folder / "..data/secret").chmod(own["secret"].get("defaultMode", 0o644))
            (folder / "secret").symlink_to("..data/secret")
        for path in (folder, *folder.rglob("*")):
            if not path.is_symlink():
                os.chown(path, -1, self._spec["securityContext"]["fsGroup"])
                path.chmod(path.stat().st_mode | added | (0o2110 if path.is_dir() else 0))
        return folder


class Kubernetes:
    """Keeps the pods, their names and the policy service in line with `manifests`."""

    def __init__(self, hosts: Hosts, folder: Path, manifests: Manifests, stack: ExitStack) -> None:
        self.hosts, self.folder, self.manifests = hosts, folder, manifests
        """To apply a change, replace `manifests`."""
        self.claims = folder / "claims"
        self.secret = secrets.token_hex(32) + "\n"
        self.pods: dict[int, Pod] = {}
        """The present pods, by their ordinal."""
        self.history: list[Pod] = []
        self._records = folder / "records"
        self._records.touch()
        self._authority, self._cache = self._start_name_servers(stack)
        self._endpoints: list[tuple[float, list[str]]] = []  # Lists that are on their way to kube-proxy.
        self._routed: list[str] = []
        self._route([])
        self._closing = threading.Event()
        self._threads = stack.enter_context(ThreadPoolExecutor(len(hosts.numbers)))
        self._tasks: list[Future[None]] = []
        self._tasks.append(self._threads.submit(self._control))
        stack.callback(self._close)

    def dns_name(self, pod: Pod) -> str:
        return f"{pod.name}.{self.manifests.stateful_set['serviceName']}.{ZONE}"

    def wait(self, condition: Callable[[], Any], what: str, seconds: float = 400) -> None:
        """Wait for a condition. Fail at once if the imitation itself has failed."""

        def holds() -> Any:
            for task in self._tasks:
                if task.done():
                    task.result()
            return condition()

        eventually(holds, seconds, f"{what} (the logs are in {self.folder})")

    def wait_for_rollout(self) -> None:
        """Do as `kubectl rollout status` does, and also wait until the policy service leads to all pods."""

        def is_complete() -> bool:
            spec, pods = self.manifests.stateful_set, list(self.pods.values())
            are_current = all(pod.template == spec["template"] and pod.is_ready() for pod in pods)
            return are_current and len(pods) == len(self._routed) == spec["replicas"]

        self.wait(is_complete, "the rollout is complete")

    def start_pod(self, name: str, template: Any) -> Pod:
        pod = Pod(self, name, self.hosts.numbers[len(self.history) + 1], template)
        self.history.append(pod)
        self._tasks.append(self._threads.submit(pod.run))
        return pod

    def scale(self, replicas: int) -> None:
        """Do as `kubectl scale` does, and wait until there are that many pods."""
        self.manifests.stateful_set["replicas"] = replicas
        self.wait(lambda: len(self.pods) == replicas, f"there are {replicas} pods")

    def empty_dns_cache(self) -> None:
        """Set up the worst case: an address that is looked up just before it changes stays for the full time."""
        self._cache.process.send_signal(signal.SIGHUP)

    def _control(self) -> None:
        while not self._closing.wait(TICK_SECONDS):
            self.pods = {ordinal: pod for ordinal, pod in self.pods.items() if not pod.is_gone}
            self._publish_names()
            self._reconcile(self.manifests.stateful_set)
            self._publish_endpoints()

    def _reconcile(self, spec: Any) -> None:
        is_ordered = spec.get("podManagementPolicy") != "Parallel"
        # Many versions of Kubernetes ignore minReadySeconds for Parallel pods.
        settling = spec.get("minReadySeconds", 0) if is_ordered else 0
        for ordinal in range(spec["replicas"]):
            if ordinal not in self.pods:
                self.pods = {**self.pods, ordinal: self.start_pod(f"{self.manifests.name}-{ordinal}", spec["template"])}
            if is_ordered and not self.pods[ordinal].is_ready(settling):
                return
        for ordinal, pod in sorted(self.pods.items(), reverse=True):
            if ordinal >= spec["replicas"]:
                pod.deleted.set()
                continue
            if pod.template != spec["template"]:
                pod.deleted.set()
            if not pod.is_ready(settling):
                return

    def _published(self, service: Any) -> list[Pod]:
        known = [pod for pod in self.pods.values() if pod.is_published()]
        return [pod for pod in known if service.get("publishNotReadyAddresses") or pod.is_ready()]

    def _publish_names(self) -> None:
        records = "".join(f"{pod.address} {self.dns_name(pod)}\n" for pod in self._published(self.manifests.headless))
        if records != self._records.read_text():
            self._records.write_text(records)
            self._authority.process.send_signal(signal.SIGHUP)

    def _publish_endpoints(self) -> None:
        service = self.manifests.policy_service
        (port,) = service["ports"]
        targets = [f"{pod.address}:{pod.port(port['targetPort'])}" for pod in self._published(service)]
        self._endpoints.append((time.monotonic() + PROXY_LAG_SECONDS, targets))
        while self._endpoints[0][0] <= time.monotonic():
            _, due = self._endpoints.pop(0)
            if due != self._routed:
                self._route(due)

    def _route(self, targets: list[str]) -> None:
        """Send each new connection to a random target, or refuse it if there is none. Open connections stay."""
        (port,) = self.manifests.policy_service["ports"]
        match = f"ip daddr {SERVICE_ADDRESS} tcp dport {port['port']}"
        choices = "".join(
            f"{match} numgen random mod {len(targets) - index} 0 dnat to {target};"
            for index, target in enumerate(targets)
        )
        rules = (
            "add table ip proxy; delete table ip proxy; table ip proxy {"
            f" chain choose {{ type nat hook output priority -100; {choices} }};"
            f" chain refuse {{ type filter hook output priority 0; {match} ct state new reject with tcp reset; }}; }};"
        )
        done = self.hosts.run(CLIENT, "nft", rules)
        assert done.returncode == 0, done.stderr
        self._routed = targets

    def _start_name_servers(self, stack: ExitStack) -> list[Child]:
        """Start the server that has the records, and the cache in front of it, which the pods ask."""
        common = ["dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--pid-file=", "--user=root"]
        common += ["--log-facility=-", "--no-resolv", "--no-hosts", "--bind-interfaces"]
        address = self.hosts.address(CLIENT)
        roles = {
            "127.0.0.1": ["--local=/#/", f"--addn-hosts={self._records}", f"--local-ttl={CACHE_SECONDS}"],
            address: ["--server=127.0.0.1", f"--neg-ttl={CACHE_SECONDS}", "--cache-size=10000"],
        }
        servers = []
        for at, options in roles.items():
            command = [*common, f"--listen-address={at}", *options]
            servers.append(self.hosts.start(CLIENT, "dnsmasq", command, self.folder / "dnsmasq.log"))
            stack.callback(servers[-1].stop)
            eventually(lambda at=at: servers[-1].alive() and self.hosts.listens(CLIENT, 53, at=at))
        return servers

    def _close(self) -> None:
        self._closing.set()
        try:
            self._tasks[0].result()
        finally:
            for pod in self.history:
                pod.deleted.set()


@contextmanager
def kubernetes(folder: Path, manifests: Manifests, pods: int) -> Iterator[Kubernetes]:
    """Apply the manifests to a new imitation, which has addresses for that many `pods` in its lifetime."""
    with Hosts(1 + pods) as hosts, ExitStack() as stack:
        yield Kubernetes(hosts, folder, manifests, stack)
