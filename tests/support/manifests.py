"""Reads the manifests for Kubernetes, and the variables of the image that they run."""

import re
from typing import Any

from tests.support import checkout

FOLDER = checkout.ROOT / "examples/containers"


def image_variables() -> dict[str, str]:
    """Return the node's variables that the Dockerfile sets."""
    instructions = (FOLDER / "Dockerfile").read_text().replace("\\\n", " ").splitlines()
    settings = " ".join(line for line in instructions if line.startswith("ENV "))
    return dict(re.findall(r"(RAFTCLUSTER_\w+)=(\S+)", settings))


class Manifests:
    """A fresh copy of the manifests, which a test may change."""

    def __init__(self) -> None:
        import yaml  # It is installed only after the tests have been collected.

        self.documents = list(yaml.safe_load_all((FOLDER / "kubernetes.yaml").read_text()))
        self.repair_pod = yaml.safe_load((FOLDER / "repair-pod.yaml").read_text())
        self.name = "raftcluster"
        self.stateful_set = self.spec("StatefulSet", self.name)
        self.headless = self.spec("Service", self.stateful_set["serviceName"])
        self.policy_service = self.spec("Service", "raftcluster-policy")
        (self.container,) = self.stateful_set["template"]["spec"]["containers"]

    def spec(self, kind: str, name: str) -> Any:
        (found,) = (each for each in self.documents if (each["kind"], each["metadata"]["name"]) == (kind, name))
        return found["spec"]
