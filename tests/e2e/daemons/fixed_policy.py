"""A policy service that prints every request, and answers it with the action of its command line."""

import socketserver
import sys


class Answer(socketserver.StreamRequestHandler):
    """One connection of Postfix, any number of requests."""

    def handle(self) -> None:
        for line in self.rfile:
            print(line.decode(errors="replace"), end="", flush=True)
            if line == b"\n":
                self.wfile.write(f"action={sys.argv[2]}\n\n".encode())


class Server(socketserver.ThreadingTCPServer):
    """The policy server, whose command line is `PORT ACTION`."""

    allow_reuse_address = True
    daemon_threads = True


if __name__ == "__main__":
    with Server(("127.0.0.1", int(sys.argv[1])), Answer) as server:
        server.serve_forever()
