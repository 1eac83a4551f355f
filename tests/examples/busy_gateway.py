"""The guide's gateway in a product that computes in four threads: `python busy_gateway.py threads|asyncio NAME PEERS`.

It needs the guide's files and a secret in its folder. It prints its port, and answers each line "CLIENT SENDER
RECIPIENT" there with the gateway's reply.
"""

import asyncio
import signal
import socketserver
import sys
import threading

from gateway import Gateway, Settings

from raftcluster import Roster, ServiceProcess

BUSY_THREADS = 4


def compute():
    while True:
        sum(each * each for each in range(1000))


def serve_with_threads(service):
    gateway = Gateway(service.worker)

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            for line in self.rfile:
                self.wfile.write(f"{gateway.rcpt(*line.decode().split())}\n".encode())

    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print(server.server_address[1], flush=True)
    service.wait()


async def serve_with_asyncio(service):
    async def answer(reader, writer):
        async for line in reader:
            client, sender, recipient = line.decode().split()
            await service.worker.config.aload("gateway", Settings)
            verdict = await service.worker.greylist.acheck(client=client, sender=sender, recipient=recipient)
            writer.write(b"450 4.2.0 Greylisted\n" if verdict.action == "defer" else b"250 2.1.5 Ok\n")
        writer.close()

    server = await asyncio.start_server(answer, "127.0.0.1", 0)
    print(server.sockets[0].getsockname()[1], flush=True)
    await service.await_stop()


if __name__ == "__main__":
    style, name, peers = sys.argv[1:]
    roster = Roster.read("gateway", peers, "secret", node=name)
    service = ServiceProcess(name, app="shared:app", roster=roster, policy=None, nameservers="none")
    signal.signal(signal.SIGTERM, lambda *_: service.stop())
    with service:
        for _ in range(BUSY_THREADS):
            threading.Thread(target=compute, daemon=True).start()
        if style == "asyncio":
            asyncio.run(serve_with_asyncio(service))
        else:
            serve_with_threads(service)
