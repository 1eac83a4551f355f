"""Searches recorded traffic for private keys and tokens, in each of their encodings."""

import base64

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from raftcluster.transport.certificates import Token


def private_key_prefixes() -> dict[str, bytes]:
    """Return the bytes with which every private key of the kind in use begins, in each encoding.

    They also reveal the root's key, which no test can see.
    """
    whole = ec.generate_private_key(ec.SECP256R1())
    found = {"PEM": b"PRIVATE KEY-----"}
    forms = {"PKCS 8": serialization.PrivateFormat.PKCS8, "SEC 1": serialization.PrivateFormat.TraditionalOpenSSL}
    for name, form in forms.items():
        der = whole.private_bytes(serialization.Encoding.DER, form, serialization.NoEncryption())
        head = der[: der.index(whole.private_numbers().private_value.to_bytes(32, "big"))]
        found[f"{name} DER"] = head
        found[f"{name} base64"] = base64.b64encode(head[: len(head) // 3 * 3])
    return found


def key_encodings(key_pem: bytes) -> dict[str, bytes]:
    """One private key in every form in which it might leave its host."""
    key = serialization.load_pem_private_key(key_pem, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    number = key.private_numbers().private_value.to_bytes(32, "big")
    der = key.private_bytes(serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return {"PEM": key_pem, "DER": der, "number": number, "hex": number.hex().encode()}


def token_encodings(token: str) -> dict[str, bytes]:
    secret = Token.parse(token).secret
    return {"token": token.encode(), "part": token.split(".")[2].encode(), "raw": secret, "hex": secret.hex().encode()}


def find_secrets(secrets: dict[str, bytes], flows: list[bytes]) -> list[str]:
    """Return the names of the secrets that occur in the recorded traffic."""
    return sorted(name for name, secret in secrets.items() if any(secret in flow for flow in flows))
