"""The manifests for Kubernetes fit its published schema, and agree with each other and with the image."""

import pytest

from raftcluster import Roster
from tests.support.manifests import Manifests, image_variables

pytestmark = pytest.mark.nightly(part="containers")  # The package with the schemas takes 100 MB.

OLDEST_VERSION = "1.27"


@pytest.fixture
def manifests() -> Manifests:
    return Manifests()


def schema_errors(manifests: Manifests) -> list[str]:
    """Validate strictly against the oldest version that we support, and the latest that the package knows."""
    from kubernetes_validate import utils  # It is installed only after the tests have been collected.

    errors = []
    for version in (OLDEST_VERSION, utils.latest_version()):
        for document in [*manifests.documents, manifests.repair_pod]:
            try:
                utils.validate(document, version, strict=True)
            except utils.ValidationError as error:
                errors.append(error.message)
    return errors


def test_manifests_fit_the_schema(manifests: Manifests) -> None:
    assert len(manifests.documents) == 5
    assert schema_errors(manifests) == []


def test_repair_pod_has_the_image_and_the_user_of_the_nodes(manifests: Manifests) -> None:
    spec = manifests.repair_pod["spec"]
    assert spec["containers"][0]["image"] == manifests.container["image"]
    assert spec["securityContext"] == manifests.stateful_set["template"]["spec"]["securityContext"]


def test_unknown_field_fails_in_each_manifest(manifests: Manifests) -> None:
    for document in manifests.documents:
        document["spec"]["madeUp"] = True
    assert ["'madeUp' was unexpected" in each for each in schema_errors(manifests)] == [True] * 10


def test_misspelled_field_of_a_probe_fails(manifests: Manifests) -> None:
    request = manifests.container["livenessProbe"]["httpGet"]
    request["schema"] = request.pop("scheme")
    assert ["'schema' was unexpected" in each for each in schema_errors(manifests)] == [True] * 2


def test_every_selector_matches_the_pods(manifests: Manifests) -> None:
    template = manifests.stateful_set["template"]
    (spreading,) = template["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    selectors = [
        manifests.headless["selector"],
        manifests.policy_service["selector"],
        manifests.stateful_set["selector"]["matchLabels"],
        manifests.spec("PodDisruptionBudget", manifests.name)["selector"]["matchLabels"],
        manifests.spec("NetworkPolicy", manifests.name)["podSelector"]["matchLabels"],
        spreading["labelSelector"]["matchLabels"],
    ]
    assert selectors == [template["metadata"]["labels"]] * len(selectors)


def test_roster_lists_each_replica_at_the_peers_port(manifests: Manifests, tmp_path) -> None:
    (peers,) = (each["value"] for each in manifests.container["env"] if each["name"] == "RAFTCLUSTER_PEERS")
    (tmp_path / "secret").write_text(bytes(range(32)).hex())
    names = [f"{manifests.name}-{ordinal}" for ordinal in range(manifests.stateful_set["replicas"])]
    service, (port,) = manifests.stateful_set["serviceName"], manifests.headless["ports"]
    expected = {name: (f"{name}.{service}", port["port"]) for name in names}
    assert Roster.read("mail", peers, tmp_path / "secret").hosts == expected


def test_network_policy_restricts_only_the_policy_port(manifests: Manifests) -> None:
    ports = {each["name"]: each["containerPort"] for each in manifests.container["ports"]}
    assert image_variables()["RAFTCLUSTER_POLICY"].endswith(f":{ports['policy']}")
    assert image_variables()["RAFTCLUSTER_WEB"].endswith(f":{ports['web']}")
    policy = manifests.spec("NetworkPolicy", manifests.name)
    is_restricted = [(each["port"], "from" in rule) for rule in policy["ingress"] for each in rule["ports"]]
    assert sorted(is_restricted) == sorted((number, name == "policy") for name, number in ports.items())
    assert policy["policyTypes"] == ["Ingress"]


def test_data_and_marker_file_have_a_claim_each(manifests: Manifests) -> None:
    paths = {each["name"]: each["mountPath"] for each in manifests.container["volumeMounts"]}
    data, marks = (paths[each["metadata"]["name"]] for each in manifests.stateful_set["volumeClaimTemplates"])
    assert image_variables()["RAFTCLUSTER_DIR"].startswith(f"{data}/")
    assert image_variables()["RAFTCLUSTER_MARKS"] == marks
