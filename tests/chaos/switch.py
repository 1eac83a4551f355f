"""The network between the namespaces, with faults for each direction of a link.

Run it as `python -m tests.chaos.switch SEED DEVICE NAMESPACE=ADDRESS ...`.

The kernel may lack netem, so every host has a TUN device whose other end is this program. It reads JSON lines from
standard input, and ends when the input does. Each line replaces all rules:

    {"SOURCE>DESTINATION": {"cut": true, "loss": 0.1, "delay": 0.05, "jitter": 0.02, "mtu": 500}, ...}

SOURCE and DESTINATION are addresses, `loss` is a probability, `delay` and `jitter` are seconds, and `mtu` is bytes.
Jitter keeps the packets of a link in order. A rule may also have `"queues": [[NAME, MBIT, SECONDS], ...]`. Its packets
then leave each of these queues at MBIT Mbit/s, or are dropped if they would wait there for more than SECONDS. Links
that name the same queue share it.

Each line is answered with the counts of what was done to packets so far.
"""

import ctypes
import fcntl
import heapq
import json
import os
import selectors
import subprocess
import sys
import time
from collections import Counter
from itertools import count
from random import Random
from socket import AF_INET, inet_ntop
from typing import Any

TUNSETIFF = 0x400454CA
IFF_TUN, IFF_NO_PI = 0x0001, 0x1000
PACKET_BYTES = 65536
BURST = 64
"""Packets taken from one device before the others get their turn."""


def attach(namespace: str, name: str, address: str) -> int:
    """A new TUN device in the namespace, with the address, up; the descriptor is non-blocking."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/self/ns/net") as own, open(f"/run/netns/{namespace}") as other:
        if libc.setns(other.fileno(), 0):
            raise OSError(ctypes.get_errno(), f"setns {namespace}")
        try:
            device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            flags = (IFF_TUN | IFF_NO_PI).to_bytes(2, sys.byteorder)
            fcntl.ioctl(device, TUNSETIFF, name.encode().ljust(16, b"\0") + flags.ljust(24, b"\0"))
            for command in (
                f"address add {address}/24 dev {name}",
                f"link set {name} up mtu 1400",
                "link set lo up",
            ):
                subprocess.run(["ip", *command.split()], check=True)
        finally:
            libc.setns(own.fileno(), 0)
    return device


class Switch:
    """Forwards packets until its input ends."""

    def __init__(self, hosts: dict[str, int], random: Random) -> None:
        self._devices, self._random = hosts, random
        self._rules: dict[tuple[str, str], dict[str, Any]] = {}
        self._counts: Counter[str] = Counter()
        self._later: list[tuple[float, int, int, bytes]] = []
        self._number = count()
        self._empty_at: dict[str, float] = {}
        """Maps each queue to the time at which its last packet has left it."""
        self._last_arrival: dict[tuple[str, str], float] = {}
        self._selector = selectors.SelectSelector()  # Epoll would round each delay up to a whole millisecond.
        self._commands = b""
        for device in hosts.values():
            self._selector.register(device, selectors.EVENT_READ)
        os.set_blocking(0, False)
        self._selector.register(0, selectors.EVENT_READ)

    def run(self) -> None:
        while True:
            wait = max(0.0, self._later[0][0] - time.monotonic()) if self._later else None
            for key, _ in self._selector.select(wait):
                if key.fd != 0:
                    self._take(key.fd)
                elif not self._command():
                    return
            while self._later and self._later[0][0] <= time.monotonic():
                _, _, device, packet = heapq.heappop(self._later)
                self._put(device, packet)

    def _command(self) -> bool:
        text = os.read(0, PACKET_BYTES)
        *lines, self._commands = (self._commands + text).split(b"\n")
        for line in lines:
            self._rules = {
                (link.partition(">")[0], link.partition(">")[2]): rule for link, rule in json.loads(line).items()
            }
            print(json.dumps(self._counts), flush=True)
        return bool(text)

    def _take(self, device: int) -> None:
        for _ in range(BURST):
            try:
                packet = os.read(device, PACKET_BYTES)
            except BlockingIOError:
                return
            if packet[0] >> 4 != 4:
                continue
            source, destination = inet_ntop(AF_INET, packet[12:16]), inet_ntop(AF_INET, packet[16:20])
            target = self._devices.get(destination)
            if target is not None:
                self._forward(target, packet, (source, destination))

    def _forward(self, target: int, packet: bytes, link: tuple[str, str]) -> None:
        rule = self._rules.get(link)
        if rule is None:
            self._put(target, packet)
        elif rule.get("cut"):
            self._counts["cut"] += 1
        elif len(packet) > rule.get("mtu", PACKET_BYTES):
            self._counts["too large"] += 1
        elif self._random.random() < rule.get("loss", 0):
            self._counts["lost"] += 1
        elif (queued := self._enqueue(packet, rule.get("queues", []))) is None:
            self._counts["queue full"] += 1
        elif delay := queued + rule.get("delay", 0) + self._random.random() * rule.get("jitter", 0):
            self._counts["delayed"] += 1
            arrival = max(time.monotonic() + delay, self._last_arrival.get(link, 0.0))
            self._last_arrival[link] = arrival
            heapq.heappush(self._later, (arrival, next(self._number), target, packet))
        else:
            self._put(target, packet)

    def _enqueue(self, packet: bytes, queues: list[tuple[str, float, float]]) -> float | None:
        """Return the seconds until the packet has left the last of the queues, or None if one of them is full."""
        now = time.monotonic()
        leaves_at = now
        for name, mbit, longest_wait in queues:
            wait = max(0.0, self._empty_at.get(name, 0.0) - leaves_at)
            if wait > longest_wait:
                return None
            leaves_at += wait + 8 * len(packet) / (mbit * 1e6)
            self._empty_at[name] = leaves_at
        return leaves_at - now

    def _put(self, device: int, packet: bytes) -> None:
        try:
            os.write(device, packet)
            self._counts["forwarded"] += 1
        except OSError:  # its queue is full, or the host's device is down
            self._counts["dropped"] += 1


def main() -> None:
    seed, name, *hosts = sys.argv[1:]
    devices = {}
    for host in hosts:
        namespace, _, address = host.partition("=")
        devices[address] = attach(namespace, name, address)
    switch = Switch(devices, Random(int(seed)))
    print(json.dumps("ready"), flush=True)
    switch.run()


if __name__ == "__main__":
    main()
