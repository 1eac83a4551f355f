"""A node for PyInstaller to freeze: `frozen_node PORT WEB_PORT [PYTHON]`. It serves until standard input ends."""

import sys

import raftcluster

port, web_port, *python = sys.argv[1:]
if python:
    raftcluster.set_interpreter(*python)
for name in raftcluster.__all__:
    getattr(raftcluster, name)
try:
    raftcluster.init("data", cluster="frozen", node="mx1", listen=f"127.0.0.1:{port}")
except raftcluster.Refusal as refusal:
    sys.exit(f"{refusal.message}: {refusal.remedy}")
with raftcluster.Service(
    "data", policy=None, workers="workers.sock", web=("127.0.0.1", int(web_port)), nameservers="none", ready_seconds=60
) as service:
    service.node.certs.wait(service.node.certs.rotate())
    print(f"the extension is {raftcluster.EXTENSION_STATE}", flush=True)
    sys.stdin.read()
